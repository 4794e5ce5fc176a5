//! What the server knows of one run beyond its description and its history.

use everspan_proto::failure::Failure;
use serde::{Deserialize, Serialize};

use crate::{EnvelopeError, Time, decode, encode, failure::FailureRecord};

const VERSION: u8 = 1;
/// Errors that an activity keeps: the first, and the latest ones.
const KEPT_MAX: usize = 4;

/// An activity attempt that failed, and was followed by another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AttemptError {
    pub attempt: i32,
    /// When it failed.
    pub time: Time,
    /// When the next attempt was due.
    pub retry_time: Time,
    /// Empty if no worker took it.
    pub worker: String,
    /// The error's type and first line, without payloads.
    pub message: String,
}

impl AttemptError {
    /// The `message` of a failure.
    #[must_use]
    pub fn message_of(failure: &Failure) -> String {
        FailureRecord::of_step("", failure).headline()
    }
}

/// The errors of an activity's earlier attempts. Stored with its run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ActivityErrors {
    pub scheduled_event_id: i64,
    pub activity_id: String,
    pub activity_type: String,
    /// Oldest first.
    pub kept: Vec<AttemptError>,
    /// Number of the errors between the first and the second of `kept`.
    pub omitted: u64,
}

impl ActivityErrors {
    /// Adds the latest error.
    pub fn add(&mut self, error: AttemptError) {
        if self.kept.len() >= KEPT_MAX {
            self.kept.remove(1);
            self.omitted += 1;
        }
        self.kept.push(error);
    }

    /// The stored form.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// If it is damaged, or of a newer version.
    pub fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}

/// A timer that has not fired.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PendingTimer {
    pub timer_id: String,
    /// What the workflow's code says about it; empty if that is missing or encoded.
    pub summary: String,
    pub fire_time: Time,
}

/// Everything about an open run that has a limit. A [`RunReport`] carries only the first five fields to another node.
#[derive(Clone, PartialEq, Serialize, Deserialize, prost::Message)]
pub struct RunSize {
    #[prost(string, tag = "1")]
    pub workflow_id: String,
    #[prost(string, tag = "2")]
    pub run_id: String,
    #[prost(int64, tag = "3")]
    pub events: i64,
    #[prost(int64, tag = "4")]
    pub bytes: i64,
    /// When the run started, in nanoseconds since 1970.
    #[prost(int64, tag = "5")]
    pub start_nanos: i64,
    #[serde(skip)]
    #[prost(int64, tag = "6")]
    pub signals: i64,
    #[serde(skip)]
    #[prost(int64, tag = "7")]
    pub updates: i64,
    #[serde(skip)]
    #[prost(int64, tag = "8")]
    pub state_bytes: i64,
    /// The number of pending activities. The next two fields also count pending work.
    #[serde(skip)]
    #[prost(int64, tag = "9")]
    pub activities: i64,
    #[serde(skip)]
    #[prost(int64, tag = "10")]
    pub children: i64,
    #[serde(skip)]
    #[prost(int64, tag = "11")]
    pub operations: i64,
}

/// A shard's report on one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunReport {
    /// None if the run is closed.
    pub size: Option<RunSize>,
    /// Of the requested activity, or else of pending and recent ones. In the order of the history.
    pub errors: Vec<ActivityErrors>,
    /// Those that fire first.
    pub timers: Vec<PendingTimer>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::RecordKind;

    fn errors_after(attempts: i32) -> ActivityErrors {
        let (activity_id, activity_type) = ("1".into(), "charge".into());
        let mut errors = ActivityErrors {
            scheduled_event_id: 5,
            activity_id,
            activity_type,
            ..Default::default()
        };
        for attempt in 1..=attempts {
            let (time, worker, message) = (Time::ZERO, "worker".into(), "declined".into());
            errors.add(AttemptError { attempt, time, retry_time: time, worker, message });
        }
        errors
    }

    #[test]
    fn activity_errors_keep_first_and_latest_attempts() {
        let attempts =
            |errors: &ActivityErrors| errors.kept.iter().map(|e| e.attempt).collect::<Vec<_>>();
        assert_eq!((attempts(&errors_after(4)), errors_after(4).omitted), (vec![1, 2, 3, 4], 0));
        assert_eq!(
            (attempts(&errors_after(90)), errors_after(90).omitted),
            (vec![1, 88, 89, 90], 86)
        );
    }

    #[test]
    fn golden_activity_error_encoding_is_unchanged() {
        let (sample, manifest_dir) = (errors_after(5), env!("CARGO_MANIFEST_DIR"));
        let kind = RecordKind { manifest_dir, name: "activity-errors", version: VERSION };
        let rows = vec![(Vec::new(), sample.to_bytes())];
        kind.check(&sample, &rows, |rows| ActivityErrors::from_bytes(&rows[0].1));
    }
}
