//! Explains why a run is blocked, or what is being retried. The server decides whether a run is stuck; this module adds
//! details from the run's description.

use everspan_proto::{
    enums::{PendingActivityState, PendingNexusOperationState},
    failure::Failure,
    workflow::{
        PendingActivityInfo, PendingNexusOperationInfo, pending_activity_info::pause_info::PausedBy,
    },
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::{
    Time,
    failure::{FailureRecord, is_benign},
    stuck::{NONDETERMINISM, RunVerdict, StuckCause, StuckGroup, code_error},
};

use super::{RunName, failure, permits::PermitWait};
use crate::{
    pieces::{line::Sentence, text, time},
    stuck,
};

/// The search attribute that marks runs whose workflow code fails repeatedly.
const PROBLEMS: &str = "TemporalReportedProblems";
/// Number of leading bytes of a failure message that are compared to match the server's report on a stuck run to a
/// failure event.
const MESSAGE_START: usize = 40;

/// An unfinished activity with at least one failed attempt.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FailingActivity {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) failure: String,
    pub(crate) trace: String,
    /// Number of failed attempts.
    pub(crate) failed: i32,
    pub(crate) last: Option<Time>,
    /// The worker of the last attempt.
    pub(crate) worker: String,
    /// When the next attempt is due; `None` if the activity is paused or running.
    pub(crate) next: Option<Time>,
    pub(crate) is_paused: bool,
    pub(crate) is_running: bool,
}

/// What keeps a run from making progress.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Blocker {
    /// The run's workers are missing, gone or busy, or complete none of its updates. Also used for a stalled
    /// concurrency limit.
    Workers(StuckGroup),
    Activity(FailingActivity),
    /// An activity polls for something by failing with a benign error.
    Polls(FailingActivity),
    /// An activity that has not failed is paused: its ID, and the sentence that says by whom and why.
    Paused(String, Sentence),
    /// The workflow's code fails: the headline, and the full stack trace.
    Code(String, String),
    /// A Nexus operation fails, or its endpoint is blocked: its name, and why.
    Operation(String, String),
    /// A child workflow is stuck: holds the child and the reason. The parent only waits, and is not stuck itself.
    Child(RunName, Sentence),
    /// The run, or some of its activities, wait for a permit of a concurrency limit.
    Permit(Box<PermitWait>),
}

/// One problem that blocks or delays a run, with when it began and whether somebody has to intervene.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Trouble {
    pub(crate) blocker: Blocker,
    pub(crate) since: Time,
    pub(crate) is_stuck: bool,
}

impl Trouble {
    /// Describes the problem in one sentence, for a list row.
    pub(crate) fn line(&self, now: Time) -> Sentence {
        match &self.blocker {
            Blocker::Workers(group) => stuck::line(group, now),
            Blocker::Activity(activity) | Blocker::Polls(activity) => {
                let verb =
                    if matches!(self.blocker, Blocker::Polls(_)) { "waits" } else { "fails" };
                let line = Sentence::default().strong(&activity.name);
                let line = line.plain(format!(" {verb}: {}", activity.failure));
                let coming = activity.next.map(|next| (activity.failed + 1, next));
                match coming {
                    _ if activity.is_paused => line.plain(". Its retries are paused"),
                    Some((n, next)) if next > now => {
                        line.plain(format!(". Attempt {n} {}", time::relative(next, now)))
                    }
                    _ => line,
                }
            }
            Blocker::Code(headline, _) => Sentence::new(format!("Workflow code fails: {headline}")),
            Blocker::Operation(name, why) => {
                Sentence::new("Nexus operation ").strong(name).plain(format!(" fails: {why}"))
            }
            Blocker::Permit(wait) => wait.line(),
            Blocker::Paused(_, line) => line.clone(),
            Blocker::Child(RunName { id, .. }, why) => {
                Sentence::new("Child ").strong(id).plain(" is stuck: ").and(why.clone())
            }
        }
    }
}

/// The heading above a run's problems if none of them makes it stuck: "Waiting for" or "Recent failures".
pub(crate) fn calm_heading(troubles: &[Trouble]) -> &'static str {
    let waits = |trouble: &Trouble| {
        matches!(
            trouble.blocker,
            Blocker::Workers(_)
                | Blocker::Polls(_)
                | Blocker::Child(..)
                | Blocker::Permit(_)
                | Blocker::Paused(..)
        )
    };
    if troubles.iter().all(waits) { "Waiting for" } else { "Recent failures" }
}

fn next_try(activity: &PendingActivityInfo) -> Option<Time> {
    time::read(activity.next_attempt_schedule_time.as_ref())
}

fn activity(info: &PendingActivityInfo, verdicts: &[RunVerdict], now: Time) -> Option<Trouble> {
    let failure = info.last_failure.as_ref()?;
    let is_its = |verdict: &&RunVerdict| {
        verdict.group.cause == StuckCause::ActivityFails && verdict.activity_id == info.activity_id
    };
    let verdict = verdicts.iter().find(is_its).map(|verdict| &verdict.group);
    let is_running = matches!(
        info.state(),
        PendingActivityState::Started | PendingActivityState::PauseRequested
    );
    let detail = verdict.map(|group| group.detail.clone()).filter(|detail| !detail.is_empty());
    let failing = FailingActivity {
        id: info.activity_id.clone(),
        name: info.activity_type.as_ref().map(|t| t.name.clone()).unwrap_or_default(),
        failure: detail
            .filter(|_| !failure::is_encoded(failure))
            .unwrap_or_else(|| failure::headline(failure)),
        trace: failure::whole(failure),
        failed: (info.attempt - 1).max(1),
        last: time::read(info.last_attempt_complete_time.as_ref()),
        worker: info.last_worker_identity.clone(),
        next: next_try(info).filter(|next| *next > now && !info.paused && !is_running),
        is_paused: info.paused,
        is_running,
    };
    let scheduled = time::read(info.scheduled_time.as_ref()).unwrap_or(now);
    Some(Trouble {
        blocker: match is_benign(failure) && verdict.is_none() && !info.paused {
            true => Blocker::Polls(failing),
            false => Blocker::Activity(failing),
        },
        since: verdict.map_or(scheduled, |group| group.since),
        is_stuck: verdict.is_some(),
    })
}

/// Reports a paused activity that has no failure. [`activity`] reports those that have one.
fn paused_activity(info: &PendingActivityInfo, now: Time) -> Option<Trouble> {
    if !info.paused || info.last_failure.is_some() {
        return None;
    }
    let pause = info.pause_info.clone().unwrap_or_default();
    let (author, reason) = match pause.paused_by {
        Some(PausedBy::Rule(rule)) => (format!("the rule {}", rule.rule_id), rule.reason),
        Some(PausedBy::Manual(manual)) => (manual.identity, manual.reason),
        None => Default::default(),
    };
    let by = if author.is_empty() { "" } else { " by " };
    let colon = if reason.is_empty() { "" } else { ": " };
    let name = info.activity_type.as_ref().map(|t| t.name.as_str()).unwrap_or_default();
    let line =
        Sentence::default().strong(name).plain(format!(" is paused{by}{author}{colon}{reason}"));
    Some(Trouble {
        blocker: Blocker::Paused(info.activity_id.clone(), line),
        since: time::read(pause.pause_time.as_ref()).unwrap_or(now),
        is_stuck: false,
    })
}

/// Reports an activity that was still failing when its run closed. It has no next attempt.
fn abandoned_activity(info: &PendingActivityInfo, now: Time) -> Option<Trouble> {
    let trouble = activity(info, &[], now)?;
    let Blocker::Activity(failing) = trouble.blocker else { return None };
    let failing = FailingActivity { next: None, is_paused: false, is_running: false, ..failing };
    Some(Trouble { blocker: Blocker::Activity(failing), since: trouble.since, is_stuck: false })
}

/// Reports a Nexus operation that is retrying or blocked, unless the server's report on the stuck run already covers
/// it.
fn operation(
    info: &PendingNexusOperationInfo,
    verdicts: &[RunVerdict],
    now: Time,
) -> Option<Trouble> {
    let why = match info.state() {
        PendingNexusOperationState::Blocked => info.blocked_reason.clone(),
        PendingNexusOperationState::BackingOff => {
            info.last_attempt_failure.as_ref().map(failure::headline)?
        }
        _ => return None,
    };
    let name = format!("{}.{}", info.service, info.operation);
    let is_its =
        |v: &RunVerdict| v.group.cause == StuckCause::OperationFails && v.group.subject == name;
    let is_judged = verdicts.iter().any(is_its);
    let since = time::read(info.scheduled_time.as_ref()).unwrap_or(now);
    (!is_judged).then_some(Trouble {
        blocker: Blocker::Operation(name, why),
        since,
        is_stuck: false,
    })
}

/// Converts the server's report on why a run is stuck or delayed to a [`Trouble`]. `None` for causes that are reported
/// elsewhere, such as failing activities.
fn verdict_trouble(group: &StuckGroup, code: Option<&Failure>) -> Option<Trouble> {
    let detail = match (group.detail.as_str(), code) {
        ("", Some(failure)) if group.cause == StuckCause::CodeFails => failure::headline(failure),
        ("", _) => "the worker reported no error message".to_owned(),
        (detail, _) => detail.to_owned(),
    };
    let blocker = match group.cause {
        StuckCause::ActivityFails
        | StuckCause::NoLeader
        | StuckCause::Deadlock
        | StuckCause::QueueStalled
        | StuckCause::RateLimited
        | StuckCause::NearLimit
        | StuckCause::NearQuota
        | StuckCause::QuotaFull
        | StuckCause::Paused
        | StuckCause::Resuming
        | StuckCause::ActivitiesPaused
        | StuckCause::WorkflowsPaused
        | StuckCause::ScheduleStopped
        | StuckCause::Overdue
        | StuckCause::PermitsHeld => return None,
        StuckCause::CodeFails => {
            // The history may end with an earlier failure than the verdict has.
            let is_same = |failure: &&Failure| {
                detail.contains(text::head(text::first_line(&failure.message), MESSAGE_START))
                    || failure::is_encoded(failure)
                        && detail.contains(&FailureRecord::of(failure).headline())
            };
            let same = code.filter(is_same);
            let decoded = same.filter(|same| failure::is_encoded(same)).map(failure::headline);
            let headline = decoded.unwrap_or_else(|| code_error(&detail).to_owned());
            // The SDK's own words stay available below a reworded headline.
            let reworded = detail.contains(NONDETERMINISM).then(|| detail.clone());
            Blocker::Code(headline, same.map(failure::whole).or(reworded).unwrap_or_default())
        }
        StuckCause::OperationFails => Blocker::Operation(group.subject.clone(), detail),
        StuckCause::NoWorker
        | StuckCause::WorkerGone
        | StuckCause::WorkersBusy
        | StuckCause::ServerBusy
        | StuckCause::ServerError
        | StuckCause::TaskLost
        | StuckCause::LosesWorkers
        | StuckCause::UpdatesBlocked => Blocker::Workers(group.clone()),
    };
    Some(Trouble { blocker, since: group.since, is_stuck: group.cause.is_stuck() })
}

/// Lists everything that blocks or delays a run, with what makes it stuck first. `code` is its last workflow task
/// failure.
pub(crate) fn troubles(
    run: &DescribeWorkflowExecutionResponse,
    code: Option<&Failure>,
    verdicts: &[RunVerdict],
    now: Time,
) -> Vec<Trouble> {
    if run.workflow_execution_info.as_ref().is_some_and(|info| info.close_time.is_some()) {
        return run
            .pending_activities
            .iter()
            .filter_map(|info| abandoned_activity(info, now))
            .collect();
    }
    let mut found: Vec<Trouble> =
        verdicts.iter().filter_map(|v| verdict_trouble(&v.group, code)).collect();
    let attributes =
        run.workflow_execution_info.as_ref().and_then(|i| i.search_attributes.as_ref());
    let has_problems = attributes.is_some_and(|all| all.indexed_fields.contains_key(PROBLEMS));
    // There are no verdicts if their call has failed.
    if let Some(code) = code.filter(|_| has_problems && verdicts.is_empty()) {
        let blocker = Blocker::Code(failure::headline(code), failure::whole(code));
        found.push(Trouble { blocker, since: now, is_stuck: false });
    }
    found.extend(run.pending_activities.iter().filter_map(|info| activity(info, verdicts, now)));
    found.extend(run.pending_activities.iter().filter_map(|info| paused_activity(info, now)));
    let operations = run.pending_nexus_operations.iter();
    found.extend(operations.filter_map(|info| operation(info, verdicts, now)));
    // Busy workers explain more than the earlier failures of an activity that is not stuck.
    let is_activity = |t: &Trouble| matches!(t.blocker, Blocker::Activity(_) | Blocker::Polls(_));
    found.sort_by_key(|t| (!t.is_stuck, !t.is_stuck && is_activity(t), t.since));
    found
}

#[cfg(test)]
pub(crate) mod tests {
    use everspan_proto::{common, workflow};

    use super::{super::step_labels::tests::at, *};

    pub(crate) fn failing_activity(name: &str, attempt: i32, next_ms: u64) -> PendingActivityInfo {
        PendingActivityInfo {
            activity_id: "5".into(),
            activity_type: Some(common::ActivityType { name: name.into() }),
            state: PendingActivityState::Scheduled as i32,
            attempt,
            scheduled_time: Some(at(0).to_proto()),
            next_attempt_schedule_time: Some(at(next_ms).to_proto()),
            last_failure: Some(Failure {
                message: "connection refused".into(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn run(activities: Vec<PendingActivityInfo>) -> DescribeWorkflowExecutionResponse {
        let info =
            workflow::WorkflowExecutionInfo { task_queue: "orders".into(), ..Default::default() };
        DescribeWorkflowExecutionResponse {
            workflow_execution_info: Some(info),
            pending_activities: activities,
            ..Default::default()
        }
    }

    fn lines(run: &DescribeWorkflowExecutionResponse, verdicts: &[RunVerdict]) -> Vec<String> {
        let now = at(60_000);
        let troubles = troubles(run, None, verdicts, now);
        troubles.iter().map(|t| format!("{} {}", t.is_stuck, t.line(now).text())).collect()
    }

    fn verdict(cause: StuckCause, detail: &str, activity_id: &str) -> RunVerdict {
        let (subject, detail) = ("orders".into(), detail.into());
        let group =
            StuckGroup { cause, subject, detail, workers: 2, tasks: 3, ..StuckGroup::default() };
        RunVerdict { group, activity_id: activity_id.into() }
    }

    #[test]
    fn failing_activity_is_shown_as_stuck_only_if_server_reports_it_stuck() {
        let other = PendingActivityInfo {
            activity_id: "6".into(),
            ..failing_activity("Stock", 2, 300_000)
        };
        let run = run(vec![failing_activity("Pay", 9, 61_000), other]);
        assert_eq!(
            lines(&run, &[verdict(StuckCause::ActivityFails, "its attempts time out", "6")]),
            [
                "true Stock fails: its attempts time out. Attempt 2 in 4 min",
                "false Pay fails: connection refused. Attempt 9 in 1 s",
            ]
        );
    }

    #[test]
    fn busy_workers_do_not_make_a_run_stuck() {
        let of = |cause| lines(&run(vec![]), &[verdict(cause, "", "")]);
        assert_eq!(of(StuckCause::NoWorker), ["true No worker polls queue orders"]);
        assert_eq!(
            of(StuckCause::WorkersBusy),
            ["false All 2 workers of queue orders are busy; 3 tasks wait"]
        );
    }

    #[test]
    fn closed_run_shows_no_next_attempt_for_failing_activity() {
        let mut run = run(vec![failing_activity("Pay", 9, 300_000)]);
        run.workflow_execution_info.as_mut().unwrap().close_time = Some(at(1).to_proto());
        assert_eq!(lines(&run, &[]), ["false Pay fails: connection refused"]);
    }

    #[test]
    fn failing_activity_status_mentions_paused_retries() {
        let paused = PendingActivityInfo { paused: true, ..failing_activity("Pay", 9, 300_000) };
        assert_eq!(
            lines(&run(vec![paused]), &[]),
            ["false Pay fails: connection refused. Its retries are paused"]
        );
    }

    #[test]
    fn workflow_task_failure_trace_is_shown_only_if_it_matches_reported_error() {
        let verdicts = [verdict(StuckCause::CodeFails, "KeyError: 'vat_id'", "")];
        for (message, whole) in [("'vat_id'", "'vat_id'"), ("an earlier one", "")] {
            let failure = Failure { message: message.into(), ..Default::default() };
            let found = troubles(&run(vec![]), Some(&failure), &verdicts, at(0));
            assert_eq!(found[0].blocker, Blocker::Code("KeyError: 'vat_id'".into(), whole.into()));
        }
    }
}
