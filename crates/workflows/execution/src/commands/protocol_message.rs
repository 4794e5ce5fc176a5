use everspan_proto::{
    command::{Command, command::Attributes},
    enums::WorkflowTaskFailedCause as Cause,
};

use super::{
    CommandError,
    update_messages::{Messages, take_message},
};
use crate::transaction::Transaction;

/// Applies the update message that the command refers to, so that it takes effect in command order.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &Command,
    messages: &mut Messages<'_>,
) -> Result<(), CommandError> {
    let Some(Attributes::ProtocolMessageCommandAttributes(a)) = &command.attributes else {
        return Err(CommandError::task(
            Cause::BadUpdateWorkflowExecutionMessage,
            "ProtocolMessageCommandAttributes is not set on ProtocolMessageCommand.",
        ));
    };
    take_message(tx, &a.message_id, messages)
}
