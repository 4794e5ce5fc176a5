//! Finds the commands of a workflow task that the server would reject.

use std::collections::BTreeSet;

use everspan_import::Remote;
use everspan_proto::{
    command::{Command, command::Attributes},
    common::Payloads,
};
use prost::Message;

/// The default limit of Everspan and of Temporal.
const PAYLOAD_BYTES_MAX: usize = 2 << 20;

/// What the server accepts.
#[derive(Debug)]
pub(crate) struct CommandRules {
    /// The names of the search attributes. None without a server.
    attributes: Option<BTreeSet<String>>,
    payload_bytes_max: usize,
}

impl Default for CommandRules {
    fn default() -> Self {
        Self { attributes: None, payload_bytes_max: PAYLOAD_BYTES_MAX }
    }
}

impl CommandRules {
    pub(crate) async fn fetch(remote: &Remote, name: &str) -> Result<Self, everspan_import::Error> {
        Ok(Self {
            attributes: Some(remote.search_attribute_names(name).await?),
            payload_bytes_max: remote.payload_bytes_max(name).await?.unwrap_or(PAYLOAD_BYTES_MAX),
        })
    }

    /// Why the server would reject one of the commands, if it would.
    pub(crate) fn rejection(&self, commands: &[Command]) -> Option<String> {
        commands.iter().find_map(|command| self.problem(command.attributes.as_ref()?))
    }

    fn problem(&self, command: &Attributes) -> Option<String> {
        let size = |payloads: &Option<Payloads>| payloads.as_ref().map_or(0, Message::encoded_len);
        let (bytes, attributes) = match command {
            Attributes::ScheduleActivityTaskCommandAttributes(a) => (size(&a.input), None),
            Attributes::SignalExternalWorkflowExecutionCommandAttributes(a) => {
                (size(&a.input), None)
            }
            Attributes::CompleteWorkflowExecutionCommandAttributes(a) => (size(&a.result), None),
            Attributes::ScheduleNexusOperationCommandAttributes(a) => {
                (a.input.as_ref().map_or(0, Message::encoded_len), None)
            }
            Attributes::StartChildWorkflowExecutionCommandAttributes(a) => {
                (size(&a.input), a.search_attributes.as_ref())
            }
            Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(a) => {
                (size(&a.input), a.search_attributes.as_ref())
            }
            Attributes::UpsertWorkflowSearchAttributesCommandAttributes(a) => {
                (0, a.search_attributes.as_ref())
            }
            _ => return None,
        };
        let most = self.payload_bytes_max;
        if bytes > most {
            return Some(format!(
                "the new code sends a payload of {bytes} bytes, and the limit is {most}"
            ));
        }
        let known = self.attributes.as_ref()?;
        let unknown =
            attributes?.indexed_fields.keys().filter(|name| !known.contains(*name)).min()?;
        Some(format!(
            "the new code sets the search attribute \"{unknown}\", which the namespace lacks"
        ))
    }
}
