//! Finds what blocks a run, from its own state: what keeps failing, which tasks wait, and which attempts have run for
//! long. Only the first makes it stuck for certain. The rest depends on its workers, which the gateway knows.
//!
//! A failing activity counts as recovered once an attempt has sent heartbeats for 30 s and for twice the average time
//! between its failures. Workflow task failures on a sticky queue, or caused by a pause or reset, do not count.
//! `UnhandledCommand` and a full event buffer count from the fifth consecutive failure.

use std::collections::{BTreeSet, HashMap};

use everspan_types::{
    QueueKey, RunId, Time, lost_attempt, stuck::stopping_failure, worker_instance::WorkerInstance,
};
use serde::{Deserialize, Serialize};

use crate::{
    gate::GateId,
    schedule,
    state::{Activity, State, failing, permits::WORKFLOW, problems, streak::summary},
    transaction::waiting_tasks,
};

/// The generic cause of workflow tasks that fail in the workflow's code. It says nothing about the actual error.
const CAUSE_UNKNOWN: &str = "WorkflowWorkerUnhandledFailure";
/// The cause of workflow tasks that no worker answers in time.
const CAUSE_TIMEOUT: &str = "StartToClose";
/// Maximum length of a cause, in characters. It is limited because a client may have set the attribute.
const CAUSE_MAX: usize = 200;
/// Failures from which an activity that has lost its worker again is named. Those beside it share its first two losses.
const LOSSES_MIN: u32 = 3;

/// The part of a run that keeps failing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FailingPart {
    /// An activity.
    Activity,
    /// The workflow's code.
    WorkflowCode,
    /// A Nexus operation.
    Operation,
    /// Updates: new ones are rejected because earlier ones do not complete.
    Updates,
    /// The server's own code, which panics on this run.
    Server,
    /// An activity's task, which may never have reached its worker. Since [`everspan_types::wire::CONFIRMED_TASKS`].
    Task,
    /// The workers of an activity, which die while they run it. Since [`everspan_types::wire::WORKER_LOSSES`].
    Workers,
}

/// Something in a run that keeps failing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StuckReason {
    pub part: FailingPart,
    /// Type of the activity or of the workflow, or service and name of the operation.
    pub name: String,
    /// The last failure in a few words; may be empty.
    pub detail: String,
    /// Time of the first failure.
    pub since: Time,
    /// ID of the failing activity; empty for other parts.
    pub activity_id: String,
}

/// A running activity attempt on a worker that has had a long-running attempt in this run. The run is stuck if that
/// worker is gone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LongAttempt {
    /// The worker's identity.
    pub worker: String,
    /// The queue that the worker polled, with its version.
    pub queue: String,
    pub activity_type: String,
    /// The start of the attempt, or its last heartbeat.
    pub last_sign: Time,
    /// When it times out.
    pub deadline: Time,
}

/// A schedule that has skipped starts while its last workflow runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SkippingSchedule {
    pub schedule_id: String,
    /// Number of skipped starts.
    pub skipped: u64,
    /// When the first start was skipped.
    pub since: Time,
    /// ID of the workflow that is still running.
    pub workflow_id: String,
}

/// Everything that may be blocking one run. Times are by the node's clock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunBlockers {
    pub run_id: RunId,
    pub failing: Vec<StuckReason>,
    pub attempts: Vec<LongAttempt>,
    /// The queues in which the run's tasks wait, each with the time of its oldest task there.
    pub waiting: Vec<(QueueKey, Time)>,
}

impl RunBlockers {
    /// Collects the blockers from the state of a run.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let mut tasks = if state.is_active() { waiting_tasks(state) } else { Vec::new() };
        tasks.sort_by_key(|task| task.sequence);
        let mut seen = BTreeSet::new();
        let waiting = tasks.into_iter().filter(|task| !task.sticky).map(|task| {
            let queue = QueueKey { namespace: task.namespace, kind: task.kind, name: task.queue };
            (queue, Time::from_nanos(task.sequence))
        });
        Self {
            run_id: state.info.run_id,
            failing: stuck_reasons(state),
            attempts: long_attempts(state),
            waiting: waiting.filter(|(queue, _)| seen.insert(queue.clone())).collect(),
        }
    }
}

/// The only thing that a workflow waits for, apart from calls by its clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunDependency {
    Permit(GateId),
    /// The workflow IDs of its pending children. If there are none, only a signal or an update lets it continue.
    Children(Vec<String>),
}

impl RunDependency {
    /// The run's only dependency. None if anything else, such as a timer or an activity, may let it continue.
    #[must_use]
    pub fn of(state: &State) -> Option<Self> {
        if let Some(permit) = state.awaited_permit(WORKFLOW) {
            return Some(Self::Permit(permit.gate.clone()));
        }
        let has_only_children = state.is_active()
            && state.info.workflow_task.is_none()
            && state.activities.is_empty()
            && state.timers.is_empty()
            && state.nexus.is_empty()
            && state.info.first_task_at.is_none()
            && state.children.iter().all(|(id, _)| !state.is_foreign(*id));
        let children = state.children.values().map(|child| child.workflow_id.clone());
        has_only_children.then(|| Self::Children(children.collect()))
    }
}

/// What keeps failing in a run: its code, its updates, and each activity and operation.
#[must_use]
pub fn stuck_reasons(state: &State) -> Vec<StuckReason> {
    let fields = &state.info.search_attributes.indexed_fields;
    // Almost all runs have neither attribute.
    let is_marked = fields.contains_key(failing::ATTRIBUTE);
    if !is_marked && !fields.contains_key(problems::ATTRIBUTE) || !state.is_active() {
        return Vec::new();
    }
    let activities = state.activities.values().filter_map(|activity| {
        Some(StuckReason {
            since: state.wall_clock(state.failing_since(activity)?),
            part: FailingPart::Activity,
            name: activity.activity_type.clone(),
            detail: activity.last_failure.as_ref().map(summary).unwrap_or_default(),
            activity_id: activity.activity_id.clone(),
        })
    });
    let deadly = state.activities.values().find_map(|activity| {
        let (_, failures) = state.activity_streak(activity)?;
        let is_loss = activity.last_failure.as_ref().is_some_and(lost_attempt::is_loss);
        (is_loss && failures >= LOSSES_MIN).then_some(StuckReason {
            since: state.wall_clock(state.failing_since(activity)?),
            part: FailingPart::Workers,
            name: state.info.workflow_id.clone(),
            detail: activity.activity_type.clone(),
            activity_id: activity.activity_id.clone(),
        })
    });
    let operations = state.nexus.values().filter_map(|operation| {
        Some(StuckReason {
            since: state.wall_clock(operation.failing_since()?),
            part: FailingPart::Operation,
            name: operation.full_name(),
            detail: operation.request()?.last_failure.as_ref().map(summary).unwrap_or_default(),
            activity_id: String::new(),
        })
    });
    let blocked = state.blocking_updates().map(|(_, since)| since).max();
    let updates =
        blocked.filter(|_| state.has_problem(failing::UPDATES)).map(|since| StuckReason {
            since: state.wall_clock(since),
            part: FailingPart::Updates,
            name: state.info.workflow_type.clone(),
            detail: String::new(),
            activity_id: String::new(),
        });
    let steps = activities.chain(deadly).chain(operations);
    failing_code(state).into_iter().chain(steps).chain(updates).collect()
}

/// Keeps the first of a run's [`stuck_reasons`] for each failing activity type, Nexus operation or workflow code, and
/// adds the cause of its error. Omits reasons that no filter would find, because an earlier release wrote the run's
/// search attribute.
#[must_use]
pub fn stuck_errors<'a>(
    state: &State,
    reasons: &'a [StuckReason],
) -> Vec<(&'a StuckReason, String)> {
    if reasons.is_empty() {
        return Vec::new();
    }
    let (mut activities, mut operations) = (state.activity_causes(), state.operation_causes());
    let errors = reasons.iter().filter_map(|reason| {
        let cause = match reason.part {
            FailingPart::Activity => activities.remove(&reason.name),
            FailingPart::Operation => operations.remove(&reason.name),
            FailingPart::WorkflowCode => state.code_cause(),
            FailingPart::Updates
            | FailingPart::Server
            | FailingPart::Task
            | FailingPart::Workers => None,
        }?;
        state.has_problem(&format!("{}{cause}", failing::ERROR)).then_some((reason, cause))
    });
    errors.collect()
}

fn failing_code(state: &State) -> Option<StuckReason> {
    let task = state.info.workflow_task.as_ref().filter(|_| state.is_code_failing())?;
    let streak = state.code_streak();
    let detail = match (streak, state.reported_cause()) {
        (Some(streak), _) if !streak.summary.is_empty() => streak.summary.clone(),
        // It began to fail under an earlier release. Only its history has the reason, which the timeouts follow.
        (Some(streak), _) if task.attempt.unsigned_abs() > streak.count.saturating_add(2) => {
            String::new()
        }
        (Some(_), _) | (None, Some(CAUSE_TIMEOUT)) => "its tasks time out".to_owned(),
        (None, None | Some(CAUSE_UNKNOWN)) => String::new(),
        (None, Some(cause)) => cause.chars().take(CAUSE_MAX).collect(),
    };
    Some(StuckReason {
        part: FailingPart::WorkflowCode,
        name: state.info.workflow_type.clone(),
        detail,
        since: state.wall_clock(streak.map_or(task.original_scheduled_time, |s| s.since)),
        activity_id: String::new(),
    })
}

/// The run's running activity attempts on those workers that its problem search attribute names for a long-running
/// attempt.
#[must_use]
pub fn long_attempts(state: &State) -> Vec<LongAttempt> {
    long_activities(state).into_iter().map(|(_, attempt)| attempt).collect()
}

/// A [`LongAttempt`], with what is needed to tell whether its worker process is lost, and to retry it.
#[derive(Clone, Debug, PartialEq)]
pub struct InstanceAttempt {
    /// None if the worker sent no instance key.
    pub instance: Option<WorkerInstance>,
    pub activity_id: String,
    /// When the attempt started, by the run's clock.
    pub started: Time,
    /// False for the last attempt, and for others that must be left to their timeout.
    pub is_retryable: bool,
    pub attempt: LongAttempt,
}

/// The same attempts as [`long_attempts`].
#[must_use]
pub fn instance_attempts(state: &State) -> Vec<InstanceAttempt> {
    let attempts = long_activities(state).into_iter().filter_map(|(activity, attempt)| {
        let started = activity.started.as_ref()?;
        Some(InstanceAttempt {
            instance: WorkerInstance::of_request_id(&started.request_id),
            activity_id: activity.activity_id.clone(),
            started: started.time,
            is_retryable: activity.has_attempt_left() && activity.lost_attempt_blocker().is_none(),
            attempt,
        })
    });
    attempts.collect()
}

fn long_activities(state: &State) -> Vec<(&Activity, LongAttempt)> {
    if !state.has_problem(failing::LONG_ATTEMPTS) || !state.is_active() {
        return Vec::new();
    }
    let mut is_named: HashMap<&str, bool> = HashMap::new();
    let attempts = state.activities.values().filter_map(|activity| {
        let started = activity.started.as_ref().filter(|_| activity.paused.is_none())?;
        let (worker, queue) = (&started.identity, &activity.task_queue);
        let check = || state.has_problem(&format!("{}{worker}", failing::WORKER));
        is_named.entry(worker).or_insert_with(check).then_some(())?;
        let last_sign = started.time.max(activity.last_heartbeat_time.unwrap_or_default());
        let attempt = LongAttempt {
            worker: worker.clone(),
            queue: started.version().map_or_else(|| queue.clone(), |version| version.queue(queue)),
            activity_type: activity.activity_type.clone(),
            last_sign: state.wall_clock(last_sign),
            deadline: state.wall_clock(activity.timeouts(false).map(|(at, _)| at).min()?),
        };
        Some((activity, attempt))
    });
    attempts.collect()
}

/// The starts that a schedule has skipped because its last workflow is still running, if any.
#[must_use]
pub fn skipping_schedule(state: &State) -> Option<SkippingSchedule> {
    let running = state.schedule.as_ref()?.progress.running.first()?;
    let streak = state.streaks.get(&running.number).filter(|_| state.is_running())?;
    Some(SkippingSchedule {
        schedule_id: schedule::id_of(&state.info).to_owned(),
        skipped: streak.count.into(),
        since: streak.since,
        workflow_id: running.workflow_id.clone(),
    })
}

/// The start of a schedule's latest run and the failure, if the schedule has paused itself after one.
#[must_use]
pub fn stopped_schedule(state: &State) -> Option<(Time, String)> {
    let progress = &state.schedule.as_ref()?.progress;
    let failure = stopping_failure(&progress.state.notes).filter(|_| progress.state.paused)?;
    Some((progress.recent.last().map_or(state.info.start_time, |action| action.started), failure))
}
