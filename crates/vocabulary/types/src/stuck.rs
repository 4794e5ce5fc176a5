//! The server's verdicts on stuck executions, and their wording. The gateway decides them. The web UI, the command line
//! and the metrics only show them.

use std::time::Duration;

use crate::{
    Limits, TaskKind, Time, UNVERSIONED, concurrency::ConcurrencyScope, duration::rough,
    filter::quote, run_report::RunSize, size_limits::is_sdk_payload_error,
};

/// The detail of the line that sums up the rarer errors of a step.
pub const OTHER_ERRORS: &str = "other errors";

/// Begins the author of a pause that a workflow rule made. The rule's ID follows.
pub const PAUSED_BY_RULE: &str = "the rule ";

/// Why executions do not go on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StuckCause {
    /// Nobody polls the task queue that the subject names.
    #[default]
    NoWorker,
    /// The activity type that the subject names fails again and again.
    ActivityFails,
    /// The code of the workflow type that the subject names fails.
    CodeFails,
    /// The Nexus operation that the subject names fails again and again.
    OperationFails,
    /// The worker that the subject names took an activity, and is gone.
    WorkerGone,
    /// The shard that the subject names has no leader.
    NoLeader,
    /// All workers of the task queue that the subject names are busy. The executions are not stuck.
    WorkersBusy,
    /// Each holder of the concurrency limit that the subject names waits for workflows that cannot get a permit.
    Deadlock,
    /// The concurrency limit that the subject names has granted no permit for long. The executions are not stuck.
    PermitsHeld,
    /// It has granted none for so long that somebody should look, whatever its holders wait for.
    QueueStalled,
    /// Workflows of the type that the subject names refuse updates, since too many of theirs do not complete.
    UpdatesBlocked,
    /// The concurrency limit that the subject names has used up its rate. The executions are not stuck.
    RateLimited,
    /// A bug in the server stops the execution whose ID is the subject.
    ServerError,
    /// The workflow whose ID is the subject will soon reach a limit. It is not stuck.
    NearLimit,
    /// `everspan pause` holds the work that the subject describes. It is not stuck.
    Paused,
    /// The backlog of the work that the subject describes is being released at a rate. It is not stuck.
    Resuming,
    /// A workflow rule or an operator has paused activities of the type that the subject names. They are not stuck.
    ActivitiesPaused,
    /// An operator has paused workflows of the type that the subject names. They are not stuck.
    WorkflowsPaused,
    /// The schedule whose ID is the subject has paused itself after a failed run. It is not stuck.
    ScheduleStopped,
    /// Workflows of the type that the subject names have run for longer than its expected duration.
    Overdue,
    /// A node failed while it sent an activity of the execution whose ID is the subject, and no retry is allowed.
    TaskLost,
    /// An activity of the execution whose ID is the subject loses one worker after another.
    LosesWorkers,
    /// The server limits how fast the task queue that the subject names drains. The executions are not stuck.
    ServerBusy,
    /// The namespace has used most of the quota that the subject describes.
    NearQuota,
    /// It has used all of it, so its starts are rejected.
    QuotaFull,
}

impl StuckCause {
    /// Its name in metrics and in the admin service.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NoWorker => "no_worker",
            Self::ActivityFails => "activity_fails",
            Self::CodeFails => "code_fails",
            Self::OperationFails => "operation_fails",
            Self::WorkerGone => "worker_gone",
            Self::NoLeader => "no_leader",
            Self::WorkersBusy => "workers_busy",
            Self::Deadlock => "deadlock",
            Self::PermitsHeld => "places_held",
            Self::QueueStalled => "line_stalled",
            Self::UpdatesBlocked => "updates_blocked",
            Self::RateLimited => "rate_limited",
            Self::ServerError => "server_error",
            Self::NearLimit => "near_limit",
            Self::Paused => "paused",
            Self::Resuming => "resuming",
            Self::ActivitiesPaused => "activities_paused",
            Self::WorkflowsPaused => "workflows_paused",
            Self::ScheduleStopped => "schedule_stopped",
            Self::Overdue => "overdue",
            Self::TaskLost => "task_lost",
            Self::LosesWorkers => "loses_workers",
            Self::ServerBusy => "server_busy",
            Self::NearQuota => "near_quota",
            Self::QuotaFull => "quota_full",
        }
    }

    /// True if somebody has to act.
    #[must_use]
    pub fn is_stuck(self) -> bool {
        use StuckCause::{
            NearLimit, PermitsHeld, RateLimited, ScheduleStopped, ServerBusy, WorkersBusy,
        };
        !self.is_pause()
            && !self.is_quota()
            && !matches!(
                self,
                WorkersBusy | ServerBusy | PermitsHeld | RateLimited | NearLimit | ScheduleStopped
            )
    }

    /// True for a warning about the whole namespace, which has no executions of its own.
    #[must_use]
    pub fn is_quota(self) -> bool {
        matches!(self, Self::NearQuota | Self::QuotaFull)
    }

    /// True if somebody has paused the executions.
    #[must_use]
    pub fn is_pause(self) -> bool {
        Self::PAUSES.contains(&self)
    }

    /// The causes of work that somebody has paused.
    pub const PAUSES: [Self; 4] =
        [Self::Paused, Self::Resuming, Self::ActivitiesPaused, Self::WorkflowsPaused];
}

/// Executions that do not go on for one cause.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StuckGroup {
    pub cause: StuckCause,
    /// Name of the task queue, the type, the operation, the worker or the shard.
    pub subject: String,
    /// One of the last failures, or a hint, in a few words; may be empty.
    pub detail: String,
    /// Number of these executions. 0 for a shard without a leader: nobody can count them.
    pub count: u64,
    /// True if `count` is an estimate.
    pub is_estimate: bool,
    /// The first failure, the oldest task, or the last sign of the worker; now for a shard without a leader.
    pub since: Time,
    /// Filter of lists that leads to them; empty for a shard without a leader.
    pub filter: String,
    /// The kind of the tasks that wait. None if the queue has no worker at all.
    pub kind: Option<TaskKind>,
    /// The missing version of workers, or [`UNVERSIONED`]. Empty if versions play no part.
    pub version: String,
    /// When the first attempt of a worker that is gone times out, or when a rate allows the first of them to start.
    pub deadline: Option<Time>,
    /// Number of busy workers.
    pub workers: u64,
    /// Number of tasks that wait for them.
    pub tasks: u64,
    /// Who paused the executions. `detail` has the reason.
    pub identity: String,
    /// What `everspan resume` must name to free the paused executions.
    pub resume_scope: Option<ConcurrencyScope>,
    /// The task queue of a worker that is gone, unless that queue retries lost activities.
    pub unretried_queue: String,
}

/// One reason why a single execution does not go on.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RunVerdict {
    /// The reason, for this execution alone.
    pub group: StuckGroup,
    /// ID of the failing activity; empty for other causes.
    pub activity_id: String,
}

/// A schedule that skips starts because its last workflow is stuck, or runs for long.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BlockedSchedule {
    pub schedule_id: String,
    /// Number of starts that it skipped while this workflow ran.
    pub skipped: u64,
    /// When it skipped the first of them.
    pub since: Time,
    pub workflow_id: String,
    pub run_id: String,
    /// True if the workflow is stuck.
    pub is_stuck: bool,
}

/// The stuck executions of a namespace.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StuckListing {
    /// The largest first. Shards without a leader come last.
    pub groups: Vec<StuckGroup>,
    /// Number of the executions in `groups`. One that is in several counts once.
    pub total: u64,
    /// True if `total` is an estimate.
    pub is_estimate: bool,
    /// Executions that wait for busy workers or for permits, and are not stuck. The largest first.
    pub delays: Vec<StuckGroup>,
    /// Those with most skipped starts first.
    pub schedules: Vec<BlockedSchedule>,
    /// Schedules that a failure has stopped, then runs that are near a limit, the nearest first. Each
    /// group has one.
    pub warnings: Vec<StuckGroup>,
    /// Work that somebody has paused.
    pub paused: Vec<StuckGroup>,
    /// True if more may be stuck: a check failed, or there are more queues or causes than the server looks at.
    pub is_cut: bool,
    /// The filters of the `worker_gone` lines that may be missing, since a node is away or has just started.
    pub unjudged_workers: Vec<String>,
}

/// What people call the tasks of a kind.
#[must_use]
pub fn tasks_name(kind: TaskKind) -> &'static str {
    match kind {
        TaskKind::Workflow => "workflow tasks",
        TaskKind::Activity => "activities",
        TaskKind::Nexus => "Nexus operations",
    }
}

/// What all SDKs put into the message of a nondeterminism error.
pub const NONDETERMINISM: &str = "[TMPRL1100]";

/// An error of workflow code, for people. SDKs describe nondeterminism by their own state machines, so that is reworded.
#[must_use]
pub fn code_error(message: &str) -> &str {
    if message.contains(NONDETERMINISM) {
        "it takes other steps than the history has (nondeterminism); `everspan replay` shows where"
    } else {
        message
    }
}

impl StuckGroup {
    /// The warning about a run, if it is near one of its namespace's limits, with the percentage that it has used.
    #[must_use]
    pub fn near_limit(run: &RunSize, limits: &Limits, namespace: &str) -> Option<(Self, i64)> {
        let near = limits.near_limit(run)?;
        let group = Self {
            cause: StuckCause::NearLimit,
            subject: run.workflow_id.clone(),
            detail: format!("{}. To raise the limit: {}", near.warning(), near.remedy(namespace)),
            count: 1,
            since: Time::ZERO + Duration::from_nanos(run.start_nanos.unsigned_abs()),
            filter: format!(
                "WorkflowId = {} AND ExecutionStatus = 'Running'",
                quote(&run.workflow_id)
            ),
            ..Self::default()
        };
        Some((group, near.percent()))
    }

    /// True if an SDK does not send a payload because of its size. The remedy is then a limit, not a fix of the code.
    #[must_use]
    pub fn is_payload_too_large(&self) -> bool {
        use StuckCause::{ActivityFails, CodeFails, OperationFails};
        matches!(self.cause, ActivityFails | CodeFails | OperationFails)
            && is_sdk_payload_error(&self.detail)
    }

    /// Adds the limit and its remedy to the error about a payload that is too large.
    pub fn add_payload_advice(&mut self, limits: &Limits, namespace: &str) {
        if self.is_payload_too_large() {
            let error = self.detail.trim_end_matches('.');
            self.detail = format!("{error}. {}", limits.sdk_error_advice(error, namespace));
        }
    }

    /// The words of its sentence before the subject, and after it.
    #[must_use]
    pub fn words(&self, now: Time) -> (String, String) {
        let detail =
            if self.detail.is_empty() { String::new() } else { format!(": {}", self.detail) };
        let fails = |before: &str| (before.to_owned(), format!(" fails{detail}"));
        let paused = |before: &str| {
            let by = if self.identity.is_empty() { "" } else { " by " };
            (before.to_owned(), format!(" are paused{by}{}{detail}", self.identity))
        };
        match self.cause {
            StuckCause::Paused => paused("The "),
            StuckCause::ActivitiesPaused => paused("Activities of type "),
            StuckCause::WorkflowsPaused => paused("Workflows of type "),
            StuckCause::Resuming => {
                ("The ".to_owned(), format!(" are resuming at {} after a pause", self.detail))
            }
            StuckCause::ScheduleStopped => (
                "Schedule ".to_owned(),
                format!(" has paused itself after a failed run, and starts nothing{detail}"),
            ),
            StuckCause::NoWorker => {
                let worker = match self.version.as_str() {
                    "" => "worker".to_owned(),
                    UNVERSIONED => "unversioned worker".to_owned(),
                    version => format!("worker of version {version}"),
                };
                let kind = self.kind.map(|kind| format!(" for {}", tasks_name(kind)));
                (format!("No {worker} polls queue "), kind.unwrap_or_default() + &detail)
            }
            StuckCause::ActivityFails => fails(""),
            StuckCause::CodeFails if self.is_payload_too_large() => {
                ("Workflows of type ".to_owned(), format!(" send too much data{detail}"))
            }
            StuckCause::CodeFails if !self.detail.is_empty() => {
                ("Workflow code of ".to_owned(), format!(" fails: {}", code_error(&self.detail)))
            }
            StuckCause::CodeFails => fails("Workflow code of "),
            StuckCause::OperationFails => fails("Nexus operation "),
            StuckCause::WorkerGone => {
                let which = if self.count > 1 { "the first attempt" } else { "the attempt" };
                let end = self.deadline.map(|at| {
                    format!("; {which} of {} times out in {}", self.detail, rough(at.since(now)))
                });
                ("Worker ".to_owned(), format!(" is gone{}", end.unwrap_or_default()))
            }
            StuckCause::Deadlock => (
                "Concurrency limit ".to_owned(),
                format!(
                    " is deadlocked by running workflows whose children need a permit{detail}. Replace it with a \
                     limit on the parents' type (--workflow-type)"
                ),
            ),
            StuckCause::PermitsHeld | StuckCause::QueueStalled => (
                "The queue of concurrency limit ".to_owned(),
                format!(" is stalled; the executions that hold its permits{detail}"),
            ),
            StuckCause::UpdatesBlocked => (
                "Updates of ".to_owned(),
                " are blocked by earlier ones that do not complete".to_owned(),
            ),
            StuckCause::RateLimited => {
                let which = if self.count > 1 { "the next starts" } else { "it starts" };
                let wait = self.deadline.map(|at| rough(at.since(now).max(Duration::from_secs(1))));
                let start =
                    wait.map(|wait| format!("; {which} in about {wait}")).unwrap_or_default();
                ("Waiting for the rate of limit ".to_owned(), format!(" ({}){start}", self.detail))
            }
            StuckCause::Overdue => (
                "Runs of ".to_owned(),
                format!(" are overdue: they take longer than {}", self.detail),
            ),
            StuckCause::TaskLost => (
                format!("Activity {} of ", self.detail),
                " may never have reached its worker, since a node failed, and it allows no retry"
                    .to_owned(),
            ),
            StuckCause::LosesWorkers => (
                format!("Activity {} of ", self.detail),
                " keeps losing its workers; its input may crash them".to_owned(),
            ),
            StuckCause::ServerError => ("A bug in the server stops ".to_owned(), detail),
            StuckCause::NearLimit => ("Workflow ".to_owned(), format!(" {}", self.detail)),
            StuckCause::NoLeader => ("Shard ".to_owned(), " has no leader".to_owned()),
            StuckCause::NearQuota => {
                ("The quota of ".to_owned(), format!(" is nearly full{detail}"))
            }
            StuckCause::QuotaFull => (
                "The quota of ".to_owned(),
                format!(" is full, so new starts are rejected{detail}"),
            ),
            StuckCause::ServerBusy => (
                "The server is overloaded, and delays queue ".to_owned(),
                format!("; {}. More workers would not help", self.waiting_tasks()),
            ),
            StuckCause::WorkersBusy => {
                let (workers, are) = match self.workers {
                    1 => ("The only worker".to_owned(), "is"),
                    n => (format!("All {n} workers"), "are"),
                };
                (format!("{workers} of queue "), format!(" {are} busy; {}", self.waiting_tasks()))
            }
        }
    }

    fn waiting_tasks(&self) -> String {
        format!("{} {}", self.tasks, if self.tasks == 1 { "task waits" } else { "tasks wait" })
    }

    /// What `everspan pause` must name to hold further work with this cause.
    #[must_use]
    pub fn pause_scope(&self) -> Option<ConcurrencyScope> {
        let name = self.subject.clone();
        match (self.cause, self.kind) {
            (StuckCause::ActivityFails, _) => {
                Some(ConcurrencyScope::ActivityType { activity_type: name })
            }
            (StuckCause::CodeFails, _) => Some(ConcurrencyScope::Workflows { workflow_type: name }),
            (StuckCause::NoWorker, Some(TaskKind::Activity)) => {
                Some(ConcurrencyScope::Activities { task_queue: name })
            }
            _ => None,
        }
    }

    /// The cause in one sentence.
    #[must_use]
    pub fn sentence(&self, now: Time) -> String {
        let (before, after) = self.words(now);
        format!("{before}{}{after}", self.subject)
    }
}

/// Begins the notes of a schedule that has paused itself after a failed run.
pub const PAUSED_BY_FAILURE: &str = "paused due to workflow failure: ";
/// The same after a run that timed out.
pub const PAUSED_BY_TIMEOUT: &str = "paused due to workflow timeout: ";

/// The run and its error, if a paused schedule with these notes has paused itself.
#[must_use]
pub fn stopping_failure(notes: &str) -> Option<String> {
    let timed_out = || Some(format!("{} timed out", notes.strip_prefix(PAUSED_BY_TIMEOUT)?));
    notes.strip_prefix(PAUSED_BY_FAILURE).map(str::to_owned).or_else(timed_out)
}

impl BlockedSchedule {
    /// The words between the schedule and the workflow.
    #[must_use]
    pub fn words(&self) -> String {
        let starts = if self.skipped == 1 { "start" } else { "starts" };
        let state = if self.is_stuck { "stuck" } else { "running" };
        format!(" has skipped {} {starts} behind the {state} workflow ", self.skipped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stuck_causes_format_as_sentences() {
        let of = |cause, detail: &str| StuckGroup {
            cause,
            subject: "mail".into(),
            detail: detail.into(),
            ..StuckGroup::default()
        };
        let deadline = Some(Time::from_millis(6_150_000));
        let kind = Some(TaskKind::Activity);
        for (group, expected) in [
            (of(StuckCause::NoWorker, ""), "No worker polls queue mail"),
            (
                StuckGroup { kind, version: "shop:2".into(), ..of(StuckCause::NoWorker, "a hint") },
                "No worker of version shop:2 polls queue mail for activities: a hint",
            ),
            (of(StuckCause::ActivityFails, "refused"), "mail fails: refused"),
            (of(StuckCause::CodeFails, ""), "Workflow code of mail fails"),
            (of(StuckCause::NoLeader, ""), "Shard mail has no leader"),
            (
                StuckGroup { deadline, ..of(StuckCause::WorkerGone, "send") },
                "Worker mail is gone; the attempt of send times out in 1 h 42 min",
            ),
            (
                StuckGroup { workers: 3, tasks: 1, ..of(StuckCause::WorkersBusy, "") },
                "All 3 workers of queue mail are busy; 1 task waits",
            ),
        ] {
            assert_eq!(group.sentence(Time::ZERO), expected);
        }
    }
}
