//! What clients and workers saw. The checker trusts only this and the committed runs. A response counts once it leaves
//! the node, even if it is lost, because the server has promised it then.

mod attempts;
mod backups;
pub(crate) mod calls;
mod changes;
pub(crate) mod compatibility;
pub(crate) mod entries;
mod keys;
mod limit_queues;
pub(crate) mod lists;
mod mirrors;
pub(crate) mod permits;
mod rates;
pub(crate) mod tasks;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use everspan_proto::{
    enums::EventType,
    history::{HistoryEvent, history_event::Attributes},
    workflowservice as api,
};
use everspan_shard::{
    call::{Reply, Request},
    message::ShardRequest,
};
use everspan_types::{
    Error, PolledWorkflowTask, QueueKey, QueueRoute, Result, ShardId, StartedTask, TaskRef,
    TaskToken, Time, Version,
};
use prost::Message;

use self::{
    backups::BackupCuts,
    calls::CallKind,
    changes::Changes,
    entries::Ledger,
    lists::RunList,
    mirrors::Mirrors,
    permits::PermitLedger,
    tasks::{DeliveredTask, LongPoll, MATCH_DELAY_MAX, TaskWaits},
};
use crate::{
    histories::Journal,
    message::PeerRequestId,
    message::{Attempt, PollId},
    payload,
    sched::{Scheduler, SimEvent},
    violation::{Check, Violation},
};

/// Who makes a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Issuer {
    Client(usize),
    /// The client of a schedule.
    Keeper(usize),
    /// A worker process: its number, and how often it restarted.
    Worker(usize, u64),
    /// Ends idle runs after the faults.
    Closer,
    /// Names runs that are not its own.
    Stranger,
}

/// An answer that left a node.
#[derive(Debug)]
pub(crate) struct SentReply {
    /// Number of the answered attempt, from 1.
    pub(crate) attempt: u32,
    /// True time at which it left.
    pub(crate) sent: Time,
    pub(crate) result: Result<Box<Reply>>,
}

/// A call with all its attempts.
#[derive(Debug)]
pub(crate) struct CallRecord {
    pub(crate) kind: &'static CallKind,
    /// Part of the request, so that histories show which call caused an event.
    pub(crate) name: String,
    pub(crate) issuer: Issuer,
    pub(crate) request: Request,
    pub(crate) wait: Duration,
    /// Attempts made so far.
    pub(crate) attempts: u32,
    pub(crate) attempts_max: u32,
    /// True if the network delivered an attempt twice.
    pub(crate) is_duplicated: bool,
    /// True time of the first attempt.
    pub(crate) first_sent: Option<Time>,
    /// True time of each attempt.
    pub(crate) sent: Vec<Time>,
    pub(crate) left: Vec<SentReply>,
}

impl CallRecord {
    /// Successful answers.
    pub(crate) fn successful_replies(&self) -> impl DoubleEndedIterator<Item = &Reply> {
        self.left.iter().filter_map(|left| left.result.as_deref().ok())
    }
}

/// An event that left the node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SeenEvent {
    pub(crate) hash: u64,
    /// The node's clock when it first left.
    pub(crate) node_time: Time,
}

/// An attempt of an activity that left a node.
#[derive(Debug)]
pub(crate) struct DeliveredAttempt {
    pub(crate) scheduled_event_id: i64,
    /// The stamp of its start.
    pub(crate) stamp: u32,
    pub(crate) attempt: i32,
    /// The number in its heartbeat details.
    pub(crate) heartbeat: u64,
    /// True time.
    pub(crate) at: Time,
}

/// Calls whose callers wait, with the latest attempt of each. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct WaitingCalls(Rc<RefCell<BTreeMap<usize, u32>>>);

impl WaitingCalls {
    /// The caller now waits for this attempt, and no longer for earlier ones.
    pub(crate) fn begin(&self, attempt: Attempt) {
        self.0.borrow_mut().insert(attempt.op, attempt.number);
    }

    /// The caller stops waiting.
    pub(crate) fn end(&self, op: usize) {
        self.0.borrow_mut().remove(&op);
    }

    pub(crate) fn has(&self, attempt: Attempt) -> bool {
        self.0.borrow().get(&attempt.op) == Some(&attempt.number)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }
}

/// All that clients and workers saw, and what checks need to know about the faults.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub(crate) ops: Vec<CallRecord>,
    pub(crate) waiting: WaitingCalls,
    pub(crate) seen: BTreeMap<(String, i64), SeenEvent>,
    pub(crate) lists: Vec<RunList>,
    pub(crate) journal: Journal,
    /// Replicas, by node and shard, that copied newer rows from another replica. Until they reach this log
    /// entry they cannot be compared.
    pub(crate) copied: BTreeMap<(u64, u32), u64>,
    /// The last entry that any replica of the meta group has applied.
    pub(crate) meta_applied: u64,
    /// The last entry that a copy of rows may have replaced, by node and shard.
    pub(crate) copied_up_to: BTreeMap<(u64, u32), u64>,
    pub(crate) mirrors: Mirrors,
    /// Nodes that still run the previous release.
    pub(crate) old_nodes: BTreeSet<u64>,
    /// The requests to shards whose responses are still to be encoded.
    pub(crate) encoded_requests: BTreeMap<PeerRequestId, ShardRequest>,
    /// The latest term in which each shard had a leader.
    pub(crate) terms: BTreeMap<u32, u64>,
    pub(crate) cuts: BackupCuts,
    /// Kept only in seeds with a continuous backup.
    pub(crate) ledger: Ledger,
    pub(crate) permits: PermitLedger,
    /// True time of the latest answer.
    now: Time,
    /// Attempts of activities that workers received, by run ID.
    pub(crate) attempts: BTreeMap<String, Vec<DeliveredAttempt>>,
    /// Workflow tasks that workers received: run, started event, attempt, and when it was scheduled.
    workflow_tasks: BTreeSet<(String, i64, i32, Option<Time>)>,
    nexus_tokens: BTreeSet<Vec<u8>>,
    /// Runs that clients know, by workflow ID.
    pub(crate) known_runs: BTreeMap<String, Vec<String>>,
    /// Waiting polls: queue, begin, and worker version.
    polls: BTreeMap<PollId, (QueueKey, Time, Option<Version>)>,
    pub(crate) long_polls: Vec<LongPoll>,
    pub(crate) task_waits: TaskWaits,
    /// Tasks that workers received, recorded only if workers have versions.
    pub(crate) handed_out: Vec<DeliveredTask>,
    pub(crate) has_versions: bool,
    /// When a node last learned that tasks go to other worker versions.
    pub(crate) rerouted_at: Time,
    pub(crate) changes: Changes,
    /// The routing of tasks to worker versions, if all nodes agree on it.
    pub(crate) route: Option<Arc<QueueRoute>>,
    /// Jumps of all clocks: true time, and how far the clocks are ahead since then.
    jumps: Vec<(Time, Duration)>,
    /// Nodes that refused calls for a shard because they reached too few of its replicas.
    pub(crate) refused: Vec<(u64, ShardId)>,
    /// Violations found so far.
    pub(crate) violations: Vec<Violation>,
    /// Lost packets, of a hundred.
    pub(crate) loss: u32,
    /// Largest difference between the nodes' clocks.
    pub(crate) skew: Duration,
}

fn hash(event: &HistoryEvent) -> u64 {
    let mut hasher = DefaultHasher::new();
    let mut event = event.clone();
    if let Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) = &mut event.attributes
        && let Some(attributes) = a.search_attributes.take()
    {
        // The order of a map's entries on the wire is random, whatever the seed.
        let sorted: BTreeMap<_, _> = attributes.indexed_fields.into_iter().collect();
        sorted.into_iter().for_each(|(name, value)| (name, value.data).hash(&mut hasher));
    }
    event.encode_to_vec().hash(&mut hasher);
    hasher.finish()
}

impl Observations {
    pub(crate) fn new(loss: u32, skew: Duration) -> Self {
        Self { loss, skew, ..Self::default() }
    }

    pub(crate) fn fail(&mut self, check: Check, what: impl Into<String>) {
        self.violations.push(Violation { check, what: what.into() });
    }

    /// Records that all clocks jumped ahead.
    pub(crate) fn jump(&mut self, now: Time, by: Duration) {
        let before = self.jumps.last().map_or(Duration::ZERO, |(_, ahead)| *ahead);
        self.jumps.push((now, before + by));
    }

    /// Converts true time to the slowest clock's time.
    pub(crate) fn clock(&self, at: Time) -> Time {
        let ahead = self.jumps.iter().rev().find(|(since, _)| *since <= at);
        at + ahead.map_or(Duration::ZERO, |(_, ahead)| *ahead)
    }

    pub(crate) fn is_waiting(&self, attempt: Attempt) -> bool {
        self.waiting.has(attempt)
    }

    /// Records an answer that leaves a node, and sends it to the caller.
    pub(crate) fn answer(
        &mut self,
        sched: &mut Scheduler,
        node_time: Time,
        attempt: Attempt,
        result: Result<Box<Reply>, Error>,
    ) {
        let Some(op) = self.ops.get_mut(attempt.op) else { return };
        let (name, kind) = (op.name.clone(), op.kind.name);
        sched.log(|| match &result {
            Ok(_) => format!("{name} {kind} #{} done", attempt.number),
            Err(error) => format!("{name} {kind} #{} refused: {error}", attempt.number),
        });
        let (attempt_number, sent) = (attempt.number, sched.now);
        self.now = sched.now;
        op.left.push(SentReply { attempt: attempt_number, sent, result: result.clone() });
        if let Ok(reply) = &result {
            let workflow_id = op.request.workflow_id.clone();
            self.read_reply(node_time, &workflow_id, reply);
        }
        if !sched.rng.chance(self.loss) {
            let wait = sched.rng.micros(50, 20_000);
            sched.after(wait, SimEvent::Answer(attempt, result));
        }
    }

    fn read_reply(&mut self, node_time: Time, workflow_id: &str, reply: &Reply) {
        match reply {
            Reply::StartWorkflowExecution(r) => self.know(workflow_id, &r.run_id),
            Reply::SignalWithStartWorkflowExecution(r) => self.know(workflow_id, &r.run_id),
            Reply::ResetWorkflowExecution(r) => self.know(workflow_id, &r.run_id),
            Reply::RespondWorkflowTaskCompleted(r) => {
                if let Some(task) = &r.workflow_task {
                    self.workflow_task(node_time, task);
                }
            }
            _ => {}
        }
    }

    fn know(&mut self, workflow_id: &str, run: &str) {
        let runs = self.known_runs.entry(workflow_id.to_owned()).or_default();
        if !runs.iter().any(|r| r == run) {
            runs.push(run.to_owned());
        }
    }

    /// Records events that a node showed. The last `uncertain` ones may never become part of the history.
    fn see(&mut self, node_time: Time, run: &str, events: &[HistoryEvent], uncertain: usize) {
        let mut is_transient = false;
        for event in &events[..events.len() - uncertain.min(events.len())] {
            // Events of a transient task are shown before they are stored, and may change.
            is_transient = match &event.attributes {
                Some(Attributes::WorkflowTaskScheduledEventAttributes(a)) => a.attempt > 1,
                _ => is_transient && event.event_type() == EventType::WorkflowTaskStarted,
            };
            if is_transient {
                continue;
            }
            let new = SeenEvent { hash: hash(event), node_time };
            let seen = *self.seen.entry((run.to_owned(), event.event_id)).or_insert(new);
            if seen.hash != new.hash {
                self.fail(
                    Check::ShownEvents,
                    format!("event {} of run {run} was shown in two ways", event.event_id),
                );
            }
        }
    }

    /// True if a history event equals the one that was shown, or none was shown.
    pub(crate) fn is_as_seen(&self, run: &str, event: &HistoryEvent) -> bool {
        self.seen.get(&(run.to_owned(), event.event_id)).is_none_or(|seen| seen.hash == hash(event))
    }

    /// Records that a worker polls a queue.
    pub(crate) fn polls(
        &mut self,
        now: Time,
        poll: PollId,
        queue: QueueKey,
        version: Option<Version>,
    ) {
        self.polls.insert(poll, (queue, now, version));
    }

    /// Records which worker version gets a task.
    fn record_version(&mut self, by: Option<Version>, task: &StartedTask) {
        let (execution, event, is_first) = match task {
            StartedTask::Workflow(task) => {
                let task = &task.response;
                let is_first = task.previous_started_event_id == 0 && task.query.is_none();
                (&task.workflow_execution, task.started_event_id, is_first)
            }
            StartedTask::Activity(task) => {
                let Ok(token) = TaskToken::from_bytes(&task.task_token) else { return };
                let TaskRef::Activity { scheduled_event_id, .. } = token.task else { return };
                (&task.workflow_execution, scheduled_event_id, false)
            }
            StartedTask::Nexus(_) => return,
        };
        let run = execution.clone().unwrap_or_default().run_id;
        let route = self.route.clone();
        self.handed_out.push(DeliveredTask { run, event, by, is_first, route });
    }

    /// Records the answer to a poll, and sends it to the worker.
    pub(crate) fn hand_out(
        &mut self,
        sched: &mut Scheduler,
        node_time: Time,
        poll: PollId,
        task: Option<StartedTask>,
    ) {
        self.now = sched.now;
        if let Some((queue, since, version)) = self.polls.remove(&poll) {
            if let Some(task) = task.as_ref().filter(|_| self.has_versions) {
                self.record_version(version, task);
            }
            if sched.now.since(since) > MATCH_DELAY_MAX {
                self.long_polls.push(LongPoll { queue, from: since, until: sched.now });
            }
        }
        match &task {
            None => {}
            Some(StartedTask::Workflow(task)) => {
                let task = &decode_task(task);
                let execution = task.workflow_execution.clone().unwrap_or_default();
                sched.log(|| {
                    let what = if task.query.is_some() { "query" } else { "workflow task" };
                    let id = task.started_event_id;
                    format!(
                        "{what} {}/{} {id} to {}",
                        execution.workflow_id, execution.run_id, poll.poller
                    )
                });
                self.workflow_task(node_time, task);
            }
            Some(StartedTask::Nexus(task)) => {
                sched.log(|| format!("a Nexus request to {}", poll.poller));
                // Each attempt is a task of its own, unless the answer to its poll was lost.
                if !self.nexus_tokens.insert(task.task_token.to_vec()) {
                    self.fail(Check::TaskOnce, "a Nexus request was handed out twice");
                }
            }
            Some(StartedTask::Activity(task)) => {
                let execution = task.workflow_execution.clone().unwrap_or_default();
                sched.log(|| {
                    let (id, attempt) = (&task.activity_id, task.attempt);
                    format!(
                        "activity {}/{} {id} #{attempt} to {}",
                        execution.workflow_id, execution.run_id, poll.poller
                    )
                });
                self.activity_task(task);
            }
        }
        if !sched.rng.chance(self.loss) {
            let wait = sched.rng.micros(50, 20_000);
            sched.after(wait, SimEvent::PollAnswer(poll, task.map(Box::new)));
        }
    }

    fn workflow_task(&mut self, node_time: Time, task: &api::PollWorkflowTaskQueueResponse) {
        let run = task.workflow_execution.clone().unwrap_or_default().run_id;
        let empty = Vec::new();
        let events = task.history.as_ref().map_or(&empty, |h| &h.events);
        self.see(node_time, &run, events, uncertain(task));
        if let Some(execution) = &task.workflow_execution {
            self.know(&execution.workflow_id, &run);
        }
        let mut ids = events.iter().map(|e| e.event_id);
        if let Some(first) = ids.next() {
            if first != 1 && first != task.previous_started_event_id + 1 {
                self.fail(
                    Check::TaskContent,
                    format!("a task of run {run} has a history from event {first}"),
                );
            }
            if ids.zip(first + 1..).any(|(id, expected)| id != expected) {
                self.fail(
                    Check::TaskContent,
                    format!("a task of run {run} has a history with a gap"),
                );
            }
        }
        if task.query.is_some() {
            return;
        }
        let last = events.last().map(|e| e.event_id);
        if task.next_page_token.is_empty() && last != Some(task.started_event_id) {
            self.fail(
                Check::TaskContent,
                format!(
                    "task {} of run {run} has a history up to event {last:?}",
                    task.started_event_id
                ),
            );
        }
        // Each start has another token. A task that leaves no events is distinguished from the next by its
        // time.
        let scheduled = task.scheduled_time.as_ref().map(Time::from_proto);
        if !self.workflow_tasks.insert((
            run.clone(),
            task.started_event_id,
            task.attempt,
            scheduled,
        )) {
            self.fail(
                Check::TaskOnce,
                format!(
                    "workflow task {} of run {run} was handed out twice",
                    task.started_event_id
                ),
            );
        }
    }

    fn activity_task(&mut self, task: &api::PollActivityTaskQueueResponse) {
        let Ok(token) = TaskToken::from_bytes(&task.task_token) else {
            return self.fail(Check::TaskContent, "an activity's token does not decode");
        };
        let TaskRef::Activity { scheduled_event_id, stamp } = token.task else {
            return self.fail(Check::TaskContent, "an activity's token is not an activity's");
        };
        let (attempt, heartbeat) = (task.attempt, payload::number(task.heartbeat_details.as_ref()));
        let new = DeliveredAttempt { scheduled_event_id, stamp, attempt, heartbeat, at: self.now };
        let all = self.attempts.entry(token.run_id.to_string()).or_default();
        if all.iter().any(|old| (old.scheduled_event_id, old.stamp) == (scheduled_event_id, stamp))
        {
            let what = format!("{new:?} of run {} was handed out twice", token.run_id);
            return self.fail(Check::TaskOnce, what);
        }
        all.push(new);
    }
}

/// A workflow task with decoded events.
pub(crate) fn decode_task(task: &PolledWorkflowTask) -> api::PollWorkflowTaskQueueResponse {
    task.clone().decode_events().unwrap_or_default()
}

/// Number of events at the end of a task's history that may never be stored. These are the task's own
/// events, if the task has updates.
pub(crate) fn uncertain(task: &api::PollWorkflowTaskQueueResponse) -> usize {
    let events = task.history.as_ref().map_or(&[][..], |history| &history.events);
    if task.messages.is_empty() { 0 } else { own_events(events) }
}

/// Number of events at the end that belong to the last workflow task. If the task waited for a worker,
/// other events may stand between its scheduled and its started event.
pub(crate) fn own_events(events: &[HistoryEvent]) -> usize {
    let is_own = |e: &&HistoryEvent| {
        matches!(e.event_type(), EventType::WorkflowTaskScheduled | EventType::WorkflowTaskStarted)
    };
    events.iter().rev().take(2).take_while(is_own).count()
}
