//! Decides which faults fire, from the opportunities that a workflow has passed.

#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use everspan_base::Time;

use crate::{
    DesiredVersion, FaultPlan, FaultRates, InjectedFault, LOST_WORK_MAX, draw::draw,
    fault::BRIEF_DELAY,
};

/// Most workflows that are tracked. The oldest is dropped first, and its counts would start again.
const WORKFLOWS_MAX: usize = 10_000;
/// Most opportunities of one kind that are tracked for a workflow. Then they are counted from the start again.
const OPPORTUNITIES_MAX: usize = 10_000;
/// Most tasks in a row after which `no-cache` leaves a sleeping workflow in the cache.
const DEFERRALS_MAX: u8 = 8;
/// Most messages of a workflow that come twice. The copies count against a run's limits of signals and updates.
const REPEATED_MESSAGES_MAX: usize = 100;
/// Most bytes of these copies together. They count against the size of a run's history.
const REPEATED_BYTES_MAX: usize = 256 * 1024;

/// Names a workflow. Its runs share their counts of opportunities.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WorkflowKey {
    pub namespace: String,
    pub workflow_id: String,
}

/// An attempt of an activity that a worker gets.
#[derive(Clone, Copy, Debug)]
pub struct ActivityAttempt<'a> {
    pub run_id: &'a str,
    pub activity_id: &'a str,
    pub activity_type: &'a str,
    /// Counts from 1.
    pub attempt: i32,
    pub has_heartbeat_timeout: bool,
}

/// A client's call about a workflow.
#[derive(Clone, Copy, Debug)]
pub struct ClientCall {
    pub method: &'static str,
    /// True if it changes something at once. Only such a call can lose its reply.
    pub is_change: bool,
    /// Equal for a request and its retries by an SDK.
    pub fingerprint: u64,
}

/// What a worker's completion of a workflow task does.
#[derive(Clone, Copy, Debug, Default)]
pub struct TaskSummary {
    /// True if the task failed before. Its next failure leaves no event that could name a fault.
    pub is_retry: bool,
    pub closes_run: bool,
    /// True if it starts a timer, and cancels none.
    pub sleeps: bool,
    pub has_local_activities: bool,
}

/// The timeouts of a run.
#[derive(Clone, Debug, Default)]
pub struct RunTimeouts {
    pub started: Time,
    pub run_deadline: Option<Time>,
    pub execution_deadline: Option<Time>,
    pub task_timeout: Option<Duration>,
    /// True if an earlier run belongs to the same execution.
    pub is_continued: bool,
    /// The parent may wait for the run, so its timeouts count too.
    pub parent: Option<WorkflowKey>,
}

/// The faults of a client's call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallFaults {
    pub is_slow: bool,
    /// The fault that keeps the reply from the client.
    pub refusal: Option<InjectedFault>,
}

/// The faults of a signal or an update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageFaults {
    pub is_late: bool,
    pub is_repeated: bool,
}

/// The faults of a workflow task's completion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskFaults {
    /// The worker is busy before it completes the task.
    pub is_busy: bool,
    /// The fault that discards the completion, so that another task replays the history.
    pub discard: Option<InjectedFault>,
    /// The run is reset to this task.
    pub resets: bool,
    /// The worker evicts the workflow from its cache.
    pub evicts: bool,
}

/// What is known about a workflow, whatever the plan.
#[derive(Debug, Default)]
struct WorkflowTraits {
    task_queue: String,
    workflow_type: String,
    task_timeout: Option<Duration>,
    /// Half-way to the execution's deadline.
    execution_midpoint: Option<Time>,
    /// The earliest midpoint of the run, the execution and the parent. No fault delays the workflow beyond it.
    midpoint: Option<Time>,
    /// The fault that makes the next task replay the history.
    replay_cause: Option<InjectedFault>,
    /// When a worker got the current task.
    task_started: Option<Time>,
}

#[derive(Debug, Default)]
struct WorkflowProgress {
    traits: WorkflowTraits,
    /// How often each opportunity was passed.
    counts: HashMap<String, u32>,
    /// Refusals since a call last got through, by method.
    refusals: HashMap<&'static str, usize>,
    /// The refusals of each request that has not got through yet, by its fingerprint.
    refused_requests: HashMap<u64, Vec<InjectedFault>>,
    /// The index of each activity among those of its type, by run and activity ID.
    activities: HashMap<(String, String), u32>,
    /// True if the last completion was discarded, so that the next one is not.
    repeats_task: bool,
    /// Tasks since `no-cache` was due, if it has not evicted the workflow yet.
    deferrals: u8,
    was_reset: bool,
    repeated_messages: usize,
    repeated_bytes: usize,
    /// How often it went to another version of its workers.
    version_changes: usize,
    /// Faults that no event of the history names yet.
    unmarked: Vec<InjectedFault>,
}

impl WorkflowProgress {
    fn count(&self, opportunity: &str) -> u32 {
        self.counts.get(opportunity).copied().unwrap_or(0)
    }

    /// Returns how often an opportunity was passed before.
    fn pass(&mut self, opportunity: &str) -> u32 {
        if self.counts.len() >= OPPORTUNITIES_MAX {
            self.counts.clear();
        }
        let count = self.counts.entry(opportunity.to_owned()).or_default();
        *count += 1;
        *count - 1
    }
}

/// All that a decision about one workflow depends on.
struct DecisionContext<'c> {
    now: Time,
    seed: u64,
    workflow_id: &'c str,
    rates: FaultRates,
    progress: &'c mut WorkflowProgress,
}

impl DecisionContext<'_> {
    fn delay(&self, fault: InjectedFault) -> Duration {
        let sleeps = matches!(fault, InjectedFault::LateMessage | InjectedFault::MessageBurst);
        if sleeps && self.rates.is_brief(fault) { BRIEF_DELAY } else { fault.delay() }
    }

    /// True if a fault may discard the work of the current task.
    fn may_discard(&self, fault: InjectedFault) -> bool {
        let is_short = |started| self.now.since(started) <= LOST_WORK_MAX;
        !self.rates.is_brief(fault) || self.progress.traits.task_started.is_none_or(is_short)
    }

    fn fires(&self, fault: InjectedFault, opportunity: &str, count: u32) -> bool {
        let (delay, midpoint) = (self.delay(fault), self.progress.traits.midpoint);
        let has_time = delay.is_zero() || midpoint.is_none_or(|at| self.now + delay <= at);
        let parts = [self.workflow_id, fault.name(), opportunity];
        has_time && draw(self.seed, &parts, count, 100) < self.rates.of(fault).into()
    }

    /// The workflow's changes of versions, in order.
    fn version_changes(&self) -> Vec<InjectedFault> {
        InjectedFault::OF_VERSIONS.into_iter().filter(|fault| self.rates.of(*fault) > 0).collect()
    }
}

/// Decides about the faults of all workflows on a server.
#[derive(Debug, Default)]
pub struct FaultDecider {
    plan: FaultPlan,
    now: Time,
    by_workflow: HashMap<WorkflowKey, WorkflowProgress>,
    /// The workflows, oldest first.
    order: VecDeque<WorkflowKey>,
}

impl FaultDecider {
    /// Creates a decider that knows no workflow yet.
    #[must_use]
    pub fn new(plan: FaultPlan) -> Self {
        Self { plan, ..Self::default() }
    }

    /// Sets the time of the next decisions.
    pub fn set_time(&mut self, now: Time) {
        self.now = now;
    }

    /// What is injected.
    #[must_use]
    pub fn plan(&self) -> &FaultPlan {
        &self.plan
    }

    /// Changes the plan, and counts all opportunities from the start again.
    pub fn set_plan(&mut self, plan: FaultPlan) {
        self.plan = plan;
        for progress in self.by_workflow.values_mut() {
            let traits = std::mem::take(&mut progress.traits);
            *progress = WorkflowProgress { traits, ..WorkflowProgress::default() };
        }
    }

    fn progress(&mut self, key: &WorkflowKey) -> &mut WorkflowProgress {
        if !self.by_workflow.contains_key(key) {
            if self.order.len() >= WORKFLOWS_MAX
                && let Some(oldest) = self.order.pop_front()
            {
                self.by_workflow.remove(&oldest);
            }
            self.order.push_back(key.clone());
        }
        self.by_workflow.entry(key.clone()).or_default()
    }

    fn traits(&self, key: &WorkflowKey) -> Option<&WorkflowTraits> {
        self.by_workflow.get(key).map(|progress| &progress.traits)
    }

    fn context<'c>(&'c mut self, key: &'c WorkflowKey) -> DecisionContext<'c> {
        let rates = self.plan.rates(&key.namespace, self.task_queue(key), self.workflow_type(key));
        let (now, seed, workflow_id) = (self.now, self.plan.seed, &key.workflow_id);
        DecisionContext { now, seed, workflow_id, rates, progress: self.progress(key) }
    }

    /// Records a workflow's task queue and type, for rules with a scope.
    pub fn learn(&mut self, key: &WorkflowKey, task_queue: &str, workflow_type: &str) {
        let traits = &mut self.progress(key).traits;
        task_queue.clone_into(&mut traits.task_queue);
        workflow_type.clone_into(&mut traits.workflow_type);
    }

    /// Records the timeouts of a workflow's latest run. Faults may use up the first half of each.
    pub fn learn_timeouts(&mut self, key: &WorkflowKey, run: &RunTimeouts) {
        let midpoint = |deadline: Time| run.started + deadline.since(run.started) / 2;
        let of_parent = run.parent.as_ref().and_then(|parent| self.traits(parent)?.midpoint);
        let traits = &mut self.progress(key).traits;
        let earlier = traits.execution_midpoint.filter(|_| run.is_continued);
        traits.execution_midpoint =
            run.execution_deadline.map(|at| earlier.unwrap_or(midpoint(at)));
        let all = [traits.execution_midpoint, run.run_deadline.map(midpoint), of_parent];
        traits.midpoint = all.into_iter().flatten().min();
        traits.task_timeout = run.task_timeout;
    }

    /// The time beyond which no fault may delay a workflow; `None` if it has no timeout.
    #[must_use]
    pub fn delay_limit(&self, key: &WorkflowKey) -> Option<Time> {
        self.traits(key)?.midpoint
    }

    /// How long a fault holds a workflow's call, message or task back.
    pub fn delay(&mut self, key: &WorkflowKey, fault: InjectedFault) -> Duration {
        self.context(key).delay(fault)
    }

    /// True if a fault fires for a workflow only as a part of `all`: see [`FaultRates::is_brief`].
    pub fn is_brief(&mut self, key: &WorkflowKey, fault: InjectedFault) -> bool {
        self.context(key).rates.is_brief(fault)
    }

    /// A worker gets a workflow task.
    pub fn begin_task(&mut self, key: &WorkflowKey) {
        self.progress(key).traits.task_started = Some(self.now);
    }

    /// A client makes a call. It is expected to retry a refused one, which gets through in the end.
    pub fn call(&mut self, key: &WorkflowKey, call: ClientCall) -> CallFaults {
        let ClientCall { method, is_change, fingerprint } = call;
        let cx = self.context(key);
        let count = cx.progress.count(method);
        let refused = cx.progress.refusals.get(method).copied().unwrap_or(0);
        let mut own = cx.progress.refused_requests.remove(&fingerprint).unwrap_or_default();
        let refusals =
            [InjectedFault::Unavailable, InjectedFault::Exhausted, InjectedFault::Disconnect];
        let can = |fault: &InjectedFault| is_change || *fault != InjectedFault::Disconnect;
        let mut refusals = refusals.into_iter().filter(can).filter(|f| cx.fires(*f, method, count));
        // Concurrent calls share the counts of their method. Otherwise one of them could use up its SDK's retries.
        let refusal = refusals.nth(refused).filter(|fault| !own.contains(fault));
        let is_new = refused == 0 && own.is_empty();
        let is_slow = is_new && cx.fires(InjectedFault::SlowCall, method, count);
        if let Some(fault) = refusal {
            if cx.progress.refused_requests.len() >= OPPORTUNITIES_MAX {
                cx.progress.refused_requests.clear();
            }
            own.push(fault);
            cx.progress.refused_requests.insert(fingerprint, own);
            cx.progress.refusals.insert(method, refused + 1);
        } else {
            cx.progress.refusals.remove(method);
            cx.progress.pass(method);
        }
        CallFaults { is_slow, refusal }
    }

    /// A client sends a signal or an update. `message` is its kind and name, `bytes` the size of its request.
    pub fn message(&mut self, key: &WorkflowKey, message: &str, bytes: usize) -> MessageFaults {
        let cx = self.context(key);
        let count = cx.progress.pass(message);
        let is_repeated = cx.progress.repeated_messages < REPEATED_MESSAGES_MAX
            && cx.progress.repeated_bytes + bytes <= REPEATED_BYTES_MAX
            && cx.fires(InjectedFault::RepeatedMessage, message, count);
        cx.progress.repeated_messages += usize::from(is_repeated);
        cx.progress.repeated_bytes += if is_repeated { bytes } else { 0 };
        MessageFaults { is_late: cx.fires(InjectedFault::LateMessage, message, count), is_repeated }
    }

    /// A workflow schedules an activity. Those of one workflow task come in the order of its commands.
    pub fn schedule(&mut self, key: &WorkflowKey, run_id: &str, activity: (&str, &str)) {
        let (activity_id, activity_type) = activity;
        let progress = self.progress(key);
        let name = (run_id.to_owned(), activity_id.to_owned());
        if progress.activities.contains_key(&name) {
            return;
        }
        if progress.activities.len() >= OPPORTUNITIES_MAX {
            progress.activities.clear();
        }
        let count = progress.pass(&format!("activity {activity_type}"));
        progress.activities.insert(name, count);
    }

    /// A worker gets an attempt of an activity. Each attempt gets another fault, until none is left.
    pub fn attempt(
        &mut self,
        key: &WorkflowKey,
        attempt: &ActivityAttempt<'_>,
    ) -> Option<InjectedFault> {
        let cx = self.context(key);
        let name = (attempt.run_id.to_owned(), attempt.activity_id.to_owned());
        let count = cx.progress.activities.get(&name).copied().unwrap_or(0);
        let opportunity = format!("activity {}", attempt.activity_type);
        let faults =
            [InjectedFault::LostAnswer, InjectedFault::DeadWorker, InjectedFault::LateHeartbeat];
        let can = |fault: &InjectedFault| {
            *fault != InjectedFault::LateHeartbeat || attempt.has_heartbeat_timeout
        };
        let before = usize::try_from(attempt.attempt - 1).ok()?;
        faults.into_iter().filter(can).filter(|f| cx.fires(*f, &opportunity, count)).nth(before)
    }

    /// A worker completes a workflow task.
    ///
    /// A replay takes no time. If every task were a replay, code that measures a sleep with the wall clock would take
    /// the same branch each time. So `no-cache` lets a sleeping workflow wake up in the cache, and evicts it after
    /// that. If the run closes first, the closing task is discarded instead.
    ///
    /// After `task-timeout`, a replay writes the history, and later replays agree with it. So in a run that
    /// `final-replay` will check, it only hits tasks with local activities.
    pub fn task(&mut self, key: &WorkflowKey, task: TaskSummary) -> TaskFaults {
        const OPPORTUNITY: &str = "task";
        const CLOSE: &str = "close";
        let cx = self.context(key);
        let count = cx.progress.pass(OPPORTUNITY);
        let fires = |fault| cx.fires(fault, OPPORTUNITY, count);
        let WorkflowProgress { repeats_task, deferrals, was_reset, .. } = *cx.progress;
        let is_checked = cx.fires(InjectedFault::FinalReplay, CLOSE, cx.progress.count(CLOSE));
        let times_out =
            (!is_checked || task.has_local_activities) && fires(InjectedFault::TaskTimeout);
        let due = [
            (InjectedFault::NoCache, task.closes_run && deferrals > 0),
            (InjectedFault::FinalReplay, task.closes_run && is_checked),
            (InjectedFault::TaskTimeout, times_out),
        ];
        let discard = due.into_iter().find(|(fault, is_due)| *is_due && cx.may_discard(*fault));
        let discard = discard.map(|(fault, _)| fault).filter(|_| !repeats_task && !task.is_retry);
        let goes_on = discard.is_none() && !task.closes_run;
        let is_due = goes_on && (deferrals > 0 || fires(InjectedFault::NoCache));
        let defers = is_due && task.sleeps && deferrals < DEFERRALS_MAX;
        let busy = InjectedFault::MessageBurst;
        let has_time = cx.progress.traits.task_timeout.is_none_or(|all| cx.delay(busy) <= all / 2);
        let faults = TaskFaults {
            is_busy: has_time && fires(busy),
            discard,
            resets: goes_on && !was_reset && fires(InjectedFault::Reset),
            evicts: is_due && !defers,
        };
        if task.closes_run && discard.is_none() {
            cx.progress.pass(CLOSE);
        }
        cx.progress.repeats_task = discard.is_some();
        cx.progress.deferrals = if defers { deferrals + 1 } else { 0 };
        cx.progress.traits.replay_cause =
            discard.or(faults.evicts.then_some(InjectedFault::NoCache));
        faults
    }

    /// True if some fault may fire for a workflow.
    pub fn has_faults(&mut self, key: &WorkflowKey) -> bool {
        !self.context(key).rates.is_none()
    }

    /// True if a fault discarded the workflow's last completion.
    #[must_use]
    pub fn repeats_task(&self, key: &WorkflowKey) -> bool {
        self.by_workflow.get(key).is_some_and(|progress| progress.repeats_task)
    }

    /// The fault that made the workflow's worker replay the history, if one did.
    #[must_use]
    pub fn replay_cause(&self, key: &WorkflowKey) -> Option<InjectedFault> {
        self.traits(key)?.replay_cause
    }

    /// The task queue of a workflow; empty if it is not known.
    #[must_use]
    pub fn task_queue(&self, key: &WorkflowKey) -> &str {
        self.traits(key).map_or("", |traits| &traits.task_queue)
    }

    /// The type of a workflow; empty if it is not known.
    #[must_use]
    pub fn workflow_type(&self, key: &WorkflowKey) -> &str {
        self.traits(key).map_or("", |traits| &traits.workflow_type)
    }

    /// The version of the workers that gets a workflow's next task; `None` if any may.
    pub fn version(&mut self, key: &WorkflowKey) -> Option<DesiredVersion> {
        let cx = self.context(key);
        let changes = cx.version_changes();
        let is_newest = match changes.get(cx.progress.version_changes) {
            Some(next) => *next == InjectedFault::Rollback,
            None => *changes.last()? == InjectedFault::Upgrade,
        };
        Some(if is_newest { DesiredVersion::Newest } else { DesiredVersion::Oldest })
    }

    /// One of several versions completes a workflow task. Returns the fault that gives the next one to another.
    pub fn change_version(&mut self, key: &WorkflowKey) -> Option<InjectedFault> {
        const OPPORTUNITY: &str = "version";
        let cx = self.context(key);
        let next = *cx.version_changes().get(cx.progress.version_changes)?;
        let count = cx.progress.pass(OPPORTUNITY);
        if !cx.fires(next, OPPORTUNITY, count) {
            return None;
        }
        cx.progress.version_changes += 1;
        cx.progress.traits.replay_cause = Some(next);
        Some(next)
    }

    /// Records that a run is reset, so that no other of this workflow is.
    pub fn record_reset(&mut self, key: &WorkflowKey) {
        let progress = self.progress(key);
        progress.was_reset = true;
        progress.traits.replay_cause = Some(InjectedFault::Reset);
    }

    /// Records a fault that the next event of the history is to name.
    pub fn record_unmarked(&mut self, key: &WorkflowKey, fault: InjectedFault) {
        let unmarked = &mut self.progress(key).unmarked;
        if !unmarked.contains(&fault) {
            unmarked.push(fault);
        }
    }

    /// Removes and returns the faults that no event names yet.
    pub fn take_unmarked(&mut self, key: &WorkflowKey) -> Vec<InjectedFault> {
        std::mem::take(&mut self.progress(key).unmarked)
    }
}
