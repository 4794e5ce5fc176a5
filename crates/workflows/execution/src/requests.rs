//! Deduplicates requests by their IDs. If a response is lost, the client repeats the request with the same ID. The
//! repetition has no effect, even after the run has closed or a later request has undone the first.
//!
//! A signal is stored by its ID. For other requests, a prefix for the type precedes the ID. The rows have the
//! same form ([`State::request_row`]), and are not part of the history.

use crate::{state::State, transaction::Transaction};

/// Number of request IDs in one generation, the unit in which old IDs are forgotten. For each type of request that
/// writes no event, a run deduplicates against the current generation and the previous one.
const GENERATION: usize = 1_000;
/// Key prefix of the request IDs in the previous generation.
const OLDER: &str = "older/";

/// The key of a request after it has moved to the previous generation.
#[must_use]
pub fn older_key(key: &str) -> String {
    format!("{OLDER}{key}")
}

/// Types of requests to a run besides signals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    Cancel,
    /// A termination. The API has no request ID for it, so a node that may retry the call generates one.
    Terminate,
    Pause,
    Unpause,
    PauseActivity,
    /// Resumes a standalone activity.
    UnpauseActivity,
    ResetActivity,
    /// Changes the options of a standalone activity.
    UpdateActivity,
}

impl RequestKind {
    fn prefix(self) -> &'static str {
        match self {
            RequestKind::Cancel => "cancel/",
            RequestKind::Terminate => "terminate/",
            RequestKind::Pause => "pause/",
            RequestKind::Unpause => "unpause/",
            RequestKind::PauseActivity => "pause-activity/",
            RequestKind::UnpauseActivity => "unpause-activity/",
            RequestKind::ResetActivity => "reset-activity/",
            RequestKind::UpdateActivity => "update-activity/",
        }
    }

    /// The key under which the run stores the request ID, in the same map as the IDs of signals.
    #[must_use]
    pub fn key(self, request_id: &str) -> String {
        format!("{}{request_id}", self.prefix())
    }
}

impl State {
    /// True if the run completed this request.
    #[must_use]
    pub fn has_request(&self, kind: RequestKind, request_id: &str) -> bool {
        !request_id.is_empty() && self.has_request_key(&kind.key(request_id))
    }

    /// True if the run took a signal with this ID, or a request with this [`RequestKind::key`].
    #[must_use]
    pub fn has_request_key(&self, key: &str) -> bool {
        self.signal_requests.contains(key) || self.signal_requests.contains(&older_key(key))
    }

    /// All keys for which [`State::has_request_key`] is true.
    pub fn request_keys(&self) -> impl Iterator<Item = &str> {
        self.signal_requests.iter().map(|(key, ())| key.strip_prefix(OLDER).unwrap_or(key))
    }

    /// True if this request canceled or terminated a standalone execution.
    #[must_use]
    pub fn has_end_request(&self, request_id: &str) -> bool {
        let mut known =
            self.endings().into_iter().flat_map(|e| e.cancel.iter().chain(&e.terminate));
        known.any(|known| known.request_id == request_id)
    }

    /// True if this request updated or patched a schedule.
    #[must_use]
    pub fn has_schedule_request(&self, request_id: &str) -> bool {
        self.schedule
            .as_ref()
            .is_some_and(|s| s.progress.requests.iter().any(|id| id == request_id))
    }

    /// Records a completed request for deduplication. Requests without an ID are not recorded.
    pub fn record_request(&mut self, kind: RequestKind, request_id: &str) {
        if request_id.is_empty() {
            return;
        }
        // The limit on the history bounds these.
        let has_event = matches!(kind, RequestKind::Pause | RequestKind::Unpause);
        let newer = if has_event { Vec::new() } else { self.keys_under(kind.prefix()) };
        if newer.len() >= GENERATION {
            for key in self.keys_under(&older_key(kind.prefix())) {
                self.signal_requests.remove(&key);
            }
            for key in newer {
                self.signal_requests.remove(&key);
                self.signal_requests.insert(older_key(&key), ());
            }
        }
        self.signal_requests.insert(kind.key(request_id), ());
    }

    fn keys_under(&self, prefix: &str) -> Vec<String> {
        let keys = self.signal_requests.iter_from(prefix).map(|(key, ())| key);
        keys.take_while(|key| key.starts_with(prefix)).cloned().collect()
    }
}

impl Transaction<'_> {
    /// True if this request was already completed. The change then writes nothing, not even a task for a waiting
    /// update.
    pub(crate) fn is_repeated(&mut self, kind: RequestKind, request_id: &str) -> bool {
        let is_known = self.state.has_request(kind, request_id);
        self.is_soft |= is_known;
        is_known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_deduplication_forgets_only_the_oldest_ids() {
        let (mut state, kind) = (State::default(), RequestKind::ResetActivity);
        for n in 0..=2 * GENERATION {
            state.record_request(kind, &n.to_string());
            assert!(state.has_request(kind, &n.saturating_sub(GENERATION).to_string()), "{n}");
        }
        assert_eq!(state.request_keys().count(), GENERATION + 1);
    }
}
