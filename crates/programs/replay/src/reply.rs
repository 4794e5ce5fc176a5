//! What a worker's reply says about its code. Each SDK words its errors differently.

use std::fmt;

use bytes::Bytes;
use everspan_proto::{
    command::{Command, command::Attributes},
    enums::CommandType,
    failure::{Failure, failure::FailureInfo},
};
use serde_json::Value;

use crate::task::END_MARK;

/// All SDKs mark nondeterminism with this code.
pub(crate) const NONDETERMINISM: &str = "[TMPRL1100]";
/// What SDKs leave of an encoded message.
pub(crate) const ENCODED: &str = "Encoded failure";
/// Errors of deadlock detectors, which a busy machine also triggers.
const TIMEOUTS: [&str; 3] = ["[TMPRL1101]", "Potential deadlock", "Script execution timed out"];
/// Failures of a workflow that come from the SDK, and not from a decision of the code.
const SDK_FAILURES: [&str; 3] = [
    NONDETERMINISM,
    "FailWorkflow workflow panic policy",
    "unable to decode the workflow function input",
];

/// A command, its name in the errors of the Rust core, and its description.
const STEPS: [(CommandType, &str, &str); 16] = [
    (CommandType::ScheduleActivityTask, "of activity command", "run an activity"),
    (CommandType::RequestCancelActivityTask, "ActivityMachine", "cancel an activity"),
    (CommandType::StartTimer, "Timer machine", "start a timer"),
    (CommandType::CancelTimer, "TimerMachine", "cancel a timer"),
    (CommandType::StartChildWorkflowExecution, "Child workflow machine", "start a child workflow"),
    (CommandType::SignalExternalWorkflowExecution, "Signal external WF", "signal another workflow"),
    (
        CommandType::RequestCancelExternalWorkflowExecution,
        "Cancel external WF",
        "cancel another workflow",
    ),
    (CommandType::ScheduleNexusOperation, "Nexus operation machine", "start a Nexus operation"),
    (
        CommandType::UpsertWorkflowSearchAttributes,
        "SearchAttributesMachine",
        "update its search attributes",
    ),
    (CommandType::ModifyWorkflowProperties, "PropertiesMachine", "update its memo"),
    (CommandType::ProtocolMessage, "Update machine", "answer an update"),
    (CommandType::RecordMarker, "Change machine", "record a marker"),
    (CommandType::CompleteWorkflowExecution, "Complete workflow machine", "complete"),
    (CommandType::FailWorkflowExecution, "Fail workflow machine", "end as failed"),
    (CommandType::CancelWorkflowExecution, "Cancel workflow machine", "end as canceled"),
    (
        CommandType::ContinueAsNewWorkflowExecution,
        "Continue as new workflow machine",
        "continue as new",
    ),
];

/// A worker's reply to a task.
#[derive(Debug)]
pub(crate) enum TaskReply {
    /// The data of a query's result.
    Answered(Bytes),
    Completed(CodeStep, Vec<Command>),
    Failed(SdkError),
}

/// The failure of a task or query.
#[derive(Debug, Default)]
pub(crate) struct SdkError {
    pub(crate) message: String,
    pub(crate) stack_trace: String,
}

/// What workflow code does after the end of a history. It is displayed as the words after "it would".
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CodeStep {
    Wait,
    Activity(String),
    LocalActivity,
    Patch,
    Command(CommandType),
}

impl TaskReply {
    pub(crate) fn of_commands(commands: &[Command]) -> Self {
        // A worker can be set to fail the workflow instead of the task.
        if let Some(Attributes::FailWorkflowExecutionCommandAttributes(a)) =
            commands.last().and_then(|command| command.attributes.as_ref())
        {
            let error = SdkError::new("", a.failure.as_ref());
            if error.has_any(&SDK_FAILURES) || error.has_any(&[ENCODED]) {
                return Self::Failed(error);
            }
        }
        let bookkeeping = [CommandType::RecordMarker, CommandType::UpsertWorkflowSearchAttributes];
        let command =
            commands.iter().find(|command| !bookkeeping.contains(&command.command_type()));
        let step = command.map_or(CodeStep::Wait, |command| match &command.attributes {
            Some(Attributes::ScheduleActivityTaskCommandAttributes(a)) => {
                CodeStep::Activity(a.activity_type.clone().unwrap_or_default().name)
            }
            _ => CodeStep::Command(command.command_type()),
        });
        Self::Completed(step, commands.to_vec())
    }
}

impl SdkError {
    /// `text` is the error message of a query, if there is one.
    pub(crate) fn new(text: &str, failure: Option<&Failure>) -> Self {
        let chain = std::iter::successors(failure, |failure| failure.cause.as_deref());
        let (messages, mut traces): (Vec<String>, Vec<String>) =
            chain.map(message_and_trace).unzip();
        traces.retain(|trace| !trace.is_empty());
        let mut message = messages.join("\nCaused by: ");
        if message.is_empty() || !(text == ENCODED || message.contains(text)) {
            message = text.to_owned();
        }
        Self { message, stack_trace: traces.join("\nCaused by:\n") }
    }

    pub(crate) fn has_any(&self, phrases: &[&str]) -> bool {
        phrases.iter().any(|phrase| self.message.contains(phrase))
    }

    pub(crate) fn is_timeout(&self) -> bool {
        self.has_any(&TIMEOUTS)
    }

    /// The ID of the activity that the code has in the place of a probe's mark.
    pub(crate) fn activity_id(&self) -> Option<&str> {
        let text = self.message.contains(END_MARK).then_some(&self.message)?;
        between(text, "activity id of activity command '", "'")
            .or_else(|| between(text, "activityId with an expected value '", "'"))
    }

    /// What the code does in the place of a probe's mark. None if the probe failed before its mark.
    pub(crate) fn step_at(&self, mark_id: i64) -> Option<CodeStep> {
        let by_core = format!("HistoryEvent(id: {mark_id},");
        let by_java = format!("Failure handling event {mark_id} ");
        if !self.has_any(&[END_MARK, &by_core, &by_java]) {
            return None;
        }
        let text = &self.message;
        let go_command = between(text, "replay command is ", ":");
        Some(if text.contains("code executed local activity") {
            CodeStep::LocalActivity
        } else if let Some(name) = activity_in(text) {
            CodeStep::Activity(name.to_owned())
        } else if text.contains("No command scheduled") {
            CodeStep::Wait
        } else if text.contains("missing replay command") {
            let is_first = text.contains(&format!("{END_MARK}-0"));
            if is_first {
                CodeStep::Wait
            } else {
                CodeStep::Command(CommandType::ModifyWorkflowProperties)
            }
        } else if go_command.is_some() && text.contains("TemporalChangeVersion") {
            CodeStep::Patch
        } else {
            let step = STEPS.iter().find(|(kind, by_core, _)| match go_command {
                Some(name) => name == format!("{kind:?}"),
                None => self.has_any(&[*by_core, kind.as_str_name()]),
            });
            CodeStep::Command(step.map_or(CommandType::Unspecified, |(kind, ..)| *kind))
        })
    }
}

impl CodeStep {
    pub(crate) fn closes_run(&self) -> bool {
        matches!(
            self,
            Self::Command(
                CommandType::CompleteWorkflowExecution
                    | CommandType::FailWorkflowExecution
                    | CommandType::CancelWorkflowExecution
                    | CommandType::ContinueAsNewWorkflowExecution
            )
        )
    }
}

impl fmt::Display for CodeStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Activity(name) => return write!(f, "run the activity \"{name}\""),
            Self::Wait => "wait",
            Self::LocalActivity => "run a local activity",
            Self::Patch => "record a patch",
            Self::Command(kind) => {
                STEPS.iter().find(|step| step.0 == *kind).map_or("take another step", |step| step.2)
            }
        })
    }
}

/// Without a codec, encoded attributes are plain JSON.
fn message_and_trace(failure: &Failure) -> (String, String) {
    let encoded = failure.encoded_attributes.as_ref();
    let decoded: Value =
        encoded.and_then(|p| serde_json::from_slice(&p.data).ok()).unwrap_or_default();
    let message = decoded["message"].as_str().unwrap_or(&failure.message);
    let trace = decoded["stack_trace"].as_str().unwrap_or(&failure.stack_trace).to_owned();
    match &failure.failure_info {
        // Some messages say nothing without the error's type, such as that of a missing key in Python.
        Some(FailureInfo::ApplicationFailureInfo(info))
            if !info.r#type.is_empty() && !message.contains(NONDETERMINISM) =>
        {
            (format!("{}: {message}", info.r#type), trace)
        }
        _ => (message.to_owned(), trace),
    }
}

pub(crate) fn between<'t>(text: &'t str, before: &str, after: &str) -> Option<&'t str> {
    Some(text.split_once(before)?.1.split_once(after)?.0)
}

/// The activity that the code asks for, in a nondeterminism error of the Rust core, Java or Go.
pub(crate) fn activity_in(error: &str) -> Option<&str> {
    between(error, "activity type of activity command '", "'")
        .or_else(|| between(error, "activityType with an expected value 'name: \"", "\""))
        .or_else(|| between(error.split_once("replay command is")?.1, "ActivityType:(Name:", ")"))
}
