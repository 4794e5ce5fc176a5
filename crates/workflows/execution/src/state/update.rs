//! Updates as recorded in history. Those that are not accepted yet are in the
//! [`Registry`](super::registry::Registry).

use everspan_types::{EnvelopeError, Result, decode};
use serde::{Deserialize, Serialize};

use super::{State, VERSION};

/// An update as recorded in history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateRecord {
    /// Event that accepted it; 0 if history only has the admission.
    pub accepted_event_id: i64,
    /// Event that completed it; 0 until then.
    pub completed_event_id: i64,
    /// Request ID of the call; may be empty.
    pub request_id: String,
}

impl UpdateRecord {
    /// Decodes a row of [`State::update_row`].
    ///
    /// # Errors
    /// If the row is damaged or of a newer version.
    pub fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }

    /// True if the update was accepted.
    #[must_use]
    pub fn is_accepted(&self) -> bool {
        self.accepted_event_id > 0
    }

    /// True if the update was accepted and is not completed.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_accepted() && self.completed_event_id == 0
    }
}

impl State {
    /// Rebuilds the registry from the updates that the history records as admitted. Call it after loading the rows.
    pub(crate) fn restore_registry(&mut self) {
        let admitted = self.updates.iter().filter(|(_, u)| !u.is_accepted());
        let ids: Vec<String> = admitted.map(|(id, _)| id.clone()).collect();
        for id in ids {
            self.registry.admit(id, None, self.info.start_time);
        }
        if !self.is_running() {
            self.registry.abort(!self.info.new_run_id.is_empty());
        }
    }

    /// Number of updates that are admitted or accepted, but not completed.
    #[must_use]
    pub fn updates_in_flight(&self) -> usize {
        let accepted = self.updates.unfinished_values().filter(|u| u.is_open()).count();
        self.registry.len() + accepted
    }

    /// Number of updates that count against the limit on a run's total updates: admitted, accepted and completed ones.
    pub(crate) fn updates_total(&self) -> usize {
        let admitted = self.updates.unfinished_values().filter(|u| !u.is_accepted()).count();
        self.registry.len() + self.updates.len() - admitted
    }
}
