//! A pending activity, and its deadlines.

use std::time::Duration;

use everspan_proto::{
    common::{Payloads, Priority, WorkerVersionStamp},
    enums::TimeoutType,
    failure::Failure,
};
use everspan_types::{EnvelopeError, Time, Version, decode, encode, wire::Tagged};
use serde::{Deserialize, Serialize};

use super::{VERSION, pause::Pause};
use crate::{proto_serde, retry::RetryPolicy};

/// A pending activity.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Activity {
    /// Event that scheduled it.
    pub scheduled_event_id: i64,
    /// The ID that the workflow gave it.
    pub activity_id: String,
    /// Activity type name.
    pub activity_type: String,
    /// Its task queue.
    pub task_queue: String,
    /// Schedule-to-close timeout; zero means none.
    pub schedule_to_close: Duration,
    /// Schedule-to-start timeout; zero means none.
    pub schedule_to_start: Duration,
    /// Start-to-close timeout; zero means none.
    pub start_to_close: Duration,
    /// Heartbeat timeout; zero means none.
    pub heartbeat: Duration,
    /// How failures are retried.
    pub retry: RetryPolicy,
    /// Start of the schedule-to-close timeout: the first attempt or the last reset, plus the time spent
    /// paused.
    pub scheduled_time: Time,
    /// When the current attempt was or will be offered to workers. A reset that changes the timeouts of a running
    /// attempt sets it too, and they count from then.
    pub attempt_scheduled_time: Time,
    /// Number of the current attempt, from 1.
    pub attempt: i32,
    /// Incremented each time the activity is put on a task queue, so that stale queue entries can be recognized.
    pub stamp: u32,
    /// Set while the next attempt waits for its backoff.
    pub backoff_until: Option<Time>,
    /// Set while a worker is running an attempt.
    pub started: Option<ActivityStarted>,
    /// Time of the last heartbeat, in any attempt.
    pub last_heartbeat_time: Option<Time>,
    /// Details of the last heartbeat, in any attempt.
    #[serde(with = "proto_serde::option")]
    pub heartbeat_details: Option<Payloads>,
    /// True if the workflow asked to cancel the activity.
    pub cancel_requested: bool,
    /// ID of the event that requested cancellation.
    pub cancel_requested_event_id: i64,
    /// Why the previous attempt failed.
    #[serde(with = "proto_serde::option")]
    pub last_failure: Option<Failure>,
    /// Identity of the last worker.
    pub last_worker_identity: String,
    /// When the previous attempt ended.
    pub last_attempt_complete_time: Option<Time>,
    /// True if a worker reported the end of the previous attempt. Descriptions show its time only then.
    pub last_attempt_reported: bool,
    /// Priority of its tasks.
    #[serde(with = "proto_serde::option")]
    pub priority: Option<Priority>,
    /// A stored copy of [`Activity::expiration`]. Only nodes of the first release read it: they start no attempt after
    /// this time.
    pub retry_expiration: Option<Time>,
    /// Set while the activity is paused: it is not offered, and only a running attempt can time out.
    pub paused: Option<Pause>,
    /// True if the activity is not offered for an outside reason: the whole run is paused, or a worker is
    /// about to get the activity without a poll.
    pub withheld: bool,
    /// True if the activity was reset during a running attempt. Heartbeat responses report that until the next attempt.
    pub reset: bool,
    /// True if the next attempt starts without the heartbeat details of this one.
    pub reset_heartbeats: bool,
    /// Set while the pause of its workflow or of a concurrency limit keeps the activity from starting. Its timeouts
    /// have stood still since then.
    #[serde(skip)]
    pub held_since: Option<Time>,
}

/// Format version of a stored activity with [`ActivityExtensions`].
const EXTENDED: u8 = 3;

/// The fields that the derived encoding of an activity skips. Give a new field the next tag.
#[derive(prost::Message)]
struct ActivityExtensions {
    #[prost(uint64, optional, tag = "1")]
    held_since_nanos: Option<u64>,
}

/// An activity attempt that a worker is running.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ActivityStarted {
    pub time: Time,
    pub identity: String,
    /// Request ID of the poll.
    pub request_id: String,
    /// Uniquely identifies this start of an attempt. Task tokens carry the value, and stay valid when the activity's
    /// options change later.
    pub stamp: u32,
    /// Worker version stamp of the poll.
    #[serde(with = "proto_serde::option")]
    pub worker_version: Option<WorkerVersionStamp>,
}

impl Activity {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let held_since_nanos = self.held_since.map(Time::as_nanos);
        match held_since_nanos {
            Some(_) => encode(EXTENDED, &(self, Tagged(ActivityExtensions { held_since_nanos }))),
            None => encode(VERSION, self),
        }
    }

    pub(super) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        if raw.first() != Some(&EXTENDED) {
            return decode(VERSION, raw);
        }
        let (plain, Tagged(more)): (Self, Tagged<ActivityExtensions>) = decode(EXTENDED, raw)?;
        Ok(Self { held_since: more.held_since_nanos.map(Time::from_nanos), ..plain })
    }

    /// When the schedule-to-close timeout ends.
    #[must_use]
    pub fn expiration(&self) -> Option<Time> {
        (!self.schedule_to_close.is_zero()).then(|| self.scheduled_time + self.schedule_to_close)
    }

    /// Restarts the schedule-to-close timeout at `time`.
    pub(crate) fn count_from(&mut self, time: Time) {
        self.scheduled_time = time;
        self.retry_expiration = self.expiration();
    }

    /// True if the activity is neither running nor in backoff.
    #[must_use]
    pub fn is_due(&self) -> bool {
        self.started.is_none() && self.backoff_until.is_none()
    }

    /// True if the activity waits for a worker now.
    #[must_use]
    pub fn is_offered(&self) -> bool {
        self.is_due() && self.paused.is_none() && !self.withheld
    }

    /// When the retry backoff ends. None without a backoff, and while the activity is paused.
    pub(crate) fn backoff_end(&self) -> Option<Time> {
        self.backoff_until.filter(|_| self.paused.is_none())
    }

    /// Deadlines of the activity, without the end of its backoff. A paused activity has only those of a running
    /// attempt, unless its timeouts include pauses: see [`State::counts_pauses`](super::State::counts_pauses).
    pub(crate) fn timeouts(
        &self,
        counts_pauses: bool,
    ) -> impl Iterator<Item = (Time, TimeoutType)> + use<> {
        let after = |from: Time, wait: Duration| (!wait.is_zero()).then(|| from + wait);
        let is_paused = self.paused.is_some() || self.held_since.is_some();
        let expires = !is_paused || counts_pauses;
        let restored = self.reset.then_some(self.attempt_scheduled_time);
        let started = self.started.as_ref().map(|s| restored.map_or(s.time, |at| at.max(s.time)));
        let beat = started.map(|s| self.last_heartbeat_time.map_or(s, |h| h.max(s)));
        [
            self.expiration().filter(|_| expires).map(|at| (at, TimeoutType::ScheduleToClose)),
            (self.is_due() && !is_paused)
                .then(|| after(self.attempt_scheduled_time, self.schedule_to_start))
                .flatten()
                .map(|at| (at, TimeoutType::ScheduleToStart)),
            started
                .and_then(|s| after(s, self.start_to_close))
                .map(|at| (at, TimeoutType::StartToClose)),
            beat.and_then(|b| after(b, self.heartbeat)).map(|at| (at, TimeoutType::Heartbeat)),
        ]
        .into_iter()
        .flatten()
    }
}

impl ActivityStarted {
    /// The version of the worker that started the attempt, if it has one.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        let stamp = self.worker_version.as_ref().filter(|stamp| stamp.use_versioning)?;
        Version::of_queue(&stamp.build_id).map(|(version, _)| version)
    }
}
