//! Routes calls from their callers to runs, and starts tasks.

use everspan_broker::StartError;
use everspan_replication::EntryNote;
use everspan_types::{Error, Offer, Poller, Result, RunId, TaskRef, wire};
use tracing::error;

use crate::{
    call::{CallId, Request},
    decisions::{new_run::StartParams, repetition::check_no_deletion, start::start_run},
    outcome::Outcome,
    replica::{
        Map, Replica,
        attempts::{LatestAttempts, refusal_of_attempt},
        frozen::{FrozenReads, is_answered_frozen},
        loaded_runs::RunHandle,
        message::{Action, Driver, ReplicaBug, ReplicaContext, RunInput, ShardResponse},
        throttle::ThrottledWork,
    },
    run_key::RunKey,
    shard::Shard,
    slots::Ownership,
    store::route::CallRoute,
    usage::admission::StartEffect,
};

/// Parameters of a run that a call starts now.
pub(super) fn start_params<D: Driver>(
    at: &ReplicaContext<'_, D>,
    id: CallId,
    request: &Request,
) -> StartParams {
    StartParams {
        now: at.now,
        id,
        namespace: request.namespace,
        new_run: RunId(at.driver.fresh_id()),
        deadline: request.deadline,
    }
}

/// The calls in progress on a replica, with the callers that wait for their answers.
#[derive(Debug)]
pub(super) struct Callers<C> {
    pub(super) waiting: Map<CallId, C>,
    pub(super) last_call: u64,
    /// The ID of the last call that arrived before the shard froze.
    pub(super) frozen_after_call: u64,
    pub(super) frozen_reads: FrozenReads,
    pub(super) attempts: LatestAttempts,
}

impl<C> Callers<C> {
    pub(super) fn new() -> Self {
        Self {
            waiting: Map::default(),
            last_call: 0,
            frozen_after_call: 0,
            frozen_reads: FrozenReads::default(),
            attempts: LatestAttempts::default(),
        }
    }
}

impl<D: Driver> Replica<D> {
    pub(super) fn admit(&mut self, caller: D::Caller) -> CallId {
        self.callers.last_call += 1;
        let id = CallId(self.callers.last_call);
        self.callers.waiting.insert(id, caller);
        id
    }

    pub(super) fn call(&mut self, at: &ReplicaContext<'_, D>, request: Request, caller: D::Caller) {
        let refusal = if request.call.is_read()
            || (self.shard.mode.is_frozen() && is_answered_frozen(&request.call))
        {
            self.readable(at).err()
        } else if self.is_frozen_stop(&request.call) {
            self.refusal_of_own_rows(at)
        } else {
            self.refusal_of_request(at, || request.call.encoded_len())
                .or_else(|| self.refusal_for_memory(at, &request.call))
        };
        if let Some(error) = refusal {
            return self.act(Action::Answer(caller, Err(refusal_of_attempt(&request, error))));
        }
        let id = self.admit(caller);
        if let Some((run, bytes)) = self.copied_run(&request)
            && !self.spend_budget(bytes)
        {
            return self.budget.defer(bytes, ThrottledWork::Call(run, id, Box::new(request)));
        }
        self.route(at, id, request);
    }

    pub(super) fn route(&mut self, at: &ReplicaContext<'_, D>, id: CallId, mut request: Request) {
        let (namespace, is_frozen) = (request.namespace, self.shard.mode.is_frozen());
        if is_frozen && let Some(error) = self.refusal_of_frozen_call(&request.call) {
            return self.submit(at, Outcome::refuse(id, error));
        }
        match self.shard.store.ownership(namespace, &request.workflow_id) {
            Ownership::Owned => {}
            Ownership::Leaving if is_frozen => {
                let what = "the execution was moving to another shard when this one was frozen";
                return self.submit(at, Outcome::refuse(id, Error::unavailable(what)));
            }
            Ownership::Leaving => return self.giver.wait(id, request),
            Ownership::Elsewhere(slots, shard) => {
                let checked = request.repeated_since().map_or(Ok(()), |since| {
                    check_no_deletion(&self.shard.store, at.now, &request, since)
                });
                let error = checked.err().unwrap_or(Error::Elsewhere { slots, shard });
                return self.submit(at, Outcome::refuse(id, error));
            }
        }
        if let Some(outcome) = self.shard.gates.take_orphan_report(
            &self.shard.store,
            &self.shard.mode,
            &mut self.shard.messages,
            at.now,
            &request,
        ) {
            self.submit(at, outcome);
        }
        let followed =
            self.shard.store.follow_renamed_run(&mut request, &|key| self.runs.find(key).is_some());
        let refused = match followed.and_then(|()| self.route_attempt(at, &request)) {
            Ok(CallRoute::Run(run_id)) => self
                .load(at, RunKey { namespace, workflow_id: &request.workflow_id, run_id })
                .map(|run| {
                    if is_frozen {
                        self.callers.frozen_reads.insert(id, (run_id, request.clone()));
                    }
                    self.send_to_run(run, RunInput::Call(id, request));
                }),
            Ok(CallRoute::Start) => self.start(at, id, &request),
            Err(error) => Err(error),
        };
        if let Err(error) = refused {
            self.submit(at, Outcome::refuse(id, error));
        }
    }

    fn start(&mut self, at: &ReplicaContext<'_, D>, id: CallId, request: &Request) -> Result<()> {
        if !request.call.is_exempt_from_quotas() {
            self.shard.summaries.usage.admission().check(
                at.now,
                request.namespace,
                StartEffect::Another,
            )?;
        }
        self.shard.unconfirmed.response = request.response();
        let start =
            |shard: &mut Shard| start_run(shard, start_params(at, id, request), &request.call);
        let started =
            self.supervise(|this| this.shard.on_behalf_of(request.principal.clone(), start));
        // At once: at the end of a term, the caller's node would repeat the call on the next leader.
        let (mut run, mut outcome) =
            started.inspect_err(|panic| self.answer(id, Err((*panic).into())))??;
        self.start_scheduled_task(at, &mut run, &mut outcome);
        at.driver.record_traffic(at.counted, &run.state.info, true, &outcome.batch);
        self.submit(at, outcome);
        self.load_run(run);
        Ok(())
    }

    /// Reads a run from storage and gives it its own mailbox, unless it is already in memory.
    ///
    /// # Errors
    /// `NOT_FOUND` if no run has this key.
    pub(super) fn load(
        &mut self,
        at: &ReplicaContext<'_, D>,
        key: RunKey<'_>,
    ) -> Result<RunHandle> {
        let loaded = match at.driver.has(ReplicaBug::FindByRunId) {
            true => self.runs.find_any(key.run_id),
            false => self.runs.find(key),
        };
        if let Some(run) = loaded {
            return Ok(run);
        }
        let run = self.shard.store.load(key)?;
        self.load_run(run).ok_or_else(|| Error::unavailable("leadership of the shard was lost"))
    }

    pub(super) fn start_task(
        &mut self,
        at: &ReplicaContext<'_, D>,
        offer: Offer,
        poller: Poller,
        caller: D::Caller,
    ) {
        let run = match self.refusal(at) {
            Some(moved @ Error::Moved { .. }) => {
                return self.act(Action::Answer(caller, Err(moved)));
            }
            Some(error) => Err(StartError::Unavailable(error.to_string())),
            None => self.task_of(at, &offer),
        };
        match run {
            Ok(run) => {
                let id = self.admit(caller);
                let note = self.start_note(&offer, &poller);
                let (queue, task) = (offer.queue.name, offer.task);
                self.send_to_run(run, RunInput::Start { id, queue, task, poller, note });
            }
            Err(error) => self.act(Action::Answer(caller, Ok(ShardResponse::Started(Err(error))))),
        }
    }

    /// Builds the note, replicated with a task's start, that tells followers which task a poll from another node took.
    /// Without it, that would be unknown if this node, which has the task queue's broker, failed.
    pub(super) fn start_note(&self, offer: &Offer, poller: &Poller) -> Option<EntryNote> {
        if !poller.is_remote {
            return None;
        }
        EntryNote::new(poller.request_id.as_bytes(), &wire::to_bytes(offer))
    }

    /// Returns the run that an offered task belongs to, and loads it if it is not in memory.
    fn task_of(
        &mut self,
        at: &ReplicaContext<'_, D>,
        offer: &Offer,
    ) -> std::result::Result<RunHandle, StartError> {
        let (namespace, workflow_id) = (offer.namespace(), &offer.workflow_id);
        match self.shard.store.ownership(namespace, workflow_id) {
            Ownership::Owned => {}
            Ownership::Leaving => {
                return Err(StartError::Unavailable("the run is moving to another shard".into()));
            }
            Ownership::Elsewhere(_, shard) => return Err(StartError::Elsewhere(shard)),
        }
        // The queue of a Nexus task may be of another namespace.
        let of_queue = offer.queue.namespace;
        if self.shard.wakes.postpones(&self.shard.store, namespace, at.now)
            || (of_queue != namespace
                && self.shard.wakes.postpones(&self.shard.store, of_queue, at.now))
        {
            self.rearm(at);
            // Retries would hold up the tasks of other namespaces in the same queue.
            return Err(StartError::Stale);
        }
        let key = RunKey { namespace, workflow_id, run_id: offer.run_id };
        if matches!(offer.task, TaskRef::Query { .. }) && self.runs.find(key).is_none() {
            // The task was only in memory and is gone.
            return Err(StartError::Stale);
        }
        self.load(at, key).map_err(|error| match error {
            Error::NotFound(_) => StartError::Stale,
            error => {
                error!(shard = %self.shard.id, workflow_id, run_id = %offer.run_id, %error,
                    "a task's run cannot be read");
                StartError::Unavailable(error.to_string())
            }
        })
    }

    pub(super) fn sticky_unavailable(&mut self, at: &ReplicaContext<'_, D>, offer: Offer) {
        let (namespace, workflow_id) = (offer.namespace(), &offer.workflow_id);
        if self.term().is_some()
            && self.shard.store.ownership(namespace, workflow_id) == Ownership::Owned
            && let Ok(run) = self.load(at, RunKey { namespace, workflow_id, run_id: offer.run_id })
        {
            self.send_to_run(run, RunInput::StickyUnavailable(offer.task));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use everspan_proto::workflowservice::SignalWorkflowExecutionRequest;
    use everspan_replication::LogEvent;
    use everspan_storage::{Batch, MemStore, Table};
    use everspan_types::{Limits, NamespaceId, ShardId, Slots, Time};
    use uuid::Uuid;

    use super::*;
    use crate::{
        call::ShardCall,
        replica::{
            ReplicaOptions,
            message::{Input, ShardRequest},
        },
        rows::keys,
        slots::{ShardMap, SlotRecord},
    };

    struct TestDriver;

    impl Driver for TestDriver {
        type Caller = ();

        fn is_gone(&self, (): &()) -> bool {
            false
        }

        fn fresh_id(&self) -> Uuid {
            Uuid::from_u128(7)
        }
    }

    #[test]
    fn call_for_transferred_slot_is_redirected_to_the_new_owner() {
        let mut slot_record = SlotRecord::default();
        slot_record.record_given(Slots::ALL, ShardId(2));
        let mut batch = Batch::default();
        batch.put(keys::SLOT_RECORD, slot_record.to_bytes());
        let mut table = Table::open(ShardId(1), Arc::<MemStore>::default()).unwrap();
        table.apply(1, batch);
        let shard =
            Shard::new(ShardId(1), table, Arc::new(Limits::default()), ShardMap::initial(2));
        let options = ReplicaOptions {
            me: 1,
            is_alone: true,
            checkpoint_every: Duration::from_secs(60),
            checkpoint_bytes: 1 << 20,
            table_bytes_max: 1 << 20,
            idle_ticks: 10,
            page_bytes: 1 << 20,
            records_at_once: 100,
            rows_at_once: 100,
        };
        let mut replica = Replica::new(shard, options, Duration::ZERO);
        let at = ReplicaContext {
            now: Time::from_millis(1_000),
            counted: Duration::ZERO,
            stalled: None,
            is_congested: false,
            leader: 1,
            driver: &TestDriver,
        };
        replica.handle(&at, Input::LogEvents(vec![LogEvent::Leader { term: 1 }]));
        let request = Request::new(
            NamespaceId(Uuid::nil()),
            "w".into(),
            SignalWorkflowExecutionRequest::default().into_call(),
            Time::from_millis(9_000),
        );
        let actions = replica.handle(&at, Input::Request(ShardRequest::Call(request), ()));
        let answers = actions.into_iter().filter_map(|action| match action {
            Action::Answer((), answer) => answer.err(),
            _ => None,
        });
        let elsewhere = Error::Elsewhere { slots: Slots::ALL, shard: ShardId(2) };
        assert_eq!(answers.collect::<Vec<_>>(), [elsewhere]);
    }
}
