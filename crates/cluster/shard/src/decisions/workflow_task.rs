//! Workflow tasks of a loaded run: what their workers get, and their results.

use std::collections::HashMap;

use bytes::Bytes;
use everspan_execution::{self as execution, convert};
use everspan_proto::{
    enums::CommandType,
    history::{History, HistoryEvent},
    query::WorkflowQuery,
    workflowservice as api,
};
use everspan_types::{Error, PolledWorkflowTask, Result, TaskRef, TaskToken, Time};

use crate::{
    call::Reply,
    decisions::query::{query_key, query_of, query_reply},
    outcome::{Effect, Outcome},
    rows::history::{self, Token},
    run::{Run, query::QueryStage},
    shard::Shard,
};

/// Decodes the events of a workflow task, so that it can be embedded in another response.
pub(crate) fn decode_task(task: PolledWorkflowTask) -> Result<api::PollWorkflowTaskQueueResponse> {
    task.decode_events().map_err(|e| Error::internal(format!("cannot decode the history: {e}")))
}

impl Run {
    pub(crate) fn complete_workflow_task(
        &mut self,
        shard: &mut Shard,
        now: Time,
        r: &api::RespondWorkflowTaskCompletedRequest,
        out: &mut Outcome,
    ) -> Result<Option<Reply>> {
        let token = TaskToken::from_bytes(&r.task_token)?;
        let continues = r
            .commands
            .iter()
            .any(|c| c.command_type() == CommandType::ContinueAsNewWorkflowExecution);
        let started = self.started_event(shard, continues)?;
        let done = self.change_with_first_event(shard, now, out, started, |t| {
            t.complete_workflow_task(&token, r)
        })?;
        // Maps have no fixed order, but decisions must be deterministic.
        let mut answers: Vec<_> = r.query_results.iter().collect();
        if done.reply.is_err() && !r.messages.is_empty() {
            // The answers show updates that this task failed to record.
            answers.clear();
        }
        answers.sort_unstable_by_key(|(id, _)| *id);
        for (id, result) in answers {
            let Some(query) = query_of(id).and_then(|id| self.queries.open.remove(&id)) else {
                continue;
            };
            out.effects.push(Effect::Reply(query.call, query_reply(&self.state.info, result)));
        }
        self.queries.shift(QueryStage::Attached, QueryStage::Buffered);
        if self.state.info.workflow_task.is_none() {
            // No new events are on their way that a query must wait for.
            for id in self.queries.at(QueryStage::Buffered) {
                self.offer_query(shard, now, id, out);
            }
        }
        done.reply?;
        let mut response = api::RespondWorkflowTaskCompletedResponse {
            reset_history_event_id: done.reset_history_event_id,
            ..Default::default()
        };
        for event in done.eager {
            let activity = self.state.activities.get(&event.event_id).cloned();
            let activity = activity
                .ok_or_else(|| Error::internal("an activity that was just started is gone"))?;
            response.activity_tasks.push(self.activity_task(event, activity)?);
        }
        // The run may have ended, if this change took its history over the limit.
        if done.started_next && self.state.started_workflow_task().is_some() {
            self.queries.shift(QueryStage::Buffered, QueryStage::Attached);
            let mut task = decode_task(self.workflow_task(shard, true, out)?)?;
            task.workflow_execution_task_queue =
                Some(convert::normal_queue(&self.state.info.task_queue));
            response.workflow_task = Some(task);
        }
        Ok(Some(Reply::RespondWorkflowTaskCompleted(Box::new(response))))
    }

    /// The workflow task that was just started, for its worker. A worker that has the run in its
    /// cache gets only new events; others get the full history.
    pub(crate) fn workflow_task(
        &mut self,
        shard: &Shard,
        is_sticky: bool,
        out: &Outcome,
    ) -> Result<PolledWorkflowTask> {
        let from = if is_sticky { self.state.info.previous_started_event_id + 1 } else { 1 };
        let transient = execution::transient_events(&self.state, true);
        let encoded = if transient.is_empty() { self.encoded_page(shard, from)? } else { None };
        let info = &self.state.info;
        let task = self
            .state
            .started_workflow_task()
            .ok_or_else(|| Error::internal("no workflow task was started"))?;
        let token = TaskToken {
            namespace: info.namespace,
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id,
            task: TaskRef::Workflow {
                scheduled_event_id: task.scheduled_event_id,
                stamp: task.stamp,
            },
            attempt: task.attempt,
            started_event_id: task.started_event_id,
        };
        let events = encoded.unwrap_or_default();
        let (history, next_page_token) = match events.is_empty() {
            true => {
                let (history, next) = self.task_history(shard, from, transient, out)?;
                (Some(history), next)
            }
            false => (None, Bytes::new()),
        };
        let queries: HashMap<String, WorkflowQuery> = self
            .queries
            .open
            .iter()
            .filter(|(_, q)| q.stage == QueryStage::Attached)
            .map(|(id, q)| (query_key(*id), q.query.clone()))
            .collect();
        let response = api::PollWorkflowTaskQueueResponse {
            task_token: token.to_bytes(),
            workflow_execution: Some(self.execution()),
            workflow_type: Some(everspan_proto::common::WorkflowType {
                name: info.workflow_type.clone(),
            }),
            previous_started_event_id: info.previous_started_event_id,
            started_event_id: task.started_event_id,
            attempt: task.attempt,
            history,
            next_page_token,
            workflow_execution_task_queue: Some(convert::normal_queue(&info.task_queue)),
            scheduled_time: Some(task.scheduled_time.to_proto()),
            started_time: task.started_time.map(Time::to_proto),
            queries,
            messages: self.state.registry.messages(task.started_event_id),
            ..Default::default()
        };
        Ok(PolledWorkflowTask { response, events })
    }

    /// The run's encoded events from the ID `from` on. None unless they fit into one page, and a stored history row
    /// begins at `from`. A run that was just loaded has only the newest events in memory, and reads the others once.
    fn encoded_page(&mut self, shard: &Shard, from: i64) -> Result<Option<Bytes>> {
        let info = &self.state.info;
        let count = usize::try_from(info.next_event_id - from).unwrap_or(usize::MAX);
        if count > shard.limits.history_page_default {
            return Ok(None);
        }
        let Some(cached) = self.recent_events.first().filter(|cached| from < *cached) else {
            return Ok(self.recent_events.encoded_from(from));
        };
        if !usize::try_from(info.history_bytes).is_ok_and(|bytes| bytes < history::PAGE_BYTES) {
            return Ok(None);
        }
        let older = history::whole_rows(&shard.store.table, info.run_id, from..cached)?;
        Ok(older.map(|rows| self.recent_events.add_older(&rows)))
    }

    /// The first page of history from `from`, including rows of the current change, and the token
    /// for the rest.
    fn task_history(
        &self,
        shard: &Shard,
        from: i64,
        transient: Vec<HistoryEvent>,
        out: &Outcome,
    ) -> Result<(History, Bytes)> {
        let to = self.state.info.next_event_id;
        let limit = shard.limits.history_page_default;
        let mut events = shard.store.events_with(&out.batch, self.id(), from..to, limit)?;
        let reached = events.last().map_or(from, |e| e.event_id + 1);
        if reached < to {
            let token = Token { run_id: self.id(), from: reached, to, is_running: true };
            return Ok((History { events }, token.to_bytes()));
        }
        events.extend(transient);
        Ok((History { events }, Bytes::new()))
    }
}
