//! Remembers this node's recent form submissions, to deduplicate changes whose RPC has no request ID.

use std::collections::VecDeque;

use parking_lot::Mutex;
use uuid::Uuid;

/// Most forms that a node remembers.
const KEPT_MAX: usize = 4_096;

/// The request IDs of recent form submissions, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Submissions(Mutex<VecDeque<Uuid>>);

impl Submissions {
    /// Remembers the request ID of a form submission. Returns false if the ID was already known.
    pub(crate) fn insert(&self, id: Uuid) -> bool {
        let mut known = self.0.lock();
        if known.contains(&id) {
            return false;
        }
        if known.len() == KEPT_MAX {
            known.pop_front();
        }
        known.push_back(id);
        true
    }
}
