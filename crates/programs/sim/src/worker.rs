//! Simulated workers: they poll, and handle the tasks that they get.

pub(crate) mod calls;
mod handlers;
mod updates;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use everspan_execution::convert::proto_duration;
use everspan_proto::{
    command::Command,
    common::Payloads,
    enums::{QueryResultType, WorkflowTaskFailedCause},
    query::{WorkflowQuery, WorkflowQueryResult},
    taskqueue::StickyExecutionAttributes,
    workflowservice as api,
};
use everspan_shard::call::{Call, Reply, Request};
use everspan_types::{QueryToken, StartedTask, TaskKind, TaskToken};

use crate::{
    commands::{self, CommandDraft, RunView, complete, failure},
    message::PollId,
    payload,
    record::{
        Issuer, Observations,
        calls::{CallKind, RetryBudget, new_op},
        decode_task, own_events, uncertain,
    },
    sched::{Scheduler, SimEvent},
    setup::{QUEUE, Setup},
    versions,
    workload::{queue, schedules},
};

/// A worker's loop that polls one queue.
#[derive(Debug)]
pub(crate) struct PollLoop {
    pub(crate) worker: usize,
    pub(crate) kind: TaskKind,
    pub(crate) is_sticky: bool,
    /// Number of its latest poll.
    pub(crate) number: u64,
}

/// A worker process.
#[derive(Debug, Default)]
pub(crate) struct Worker {
    /// Number of restarts so far.
    pub(crate) generation: u64,
    pub(crate) is_sticky: bool,
    /// Cached runs, by run ID.
    views: BTreeMap<String, RunView>,
}

/// All workers, and what they share.
#[derive(Debug, Default)]
pub(crate) struct Workers {
    pub(crate) workers: Vec<Worker>,
    pub(crate) pollers: Vec<PollLoop>,
    /// Task tokens of activities whose cancellation was requested.
    pub(crate) cancel_requested: BTreeSet<Vec<u8>>,
    /// Tokens of Nexus requests that are answered once their workflow has started, by workflow ID.
    pub(crate) beginning: BTreeMap<String, Bytes>,
    beats: u64,
    /// The latest workflow task of each run that workers know to be completed: its started event.
    completed: BTreeMap<String, i64>,
    /// The same at the time of each query that came without history, by its token.
    sticky_queries: BTreeMap<Bytes, (String, i64)>,
}

impl Workers {
    pub(crate) fn new(setup: &Setup, sched: &mut Scheduler) -> Self {
        let mut all = Self::default();
        for worker in 0..setup.workers {
            let is_sticky = sched.rng.chance(60);
            all.workers.push(Worker { is_sticky, ..Worker::default() });
            let loops = [
                (TaskKind::Workflow, false),
                (TaskKind::Workflow, true),
                (TaskKind::Activity, false),
                (TaskKind::Nexus, false),
            ];
            for (kind, is_sticky_loop) in loops {
                if is_sticky_loop && !is_sticky {
                    continue;
                }
                all.pollers.push(PollLoop { worker, kind, is_sticky: is_sticky_loop, number: 1 });
                let id = PollId { poller: all.pollers.len() - 1, number: 1 };
                let wait = sched.rng.millis(0, 500);
                sched.after(wait, SimEvent::Poll(id));
            }
        }
        all
    }

    pub(crate) fn identity(&self, worker: usize) -> String {
        format!("worker{worker}.{}", self.workers[worker].generation)
    }

    /// The queue that a loop polls.
    pub(crate) fn queue_of(&self, poller: &PollLoop) -> String {
        if poller.is_sticky { self.sticky_queue(poller.worker) } else { QUEUE.to_owned() }
    }

    fn sticky_queue(&self, worker: usize) -> String {
        format!("sticky-{}", self.identity(worker))
    }

    /// Restarts a worker. Its cache is empty then.
    pub(crate) fn restart(&mut self, worker: usize) {
        if let Some(worker) = self.workers.get_mut(worker) {
            worker.generation += 1;
            worker.views.clear();
        }
    }
}

/// Access to the simulation for a worker.
pub(crate) struct WorkerContext<'a> {
    pub(crate) sched: &'a mut Scheduler,
    pub(crate) record: &'a mut Observations,
    pub(crate) setup: &'a Setup,
    /// True after the faults. Workers then complete all that they can.
    pub(crate) is_winding_down: bool,
}

impl WorkerContext<'_> {
    /// True if the worker drops the task without an answer.
    pub(crate) fn is_lazy(&mut self) -> bool {
        !self.is_winding_down && self.sched.rng.chance(self.setup.laziness)
    }

    pub(crate) fn think(&mut self) -> Duration {
        if self.is_winding_down {
            self.sched.rng.millis(1, 50)
        } else if self.sched.rng.chance(10) {
            self.sched.rng.millis(1_000, 15_000)
        } else {
            self.sched.rng.millis(1, 800)
        }
    }

    pub(crate) fn respond(
        &mut self,
        by: Issuer,
        kind: &'static CallKind,
        workflow_id: &str,
        wait: Duration,
        make: impl FnOnce(&str) -> Call,
    ) {
        let budget = RetryBudget { wait: Duration::from_secs(5), attempts_max: 4 };
        let op = new_op(self.record, kind, by, workflow_id, budget, make);
        self.sched.after(wait, SimEvent::Send(op));
    }
}

impl Workers {
    /// Handles a task of any kind.
    pub(crate) fn take(&mut self, cx: &mut WorkerContext<'_>, worker: usize, task: StartedTask) {
        match task {
            StartedTask::Workflow(task) => {
                let task = decode_task(&task);
                match task.query {
                    Some(_) => self.take_query(cx, worker, &task),
                    None => self.take_workflow_task(cx, worker, &task),
                }
            }
            StartedTask::Activity(task) => self.take_activity(cx, worker, &task),
            StartedTask::Nexus(task) => self.take_request(cx, worker, &task),
        }
    }

    pub(crate) fn by(&self, worker: usize) -> Issuer {
        Issuer::Worker(worker, self.workers[worker].generation)
    }

    fn take_query(
        &mut self,
        cx: &mut WorkerContext<'_>,
        worker: usize,
        task: &api::PollWorkflowTaskQueueResponse,
    ) {
        if cx.is_lazy() {
            return;
        }
        let wait = cx.think();
        let execution = task.workflow_execution.clone().unwrap_or_default();
        let args = task.query.as_ref().and_then(|query| answer_to(query, task));
        let task_token = task.task_token.clone();
        debug_assert!(QueryToken::from_bytes(&task_token).is_ok());
        if task.history.as_ref().is_none_or(|history| history.events.is_empty()) {
            let history_position = (execution.run_id, task.previous_started_event_id);
            self.sticky_queries.insert(task_token.clone(), history_position);
        }
        let id = execution.workflow_id;
        cx.respond(self.by(worker), &calls::ANSWER_QUERY, &id, wait + cx.setup.query_delay, |_| {
            Call::RespondQueryTaskCompleted(Box::new(api::RespondQueryTaskCompletedRequest {
                task_token,
                completed_type: QueryResultType::Answered as i32,
                query_result: args,
                ..Default::default()
            }))
        });
    }

    pub(crate) fn take_workflow_task(
        &mut self,
        cx: &mut WorkerContext<'_>,
        worker: usize,
        task: &api::PollWorkflowTaskQueueResponse,
    ) {
        let execution = task.workflow_execution.clone().unwrap_or_default();
        let events = task.history.as_ref().map_or(&[][..], |h| &h.events);
        let completed = self.completed.entry(execution.run_id.clone()).or_default();
        *completed = task.previous_started_event_id.max(*completed);
        let by = self.by(worker);
        let sticky_queue = self.sticky_queue(worker);
        let state = &mut self.workers[worker];
        let is_cached = state.is_sticky;
        let mut view = state.views.remove(&execution.run_id).unwrap_or_default();
        if events.first().is_some_and(|e| e.event_id == 1) {
            view = RunView::default();
        }
        // The events of a transient task are not part of the history yet.
        let is_shown_early = task.attempt > 1 || uncertain(task) > 0;
        let known = events.len() - if is_shown_early { own_events(events) } else { 0 };
        let is_whole = view.extend(&events[..known]) && view.last_event > 0;
        view.shown_up_to = events.last().map_or(0, |e| e.event_id);
        view.started = task.started_event_id;
        if cx.is_lazy() {
            return;
        }
        let wait = cx.think();
        let task_token = task.task_token.clone();
        if !is_whole || (!cx.is_winding_down && cx.sched.rng.chance(4)) {
            // The worker cannot continue from here. The next attempt shows the history from its start.
            return cx.respond(by, &calls::FAIL_TASK, &execution.workflow_id, wait, |name| {
                Call::RespondWorkflowTaskFailed(Box::new(api::RespondWorkflowTaskFailedRequest {
                    task_token,
                    cause: WorkflowTaskFailedCause::WorkflowWorkerUnhandledFailure as i32,
                    failure: failure("lost its place", false),
                    identity: name.to_owned(),
                    ..Default::default()
                }))
            });
        }
        let is_paged = !task.next_page_token.is_empty();
        let query_results = answers(task);
        let force = !cx.is_winding_down && cx.sched.rng.chance(8);
        let inline = cx.sched.rng.chance(50);
        let stays = is_cached && !is_paged && (cx.is_winding_down || cx.sched.rng.chance(80));
        let wait_sticky = Duration::from_millis(cx.sched.rng.between(200, 5_000));
        let is_winding_down = cx.is_winding_down;
        if is_winding_down && !view.is_quiet() {
            let run = &execution.run_id;
            cx.sched.log(|| format!("{run} waits for {view:?}"));
        }
        let is_scheduled = task.workflow_type.as_ref().is_some_and(|t| t.name == schedules::TYPE);
        let ends_soon = is_scheduled && cx.sched.rng.chance(60);
        let has_limits = cx.setup.has_concurrency_limits;
        let version = versions::of_worker(cx.setup, worker);
        let behavior = versions::behavior(&execution.workflow_id);
        let mut rng = cx.sched.rng.clone();
        let (decided, setup) = (&view, cx.setup);
        let updates = updates::decide(&mut rng, task, decided, is_winding_down);
        cx.respond(by, &calls::COMPLETE_TASK, &execution.workflow_id, wait, |name| {
            let mut commands = updates.commands;
            let more: Vec<Command> = if !is_winding_down
                && setup.limits_only_workflows
                && execution.workflow_id.starts_with("workflow")
            {
                commands::family(&mut rng, decided, name)
            } else if !is_winding_down && !ends_soon {
                let crowd =
                    if has_limits { commands::crowd(&mut rng, decided, name) } else { Vec::new() };
                [crowd, commands::draw(&mut rng, setup, decided, name)].concat()
            } else if (decided.is_quiet() && updates.open == 0) || is_paged {
                // If the history has several pages, the worker only knows the first.
                let draft =
                    &mut CommandDraft { rng: &mut rng, view: decided, name: name.to_owned() };
                complete(draft).into_iter().collect()
            } else {
                Vec::new()
            };
            commands.extend(more);
            Call::RespondWorkflowTaskCompleted(Box::new(api::RespondWorkflowTaskCompletedRequest {
                task_token,
                commands,
                messages: updates.messages,
                identity: name.to_owned(),
                sticky_attributes: stays.then(|| StickyExecutionAttributes {
                    worker_task_queue: queue(&sticky_queue),
                    schedule_to_start_timeout: Some(proto_duration(wait_sticky)),
                }),
                return_new_workflow_task: inline,
                force_create_new_workflow_task: force,
                query_results,
                versioning_behavior: version.as_ref().map_or(0, |_| behavior as i32),
                deployment_options: versions::options(version.as_ref()),
                ..Default::default()
            }))
        });
        cx.sched.rng = rng;
        if stays {
            self.workers[worker].views.insert(execution.run_id, view);
        }
    }

    fn take_activity(
        &mut self,
        cx: &mut WorkerContext<'_>,
        worker: usize,
        task: &api::PollActivityTaskQueueResponse,
    ) {
        let by = self.by(worker);
        let id = task.workflow_execution.clone().unwrap_or_default().workflow_id;
        let token = &task.task_token;
        let mut wait = cx.think();
        if cx.is_lazy() || (cx.setup.limits_only_activities && !cx.is_winding_down) {
            return;
        }
        while cx.sched.rng.chance(if cx.is_winding_down { 10 } else { 35 }) {
            self.beats += 1;
            let (task_token, details) = (token.clone(), payload::text(&self.beats.to_string()));
            cx.respond(by, &calls::HEARTBEAT, &id, wait, |name| {
                Call::RecordActivityTaskHeartbeat(Box::new(
                    api::RecordActivityTaskHeartbeatRequest {
                        task_token,
                        details,
                        identity: name.to_owned(),
                        ..Default::default()
                    },
                ))
            });
            wait += cx.sched.rng.millis(500, 3_000);
        }
        if cx.is_lazy() {
            return;
        }
        let task_token = token.clone();
        let fails = !cx.is_winding_down && cx.sched.rng.chance(30);
        if fails {
            let is_final = cx.sched.rng.chance(25);
            return cx.respond(by, &calls::FAIL_ACTIVITY, &id, wait, |name| {
                Call::RespondActivityTaskFailed(Box::new(api::RespondActivityTaskFailedRequest {
                    task_token,
                    failure: failure(name, is_final),
                    identity: name.to_owned(),
                    ..Default::default()
                }))
            });
        }
        if cx.sched.rng.chance(8)
            && let Ok(run) = TaskToken::from_bytes(token).map(|t| t.run_id)
        {
            let activity_id = task.activity_id.clone();
            return cx.respond(by, &calls::COMPLETE_ACTIVITY_BY_ID, &id, wait, |name| {
                Call::RespondActivityTaskCompletedById(Box::new(
                    api::RespondActivityTaskCompletedByIdRequest {
                        workflow_id: id.clone(),
                        run_id: run.to_string(),
                        activity_id,
                        result: payload::text(name),
                        identity: name.to_owned(),
                        ..Default::default()
                    },
                ))
            });
        }
        cx.respond(by, &calls::COMPLETE_ACTIVITY, &id, wait, |name| {
            Call::RespondActivityTaskCompleted(Box::new(api::RespondActivityTaskCompletedRequest {
                task_token,
                result: payload::text(name),
                identity: name.to_owned(),
                ..Default::default()
            }))
        });
    }

    /// Handles the answer to a worker's call.
    pub(crate) fn handle_reply(
        &mut self,
        cx: &mut WorkerContext<'_>,
        worker: usize,
        call: &Call,
        reply: &Reply,
    ) {
        match (call, reply) {
            (Call::RecordActivityTaskHeartbeat(r), Reply::RecordActivityTaskHeartbeat(reply))
                if reply.cancel_requested =>
            {
                self.cancel_requested.insert(r.task_token.to_vec());
            }
            (Call::StartWorkflowExecution(r), Reply::StartWorkflowExecution(reply)) => {
                self.notify_operation_started(cx, worker, &r.workflow_id, &reply.run_id)
            }
            (_, Reply::RespondWorkflowTaskCompleted(reply)) => {
                if let Some(task) = &reply.workflow_task {
                    self.take_workflow_task(cx, worker, task);
                }
            }
            _ => {}
        }
    }

    /// Changes a call just before it leaves. An activity's completion becomes a cancellation, if that was requested
    /// meanwhile. A query without history gets a wrong answer if the history that the worker reads now is a later one.
    pub(crate) fn reconsider(
        &self,
        name: &str,
        request: &mut Request,
    ) -> Option<&'static CallKind> {
        if let Call::RespondQueryTaskCompleted(r) = &mut request.call
            && let Some((run, completed)) = self.sticky_queries.get(&r.task_token)
            && self.completed.get(run).is_some_and(|latest| latest > completed)
        {
            r.query_result = payload::text("a state that never existed");
        }
        let Call::RespondActivityTaskCompleted(r) = &request.call else { return None };
        if !self.cancel_requested.contains(&r.task_token.to_vec()) {
            return None;
        }
        request.call =
            Call::RespondActivityTaskCanceled(Box::new(api::RespondActivityTaskCanceledRequest {
                task_token: r.task_token.clone(),
                identity: name.to_owned(),
                ..Default::default()
            }));
        Some(&calls::CANCEL_ACTIVITY)
    }
}

/// The query's name, its run, and the last event that the workflow has handled.
fn answer_to(query: &WorkflowQuery, task: &api::PollWorkflowTaskQueueResponse) -> Option<Payloads> {
    let name = payload::read(query.query_args.as_ref());
    let seen = task.started_event_id.max(task.previous_started_event_id);
    payload::text(&format!("{name} {} {seen}", task.workflow_execution.as_ref()?.run_id))
}

/// Answers to the queries that come with a workflow task.
fn answers(
    task: &api::PollWorkflowTaskQueueResponse,
) -> std::collections::HashMap<String, WorkflowQueryResult> {
    let answer = |args| WorkflowQueryResult {
        result_type: QueryResultType::Answered as i32,
        answer: args,
        ..Default::default()
    };
    task.queries.iter().map(|(id, q)| (id.clone(), answer(answer_to(q, task)))).collect()
}
