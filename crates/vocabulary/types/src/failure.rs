//! The record of a failure. Lists, stuck executions, retries, metrics and notifications all use it, so they agree on
//! which failures are the same.

mod attributes;
mod cause;

use std::borrow::Cow;

use everspan_proto::{
    common::Payloads,
    enums::{ApplicationErrorCategory, TimeoutType},
    failure::{ApplicationFailureInfo, Failure, failure::FailureInfo},
    history::{HistoryEvent, history_event::Attributes},
};
use serde::{Deserialize, Serialize};

pub use self::{
    attributes::{ATTRIBUTES, WITH_RECORDS},
    cause::{cause_of, common_words},
};

/// Stands for a message that the SDK has put into a payload. The server reads no payloads.
pub const ENCODED_MESSAGE: &str = "(encoded message)";
/// The message that SDKs leave in such a failure. It outlasts the truncation of a large failure; the payload does not.
const SDK_PLACEHOLDER: &str = "Encoded failure";
/// The error type of a run that timed out.
const WORKFLOW_TIMEOUT: &str = "WorkflowTimeout";
/// The error type of a run that the server terminated for exceeding a limit.
const LIMIT_EXCEEDED: &str = "WorkflowLimitExceeded";
/// The error types and messages of steps that timed out.
const TIMEOUTS: [(TimeoutType, &str, &str); 5] = [
    (TimeoutType::StartToClose, "StartToCloseTimeout", "an attempt took longer than allowed"),
    (TimeoutType::ScheduleToStart, "ScheduleToStartTimeout", "no worker took it in time"),
    (
        TimeoutType::ScheduleToClose,
        "ScheduleToCloseTimeout",
        "all attempts together took longer than allowed",
    ),
    (TimeoutType::Heartbeat, "HeartbeatTimeout", "its worker fell silent"),
    (TimeoutType::Unspecified, "UnspecifiedTimeout", "timed out"),
];
/// Most characters of each text in a record.
const TEXT_MAX: usize = 200;
/// Most characters of a message that count for its cause. A status often follows a long address.
const LINE_MAX: usize = 2_000;
/// Most types of running steps in a record.
const RUNNING_MAX: usize = 10;
/// Most nested failures that are read.
const DEPTH_MAX: usize = 20;

/// What a run or a step failed of. It has no payloads. Each text ends with "…" after 200 characters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureRecord {
    /// The type of the activity or child, or the service and name of the operation. Empty if the failure names none.
    pub step: String,
    /// May be empty.
    pub error_type: String,
    /// The first line of the error, and that of the innermost error if it tells more.
    pub message: String,
    /// See [`cause_of`].
    pub cause: String,
    /// The types of the steps that were pending when the run closed; at most 10.
    pub running: Vec<String>,
    /// The number of these steps.
    pub running_count: u32,
}

impl FailureRecord {
    /// The record of a run's failure, without running steps.
    #[must_use]
    pub fn of(failure: &Failure) -> Self {
        Self::of_step(&step(failure).unwrap_or_default().1, failure)
    }

    /// The record of a failed attempt of a step.
    #[must_use]
    pub fn of_step(step: &str, failure: &Failure) -> Self {
        let (error_type, message) = error(failure);
        Self::new(step, error_type, &message)
    }

    /// The record in a run's last event, without running steps. `None` if the run neither failed nor timed out.
    #[must_use]
    pub fn of_close(event: &HistoryEvent) -> Option<Self> {
        match event.attributes.as_ref()? {
            Attributes::WorkflowExecutionFailedEventAttributes(a) => {
                Some(a.failure.as_ref().map_or_else(|| Self::new("", "", ""), Self::of))
            }
            Attributes::WorkflowExecutionTimedOutEventAttributes(_) => {
                Some(Self::new("", WORKFLOW_TIMEOUT, ""))
            }
            _ => None,
        }
    }

    /// The record of a run that the server terminated for exceeding a limit. Only notifications have it.
    #[must_use]
    pub fn of_exceeded_limit(reason: &str) -> Self {
        Self::new("", LIMIT_EXCEEDED, first_chars(reason, LINE_MAX))
    }

    /// True for a record from [`Self::of_exceeded_limit`].
    #[must_use]
    pub fn is_exceeded_limit(&self) -> bool {
        self.error_type == LIMIT_EXCEEDED && self.step.is_empty()
    }

    fn new(step: &str, error_type: &str, message: &str) -> Self {
        let (step, error_type) = (shorten(step), shorten(error_type));
        let cause = cause_of(&step, &error_type, message);
        Self { step, error_type, message: shorten(message), cause, ..Self::default() }
    }

    /// Adds a step that was pending when the run closed.
    pub fn add_running(&mut self, step: &str) {
        self.running_count = self.running_count.saturating_add(1);
        let step = shorten(step);
        if self.running.len() < RUNNING_MAX && !self.running.contains(&step) {
            self.running.push(step);
        }
    }

    /// The error in a few words: "KeyError: 'customer'". Never empty.
    #[must_use]
    pub fn headline(&self) -> String {
        let line = join_type_and_message(&self.error_type, &self.message);
        if line.is_empty() { "no reason given".to_owned() } else { line }
    }

    /// True if the server could not read the message. Errors with this cause may then differ in all but their type.
    #[must_use]
    pub fn is_encoded(&self) -> bool {
        self.message.contains(ENCODED_MESSAGE)
    }

    /// True if the run itself timed out.
    #[must_use]
    pub fn is_workflow_timeout(&self) -> bool {
        self.error_type == WORKFLOW_TIMEOUT && self.step.is_empty() && self.message.is_empty()
    }
}

/// A failure and its causes, from the outside in.
pub fn chain(failure: &Failure) -> impl Iterator<Item = &Failure> {
    std::iter::successors(Some(failure), |failure| failure.cause.as_deref()).take(DEPTH_MAX)
}

/// The step that a run's failure came from: the event that began it, and its type. Steps further in are a child's.
#[must_use]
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

/// True if a worker marked the failure as expected.
#[must_use]
pub fn is_benign(failure: &Failure) -> bool {
    matches!(&failure.failure_info, Some(FailureInfo::ApplicationFailureInfo(info))
        if info.category() == ApplicationErrorCategory::Benign)
}

/// Like [`FailureRecord::headline`], without the cost of a cause. Empty if the failure says nothing.
#[must_use]
pub fn headline(failure: &Failure) -> String {
    let (error_type, message) = error(failure);
    join_type_and_message(&shorten(error_type), &shorten(&message))
}

/// Like [`FailureRecord::error_type`], without the cost of a cause.
#[must_use]
pub fn error_type(failure: &Failure) -> String {
    shorten(error(failure).0)
}

/// A text at the length that records allow.
#[must_use]
pub fn shorten(text: &str) -> String {
    shortened(text).into_owned()
}

/// Like [`shorten`], but copies only a text that is too long.
#[must_use]
pub fn shortened(text: &str) -> Cow<'_, str> {
    let start = first_chars(text, TEXT_MAX);
    if start.len() < text.len() { format!("{start}…").into() } else { text.into() }
}

fn first_chars(text: &str, count: usize) -> &str {
    text.char_indices().nth(count).map_or(text, |(end, _)| &text[..end])
}

/// The type and the message of the error that says what happened.
fn error(failure: &Failure) -> (&str, String) {
    let mut errors = chain(failure).filter(|failure| !is_wrapper(failure));
    let outer = errors.next().unwrap_or(failure);
    let (error_type, message) = type_and_line(outer);
    // "Payment failed" may wrap both a declined card and a gateway that is down.
    let mut inner = outer;
    for next in errors {
        if is_attempt_timeout(inner) {
            break;
        }
        inner = next;
    }
    let (inner_type, inner_message) = type_and_line(inner);
    let is_told = match inner_message {
        "" | ENCODED_MESSAGE => inner_type == error_type && message.contains(inner_message),
        _ => message.contains(inner_message),
    };
    let more =
        if is_told { String::new() } else { join_type_and_message(inner_type, inner_message) };
    let between = if message.is_empty() || more.is_empty() { "" } else { ": " };
    (error_type, format!("{message}{between}{more}"))
}

/// True if a failure only names a step, or says that its cause was too large.
fn is_wrapper(failure: &Failure) -> bool {
    failure.cause.is_some()
        && matches!(
            failure.failure_info,
            Some(
                FailureInfo::ActivityFailureInfo(_)
                    | FailureInfo::ChildWorkflowExecutionFailureInfo(_)
                    | FailureInfo::NexusOperationExecutionFailureInfo(_)
                    | FailureInfo::ServerFailureInfo(_)
            )
        )
}

/// The cause of such a timeout is only the failure of an earlier attempt.
fn is_attempt_timeout(failure: &Failure) -> bool {
    matches!(&failure.failure_info, Some(FailureInfo::TimeoutFailureInfo(info))
        if matches!(info.timeout_type(), TimeoutType::StartToClose | TimeoutType::Heartbeat))
}

fn type_and_line(failure: &Failure) -> (&str, &str) {
    let line = match failure.message.as_str() {
        SDK_PLACEHOLDER => ENCODED_MESSAGE,
        "" if failure.encoded_attributes.is_some() => ENCODED_MESSAGE,
        text => first_chars(text.trim_start(), LINE_MAX).lines().next().unwrap_or("").trim_end(),
    };
    match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(info)) => {
            (first_chars(&info.r#type, LINE_MAX), line)
        }
        Some(FailureInfo::TimeoutFailureInfo(info)) => {
            let known = TIMEOUTS.into_iter().find(|(kind, ..)| *kind == info.timeout_type());
            known.map_or(("", line), |(_, name, words)| (name, words))
        }
        _ => ("", line),
    }
}

/// A message after its type, unless the type says nothing more.
fn join_type_and_message(error_type: &str, message: &str) -> String {
    let is_needless = message.starts_with(error_type)
        || matches!(
            error_type,
            "Error" | "Exception" | "wrapError" | "errorString" | "fundamental"
        )
        || TIMEOUTS
            .iter()
            .any(|(_, name, words)| *name == error_type && message.starts_with(words));
    match (is_needless, message) {
        (true, _) => message.to_owned(),
        (false, "") => error_type.to_owned(),
        (false, _) => format!("{error_type}: {message}"),
    }
}

/// The failure with which a person ends an activity. It is not retried.
#[must_use]
pub fn manual_failure(reason: &str, identity: &str, details: Option<Payloads>) -> Failure {
    let info = ApplicationFailureInfo { non_retryable: true, details, ..Default::default() };
    Failure {
        message: if reason.is_empty() {
            format!("failed by {identity}")
        } else {
            reason.to_owned()
        },
        failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
        ..Failure::default()
    }
}
