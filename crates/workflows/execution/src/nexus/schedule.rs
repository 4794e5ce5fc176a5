//! Code for scheduling any operation, standalone or of a workflow.

use std::{collections::HashMap, time::Duration};

use everspan_types::Time;
use uuid::Uuid;

use crate::state::Info;

/// Maximum length of a Nexus service or operation name. Like the size limit of headers, it is as in the Temporal
/// server.
pub(crate) const NAME_MAX: usize = 1_000;
const HEADER_MAX: usize = 8_192;
/// Header fields that only the server sets.
const OWN_HEADERS: [&str; 9] = [
    "request-timeout",
    "xdc-redirection",
    "xdc-redirection-api",
    "xdc-redirection-source-cell",
    "caller-name",
    "caller-type",
    "call-initiation",
    "temporal-principal-type",
    "temporal-principal-name",
];

/// Reason for refusing a header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HeaderError {
    /// Only the server sets this field.
    Own(String),
    /// The header exceeds the size limit.
    TooLarge,
}

/// Validates a Nexus header, and converts its names to lower case.
pub(crate) fn header(
    given: &HashMap<String, String>,
) -> Result<HashMap<String, String>, HeaderError> {
    if let Some(name) = given.keys().find(|name| OWN_HEADERS.contains(&&*name.to_lowercase())) {
        return Err(HeaderError::Own(name.clone()));
    }
    let header: HashMap<String, String> =
        given.iter().map(|(name, value)| (name.to_lowercase(), value.clone())).collect();
    let size: usize = header.iter().map(|(name, value)| name.len() + value.len()).sum();
    if size > HEADER_MAX { Err(HeaderError::TooLarge) } else { Ok(header) }
}

/// Timeouts of an operation; zero means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OperationTimeouts {
    pub(crate) schedule_to_close: Duration,
    pub(crate) schedule_to_start: Duration,
    pub(crate) start_to_close: Duration,
}

impl OperationTimeouts {
    /// Caps the schedule-to-close timeout at `max`, and the others at that timeout. A `max` of zero is no
    /// cap.
    pub(crate) fn within(mut self, max: Duration) -> Self {
        cap(&mut self.schedule_to_close, max, true);
        cap(&mut self.schedule_to_start, self.schedule_to_close, false);
        cap(&mut self.start_to_close, self.schedule_to_close, false);
        self
    }
}

/// Lowers `timeout` to `max`, unless `max` is zero. An unlimited (zero) timeout becomes `max` only if `is_set` is true.
fn cap(timeout: &mut Duration, max: Duration, is_set: bool) {
    if !max.is_zero() && (*timeout > max || is_set && timeout.is_zero()) {
        *timeout = max;
    }
}

/// Derives the request ID for one of the run's operations. Anyone who has it can complete the operation, so handlers of
/// other operations must not be able to guess it. It therefore depends on the ID of the task's poll, if any, and on the
/// start request of the first run, which only the callers know. It also depends on the time, because `number` repeats
/// after a restore, and a task may come without a poll.
pub(crate) fn request_id(info: &Info, poll: &str, number: u64, now: Time) -> String {
    let secret = format!("{poll} {} {number} {}", info.start_request_id, now.as_nanos());
    Uuid::new_v5(&info.run_id.0, secret.as_bytes()).to_string()
}
