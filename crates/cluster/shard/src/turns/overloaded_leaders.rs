//! Remembers which nodes have just rejected a connection's new work, so that similar calls are not even sent. Pure.
//!
//! A rejection costs a leader much of what a start does, so a large flood must end at the nodes that forward it. The
//! pause is short compared with the leader's queue, which therefore never runs empty.

use std::{collections::HashMap, time::Duration};

use everspan_types::NamespaceId;

/// The pause after a rejection is one part in this many of the rejected call's time, and at most [`PAUSE_MAX`].
const PAUSE_PARTS: u32 = 32;
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A time in which calls like a rejected one are rejected too, without asking the scheduler.
#[derive(Clone, Copy, Debug)]
pub struct OverloadPause {
    until: Duration,
    /// Calls with more time than this are exempt, since they may be able to wait.
    time_left_max: Duration,
}

impl OverloadPause {
    /// The pause after the rejection of a call that had `time_left` until its deadline when it was sent.
    #[must_use]
    pub fn after(now: Duration, time_left: Duration) -> Self {
        let part = time_left / PAUSE_PARTS;
        // Calls with the same timeout differ a little in the time that they have left.
        Self { until: now + part.min(PAUSE_MAX), time_left_max: time_left + part }
    }

    /// True once calls may be forwarded again.
    #[must_use]
    pub fn is_over(self, now: Duration) -> bool {
        now >= self.until
    }

    /// True if a call that has `time_left` until its deadline is rejected.
    #[must_use]
    pub fn rejects(self, now: Duration, time_left: Duration) -> bool {
        !self.is_over(now) && time_left <= self.time_left_max
    }
}

/// A node, a namespace, and a client's connection. The leader may still have room for other connections.
type PauseKey = (u64, NamespaceId, u64);

/// The pauses of this node.
#[derive(Debug, Default)]
pub(crate) struct OverloadedLeaders {
    pauses: HashMap<PauseKey, OverloadPause>,
    /// When the pauses that are over are next removed.
    sweep_at: Duration,
}

impl OverloadedLeaders {
    /// Records that a node has rejected a call that had `time_left` until its deadline when it was sent.
    pub(crate) fn record(&mut self, now: Duration, to: PauseKey, time_left: Duration) {
        if now >= self.sweep_at {
            self.sweep_at = now + PAUSE_MAX;
            self.pauses.retain(|_, pause| !pause.is_over(now));
        }
        // The rejections of calls that were already on their way must not prolong a pause.
        if self.pauses.get(&to).is_none_or(|pause| pause.is_over(now)) {
            self.pauses.insert(to, OverloadPause::after(now, time_left));
        }
    }

    /// True if the node would reject a call that has `time_left` until its deadline.
    pub(crate) fn rejects(&self, now: Duration, to: PauseKey, time_left: Duration) -> bool {
        self.pauses.get(&to).is_some_and(|pause| pause.rejects(now, time_left))
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn rejection_briefly_stops_only_similar_calls_of_its_connection_and_namespace_to_its_node() {
        let [flood, quiet] = [1, 2].map(|n| NamespaceId(Uuid::from_u128(n)));
        let (mut leaders, millis) = (OverloadedLeaders::default(), Duration::from_millis);
        leaders.record(millis(1_000), (2, flood, 7), millis(2_000));
        leaders.record(millis(1_050), (2, flood, 7), millis(2_000));
        let rejects = |now, to, time_left| leaders.rejects(millis(now), to, millis(time_left));
        assert!(rejects(1_050, (2, flood, 7), 2_010) && rejects(1_050, (2, flood, 7), 500));
        assert!(!rejects(1_050, (2, flood, 7), 3_000), "it has more time");
        assert!(!rejects(1_050, (2, quiet, 7), 2_000) && !rejects(1_050, (3, flood, 7), 2_000));
        assert!(!rejects(1_050, (2, flood, 8), 2_000), "it comes from another connection");
        assert!(!rejects(1_070, (2, flood, 7), 2_000), "the pause is over");
    }
}
