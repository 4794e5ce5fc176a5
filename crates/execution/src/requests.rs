//! Completed requests. If a response is lost, the client repeats the request with the same ID. The repetition
//! changes nothing: not in an open run, not after its close, and not if a later request undid the first.
//!
//! A signal is stored by its ID. For other requests, a prefix for the type precedes the ID. The rows have the
//! same form ([`State::request_row`]), and are not part of the history.

use crate::{state::State, transaction::Transaction};

/// Limit of remembered requests for each type. One more clears the others: they are long past.
const KNOWN_MAX: usize = 1_000;

/// Types of requests to a run besides signals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    Cancel,
    /// Has no request ID. A node that may repeat it makes one up.
    Terminate,
    Pause,
    Unpause,
    PauseActivity,
    /// Resumes a standalone activity.
    UnpauseActivity,
    /// Resets a standalone activity.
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

    /// The key under which the run stores the request, like the ID of a signal.
    #[must_use]
    pub fn key(self, request_id: &str) -> String {
        format!("{}{request_id}", self.prefix())
    }
}

impl State {
    /// True if the run completed this request.
    #[must_use]
    pub fn has_request(&self, kind: RequestKind, request_id: &str) -> bool {
        !request_id.is_empty() && self.signal_requests.contains(&kind.key(request_id))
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

    /// Records a completed request. Requests without an ID are never repetitions.
    pub fn record_request(&mut self, kind: RequestKind, request_id: &str) {
        if request_id.is_empty() {
            return;
        }
        let known = self.signal_requests.iter_from(kind.prefix()).map(|(key, ())| key);
        let known = known.take_while(|key| key.starts_with(kind.prefix()));
        let known: Vec<String> = known.cloned().collect();
        if known.len() >= KNOWN_MAX {
            for key in &known {
                self.signal_requests.remove(key);
            }
        }
        self.signal_requests.insert(kind.key(request_id), ());
    }
}

impl Transaction<'_> {
    /// True if the request was completed before. Then nothing is written, not even a task for a waiting
    /// update.
    pub(crate) fn is_repeated(&mut self, kind: RequestKind, request_id: &str) -> bool {
        let is_known = self.state.has_request(kind, request_id);
        self.is_soft |= is_known;
        is_known
    }
}
