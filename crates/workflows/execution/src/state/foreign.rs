//! The target namespaces of cross-namespace children, signals and cancel requests.
//!
//! They are recorded when the command is applied, not derived from its event: an imported history names the namespaces
//! of its source, and nobody has checked that its worker may write to those here. The rows are kept after the responses
//! arrive, because a reset needs them.

use everspan_types::NamespaceId;
use serde::{Deserialize, Serialize};

use super::{State, tracked::Entry};

/// A namespace other than the run's own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignNamespace {
    pub id: NamespaceId,
    pub name: String,
}

impl Entry for ForeignNamespace {}

impl State {
    /// The ID and the name of the namespace to which an event sent a child, a signal or a cancel request.
    #[must_use]
    pub fn namespace_of(&self, initiated_event_id: i64) -> (NamespaceId, &str) {
        match self.foreign.get(&initiated_event_id) {
            Some(other) => (other.id, &other.name),
            None => (self.info.namespace, &self.info.namespace_name),
        }
    }

    /// True if the event sent its child, signal or cancel request to another namespace.
    #[must_use]
    pub fn is_foreign(&self, initiated_event_id: i64) -> bool {
        self.foreign.contains(&initiated_event_id)
    }

    /// Copies from `base` the target namespaces of the events that a reset has kept.
    pub(crate) fn inherit_foreign(&mut self, base: &State) {
        let end = self.info.next_event_id;
        for (id, namespace) in base.foreign.iter().take_while(|(id, _)| **id < end) {
            self.foreign.insert(*id, namespace.clone());
        }
    }
}
