//! How long a namespace keeps closed runs, by their outcome.
//!
//! Temporal's API has one retention. The one for completed runs is an entry of the namespace's data, so every client
//! can set it, updates of other settings keep it, and it is copied with the namespace.

use std::time::Duration;

use everspan_base::{Time, amount, duration};
use everspan_proto::{
    enums::WorkflowExecutionStatus as Status, workflowservice::DescribeNamespaceResponse,
};

use crate::error::{Error, Result};

/// Shortest retention. Measured on a Temporal server.
pub const RETENTION_MIN: Duration = Duration::from_secs(3_600);
/// Longest retention: the API's durations end at 10,000 years.
pub const RETENTION_MAX: Duration =
    Duration::from_secs(duration::PROTOBUF_SECONDS_MAX.unsigned_abs());
/// The valid retentions, for error messages.
pub const RETENTION_HINT: &str = "Use a duration between 1h and 10,000 years, such as 36h or 30d";
/// The key in a namespace's data whose value is the retention of completed runs, such as `1d`.
pub const COMPLETED_KEY: &str = "everspan.retention.completed";
/// The value that removes the entry.
pub const COMPLETED_OFF: &str = "off";
/// The statuses that count as completed.
pub const COMPLETED_STATUSES: [Status; 2] = [Status::Completed, Status::ContinuedAsNew];
/// How long closed runs keep their former retention after a caller has shortened it without confirmation.
pub const SHORTENING_DELAY: Duration = Duration::from_secs(24 * 3_600);
/// In the header `supported-features` of an UpdateNamespace request: its user has agreed to delete the expired runs now.
pub const CONFIRMED_FEATURE: &str = "everspan-confirmed-retention";

/// The retention periods of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Applies to every closed run.
    pub closed: Duration,
    /// Deletes runs with one of the [`COMPLETED_STATUSES`] earlier.
    pub completed: Option<Duration>,
}

impl Retention {
    /// One retention for all outcomes.
    #[must_use]
    pub const fn uniform(closed: Duration) -> Self {
        Self { closed, completed: None }
    }

    /// Reads the stored value of [`COMPLETED_KEY`]. Ignores an invalid one, since earlier releases accept any data.
    #[must_use]
    pub fn from_stored(closed: Duration, entry: Option<&String>) -> Self {
        let completed = entry.and_then(|text| parse_completed(text).ok()).flatten();
        Self { closed, completed: completed.filter(|completed| *completed <= closed) }
    }

    /// Reads the description of a namespace.
    #[must_use]
    pub fn from_description(namespace: &DescribeNamespaceResponse) -> Self {
        let ttl = namespace.config.as_ref().and_then(|c| c.workflow_execution_retention_ttl);
        let closed = ttl.and_then(crate::duration::from_proto).unwrap_or_default();
        let info = namespace.namespace_info.as_ref();
        Self::from_stored(closed, info.and_then(|info| info.data.get(COMPLETED_KEY)))
    }

    /// The retention after a request that may give a new period, and a new value of [`COMPLETED_KEY`].
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an invalid value, or if completed runs would be kept longer than others.
    pub fn with_update(self, closed: Option<Duration>, entry: Option<&String>) -> Result<Self> {
        let closed = closed.unwrap_or(self.closed);
        match entry.map_or(Ok(self.completed), |text| parse_completed(text))? {
            Some(completed) if completed > closed => Err(Error::invalid(format!(
                "the retention of completed runs ({}) cannot be longer than the namespace's retention ({})",
                period(completed),
                period(closed)
            ))),
            completed => Ok(Self { closed, completed }),
        }
    }

    /// How long completed runs are kept. No run expires earlier.
    #[must_use]
    pub fn shortest(self) -> Duration {
        self.completed.unwrap_or(self.closed)
    }

    /// How long a run is kept that closed with this `WorkflowExecutionStatus`.
    #[must_use]
    pub fn of_status(self, status: i32) -> Duration {
        let is_completed = COMPLETED_STATUSES.iter().any(|known| *known as i32 == status);
        if is_completed { self.shortest() } else { self.closed }
    }

    /// The value of [`COMPLETED_KEY`] that sets this retention.
    #[must_use]
    pub fn completed_entry(self) -> String {
        self.completed.map_or_else(|| COMPLETED_OFF.to_owned(), period)
    }

    /// True if some runs expire earlier than under `other`.
    #[must_use]
    pub fn is_shorter_than(self, other: Self) -> bool {
        self.closed < other.closed || self.shortest() < other.shortest()
    }

    /// The retention that keeps each run as long as either of the two does.
    #[must_use]
    pub fn longest(self, other: Self) -> Self {
        let closed = self.closed.max(other.closed);
        let completed = self.shortest().max(other.shortest());
        Self { closed, completed: (completed < closed).then_some(completed) }
    }

    /// The list filter for the runs that have expired by `now`.
    #[must_use]
    pub fn expired_filter(self, now: Time) -> String {
        let older = |kept: Duration| format!("CloseTime < '{}'", (now - kept).to_proto());
        let Some(completed) = self.completed else { return older(self.closed) };
        let statuses = "ExecutionStatus IN ('Completed', 'ContinuedAsNew')";
        format!("{} AND ({statuses} OR {})", older(completed), older(self.closed))
    }
}

/// Parses a value of [`COMPLETED_KEY`] into whole seconds. None for [`COMPLETED_OFF`] and its synonyms.
///
/// # Errors
/// `INVALID_ARGUMENT` if it is not a duration, or is too short.
pub fn parse_completed(text: &str) -> Result<Option<Duration>> {
    if amount::is_unlimited(text) {
        return Ok(None);
    }
    match duration::parse(text) {
        Ok(kept) if kept >= RETENTION_MIN => Ok(Some(Duration::from_secs(kept.as_secs()))),
        _ => Err(Error::invalid(
            "the retention of completed runs must be a duration of at least 1h, such as 36h or 7d, or `off`",
        )),
    }
}

/// A retention in the largest unit that divides it, such as `36h`.
#[must_use]
pub fn period(duration: Duration) -> String {
    let (seconds, units) = (duration.as_secs(), [(86_400, 'd'), (3_600, 'h'), (60, 'm')]);
    let unit = units.into_iter().find(|(size, _)| seconds.is_multiple_of(*size));
    let (size, unit) = unit.unwrap_or((1, 's'));
    format!("{}{unit}", seconds / size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_stored_retention_from_earlier_release_is_ignored() {
        let day = RETENTION_MIN * 24;
        for text in ["", "soon", "0", "1s", "2d", "off"] {
            assert_eq!(
                Retention::from_stored(day, Some(&text.to_owned())),
                Retention::uniform(day)
            );
        }
        assert_eq!(Retention::from_stored(day, Some(&"1h".to_owned())).shortest(), RETENTION_MIN);
    }
}
