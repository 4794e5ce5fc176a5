//! The search attribute `TemporalReportedProblems`. It shows in lists why a run's workflow tasks keep
//! failing.

use everspan_proto::enums::{TimeoutType, WorkflowTaskFailedCause};

use super::State;
use crate::convert::{camel, keyword_list};

/// Name of the search attribute.
pub const ATTRIBUTE: &str = "TemporalReportedProblems";
/// Failures in a row after which the attribute is set. This is the Temporal server's default.
const FAILURES: i32 = 5;
/// Key prefix of the marker records that count workflow task failures since the last completed task, one per failure,
/// up to [`FAILURES`]. The attempt number cannot serve as the count, because each new event resets it to 1. The marks
/// are stored like [requests](crate::requests), in rows that all releases read.
const MARK: &str = "failed-workflow-task/";

/// Why a workflow task failed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Problem {
    Failed(WorkflowTaskFailedCause),
    TimedOut(TimeoutType),
}

/// Task failures that are not the fault of the workflow's code: the server ends such tasks for its own reasons.
pub(super) const HARMLESS: [Problem; 7] = [
    Problem::TimedOut(TimeoutType::ScheduleToStart),
    Problem::Failed(WorkflowTaskFailedCause::UnhandledCommand),
    Problem::Failed(WorkflowTaskFailedCause::ResetStickyTaskQueue),
    Problem::Failed(WorkflowTaskFailedCause::ForceCloseCommand),
    Problem::Failed(WorkflowTaskFailedCause::FailoverCloseCommand),
    Problem::Failed(WorkflowTaskFailedCause::ResetWorkflow),
    Problem::Failed(WorkflowTaskFailedCause::WorkflowPauseRequestedBeforeTaskStarted),
];

/// The failures in [`HARMLESS`] that new events cause. If they keep happening, the run makes no progress.
const CAUSED_BY_EVENTS: [Problem; 2] = [
    Problem::Failed(WorkflowTaskFailedCause::UnhandledCommand),
    Problem::Failed(WorkflowTaskFailedCause::ForceCloseCommand),
];

impl Problem {
    /// Category and cause, as in the search attribute.
    fn words(self) -> [String; 2] {
        let (category, cause) = match self {
            Self::Failed(cause) => {
                ("WorkflowTaskFailed", camel(cause.as_str_name(), "WORKFLOW_TASK_FAILED_CAUSE_"))
            }
            Self::TimedOut(kind) => {
                ("WorkflowTaskTimedOut", camel(kind.as_str_name(), "TIMEOUT_TYPE_"))
            }
        };
        [format!("category={category}"), format!("cause={category}Cause{cause}")]
    }
}

impl State {
    /// Counts a failure of a workflow task.
    pub(crate) fn count_problem(&mut self) {
        let mut marks = (1..=FAILURES).map(mark);
        if let Some(next) = marks.find(|mark| !self.signal_requests.contains(mark)) {
            self.signal_requests.insert(next, ());
        }
    }

    /// Sets the search attribute after enough consecutive failures. Call it after the attempt number has advanced.
    pub(crate) fn report_problem(&mut self, problem: Problem) {
        let info = &mut self.info;
        // Failures under an earlier release or on another server left no marks.
        if self.signal_requests.contains(&mark(FAILURES)) || info.workflow_task_attempt > FAILURES {
            let payload = keyword_list(&problem.words());
            info.search_attributes.indexed_fields.insert(ATTRIBUTE.to_owned(), payload);
        }
    }

    /// True if the attribute is set, and its cause needs a change of the workflow or its callers.
    pub(super) fn reports_faulty_code(&self) -> bool {
        self.info.search_attributes.indexed_fields.get(ATTRIBUTE).is_some_and(|reported| {
            let mut ignored = HARMLESS.iter().filter(|problem| !CAUSED_BY_EVENTS.contains(problem));
            ignored.all(|problem| keyword_list(&problem.words()).data != reported.data)
        })
    }

    /// The cause in the attribute, such as `NonDeterministicError`. `None` if a client set another value.
    pub(crate) fn reported_cause(&self) -> Option<&str> {
        let payload = self.info.search_attributes.indexed_fields.get(ATTRIBUTE)?;
        let (_, cause) = std::str::from_utf8(&payload.data).ok()?.rsplit_once("Cause")?;
        Some(cause.trim_end_matches(['"', ']']))
    }

    /// Clears the attribute and the count after a completed workflow task.
    pub(crate) fn forget_problems(&mut self) {
        self.info.search_attributes.indexed_fields.remove(ATTRIBUTE);
        self.end_code_streak();
        let first = self.signal_requests.iter_from(MARK).next();
        if first.is_some_and(|(key, ())| key.starts_with(MARK)) {
            for number in 1..=FAILURES {
                self.signal_requests.remove(&mark(number));
            }
        }
    }
}

fn mark(number: i32) -> String {
    format!("{MARK}{number}")
}
