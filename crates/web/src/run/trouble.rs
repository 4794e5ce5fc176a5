//! Why a run does not go on, or what tries again.

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use everspan_proto::{
    enums::{PendingActivityState, PendingNexusOperationState, PendingWorkflowTaskState},
    failure::Failure,
    workflow::{PendingActivityInfo, PendingNexusOperationInfo},
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::Time;

use super::failure;
use crate::pieces::{line::Sentence, time};

/// How long a task waits for a queue that nobody polls before somebody has to know.
pub(crate) const UNPOLLED_MIN: Duration = Duration::from_secs(30);
/// The try from which on a failing activity counts as stuck.
const TRY_STUCK: i32 = 3;
/// The attribute of runs whose workflow code fails again and again.
const PROBLEMS: &str = "TemporalReportedProblems";

/// The kind of work that a task queue hands out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum QueueWork {
    Workflows,
    Activities,
}

/// Task queues by name and work.
pub(crate) type QueueSet = BTreeSet<(String, QueueWork)>;

/// An activity that failed at least once, and is not over.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FailingActivity {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) failure: String,
    pub(crate) trace: String,
    /// Tries that failed.
    pub(crate) failed: i32,
    pub(crate) last: Option<Time>,
    /// Who had the last try.
    pub(crate) worker: String,
    /// When the next try is due; `None` if it is paused or under way.
    pub(crate) next: Option<Time>,
    pub(crate) is_paused: bool,
    pub(crate) is_running: bool,
}

/// What keeps a run from going on.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Obstacle {
    /// Nobody polls this task queue.
    NoWorker(String),
    Activity(FailingActivity),
    /// The workflow's code fails: in a few words, and in full.
    Code(String, String),
    /// A Nexus operation fails, or its endpoint is blocked: its name, and why.
    Operation(String, String),
    /// A child is stuck: its ID, and why.
    Child(String, Sentence),
}

/// An obstacle, since when it is there, and whether somebody has to act.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Trouble {
    pub(crate) obstacle: Obstacle,
    pub(crate) since: Time,
    pub(crate) is_stuck: bool,
}

impl Trouble {
    /// The trouble in a list's row.
    pub(crate) fn line(&self, now: Time) -> Sentence {
        match &self.obstacle {
            Obstacle::NoWorker(queue) => Sentence::new("No worker polls queue ").strong(queue),
            Obstacle::Activity(activity) => {
                let line = Sentence::default().strong(&activity.name);
                let line = line.plain(format!(" fails: {}", activity.failure));
                let coming = activity.next.map(|next| (activity.failed + 1, next));
                match coming {
                    _ if activity.is_paused => line.plain(". Its tries are paused"),
                    Some((n, next)) if next > now => {
                        line.plain(format!(". Try {n} {}", time::seen(next, now)))
                    }
                    _ => line,
                }
            }
            Obstacle::Code(said, _) => Sentence::new(format!("Workflow code fails: {said}")),
            Obstacle::Operation(name, why) => {
                Sentence::new("Nexus operation ").strong(name).plain(format!(" fails: {why}"))
            }
            Obstacle::Child(id, why) => {
                Sentence::new("Child ").strong(id).plain(" waits: ").and(why.clone())
            }
        }
    }
}

/// The queues whose tasks have waited for so long that it matters who polls them.
pub(crate) fn queues_in_doubt(run: &DescribeWorkflowExecutionResponse, now: Time) -> QueueSet {
    waiting(run, now).map(|(queue, work, _)| (queue, work)).collect()
}

/// Tasks that have waited for a worker for long: their queue, and since when.
fn waiting(
    run: &DescribeWorkflowExecutionResponse,
    now: Time,
) -> impl Iterator<Item = (String, QueueWork, Time)> {
    let own = run.workflow_execution_info.as_ref().map(|info| info.task_queue.clone());
    let own = own.unwrap_or_default();
    let task = run
        .pending_workflow_task
        .iter()
        .filter(|task| task.state() == PendingWorkflowTaskState::Scheduled);
    let task = task.filter_map(|task| time::read(task.scheduled_time.as_ref()));
    let tasks = task.map({
        let own = own.clone();
        move |since| (own.clone(), QueueWork::Workflows, since)
    });
    let activities = run.pending_activities.iter().filter(move |activity| {
        activity.state() == PendingActivityState::Scheduled
            && next_try(activity).is_none_or(|next| next <= now)
    });
    let activities = activities.filter_map(move |activity| {
        let options = activity.activity_options.as_ref();
        let queue = options.and_then(|o| Some(o.task_queue.as_ref()?.name.clone()));
        let since = next_try(activity).or(time::read(activity.scheduled_time.as_ref()))?;
        Some((queue.unwrap_or(own.clone()), QueueWork::Activities, since))
    });
    tasks.chain(activities).filter(move |(_, _, since)| now.since(*since) >= UNPOLLED_MIN)
}

fn next_try(activity: &PendingActivityInfo) -> Option<Time> {
    time::read(activity.next_attempt_schedule_time.as_ref())
}

fn activity(info: &PendingActivityInfo, now: Time) -> Option<Trouble> {
    let failure = info.last_failure.as_ref()?;
    let is_running = matches!(
        info.state(),
        PendingActivityState::Started | PendingActivityState::PauseRequested
    );
    let next = next_try(info).filter(|next| *next > now && !info.paused && !is_running);
    let failed = (info.attempt - 1).max(1);
    Some(Trouble {
        obstacle: Obstacle::Activity(FailingActivity {
            id: info.activity_id.clone(),
            name: info.activity_type.as_ref().map(|t| t.name.clone()).unwrap_or_default(),
            failure: failure::said(failure),
            trace: failure::whole(failure),
            failed,
            last: time::read(info.last_attempt_complete_time.as_ref()),
            worker: info.last_worker_identity.clone(),
            next,
            is_paused: info.paused,
            is_running,
        }),
        since: time::read(info.scheduled_time.as_ref()).unwrap_or(now),
        is_stuck: failed + 1 >= TRY_STUCK && next.is_some(),
    })
}

fn operation(info: &PendingNexusOperationInfo, now: Time) -> Option<Trouble> {
    let why = match info.state() {
        PendingNexusOperationState::Blocked => info.blocked_reason.clone(),
        PendingNexusOperationState::BackingOff => {
            info.last_attempt_failure.as_ref().map(failure::said)?
        }
        _ => return None,
    };
    Some(Trouble {
        obstacle: Obstacle::Operation(format!("{}.{}", info.service, info.operation), why),
        since: time::read(info.scheduled_time.as_ref()).unwrap_or(now),
        is_stuck: info.attempt >= TRY_STUCK,
    })
}

/// Everything that keeps a run from going on, the stuck first. `code` is the last failure of its workflow code, and
/// `unpolled` are the queues that nobody polls.
pub(crate) fn troubles(
    run: &DescribeWorkflowExecutionResponse,
    code: Option<&Failure>,
    unpolled: &QueueSet,
    now: Time,
) -> Vec<Trouble> {
    let mut found = Vec::new();
    let mut seen = HashSet::new();
    for (queue, work, since) in waiting(run, now) {
        if unpolled.contains(&(queue.clone(), work)) && seen.insert(queue.clone()) {
            found.push(Trouble { obstacle: Obstacle::NoWorker(queue), since, is_stuck: true });
        }
    }
    let info = run.workflow_execution_info.as_ref();
    let has_problems = info
        .and_then(|info| info.search_attributes.as_ref())
        .is_some_and(|all| all.indexed_fields.contains_key(PROBLEMS));
    if let Some(task) = run.pending_workflow_task.as_ref().filter(|t| t.attempt > 1 || has_problems)
    {
        let (said, whole) = code.map_or_else(
            || ("its worker does not say why".to_owned(), String::new()),
            |failure| (failure::said(failure), failure::whole(failure)),
        );
        let since = time::read(task.original_scheduled_time.as_ref()).unwrap_or(now);
        found.push(Trouble { obstacle: Obstacle::Code(said, whole), since, is_stuck: true });
    }
    found.extend(run.pending_activities.iter().filter_map(|info| activity(info, now)));
    found.extend(run.pending_nexus_operations.iter().filter_map(|info| operation(info, now)));
    found.sort_by_key(|trouble| (!trouble.is_stuck, trouble.since));
    found
}

#[cfg(test)]
pub(crate) mod tests {
    use everspan_proto::{common, workflow};

    use super::{super::lane::tests::at, *};

    pub(crate) fn failing(name: &str, attempt: i32, next_ms: u64) -> PendingActivityInfo {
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

    fn lines(
        run: &DescribeWorkflowExecutionResponse,
        unpolled: &QueueSet,
        now: Time,
    ) -> Vec<String> {
        let troubles = troubles(run, None, unpolled, now);
        troubles.iter().map(|t| format!("{} {}", t.is_stuck, t.line(now).text())).collect()
    }

    #[test]
    fn an_activity_is_stuck_from_its_third_try_on() {
        let now = at(60_000);
        let run = run(vec![failing("Pay", 2, 61_000), failing("ReserveStock", 9, 300_000)]);
        assert_eq!(
            lines(&run, &QueueSet::new(), now),
            [
                "true ReserveStock fails: connection refused. Try 9 in 4 min",
                "false Pay fails: connection refused. Try 2 in 1 s",
            ]
        );
    }

    #[test]
    fn a_task_waits_half_a_minute_before_somebody_has_to_know() {
        let waiting = PendingActivityInfo {
            next_attempt_schedule_time: None,
            last_failure: None,
            ..failing("Pay", 1, 0)
        };
        let run = run(vec![waiting]);
        let orders: QueueSet = [("orders".to_owned(), QueueWork::Activities)].into();
        assert!(queues_in_doubt(&run, at(29_999)).is_empty());
        assert_eq!(queues_in_doubt(&run, at(30_000)), orders);
        assert_eq!(lines(&run, &orders, at(30_000)), ["true No worker polls queue orders"]);
        // Somebody polls it: the workers are busy.
        assert!(lines(&run, &QueueSet::new(), at(30_000)).is_empty());
    }

    #[test]
    fn paused_tries_are_not_stuck() {
        let paused = PendingActivityInfo { paused: true, ..failing("Pay", 9, 300_000) };
        assert_eq!(
            lines(&run(vec![paused]), &QueueSet::new(), at(1)),
            ["false Pay fails: connection refused. Its tries are paused"]
        );
    }

    #[test]
    fn failing_code_says_why() {
        let task = workflow::PendingWorkflowTaskInfo { attempt: 4, ..Default::default() };
        let run =
            DescribeWorkflowExecutionResponse { pending_workflow_task: Some(task), ..run(vec![]) };
        let failure = Failure { message: "KeyError: 'vat_id'".into(), ..Default::default() };
        let found = troubles(&run, Some(&failure), &QueueSet::new(), at(0));
        assert_eq!(found[0].line(at(0)).text(), "Workflow code fails: KeyError: 'vat_id'");
    }
}
