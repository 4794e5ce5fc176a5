//! The entry types in the maps of a state, with their deadlines and sizes.

use everspan_types::{Time, encode};
use prost::Message;

use super::{
    Activity, AttachedRequest, BufferedEvent, Child, ExternalRequest, Streak, UserTimer, VERSION,
    callback::{CompletionCallback, Delivery},
    nexus::{Operation, Phase},
    permits::Permits,
    standalone::StandaloneActivity,
    tracked::Entry,
    update::UpdateRecord,
};

/// Approximate size of the times and counters in an activity's row.
const ACTIVITY_BYTES: usize = 256;

impl Entry for () {}
impl Entry for AttachedRequest {}
impl Entry for BufferedEvent {}
impl Entry for StandaloneActivity {}
impl Entry for Streak {}

impl Entry for UpdateRecord {
    fn is_unfinished(&self) -> bool {
        !self.is_accepted() || self.is_open()
    }
}

impl Entry for Permits {
    fn to_row(&self) -> Vec<u8> {
        self.to_bytes()
    }

    /// The deadline of the permits' current `PermitPhase`, by the node's clock.
    fn deadline(&self) -> Option<Time> {
        self.standing.phase.deadline()
    }

    fn is_unfinished(&self) -> bool {
        self.waiting_permit().is_some()
    }
}

impl Entry for UserTimer {
    fn deadline(&self) -> Option<Time> {
        Some(self.fires_at)
    }
}

impl Entry for Activity {
    fn to_row(&self) -> Vec<u8> {
        self.to_bytes()
    }

    /// Estimates the size without encoding the activity, since that would copy the heartbeat details.
    fn bytes(&self) -> usize {
        let names =
            [&self.activity_id, &self.activity_type, &self.task_queue, &self.last_worker_identity];
        let names = names.into_iter().chain(&self.retry.non_retryable_error_types);
        ACTIVITY_BYTES
            + names.map(String::len).sum::<usize>()
            + self.heartbeat_details.as_ref().map_or(0, Message::encoded_len)
            + self.last_failure.as_ref().map_or(0, Message::encoded_len)
    }

    /// The earliest timeout or end of backoff. Valid only for an activity of a workflow, whose timeouts exclude pauses.
    fn deadline(&self) -> Option<Time> {
        self.timeouts(false).map(|(at, _)| at).chain(self.backoff_end()).min()
    }
}

impl Entry for Operation {
    fn bytes(&self) -> usize {
        encode(VERSION, self).len()
    }

    fn deadline(&self) -> Option<Time> {
        self.deadlines().min()
    }
}

impl Entry for Delivery {
    fn bytes(&self) -> usize {
        encode(VERSION, self).len()
    }

    /// When the callback's request times out or its backoff ends, by the node's clock.
    fn deadline(&self) -> Option<Time> {
        match self.request.phase {
            Phase::Taken { until, .. } | Phase::BackingOff { until } => Some(until),
            _ => None,
        }
    }
}

impl Entry for Child {
    fn bytes(&self) -> usize {
        encode(VERSION, self).len()
    }
}

impl Entry for ExternalRequest {
    fn bytes(&self) -> usize {
        encode(VERSION, self).len()
    }
}

impl Entry for CompletionCallback {
    fn bytes(&self) -> usize {
        encode(VERSION, self).len()
    }
}
