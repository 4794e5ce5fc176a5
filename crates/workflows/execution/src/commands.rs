//! The commands in a worker's response to a workflow task, one file for each.
//!
//! To add a command type, add a file with one function of the shape `fn apply(tx, by, &attributes, done) ->
//! Result<(), CommandError>`, its `mod` line, and a line in `command_types!`.

mod activity_cancel;
mod activity_schedule;
mod child_start;
mod external_cancel;
mod external_signal;
mod marker;
mod nexus_cancel;
mod nexus_schedule;
mod properties;
mod protocol_message;
mod search_attributes;
mod timer_cancel;
mod timer_start;
mod update_messages;
mod workflow_cancel;
mod workflow_complete;
mod workflow_continue;
mod workflow_fail;

use everspan_proto::{
    command::{Command, command::Attributes},
    common::{Memo, SearchAttributes, WorkflowExecution},
    enums::{CommandType, WorkflowTaskFailedCause as Cause},
    protocol,
    sdk::UserMetadata,
    taskqueue::TaskQueue,
};
use everspan_types::NamespaceId;
use prost::Message;

pub(crate) use self::update_messages::is_rejection;

use self::update_messages::{Messages, take_messages};
use crate::{
    convert::{camel, is_internal_queue},
    endpoints::EndpointQuery,
    state::ForeignNamespace,
    transaction::Transaction,
};

/// Why a worker's commands were rejected.
#[derive(Debug, PartialEq)]
pub(crate) enum CommandError {
    /// The workflow task fails with this cause.
    Task {
        /// Cause in the failed event.
        cause: Cause,
        /// Cause and reason as text.
        message: String,
        /// True if the whole run is terminated, since a retry would fail again.
        terminate: bool,
    },
    /// This release does not support the command.
    Unimplemented(String),
    /// The call fails with `INVALID_ARGUMENT`, and the worker keeps the task.
    Refused(String),
    /// The call fails with this error, and the worker keeps the task.
    Call(everspan_types::Error),
}

impl CommandError {
    pub(crate) fn task(cause: Cause, reason: impl std::fmt::Display) -> Self {
        let name = camel(cause.as_str_name(), "WORKFLOW_TASK_FAILED_CAUSE_");
        CommandError::Task { cause, message: format!("{name}: {reason}"), terminate: false }
    }
    fn bare(cause: Cause) -> Self {
        let name = camel(cause.as_str_name(), "WORKFLOW_TASK_FAILED_CAUSE_");
        CommandError::Task { cause, message: name, terminate: false }
    }
    pub(crate) fn too_large(cause: Cause, reason: &str) -> Self {
        let name = camel(cause.as_str_name(), "WORKFLOW_TASK_FAILED_CAUSE_");
        CommandError::Task { cause, message: format!("{name}: {reason}"), terminate: true }
    }
}

/// The worker and the workflow task that a command came from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandContext<'a> {
    /// ID of the `WorkflowTaskCompleted` event of the task that carried the command.
    completed_event_id: i64,
    identity: &'a str,
    /// Request ID of the poll that took the workflow task.
    poll: &'a str,
    /// Summary and details for people who read the history.
    summary: Option<&'a UserMetadata>,
}

/// Effects of commands besides their events.
#[derive(Debug, Default)]
pub(crate) struct CommandEffects {
    /// True if an activity was canceled before it started, so that a new workflow task must report this to the
    /// workflow.
    pub(crate) needs_workflow_task: bool,
    /// Scheduled event IDs of the activities that the worker asked to start eagerly.
    pub(crate) eager: Vec<i64>,
}

/// Applies the commands in order, and then the protocol messages that no command refers to. Stops at the first error.
pub(crate) fn apply_all(
    tx: &mut Transaction<'_>,
    completed_event_id: i64,
    (identity, poll): (&str, &str),
    commands: &[Command],
    messages: &[protocol::Message],
) -> Result<CommandEffects, CommandError> {
    check_sequence(commands)?;
    let by = CommandContext { completed_event_id, identity, poll, summary: None };
    let mut done = CommandEffects::default();
    let mut messages: Messages<'_> = messages.iter().collect();
    // A workflow may not close while it has unseen events. Events that its own commands cause do not count.
    // They are lost in the close.
    let is_unaware = !tx.state.buffered.is_empty();
    tx.record_activity_queues(commands.iter().filter_map(activity_queue));
    for command in commands {
        if command.command_type() == CommandType::ProtocolMessage {
            protocol_message::apply(tx, command, &mut messages)?;
        } else if is_unaware && is_closing(command) {
            return Err(CommandError::bare(Cause::UnhandledCommand));
        } else {
            let from = tx.events.len();
            let by = CommandContext { summary: command.user_metadata.as_ref(), ..by };
            apply_one(tx, by, command, &mut done)?;
            if let Some(event) = tx.events.get_mut(from) {
                event.event_group_markers.clone_from(&command.event_group_markers);
            }
        }
    }
    take_messages(tx, &mut messages)?;
    Ok(done)
}

/// The task queue of the activity that a command schedules.
fn activity_queue(command: &Command) -> Option<&str> {
    match &command.attributes {
        Some(Attributes::ScheduleActivityTaskCommandAttributes(a)) => {
            a.task_queue.as_ref().map(|queue| queue.name.as_str())
        }
        _ => None,
    }
}

/// Generates [`apply_one`] from a table. Each entry gives a command type, its attributes, the failure cause if they are
/// missing, and the module that applies it.
macro_rules! command_types {
    ($($kind:ident($attributes:ident) else $cause:ident => $file:ident,)*) => {
        fn apply_one(
            tx: &mut Transaction<'_>,
            by: CommandContext<'_>,
            command: &Command,
            done: &mut CommandEffects,
        ) -> Result<(), CommandError> {
            match (command.command_type(), &command.attributes) {
                $(
                    (CommandType::$kind, Some(Attributes::$attributes(a))) => {
                        $file::apply(tx, by, a, done)
                    }
                    (CommandType::$kind, _) => Err(CommandError::task(
                        Cause::$cause,
                        concat!(
                            stringify!($kind), "CommandAttributes is not set on ",
                            stringify!($kind), "Command."
                        ),
                    )),
                )*
                (other, _) => Err(CommandError::Unimplemented(format!(
                    "command {} is not implemented by Everspan yet",
                    other.as_str_name()
                ))),
            }
        }
    };
}

command_types! {
    ScheduleActivityTask(ScheduleActivityTaskCommandAttributes)
        else BadScheduleActivityAttributes => activity_schedule,
    RequestCancelActivityTask(RequestCancelActivityTaskCommandAttributes)
        else BadRequestCancelActivityAttributes => activity_cancel,
    StartTimer(StartTimerCommandAttributes) else BadStartTimerAttributes => timer_start,
    CancelTimer(CancelTimerCommandAttributes) else BadCancelTimerAttributes => timer_cancel,
    RecordMarker(RecordMarkerCommandAttributes) else BadRecordMarkerAttributes => marker,
    UpsertWorkflowSearchAttributes(UpsertWorkflowSearchAttributesCommandAttributes)
        else BadSearchAttributes => search_attributes,
    ModifyWorkflowProperties(ModifyWorkflowPropertiesCommandAttributes)
        else BadModifyWorkflowPropertiesAttributes => properties,
    CompleteWorkflowExecution(CompleteWorkflowExecutionCommandAttributes)
        else BadCompleteWorkflowExecutionAttributes => workflow_complete,
    FailWorkflowExecution(FailWorkflowExecutionCommandAttributes)
        else BadFailWorkflowExecutionAttributes => workflow_fail,
    CancelWorkflowExecution(CancelWorkflowExecutionCommandAttributes)
        else BadCancelWorkflowExecutionAttributes => workflow_cancel,
    ContinueAsNewWorkflowExecution(ContinueAsNewWorkflowExecutionCommandAttributes)
        else BadContinueAsNewAttributes => workflow_continue,
    StartChildWorkflowExecution(StartChildWorkflowExecutionCommandAttributes)
        else BadStartChildExecutionAttributes => child_start,
    SignalExternalWorkflowExecution(SignalExternalWorkflowExecutionCommandAttributes)
        else BadSignalWorkflowExecutionAttributes => external_signal,
    RequestCancelExternalWorkflowExecution(RequestCancelExternalWorkflowExecutionCommandAttributes)
        else BadRequestCancelExternalWorkflowExecutionAttributes => external_cancel,
    ScheduleNexusOperation(ScheduleNexusOperationCommandAttributes)
        else BadScheduleNexusOperationAttributes => nexus_schedule,
    RequestCancelNexusOperation(RequestCancelNexusOperationCommandAttributes)
        else BadRequestCancelNexusOperationAttributes => nexus_cancel,
}

/// True if a command closes the run.
fn is_closing(command: &Command) -> bool {
    matches!(
        command.command_type(),
        CommandType::CompleteWorkflowExecution
            | CommandType::FailWorkflowExecution
            | CommandType::CancelWorkflowExecution
            | CommandType::ContinueAsNewWorkflowExecution
    )
}

/// Checks that all command types are known, and that no command follows one that closes the run.
fn check_sequence(commands: &[Command]) -> Result<(), CommandError> {
    let name = |c: &Command| camel(c.command_type().as_str_name(), "COMMAND_TYPE_");
    if let Some(c) = commands.iter().find(|c| c.command_type() == CommandType::Unspecified) {
        let kind = match c.command_type {
            0 => "Unspecified".to_owned(),
            n => n.to_string(),
        };
        return Err(CommandError::Refused(format!("unknown command type: {kind}")));
    }
    match commands.iter().position(is_closing) {
        Some(at) if at + 1 < commands.len() => Err(CommandError::Refused(format!(
            "invalid command sequence: [{}], command {} must be the last command.",
            commands.iter().map(name).collect::<Vec<_>>().join(", "),
            name(&commands[at])
        ))),
        _ => Ok(()),
    }
}

/// Refuses a payload over the size limit.
fn check_size<M: Message>(
    tx: &Transaction<'_>,
    payload: Option<&M>,
    cause: Cause,
    reason: &str,
) -> Result<(), CommandError> {
    check_bytes(tx, payload.map_or(0, Message::encoded_len), cause, reason)
}

fn check_bytes(
    tx: &Transaction<'_>,
    bytes: usize,
    cause: Cause,
    reason: &str,
) -> Result<(), CommandError> {
    let Some(exceeded) = tx.ctx.limits.exceeded_payload(bytes) else { return Ok(()) };
    Err(CommandError::too_large(cause, &exceeded.message(reason, &tx.state.info.namespace_name)))
}

/// Fails the workflow task if an ID in a command is empty or too long.
fn check_id(
    tx: &Transaction<'_>,
    cause: Cause,
    id: &str,
    field: &str,
    command: &str,
) -> Result<(), CommandError> {
    let limit = tx.ctx.limits.id_length_max;
    if id.is_empty() {
        return Err(CommandError::task(cause, format!("{field} is not set on {command}.")));
    }
    if id.len() > limit {
        return Err(CommandError::task(
            cause,
            format!(
                "{field} on {command} exceeds length limit. {field}={id} Length={} Limit={limit}",
                id.len()
            ),
        ));
    }
    Ok(())
}

/// Rejects a memo that exceeds the memo size limit.
fn check_memo(
    tx: &Transaction<'_>,
    memo: Option<&Memo>,
    cause: Cause,
    reason: &str,
) -> Result<(), CommandError> {
    if memo.map_or(0, Message::encoded_len) > tx.ctx.limits.memo_size_max {
        return Err(CommandError::too_large(cause, reason));
    }
    Ok(())
}

/// Fails the workflow task if `count` pending items have already reached `limit`.
fn check_count(
    count: usize,
    (limit, setting): (usize, &str),
    cause: Cause,
    of: &str,
) -> Result<(), CommandError> {
    if count < limit {
        return Ok(());
    }
    let advice = everspan_types::size_limits::pending_limit_advice(setting);
    let reason = format!(
        "the number of {of}, {count}, has reached the per-workflow limit of {limit}. {advice}"
    );
    Err(CommandError::task(cause, reason))
}

/// Resolves the namespace that a command targets. If it is not the run's own, records it under the ID of the event that
/// the command will write. The gateway has checked that the worker may use that namespace.
fn address_namespace(
    tx: &mut Transaction<'_>,
    name: &str,
    cause: Cause,
) -> Result<NamespaceId, CommandError> {
    if name.is_empty() || name == tx.state.info.namespace_name {
        return Ok(tx.state.info.namespace);
    }
    if let Some(reason) = name.strip_prefix(REFUSED_NAMESPACE) {
        return Err(CommandError::task(cause, reason));
    }
    let found = tx.ctx.endpoints.find(EndpointQuery::Namespace(name));
    let found = found.filter(|_| tx.ctx.limits.cross_namespace_commands);
    let id = found.ok_or_else(|| CommandError::task(cause, CROSS_NAMESPACE_OFF))?.namespace;
    let event_id = tx.state.info.next_event_id;
    tx.state.foreign.insert(event_id, ForeignNamespace { id, name: name.to_owned() });
    Ok(id)
}

/// Error text for a command to another namespace while such commands are disabled, which is the default. As in the
/// Temporal server.
pub const CROSS_NAMESPACE_OFF: &str = "cross namespace commands are not allowed";

/// Prefix that marks a forbidden namespace in a command. The gateway replaces the name with this and the reason.
pub const REFUSED_NAMESPACE: &str = "\0refused: ";

/// Map key under which the gateway notes, inside a worker's command, why it rejected a part of that command. For an
/// unknown search attribute, the key is in the payload's metadata. For a Nexus operation that the worker may not start,
/// it is in the header, and the endpoint is empty.
pub const REFUSED: &str = "refused";

/// Refuses search attributes that the gateway marked as invalid.
fn check_search_attributes(attributes: Option<&SearchAttributes>) -> Result<(), CommandError> {
    let fields = attributes.iter().flat_map(|s| &s.indexed_fields);
    match fields.into_iter().find_map(|(_, p)| p.metadata.get(REFUSED)) {
        None => Ok(()),
        Some(why) => {
            Err(CommandError::task(Cause::BadSearchAttributes, String::from_utf8_lossy(why)))
        }
    }
}

/// Returns the name of the task queue that a command asks for. The default is `own`, the run's task queue.
fn queue_name(queue: Option<&TaskQueue>, own: &str, limit: usize) -> Result<String, String> {
    let name = queue.map_or("", |q| q.name.as_str());
    if name.is_empty() {
        return Ok(own.to_owned());
    }
    if name.len() > limit {
        return Err("taskQueue length exceeds limit".into());
    }
    check_internal_queue(name, own)?;
    Ok(name.to_owned())
}

/// Rejects the server's internal task queues, unless the run's own queue, `own`, is internal too.
fn check_internal_queue(name: &str, own: &str) -> Result<(), String> {
    if is_internal_queue(name) && !is_internal_queue(own) {
        return Err(format!(
            "cannot use internal per-namespace task queue:{name} \
             (in parent component task queue: {own})"
        ));
    }
    Ok(())
}

/// The queue of a command for error messages, with the run's own queue as default.
fn shown_queue(queue: Option<&TaskQueue>, own: &str) -> String {
    let name = queue.map_or("", |q| q.name.as_str());
    let name = if name.is_empty() { own } else { name };
    format!("name:\"{name}\"  kind:TASK_QUEUE_KIND_NORMAL")
}

/// Why the workflow that a command targets is invalid.
enum TargetError {
    Missing,
    TooLong { length: usize, limit: usize },
    RunId,
}

/// Checks the target of a command. `refuse` converts the reason to the command's error text.
fn check_target(
    tx: &Transaction<'_>,
    execution: &WorkflowExecution,
    cause: Cause,
    refuse: impl Fn(TargetError) -> String,
) -> Result<(), CommandError> {
    let WorkflowExecution { workflow_id: id, run_id } = execution;
    let limit = tx.ctx.limits.id_length_max;
    let bad = if id.is_empty() {
        TargetError::Missing
    } else if id.len() > limit {
        TargetError::TooLong { length: id.len(), limit }
    } else if !run_id.is_empty() && run_id.parse::<uuid::Uuid>().is_err() {
        TargetError::RunId
    } else {
        return Ok(());
    };
    Err(CommandError::task(cause, refuse(bad)))
}
