//! What a failure says about a step.

use everspan_proto::failure::{Failure, failure::FailureInfo};

/// Longest message of an innermost cause, in characters.
const ROOT_MESSAGE_MAX: usize = 200;
/// Longest message or type of a step's failure, in bytes. The history has the whole text.
const FAILURE_BYTES_MAX: usize = 1000;
/// Most causes that are read.
const CAUSES_MAX: usize = 20;

/// A failure and its causes, from the outside in.
pub fn chain(failure: &Failure) -> impl Iterator<Item = &Failure> {
    std::iter::successors(Some(failure), |failure| failure.cause.as_deref()).take(CAUSES_MAX)
}

/// The first line of the innermost cause.
pub(crate) fn root_message(failure: &Failure) -> String {
    let root = chain(failure).last().unwrap_or(failure);
    let line = root.message.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or("");
    match line.char_indices().nth(ROOT_MESSAGE_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line.to_owned(),
    }
}

/// The step that a run's failure came from: the event that began it, and its type. Steps further in are a child's.
pub fn step(failure: &Failure) -> Option<(i64, String)> {
    chain(failure).find_map(|failure| match failure.failure_info.as_ref()? {
        FailureInfo::ActivityFailureInfo(info) => {
            Some((info.scheduled_event_id, info.activity_type.clone().unwrap_or_default().name))
        }
        FailureInfo::ChildWorkflowExecutionFailureInfo(info) => {
            Some((info.initiated_event_id, info.workflow_type.clone().unwrap_or_default().name))
        }
        FailureInfo::NexusOperationExecutionFailureInfo(info) => {
            Some((info.scheduled_event_id, format!("{}.{}", info.service, info.operation)))
        }
        _ => None,
    })
}

/// The type and the message of a failure.
pub(crate) fn type_and_message(failure: &Failure) -> [&str; 2] {
    let kind = match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(info)) if !info.r#type.is_empty() => &info.r#type,
        Some(FailureInfo::ApplicationFailureInfo(_)) => "ApplicationFailure",
        Some(FailureInfo::TimeoutFailureInfo(_)) => "TimeoutFailure",
        Some(FailureInfo::CanceledFailureInfo(_)) => "CanceledFailure",
        Some(FailureInfo::TerminatedFailureInfo(_)) => "TerminatedFailure",
        Some(FailureInfo::ServerFailureInfo(_)) => "ServerFailure",
        Some(FailureInfo::ActivityFailureInfo(_)) => "ActivityFailure",
        Some(FailureInfo::ChildWorkflowExecutionFailureInfo(_)) => "ChildWorkflowFailure",
        _ => "Failure",
    };
    [cut(kind), cut(&failure.message)]
}

fn cut(whole: &str) -> &str {
    let end = (0..=whole.len().min(FAILURE_BYTES_MAX)).rfind(|end| whole.is_char_boundary(*end));
    &whole[..end.unwrap_or(0)]
}
