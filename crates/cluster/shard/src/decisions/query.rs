//! Queries of a loaded run: when they go to a worker, and whether the worker's result is still valid.
//! [`crate::run::query`] has their states.

use bytes::Bytes;
use everspan_execution::{self as execution, convert, state::Info};
use everspan_proto::{
    common::{Link, link},
    enums::{QueryRejectCondition, QueryResultType, WorkflowExecutionStatus as Status},
    history::History,
    query::{QueryRejected, WorkflowQueryResult},
    workflowservice as api,
};
use everspan_types::{
    Error, Offer, Poller, Priority, QueryToken, QueueKey, Result, StartedTask, TaskKind, TaskRef,
    Time,
};
use uuid::Uuid;

use crate::{
    call::Reply,
    decisions::context::{CallCx, CallResult},
    outcome::{Effect, Outcome},
    rows::history::Token,
    run::{
        Run,
        query::{QUERIES_MAX, Query, QueryStage, RunVersion},
    },
    shard::Shard,
};

/// Queries are refused once the workflow task has reached this attempt. Otherwise they would wait for a workflow that
/// keeps failing.
const QUERY_ATTEMPT_MAX: i32 = 3;

impl Run {
    pub(crate) fn query(&mut self, cx: CallCx<'_>, r: &api::QueryWorkflowRequest) -> CallResult {
        let CallCx { shard, now, id, deadline, out, .. } = cx;
        let info = &self.state.info;
        let is_running = self.state.is_running();
        let is_rejected = match r.query_reject_condition() {
            QueryRejectCondition::NotOpen => !is_running,
            QueryRejectCondition::NotCompletedCleanly => {
                !is_running && info.status != Status::Completed as i32
            }
            _ => false,
        };
        // As in the Temporal server, a paused run rejects regardless of the condition.
        if is_rejected || self.state.is_paused() {
            return Ok(Some(rejection(info)));
        }
        let has_completed_task = info.previous_started_event_id > 0;
        if !is_running && !has_completed_task {
            return Err(closed_before_first_task());
        }
        // An update ends a start delay with a task of its own.
        let is_delayed = !has_completed_task && info.workflow_task.is_none();
        if is_delayed && info.first_task_at.is_some_and(|at| deadline < at) {
            return Err(Error::WorkflowNotReady("Workflow task is not scheduled yet.".into()));
        }
        if info.workflow_task_attempt >= QUERY_ATTEMPT_MAX {
            return Err(Error::WorkflowNotReady(
                "Unable to query workflow due to Workflow Task in failed state.".into(),
            ));
        }
        if self.queries.open.len() >= QUERIES_MAX {
            return Err(Error::ResourceExhausted {
                cause: everspan_proto::enums::ResourceExhaustedCause::BusyWorkflow,
                scope: everspan_proto::enums::ResourceExhaustedScope::Namespace,
                message: "consistent query buffer is full, cannot accept new consistent queries"
                    .into(),
            });
        }
        self.add_query(shard, now, Query::new(id, r.query.clone().unwrap_or_default()), out);
        Ok(None)
    }

    /// True if the workflow has processed all its events, and no workflow task is pending. A query can then go to a
    /// worker as a task of its own.
    pub(super) fn is_quiet(&self) -> bool {
        let info = &self.state.info;
        info.previous_started_event_id > 0
            && (!self.state.is_running() || info.workflow_task.is_none())
    }

    fn add_query(&mut self, shard: &Shard, now: Time, query: Query, out: &mut Outcome) {
        let query_id = self.queries.add(now, query);
        if self.is_quiet() {
            self.offer_query(shard, now, query_id, out);
        }
    }

    /// Dispatches the queries that wait for a workflow task, if no such task will come. They fail if the run closed
    /// before its first task.
    pub(crate) fn release_queries(&mut self, shard: &Shard, now: Time, out: &mut Outcome) {
        if self.queries.open.is_empty() || (self.state.is_running() && !self.is_quiet()) {
            return;
        }
        self.queries.shift(QueryStage::Attached, QueryStage::Buffered);
        for id in self.queries.at(QueryStage::Buffered) {
            if self.is_quiet() {
                self.offer_query(shard, now, id, out);
            } else if let Some(query) = self.queries.open.remove(&id) {
                out.effects.push(Effect::Reply(query.call, Err(closed_before_first_task())));
            }
        }
    }

    /// Offers a query to workers as a task of its own. It goes to the run's sticky queue if there is one, and the run
    /// stays on that worker's version.
    pub(super) fn offer_query(
        &mut self,
        shard: &Shard,
        now: Time,
        query_id: u64,
        out: &mut Outcome,
    ) {
        let info = &self.state.info;
        if self.state.is_paused() {
            // The pause has withdrawn the task with the signals that the query must see.
            let query = self.queries.open.remove(&query_id);
            return out.effects.extend(query.map(|q| Effect::Reply(q.call, Ok(rejection(info)))));
        }
        let stays = self.state.is_running() && self.state.stays(&shard.store.routing);
        let avoids_cache = self.queries.open.get(&query_id).is_some_and(|q| q.avoids_cache);
        let sticky = info.sticky.clone().filter(|_| stays && !avoids_cache);
        let sticky_until = sticky.as_ref().map(|s| now + s.schedule_to_start);
        let queue = sticky.map_or_else(|| self.state.waiting_queue(), |s| s.queue);
        self.push_query_offer(shard, query_id, queue, sticky_until, out);
    }

    pub(crate) fn offer_query_normally(&mut self, shard: &Shard, query_id: u64, out: &mut Outcome) {
        let is_waiting = self
            .queries
            .open
            .get(&query_id)
            .is_some_and(|q| matches!(q.stage, QueryStage::Direct { sticky_until: Some(_) }));
        if is_waiting {
            let queue = self.state.waiting_queue();
            self.push_query_offer(shard, query_id, queue, None, out);
        }
    }

    fn push_query_offer(
        &mut self,
        shard: &Shard,
        query_id: u64,
        queue: String,
        sticky_until: Option<Time>,
        out: &mut Outcome,
    ) {
        if let Some(query) = self.queries.open.get_mut(&query_id) {
            query.stage = QueryStage::Direct { sticky_until };
        }
        let info = &self.state.info;
        let queue = QueueKey { namespace: info.namespace, kind: TaskKind::Workflow, name: queue };
        out.effects.push(Effect::Offer(Offer {
            queue: match sticky_until {
                Some(_) => queue,
                None => shard.store.broker_queue(queue, &info.workflow_id, false),
            },
            shard: shard.id,
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id,
            task: TaskRef::Query { query_id },
            sequence: 0,
            priority: Priority::of(None, info.priority.as_ref()),
            sticky: sticky_until.is_some(),
        }));
    }

    /// Offers again the run's tasks that exist only in memory: queries, and workflow tasks that only carry updates. A
    /// broker's node may have failed and lost them, or workers of another version may have come to the queue.
    pub fn offer_soft(&mut self, shard: &mut Shard, now: Time) -> Outcome {
        let mut out = Outcome::default();
        if self.state.has_late_workers(&shard.store.routing) {
            let followed = self.change(shard, now, &mut out, |tx| {
                tx.follow_late_workers();
                Ok(())
            });
            if let Err(error) = followed {
                tracing::error!(%error, run = %self.id(), "cannot move pending activities to the run's worker version");
            }
        }
        self.repeat_query_offers(shard, &mut out);
        let ramps = self.state.ramps().then(|| execution::waiting_tasks(&self.state));
        let ramping =
            ramps.into_iter().flatten().find(|t| matches!(t.task, TaskRef::Workflow { .. }));
        if let Some(task) = execution::soft_task(&self.state).or(ramping) {
            let offer = Offer { sequence: 0, ..self.offer(shard, &task) };
            out.effects.push(Effect::Offer(offer));
        }
        out
    }

    pub(super) fn repeat_query_offers(&mut self, shard: &Shard, out: &mut Outcome) {
        for (id, stage) in
            self.queries.open.iter().map(|(id, q)| (*id, q.stage)).collect::<Vec<_>>()
        {
            if let QueryStage::Direct { sticky_until } = stage {
                let info = &self.state.info;
                let sticky = info.sticky.as_ref().filter(|_| sticky_until.is_some());
                let queue = sticky.map_or_else(|| self.state.waiting_queue(), |s| s.queue.clone());
                self.push_query_offer(shard, id, queue, sticky_until, out);
            }
        }
    }

    /// Moves queries that waited too long from the sticky queue to the normal one.
    pub(crate) fn expire_sticky_queries(&mut self, shard: &Shard, now: Time, out: &mut Outcome) {
        let is_due =
            |stage| matches!(stage, QueryStage::Direct { sticky_until: Some(at) } if at <= now);
        let due: Vec<u64> =
            self.queries.open.iter().filter(|(_, q)| is_due(q.stage)).map(|(id, _)| *id).collect();
        for id in due {
            self.offer_query_normally(shard, id, out);
        }
    }

    /// Hands a query to a worker.
    pub(crate) fn take_query(
        &mut self,
        shard: &Shard,
        query_id: u64,
        poller: &Poller,
    ) -> Result<StartedTask> {
        let stale = || Error::not_found("query task not found, or already expired");
        let is_quiet = self.is_quiet();
        let query = self.queries.open.get_mut(&query_id).ok_or_else(stale)?;
        let QueryStage::Direct { sticky_until } = query.stage else { return Err(stale()) };
        if !is_quiet {
            // The history has a part of the next workflow task now: its signals, but not its updates.
            query.stage = QueryStage::Buffered;
            return Err(stale());
        }
        let query = query.query.clone();
        let info = &self.state.info;
        let token = QueryToken {
            namespace: info.namespace,
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id,
            query_id,
        };
        let is_sticky =
            sticky_until.is_some() && info.sticky.as_ref().is_some_and(|s| s.queue == poller.queue);
        let (history, next_page_token) = if is_sticky {
            (History::default(), Bytes::new())
        } else {
            let limit = shard.limits.history_page_default;
            let to = info.next_event_id;
            let events = shard.store.events(info.run_id, 1..to, limit)?;
            let reached = events.last().map_or(1, |e| e.event_id + 1);
            let token = Token { run_id: info.run_id, from: reached, to, is_running: false };
            let next = if reached < to { token.to_bytes() } else { Bytes::new() };
            (History { events }, next)
        };
        let response = api::PollWorkflowTaskQueueResponse {
            task_token: token.to_bytes(),
            workflow_execution: Some(self.execution()),
            workflow_type: Some(everspan_proto::common::WorkflowType {
                name: info.workflow_type.clone(),
            }),
            previous_started_event_id: info.previous_started_event_id,
            started_event_id: 0,
            attempt: 1,
            history: Some(history),
            next_page_token,
            query: Some(query),
            workflow_execution_task_queue: Some(convert::normal_queue(&info.task_queue)),
            ..Default::default()
        };
        if let Some(query) = self.queries.open.get_mut(&query_id) {
            let at = RunVersion::of(&self.state.info);
            query.stage = QueryStage::Taken { at, has_history: !is_sticky };
        }
        Ok(StartedTask::Workflow(Box::new(response.into())))
    }

    /// Handles a worker's response to a query that was sent as a task of its own.
    pub(crate) fn answer_query(
        &mut self,
        cx: CallCx<'_>,
        r: &api::RespondQueryTaskCompletedRequest,
    ) -> Result<Reply> {
        let CallCx { shard, now, out, .. } = cx;
        let token = QueryToken::from_bytes(&r.task_token)?;
        let query = self
            .queries
            .open
            .remove(&token.query_id)
            .ok_or_else(|| Error::not_found("query task not found, or already expired"))?;
        self.release_held_tasks(shard, out);
        let result = WorkflowQueryResult {
            result_type: r.completed_type,
            answer: r.query_result.clone(),
            error_message: r.error_message.clone(),
            failure: r.failure.clone(),
        };
        // A worker whose cache is ahead of the query's history may fail the query for that reason.
        let has_answer = result.result_type() == QueryResultType::Answered;
        let is_outdated = matches!(query.stage, QueryStage::Taken { at, has_history }
            if at != RunVersion::of(&self.state.info) && !(has_history && has_answer));
        if is_outdated {
            let again = Query { avoids_cache: true, ..Query::new(query.call, query.query) };
            self.add_query(shard, now, again, out);
        } else {
            out.effects.push(Effect::Reply(query.call, query_reply(&self.state.info, &result)));
        }
        Ok(Reply::RespondQueryTaskCompleted(Box::default()))
    }
}

fn rejection(info: &Info) -> Reply {
    Reply::QueryWorkflow(Box::new(api::QueryWorkflowResponse {
        query_rejected: Some(QueryRejected { status: info.status }),
        link: Some(workflow_link(info)),
        ..Default::default()
    }))
}

fn closed_before_first_task() -> Error {
    Error::WorkflowNotReady("Workflow execution closed before WorkflowTaskStarted event".into())
}

/// The link in a query's reply. It points to the run, since a query has no event.
fn workflow_link(info: &Info) -> Link {
    let workflow = link::Workflow {
        namespace: info.namespace_name.clone(),
        workflow_id: info.workflow_id.clone(),
        run_id: info.run_id.to_string(),
        reason: String::new(),
    };
    Link { variant: Some(link::Variant::Workflow(workflow)) }
}

/// The reply to a client, from a worker's query result.
pub(super) fn query_reply(info: &Info, result: &WorkflowQueryResult) -> Result<Reply> {
    match result.result_type() {
        QueryResultType::Answered => {
            Ok(Reply::QueryWorkflow(Box::new(api::QueryWorkflowResponse {
                query_result: result.answer.clone(),
                link: Some(workflow_link(info)),
                ..Default::default()
            })))
        }
        _ => Err(Error::QueryFailed {
            message: result.error_message.clone(),
            failure: result.failure.clone().map(Box::new),
        }),
    }
}

/// The key of a query in a workflow task. It is a UUID, as in the Temporal server.
pub(super) fn query_key(id: u64) -> String {
    // Sets the version and variant bits of a random UUID around the ID.
    Uuid::from_u64_pair((id & !0xf000) | 0x4000, (id & (u64::MAX >> 2)) | (1 << 63)).to_string()
}

/// Recovers the query ID from the result of [`query_key`].
pub(super) fn query_of(key: &str) -> Option<u64> {
    let (high, low) = key.parse::<Uuid>().ok()?.as_u64_pair();
    // Each half has the bits that the other lost to the version or variant.
    let id = (high & !0xf000) | (low & 0xf000);
    (query_key(id) == key).then_some(id)
}
