//! Checks the start of a standalone Nexus operation. Errors have the text of the Temporal server.

use everspan_proto::workflowservice::StartNexusOperationExecutionRequest;
use everspan_types::{Error, Limits, Result};
use prost::Message;

use crate::{
    convert::{checked_duration, some_duration},
    nexus::schedule::{HeaderError, NAME_MAX, OperationTimeouts, header},
};

/// Checks a start request, and converts its header and timeouts to the stored form.
///
/// # Errors
/// `INVALID_ARGUMENT`.
pub fn prepare(r: &mut StartNexusOperationExecutionRequest, limits: &Limits) -> Result<()> {
    if r.endpoint.is_empty() {
        return Err(Error::invalid("endpoint is required"));
    }
    for (text, name) in [(&r.service, "service"), (&r.operation, "operation")] {
        if text.is_empty() {
            return Err(Error::invalid(format!("{name} is required")));
        }
        if text.len() > NAME_MAX {
            return Err(Error::invalid(format!(
                "{name} exceeds length limit. Length={} Limit={NAME_MAX}",
                text.len()
            )));
        }
    }
    let timeout = |given: Option<prost_types::Duration>, name: &str| {
        checked_duration(given.as_ref())
            .map_err(|e| Error::invalid(format!("{name} is invalid: {e}")))
    };
    let timeouts = OperationTimeouts {
        schedule_to_close: timeout(r.schedule_to_close_timeout, "schedule_to_close_timeout")?,
        schedule_to_start: timeout(r.schedule_to_start_timeout, "schedule_to_start_timeout")?,
        start_to_close: timeout(r.start_to_close_timeout, "start_to_close_timeout")?,
    };
    let size = r.input.as_ref().map_or(0, Message::encoded_len);
    if let Some(exceeded) = limits.exceeded_payload(size) {
        let text =
            format!("input exceeds size limit. Length={size} Limit={}", limits.blob_size_max);
        return Err(Error::invalid(exceeded.message(&text, &r.namespace)));
    }
    r.nexus_header = header(&r.nexus_header).map_err(|what| {
        Error::invalid(match what {
            HeaderError::Own(name) => format!("nexus_header contains a disallowed key: {name:?}"),
            HeaderError::TooLarge => "nexus_header exceeds size limit".into(),
        })
    })?;
    let timeouts = timeouts.within(std::time::Duration::ZERO);
    r.schedule_to_close_timeout = some_duration(timeouts.schedule_to_close);
    r.schedule_to_start_timeout = some_duration(timeouts.schedule_to_start);
    r.start_to_close_timeout = some_duration(timeouts.start_to_close);
    Ok(())
}
