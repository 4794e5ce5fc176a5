//! The causes and the list filters of executions in which a step keeps failing.

use everspan_execution::{FailingPart, state::failing};
use everspan_types::{filter::quote, stuck::StuckCause};

pub(super) fn cause_of(part: FailingPart) -> StuckCause {
    match part {
        FailingPart::Activity => StuckCause::ActivityFails,
        FailingPart::Operation => StuckCause::OperationFails,
        FailingPart::WorkflowCode => StuckCause::CodeFails,
        FailingPart::Server => StuckCause::ServerError,
        FailingPart::Task => StuckCause::TaskLost,
        FailingPart::Workers => StuckCause::LosesWorkers,
        FailingPart::Updates => StuckCause::UpdatesBlocked,
    }
}

pub(super) fn problem(start: &str, name: &str) -> String {
    format!("{} = {}", failing::ATTRIBUTE, quote(&format!("{start}{name}")))
}

pub(super) fn of_running(filter: &str) -> String {
    format!("{filter} AND ExecutionStatus = 'Running'")
}
