//! Workflow updates: calls that a workflow can accept or reject, and answer.
//!
//! While workflow tasks keep failing or the workflow tries to close, only new updates are rejected; a retry gets its
//! outcome. Stream polls leave the last 5% of `limits.updates_max` to other updates. A stream item enters the history
//! once per waiting reader, and the replies to all readers must fit one 4 MiB message.
//!
//! ```text
//!             admit_update          workflow task          Acceptance         Response
//! (new) ────▶ Admitted ──────────▶ Sent ─────────▶ Accepted ─────▶ Completed
//!                └────── memory ─────┘   Rejection    └───── history ─────┘
//!                                          └──▶ (no trace)
//! ```
//!
//! Accepted updates are in the history and in [`State::updates`]. All others are only in memory, in the
//! [`Registry`](crate::state::registry::Registry). So a change that only admits, sends or rejects updates
//! writes no rows ([`Transition::is_soft`](crate::Transition)).
//!
//! An update that a reset carried over is in both. The history records its admission, and workers read it
//! there. The registry gets it from the rows, without its request.

use everspan_proto::{
    common::Link,
    enums::{ResourceExhaustedCause, ResourceExhaustedScope},
    failure::Failure,
    history::{
        HistoryEvent, WorkflowExecutionOptionsUpdatedEventAttributes, history_event::Attributes,
        workflow_execution_options_updated_event_attributes::WorkflowUpdateOptionsUpdate,
    },
    update::Request,
};
use everspan_types::{Error, Result, STREAM_POLL, Time};
use prost::Message as _;

pub use crate::transaction::{UpdateChange, UpdateEvent};

use crate::{
    errors::{
        run_closed_error, server_application_failure, workflow_closed_failure, workflow_closing,
    },
    nexus::{
        callback::{CALLBACKS_MAX, UPDATE_CALLBACKS_MAX},
        link,
    },
    state::{State, Streak, registry::Stage},
    transaction::Transaction,
};

/// From this attempt of a workflow task on, updates are refused. They would only wait for a workflow that
/// keeps failing. As in the Temporal server.
const ATTEMPT_MAX: i32 = 3;
/// Stream polls may not use the last `updates_max / RESERVE_DIVISOR` updates of a run, which are reserved for other
/// updates.
const RESERVE_DIVISOR: usize = 20;

/// True for an update by which a reader long-polls a workflow stream for new items. Such an update stays in flight
/// after its reader has left, so limits count it separately.
#[must_use]
pub fn is_stream_poll(request: &Request) -> bool {
    request.input.as_ref().is_some_and(|input| input.name == STREAM_POLL)
}

/// The current status of an update.
#[derive(Clone, Debug, PartialEq)]
pub enum UpdateStatus {
    /// Not accepted yet.
    Admitted,
    Accepted,
    /// Completed by this event, which has the outcome.
    Completed {
        event_id: i64,
    },
    /// Accepted, but the workflow closed before it was completed.
    Failed(Failure),
    /// Not accepted before the workflow closed.
    Aborted(Error),
}

impl State {
    /// Returns the status of an update, if known.
    #[must_use]
    pub fn update_status(&self, id: &str) -> Option<UpdateStatus> {
        if let Some(record) = self.updates.get(id).filter(|u| u.is_accepted()) {
            return Some(match record.completed_event_id {
                0 if self.is_running() => UpdateStatus::Accepted,
                0 => UpdateStatus::Failed(workflow_closed_failure()),
                event_id => UpdateStatus::Completed { event_id },
            });
        }
        Some(match self.registry.get(id)?.stage {
            Stage::Admitted | Stage::Sent => UpdateStatus::Admitted,
            Stage::Aborted { is_continued: true } => UpdateStatus::Aborted(workflow_closing()),
            Stage::Aborted { is_continued: false } => UpdateStatus::Aborted(aborted_by_close()),
        })
    }
}

impl Transaction<'_> {
    /// Admits an update. The call is idempotent for an update ID. The caller gets the result from
    /// [`State::update_status`]. `accepted_polls` is the number of open updates that are stream polls; it matters only
    /// if the updates in flight have reached their limit.
    ///
    /// # Errors
    /// `NOT_FOUND` on a closed run, `FAILED_PRECONDITION` while the workflow keeps failing or after too many
    /// updates, `RESOURCE_EXHAUSTED` while too many are in flight.
    pub fn admit_update(&mut self, request: &Request, accepted_polls: usize) -> Result<()> {
        let id = request.meta.as_ref().map_or("", |m| m.update_id.as_str());
        let is_known = self.state.update_status(id).is_some();
        if !self.state.is_running() {
            if !is_known {
                return Err(run_closed_error());
            }
            self.is_soft = true;
            return Ok(());
        }
        // A known update has taken effect, or still may. A refusal would wrongly suggest to its caller that
        // it has not.
        if !is_known && self.state.info.workflow_task_attempt >= ATTEMPT_MAX {
            return Err(Error::WorkflowNotReady(
                "Unable to perform workflow execution update due to Workflow Task in failed state."
                    .into(),
            ));
        }
        if is_known && !request.completion_callbacks.is_empty() {
            return self.attach_to_update(id, request);
        }
        if !is_known {
            self.check_not_closing()?;
            if self.state.is_paused() {
                return Err(Error::FailedPrecondition(
                    "Workflow is paused. Cannot update the workflow.".into(),
                ));
            }
            self.check_update_limits(id, request, accepted_polls)?;
            self.state.registry.admit(id.to_owned(), Some(request.clone()), self.ctx.now);
            if self.state.info.workflow_task.is_none() {
                self.schedule_speculative_workflow_task();
                self.offer_workflow_task();
            }
        }
        self.is_soft = true;
        Ok(())
    }

    /// Records that the open updates with these accepted event IDs have caused the run to reject another update.
    pub fn record_blocking_updates(&mut self, event_ids: &[i64]) {
        for event_id in event_ids {
            self.state
                .streaks
                .insert(*event_id, Streak { since: self.ctx.now, ..Streak::default() });
        }
    }

    /// Attaches the callbacks of a repeated call to its update.
    fn attach_to_update(&mut self, id: &str, request: &Request) -> Result<()> {
        let callbacks = &request.completion_callbacks;
        self.is_soft = true;
        if let Some(pending) = self.state.registry.request_mut(id) {
            // History gets them when the update is accepted.
            let new = callbacks.iter().filter(|new| !pending.completion_callbacks.contains(new));
            let new: Vec<_> = new.cloned().collect();
            let attached = pending.completion_callbacks.len();
            if attached + new.len() > CALLBACKS_MAX {
                return Err(Error::FailedPrecondition(format!(
                    "cannot attach more than {CALLBACKS_MAX} callbacks to an update ({attached} callbacks \
                     already attached)"
                )));
            }
            if !new.is_empty() {
                // Only add links with new callbacks, so that the limit on callbacks also limits links.
                let links = request.links.iter().filter(|link| !pending.links.contains(link));
                let links: Vec<_> = links.cloned().collect();
                pending.links.extend(links);
            }
            pending.completion_callbacks.extend(new);
            return Ok(());
        }
        let Some(record) = self.state.updates.get(id).filter(|update| update.is_open()) else {
            // The caller gets the outcome with the response.
            return Ok(());
        };
        let is_repeated = record.request_id == request.request_id
            || self.state.attached_requests.contains(&request.request_id);
        if is_repeated {
            return Ok(());
        }
        self.check_not_closing()?;
        self.check_update_callbacks(callbacks.len())?;
        self.is_soft = false;
        let update = WorkflowUpdateOptionsUpdate {
            update_id: id.to_owned(),
            attached_request_id: request.request_id.clone(),
            attached_completion_callbacks: callbacks.clone(),
        };
        let attributes = WorkflowExecutionOptionsUpdatedEventAttributes {
            workflow_update_options: vec![update],
            ..Default::default()
        };
        self.hold_options(attributes, links_of(request));
        Ok(())
    }

    fn check_update_callbacks(&self, new: usize) -> Result<()> {
        let (_, attached) = self.state.count_callbacks();
        if new > 0 && attached + new > UPDATE_CALLBACKS_MAX {
            return Err(Error::FailedPrecondition(format!(
                "cannot attach more than {UPDATE_CALLBACKS_MAX} callbacks to the updates of a workflow \
                 ({attached} callbacks already attached)"
            )));
        }
        Ok(())
    }

    fn check_update_limits(
        &self,
        id: &str,
        request: &Request,
        accepted_polls: usize,
    ) -> Result<()> {
        let limits = self.ctx.limits;
        let exhausted = |message: String| Error::ResourceExhausted {
            cause: ResourceExhaustedCause::ConcurrentLimit,
            scope: ResourceExhaustedScope::Namespace,
            message,
        };
        let admitted = self.state.registry.alive().filter_map(|(_, p)| p.request.as_ref());
        let polls = accepted_polls + admitted.filter(|request| is_stream_poll(request)).count();
        let max = limits.updates_in_flight_max;
        let (in_flight, reserve) = match is_stream_poll(request) {
            true => (polls, limits.updates_max / RESERVE_DIVISOR),
            false => (self.state.updates_in_flight().saturating_sub(polls), 0),
        };
        if in_flight >= max {
            return Err(exhausted(format!(
                "limit on number of concurrent in-flight updates has been reached ({max})"
            )));
        }
        self.check_updates_total(reserve)?;
        self.check_update_callbacks(request.completion_callbacks.len())?;
        let bytes = self.state.registry.bytes() + id.len() + request.encoded_len();
        if bytes >= limits.updates_in_flight_bytes_max {
            return Err(exhausted(format!(
                "limit on total payload size of in-flight updates has been reached ({} bytes)",
                limits.updates_in_flight_bytes_max
            )));
        }
        Ok(())
    }

    pub(crate) fn check_updates_total(&self, reserve: usize) -> Result<()> {
        let max = self.ctx.limits.updates_max - reserve;
        if self.state.updates_total() >= max {
            return Err(Error::FailedPrecondition(format!(
                "The limit on the total number of distinct updates in this workflow has been \
                 reached ({max}). Make sure any duplicate updates share an Update ID so the \
                 server can deduplicate them, and consider rejecting updates that you aren't \
                 going to process. You can also Continue-as-New to avoid this; we recommend you \
                 check Continue-as-New Suggested in your Workflow. {}",
                self.ctx.limits.message_limit_advice(&self.state.info.namespace_name)
            )));
        }
        Ok(())
    }

    /// Rejects the updates that a worker received but did not answer, presumably because it does not support them.
    pub(crate) fn reject_unprocessed_updates(&mut self) {
        for id in self.state.registry.sent_ids() {
            self.state.registry.take(&id);
            self.report_rejection(id, unprocessed_failure());
        }
    }

    /// Reports to the caller that the workflow rejected the update. If a reset carried the update over, its callbacks
    /// are already registered, since its admission is in the history.
    pub(crate) fn report_rejection(&mut self, id: String, failure: Failure) {
        self.update_rejected(&id, &failure);
        self.report_update(id, UpdateEvent::Rejected(failure));
    }

    /// Aborts the updates that were sent with a workflow task whose response was invalid. Updates that wait for the
    /// next task stay. So do those in history, since the worker reads them again.
    pub(crate) fn abort_sent_updates(&mut self) {
        for id in self.state.registry.sent_ids() {
            if self.state.updates.get(&id).is_some() {
                continue;
            }
            self.state.registry.take(&id);
            let error = Error::WorkflowNotReady(
                "Unable to perform workflow execution update due to unexpected workflow task \
                 failure."
                    .into(),
            );
            self.report_update(id, UpdateEvent::Aborted(error));
        }
    }

    /// Ends all updates in flight, since the run just closed.
    pub(crate) fn abort_updates(&mut self) {
        let is_continued = self.events.last().is_some_and(has_new_run);
        for id in self.state.registry.ids() {
            let what = if is_continued {
                UpdateEvent::Continued
            } else {
                UpdateEvent::Aborted(aborted_by_close())
            };
            self.report_update(id, what);
        }
        self.state.registry.abort(is_continued);
        let open = self.state.updates.iter().filter(|(_, u)| u.is_open());
        let open: Vec<String> = open.map(|(id, _)| id.clone()).collect();
        for id in open {
            self.report_update(id, UpdateEvent::Recorded);
        }
    }

    /// Drops in-memory updates that were admitted before `before`, unless `is_awaited` returns true for their ID.
    /// Otherwise an update whose caller is long gone would keep the run in memory.
    pub fn forget_updates(&mut self, before: Time, is_awaited: impl Fn(&str) -> bool) {
        self.state
            .registry
            .retain(|id, p| p.request.is_none() || p.admitted_time >= before || is_awaited(id));
        self.is_soft = true;
    }
}

/// Links for the event that records an update.
pub(crate) fn links_of(request: &Request) -> Vec<Link> {
    link::with_callbacks(request.links.clone(), &request.completion_callbacks)
}

/// True if a closing event names a next run.
fn has_new_run(event: &HistoryEvent) -> bool {
    let new_run = match &event.attributes {
        Some(Attributes::WorkflowExecutionContinuedAsNewEventAttributes(a)) => {
            &a.new_execution_run_id
        }
        Some(Attributes::WorkflowExecutionCompletedEventAttributes(a)) => &a.new_execution_run_id,
        Some(Attributes::WorkflowExecutionFailedEventAttributes(a)) => &a.new_execution_run_id,
        Some(Attributes::WorkflowExecutionTimedOutEventAttributes(a)) => &a.new_execution_run_id,
        _ => return false,
    };
    !new_run.is_empty()
}

fn aborted_by_close() -> Error {
    Error::not_found("workflow update was aborted by closing workflow")
}

fn unprocessed_failure() -> Failure {
    server_application_failure(
        "Workflow Update is rejected because it wasn't processed by worker. Probably, Workflow \
         Update is not supported by the worker.",
        "UnprocessedUpdate",
    )
}
