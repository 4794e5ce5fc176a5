//! Updates of a loaded run, and the calls that wait for them.
//!
//! A caller waits for a stage ([`UpdateWaiter`]). If the run closes before it accepts an update, a
//! call that can start another run is routed again ([`Effect::Route`]).

use std::{collections::BTreeMap, time::Duration};

use everspan_execution::{
    Transition,
    update::{UpdateEvent, UpdateStatus, is_stream_poll},
};
use everspan_proto::{
    common::{Link, WorkflowExecution},
    enums::UpdateWorkflowExecutionLifecycleStage as Stage,
    failure::Failure,
    history::history_event::Attributes,
    update::{Outcome as UpdateOutcome, UpdateRef, WaitPolicy, outcome::Value},
    workflowservice as api,
};
use everspan_types::{Error, Result, Time};

use crate::{
    call::{Call, Reply, Request, multi_operation},
    decisions::context::{CallCx, CallResult},
    outcome::{Effect, Outcome},
    run::{
        Run,
        waiters::{UPDATE_TTL, UpdateCall, UpdateWaiter},
    },
    shard::Shard,
};

/// Longest time that a call waits for an update to reach the requested stage, as in the Temporal server. The reply then
/// contains the stage reached so far.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// Most callers that wait for updates of one run.
const WAITERS_MAX: usize = 1_000;
/// The stage that an update has reached, and its outcome once it has completed.
pub(crate) type UpdateProgress = (Stage, Option<UpdateOutcome>);

impl Run {
    /// Admits an update and waits for it.
    pub(crate) fn update(
        &mut self,
        cx: CallCx<'_>,
        r: api::UpdateWorkflowExecutionRequest,
    ) -> CallResult {
        self.check_first_run(&r.first_execution_run_id)?;
        self.admit_and_wait(cx, UpdateCall::Update(Box::new(r)))
    }

    pub(crate) fn admit_and_wait(&mut self, cx: CallCx<'_>, update_call: UpdateCall) -> CallResult {
        let CallCx { shard, now, id, deadline, out, .. } = cx;
        let update = match &update_call {
            UpdateCall::Update(r) => Some(&**r),
            UpdateCall::Multi(m) => m.update(),
            UpdateCall::Poll => None,
        };
        let request = update.and_then(|r| r.request.as_ref()).cloned();
        let awaited = stage(update.and_then(|r| r.wait_policy.as_ref()));
        let request = request.ok_or_else(|| Error::internal("no update in the request"))?;
        let earlier = update.map_or(Ok(None), |r| self.find_acceptor(shard, now, r))?;
        if earlier.is_none() {
            let polls = self.accepted_polls(shard, out)?;
            let admitted = self.change(shard, now, out, |t| t.admit_update(&request, polls));
            if matches!(admitted, Err(Error::ResourceExhausted { .. })) && !is_stream_poll(&request)
            {
                self.record_blocking_updates(shard, now, out)?;
            }
            admitted?;
        }
        let update_id = request.meta.unwrap_or_default().update_id;
        let until = now + WAIT_MAX;
        let mut waiter = UpdateWaiter {
            call: id,
            until,
            nexus_context: earlier
                .as_ref()
                .unwrap_or(self)
                .state
                .nexus_context_of_update(&update_id),
            update_id,
            stage: awaited,
            update_call,
            principal: shard.principal.clone(),
            deadline,
        };
        let Some(earlier) = earlier else { return self.wait_for_update(shard, waiter, out) };
        if let UpdateCall::Multi(multi) = &mut waiter.update_call {
            multi.start.run_id = earlier.id().to_string();
        }
        // That run is closed, so the update has its outcome.
        let reached = earlier.update_reached(shard, out, &waiter.update_id);
        earlier.update_reply(&waiter, reached).map(Some)
    }

    /// If accepted updates alone fill the run's limit of updates in flight, records that they block new ones, for the
    /// reports of stuck executions. Call it after [`Self::accepted_polls`].
    fn record_blocking_updates(
        &mut self,
        shard: &mut Shard,
        now: Time,
        out: &mut Outcome,
    ) -> Result<()> {
        let open = self.state.updates.unfinished_values().filter(|update| update.is_open());
        let mut event_ids: Vec<i64> = open.map(|update| update.accepted_event_id).collect();
        event_ids.retain(|id| self.stream_polls.get(id) == Some(&false));
        let is_full = event_ids.len() >= shard.limits.updates_in_flight_max;
        event_ids.retain(|id| self.state.streaks.get(id).is_none());
        if !is_full || event_ids.is_empty() {
            return Ok(());
        }
        self.change(shard, now, out, |t| {
            t.record_blocking_updates(&event_ids);
            Ok(())
        })
    }

    /// The number of open updates that poll a stream. Returns 0 while the run is below its limit of updates in flight,
    /// because counting them reads the history.
    fn accepted_polls(&mut self, shard: &Shard, out: &Outcome) -> Result<usize> {
        if self.state.updates_in_flight() < shard.limits.updates_in_flight_max {
            return Ok(0);
        }
        let mut polls = BTreeMap::new();
        for update in self.state.updates.unfinished_values().filter(|update| update.is_open()) {
            let event_id = update.accepted_event_id;
            let known = self.stream_polls.get(&event_id).copied();
            polls.insert(
                event_id,
                known.map_or_else(|| self.accepts_poll(shard, out, event_id), Ok)?,
            );
        }
        self.stream_polls = polls;
        Ok(self.stream_polls.values().filter(|is_poll| **is_poll).count())
    }

    fn accepts_poll(&self, shard: &Shard, out: &Outcome, event_id: i64) -> Result<bool> {
        let read =
            |id| shard.store.event_with(&out.batch, self.id(), id).map(|event| event.attributes);
        let Some(Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a)) = read(event_id)?
        else {
            return Ok(false);
        };
        if let Some(request) = &a.accepted_request {
            return Ok(is_stream_poll(request));
        }
        // A reset carried it over. The worker names the event with its request.
        let admitted = a.accepted_request_sequencing_event_id;
        Ok((1..event_id).contains(&admitted)
            && matches!(read(admitted)?, Some(Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(a))
                if a.request.as_ref().is_some_and(is_stream_poll)))
    }

    /// Waits for an update that was already sent.
    pub(crate) fn poll_update(
        &mut self,
        cx: CallCx<'_>,
        r: &api::PollWorkflowExecutionUpdateRequest,
    ) -> CallResult {
        let CallCx { shard, now, id, deadline, out, .. } = cx;
        let update_id = r.update_ref.as_ref().map(|u| u.update_id.clone()).unwrap_or_default();
        let waiter = UpdateWaiter {
            call: id,
            until: now + WAIT_MAX,
            principal: None,
            nexus_context: self.state.nexus_context_of_update(&update_id),
            update_id,
            stage: stage(r.wait_policy.as_ref()),
            update_call: UpdateCall::Poll,
            deadline,
        };
        self.wait_for_update(shard, waiter, out)
    }

    fn wait_for_update(
        &mut self,
        shard: &Shard,
        waiter: UpdateWaiter,
        out: &mut Outcome,
    ) -> CallResult {
        let reached = self.update_reached(shard, out, &waiter.update_id);
        if reached.as_ref().is_ok_and(|(stage, _)| (*stage as i32) < waiter.stage) {
            if self.update_waiters.len() >= WAITERS_MAX {
                return Err(Error::unavailable("too many callers wait on this workflow"));
            }
            self.update_waiters.push(waiter);
            return Ok(None);
        }
        self.update_reply(&waiter, reached).map(Some)
    }

    /// The stage that an update has reached, including the changes in `out`.
    ///
    /// # Errors
    /// `NOT_FOUND` if the update is unknown, or the error that aborted it.
    pub(crate) fn update_reached(
        &self,
        shard: &Shard,
        out: &Outcome,
        update_id: &str,
    ) -> Result<UpdateProgress> {
        let status = self
            .state
            .update_status(update_id)
            .ok_or_else(|| Error::not_found(format!("update {update_id:?} not found")))?;
        Ok(match status {
            UpdateStatus::Admitted => (Stage::Admitted, None),
            UpdateStatus::Accepted => (Stage::Accepted, None),
            UpdateStatus::Failed(failure) => (Stage::Completed, Some(failure_outcome(failure))),
            UpdateStatus::Aborted(error) => return Err(error),
            UpdateStatus::Completed { event_id } => {
                let event = shard.store.event_with(&out.batch, self.id(), event_id)?;
                match event.attributes {
                    Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a)) => {
                        (Stage::Completed, Some(a.outcome.unwrap_or_default()))
                    }
                    _ => {
                        return Err(Error::internal(
                            "event pointer does not reference an update completed event",
                        ));
                    }
                }
            }
        })
    }

    fn update_reply(
        &self,
        waiter: &UpdateWaiter,
        reached: Result<UpdateProgress>,
    ) -> Result<Reply> {
        let response = |reached| api::UpdateWorkflowExecutionResponse {
            propagated_nexus_serialization_context: waiter.nexus_context.clone(),
            ..self.update_response(&waiter.update_id, reached)
        };
        match &waiter.update_call {
            UpdateCall::Update(_) => {
                Ok(Reply::UpdateWorkflowExecution(Box::new(response(reached?))))
            }
            UpdateCall::Poll => {
                let (stage, outcome) = reached?;
                let response = api::PollWorkflowExecutionUpdateResponse {
                    outcome,
                    stage: stage as i32,
                    update_ref: Some(self.update_ref(&waiter.update_id)),
                    propagated_nexus_serialization_context: waiter.nexus_context.clone(),
                };
                Ok(Reply::PollWorkflowExecutionUpdate(Box::new(response)))
            }
            UpdateCall::Multi(multi) => {
                let reached = reached.map_err(|e| multi.update_failed(e))?;
                Ok(multi_operation::reply(multi.start.clone(), response(reached)))
            }
        }
    }

    /// Builds the response to an update. Its link is left empty, for code that knows the names in it to fill in.
    pub(crate) fn update_response(
        &self,
        update_id: &str,
        (stage, outcome): UpdateProgress,
    ) -> api::UpdateWorkflowExecutionResponse {
        api::UpdateWorkflowExecutionResponse {
            update_ref: Some(self.update_ref(update_id)),
            outcome,
            stage: stage as i32,
            link: (stage >= Stage::Accepted).then(Link::default),
            propagated_nexus_serialization_context: self.state.nexus_context_of_update(update_id),
        }
    }

    fn update_ref(&self, update_id: &str) -> UpdateRef {
        UpdateRef {
            workflow_execution: Some(WorkflowExecution {
                workflow_id: self.workflow_id().to_owned(),
                run_id: self.id().to_string(),
            }),
            update_id: update_id.to_owned(),
        }
    }

    /// Answers the callers whose update has reached the stage that they wait for.
    pub(crate) fn notify_updates(&mut self, shard: &Shard, t: &Transition, out: &mut Outcome) {
        if t.updates.is_empty() || self.update_waiters.is_empty() {
            return;
        }
        for waiter in std::mem::take(&mut self.update_waiters) {
            let change = t.updates.iter().rev().find(|u| u.update_id == waiter.update_id);
            let reached = match change.map(|u| &u.what) {
                None => {
                    self.update_waiters.push(waiter);
                    continue;
                }
                Some(UpdateEvent::Recorded) => self.update_reached(shard, out, &waiter.update_id),
                Some(UpdateEvent::Rejected(f)) => {
                    Ok((Stage::Completed, Some(failure_outcome(f.clone()))))
                }
                Some(UpdateEvent::Aborted(error)) => Err(error.clone()),
                Some(UpdateEvent::Continued) => {
                    // The reply says that the workflow is closing.
                    self.update_reached(shard, out, &waiter.update_id)
                }
            };
            if reached.as_ref().is_ok_and(|(stage, _)| (*stage as i32) < waiter.stage) {
                self.update_waiters.push(waiter);
                continue;
            }
            let is_aborted = matches!(change.map(|u| &u.what), Some(UpdateEvent::Aborted(_)));
            // Restarting a replaced workflow would replace its own successor.
            let may_restart = t.closed && is_aborted && !t.is_replacement();
            let again = if may_restart { self.again(&waiter) } else { None };
            let effect = match again {
                Some(request) => Effect::Route(waiter.call, Box::new(request)),
                None => Effect::Reply(waiter.call, self.update_reply(&waiter, reached)),
            };
            out.effects.push(effect);
        }
    }

    /// Rebuilds a waiting update-with-start request so that it can be retried on a new run, as in the Temporal server.
    /// None for other calls, and if the request itself started this run. The caller must detect whether the run has a
    /// successor.
    fn again(&self, waiter: &UpdateWaiter) -> Option<Request> {
        let UpdateCall::Multi(multi) = &waiter.update_call else { return None };
        let info = &self.state.info;
        (!multi.start.started).then(|| Request {
            principal: waiter.principal.clone(),
            ..Request::new(
                info.namespace,
                info.workflow_id.clone(),
                Call::ExecuteMultiOperation(multi.request.clone()),
                waiter.deadline,
            )
        })
    }

    /// Answers the callers whose wait for an update has timed out, with the stage that the update has reached so far.
    pub(crate) fn expire_update_waiters(
        &mut self,
        shard: &mut Shard,
        now: Time,
        out: &mut Outcome,
    ) {
        let waiters = std::mem::take(&mut self.update_waiters);
        let (due, rest): (Vec<_>, Vec<_>) = waiters.into_iter().partition(|w| w.until <= now);
        self.update_waiters = rest;
        for waiter in due {
            let reached = self.update_reached(shard, out, &waiter.update_id);
            let reply = self.update_reply(&waiter, reached);
            out.effects.push(Effect::Reply(waiter.call, reply));
        }
        if self.forgotten_updates_due().is_some_and(|at| at <= now) {
            let awaited: Vec<String> =
                self.update_waiters.iter().map(|w| w.update_id.clone()).collect();
            let forgotten = self.change(shard, now, out, |t| {
                t.forget_updates(t.state().clock(now) - UPDATE_TTL, |id| {
                    awaited.iter().any(|w| w == id)
                });
                Ok(())
            });
            if let Err(error) = forgotten {
                tracing::warn!(run_id = %self.id(), %error, "cannot drop a run's old workflow updates now");
            }
        }
    }
}

/// The update lifecycle stage that a call waits for, according to its wait policy.
fn stage(policy: Option<&WaitPolicy>) -> i32 {
    policy.map_or(0, |p| p.lifecycle_stage)
}

fn failure_outcome(failure: Failure) -> UpdateOutcome {
    UpdateOutcome { value: Some(Value::Failure(failure)) }
}
