//! Makes each worker drop a run from its cache before it gets a task or a query of that run after a rewind (a loss of
//! the shard's latest changes, as in a restore).
//!
//! Older Core-based SDKs send no `worker_instance_key`, so workers with the same identity differ only by connection.
//! Behind an HTTP/2 proxy, or after 64 evictions of a run, some of them can keep lost events.
//!
//! ```text
//! poll of a worker that may be stale ──▶ eviction task ──▶ the worker fails it, and drops the run
//! the run offers its real task again ◀── the run records that this worker's cache is clean ◀──┘
//! ```
//!
//! The full history is not enough: SDKs on the Rust core skip the event IDs that they have seen. Nor is it enough to
//! refuse the result of a real task: its local activities would have run, and a refused query evicts nothing.
//!
//! The history of an eviction task jumps from the first event to an ID that no run reaches. With or without a cached
//! run, an SDK finds that gap before it runs workflow code. The task leaves no event, and is no attempt.

use everspan_broker::{CacheId, EVICTION_EVENT_ID};
use everspan_execution::{
    self as execution, State, convert, import::BACKUP_SOURCE, state::import::ImportStage,
};
use everspan_proto::{
    common::WorkflowType,
    enums::EventType,
    history::{
        History, HistoryEvent, WorkflowExecutionStartedEventAttributes,
        WorkflowTaskScheduledEventAttributes, WorkflowTaskStartedEventAttributes,
        history_event::Attributes,
    },
    workflowservice as api,
};
use everspan_types::{Error, Offer, Result, StartedTask, TaskRef, TaskToken, Time, checksum};

use crate::{
    call::{Call, Reply},
    decisions::{
        context::{CallCx, CallResult},
        tasks::TaskCx,
    },
    metrics,
    outcome::{Effect, Outcome},
    rows::{
        keys,
        rewind::{CleanCaches, Rewind, time_in},
    },
    run::{Run, evictions::Evictions, query::QueryStage},
    shard::Shard,
};

const SCHEDULED_EVENT_ID: i64 = EVICTION_EVENT_ID - 1;

/// The task reference in the token of an eviction task, which makes a worker drop a cached run. It differs for each
/// rewind (rollback of the shard), so older tokens do not match.
fn eviction_ref(rewind: Rewind) -> TaskRef {
    TaskRef::Workflow { scheduled_event_id: SCHEDULED_EVENT_ID, stamp: checksum(&rewind.until) }
}

impl Run {
    /// The last time at which this run may have lost changes: the shard's last rewind (rollback), or the run's restore
    /// from a backup into a namespace, whichever is later. Such a restore may have kept the run ID.
    pub(crate) fn last_rewind(&self, shard: &Shard) -> Option<Rewind> {
        let restore = self.state.import.as_ref().and_then(|import| match import.stage {
            ImportStage::Begun { at, .. } if import.source == BACKUP_SOURCE => {
                Some(Rewind { until: at.max(time_in(self.id())), recorded_at: at })
            }
            _ => None,
        });
        restore.into_iter().chain(shard.wait_checks.rewinds.last).max_by_key(|rewind| rewind.until)
    }

    /// Returns an eviction task, which makes the worker drop its cached copy of the run, to send in place of `task`.
    /// None if the worker may have `task` itself.
    ///
    /// # Errors
    /// `NOT_FOUND` while the run waits for a worker's response. It offers the task again afterwards.
    pub(crate) fn evict_before(
        &mut self,
        taking: &TaskCx<'_>,
        rewind: Rewind,
        task: &TaskRef,
    ) -> Result<Option<StartedTask>> {
        if !rewind.affects(taking.now, self.id()) || !self.would_use_cache(taking, task) {
            return Ok(None);
        }
        let evictions = self.load_evictions(taking.shard)?;
        let (now, cache) = (taking.now, evictions.clean.identify(rewind, taking.poller));
        if evictions.is_held() {
            evictions.record_spent_offer(now);
            return Err(Error::not_found("a worker is dropping the run from its cache"));
        }
        if evictions.clean.has(rewind, cache) {
            // The Rust core responds before it drops the run, and keeps only one task that arrives meanwhile.
            if std::mem::take(&mut evictions.is_dropping) && matches!(task, TaskRef::Query { .. }) {
                evictions.hold(now);
            }
            return Ok(None);
        }
        evictions.hold(now);
        evictions.record_spent_offer(now);
        metrics::count_eviction();
        Ok(Some(StartedTask::Workflow(Box::new(self.eviction_task(now, rewind, cache).into()))))
    }

    /// True if `task` is a waiting workflow task or query that this worker could take and answer from its cache.
    fn would_use_cache(&self, taking: &TaskCx<'_>, task: &TaskRef) -> bool {
        match task {
            TaskRef::Workflow { stamp, .. } => {
                let current = self.state.info.workflow_task.as_ref();
                current.is_some_and(|current| !current.is_started() && current.stamp == *stamp)
                    && self.state.may_take(&taking.shard.store.routing, task, taking.poller)
            }
            TaskRef::Query { query_id } => {
                let stage = self.queries.open.get(query_id).map(|query| query.stage);
                matches!(stage, Some(QueryStage::Direct { .. })) && self.is_quiet()
            }
            TaskRef::Activity { .. } | TaskRef::Nexus { .. } => false,
        }
    }

    fn load_evictions(&mut self, shard: &Shard) -> Result<&mut Evictions> {
        if self.evictions.is_none() {
            let raw = shard.store.get(&keys::run_row(self.id(), &State::clean_caches_row()))?;
            // Without a readable row, every worker has another eviction.
            let clean = raw.and_then(|raw| CleanCaches::from_bytes(&raw).ok());
            self.evictions = clean.map(|clean| Box::new(Evictions::new(clean)));
        }
        Ok(self.evictions.get_or_insert_default())
    }

    /// Handles a worker's response to an eviction task, which tells it to drop its cached copy of the run. None for
    /// other calls.
    ///
    /// # Errors
    /// `NOT_FOUND` for a completion, since only an error makes a worker that completed the task drop the run.
    pub(crate) fn confirm_eviction(
        &mut self,
        cx: &mut CallCx<'_>,
        rewind: Rewind,
        call: &Call,
    ) -> CallResult {
        let token = match call {
            _ if !rewind.affects(cx.now, self.id()) => return Ok(None),
            Call::RespondWorkflowTaskFailed(r) => TaskToken::from_bytes(&r.task_token)?,
            Call::RespondWorkflowTaskCompleted(r) => TaskToken::from_bytes(&r.task_token)?,
            _ => return Ok(None),
        };
        let cache = u32::try_from(token.started_event_id).ok().map(CacheId);
        let Some(cache) = cache.filter(|_| token.task == eviction_ref(rewind)) else {
            return Ok(None);
        };
        let key = keys::run_row(self.id(), &State::clean_caches_row());
        let evictions = self.load_evictions(cx.shard)?;
        evictions.clean.add(rewind, cache);
        evictions.is_dropping = true;
        cx.out.batch.put(key, evictions.clean.to_bytes());
        self.release_held_tasks(cx.shard, cx.out);
        match call {
            Call::RespondWorkflowTaskFailed(_) => {
                Ok(Some(Reply::RespondWorkflowTaskFailed(Box::default())))
            }
            _ => Err(Error::not_found("Workflow task not found.")),
        }
    }

    /// Offers the tasks that were held back until a worker confirmed that it dropped the run from its cache.
    pub(crate) fn release_held_tasks(&mut self, shard: &Shard, out: &mut Outcome) {
        if self.evictions.as_mut().is_some_and(|evictions| evictions.release()) {
            self.repeat_offers(shard, out);
        }
    }

    /// Offers the run's held-back tasks again, if a worker has not confirmed in time that it dropped the run from its
    /// cache.
    pub(crate) fn expire_evictions(&mut self, shard: &Shard, now: Time, out: &mut Outcome) {
        if self.evictions.as_mut().is_some_and(|evictions| evictions.expire(now)) {
            self.repeat_offers(shard, out);
        }
    }

    fn repeat_offers(&mut self, shard: &Shard, out: &mut Outcome) {
        self.repeat_query_offers(shard, out);
        let soft = execution::soft_task(&self.state);
        let offer =
            soft.map(|task| Offer { sequence: 0, ..self.offer(shard, &task) }).or_else(|| {
                let task = self.state.info.workflow_task.as_ref()?;
                let (scheduled_event_id, stamp) = (task.scheduled_event_id, task.stamp);
                let task =
                    self.state.waiting_task(&TaskRef::Workflow { scheduled_event_id, stamp })?;
                Some(self.offer(shard, &task))
            });
        out.effects.extend(offer.map(Effect::Offer));
    }

    fn eviction_task(
        &self,
        now: Time,
        rewind: Rewind,
        cache: CacheId,
    ) -> api::PollWorkflowTaskQueueResponse {
        let info = &self.state.info;
        let token = TaskToken {
            namespace: info.namespace,
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id,
            task: eviction_ref(rewind),
            attempt: 1,
            // The response does not tell from which worker it comes.
            started_event_id: cache.0.into(),
        };
        api::PollWorkflowTaskQueueResponse {
            task_token: token.to_bytes(),
            workflow_execution: Some(self.execution()),
            workflow_type: Some(WorkflowType { name: info.workflow_type.clone() }),
            started_event_id: EVICTION_EVENT_ID,
            // SDKs report only the failure of a first attempt.
            attempt: 1,
            history: Some(self.history_with_gap(now)),
            workflow_execution_task_queue: Some(convert::normal_queue(&info.task_queue)),
            scheduled_time: Some(now.to_proto()),
            started_time: Some(now.to_proto()),
            ..Default::default()
        }
    }

    /// Builds a history with a gap in its event IDs, which makes an SDK drop the run from its cache. It begins like a
    /// full history, so that no SDK fetches the real one.
    fn history_with_gap(&self, now: Time) -> History {
        let info = &self.state.info;
        let event = |event_id, kind: EventType, attributes| HistoryEvent {
            event_id,
            event_time: Some(now.to_proto()),
            event_type: kind.into(),
            attributes: Some(attributes),
            ..HistoryEvent::default()
        };
        let first = WorkflowExecutionStartedEventAttributes {
            workflow_type: Some(WorkflowType { name: info.workflow_type.clone() }),
            task_queue: Some(convert::normal_queue(&info.task_queue)),
            workflow_task_timeout: Some(convert::proto_duration(info.task_timeout)),
            original_execution_run_id: info.run_id.to_string(),
            first_execution_run_id: info.first_run_id.to_string(),
            attempt: 1,
            ..Default::default()
        };
        let scheduled = WorkflowTaskScheduledEventAttributes { attempt: 1, ..Default::default() };
        let started = WorkflowTaskStartedEventAttributes {
            scheduled_event_id: SCHEDULED_EVENT_ID,
            ..Default::default()
        };
        let first = Attributes::WorkflowExecutionStartedEventAttributes(Box::new(first));
        let scheduled = Attributes::WorkflowTaskScheduledEventAttributes(scheduled);
        let started = Attributes::WorkflowTaskStartedEventAttributes(started);
        let events = vec![
            event(1, EventType::WorkflowExecutionStarted, first),
            event(SCHEDULED_EVENT_ID, EventType::WorkflowTaskScheduled, scheduled),
            event(EVICTION_EVENT_ID, EventType::WorkflowTaskStarted, started),
        ];
        History { events }
    }
}
