//! Decides which nodes exchange their namespace usage totals, so that idle nodes exchange nothing. Pure.
//!
//! A node polls another one until a reply has no changes. The other node reports its next change after such a reply
//! to all nodes, and they poll it again.

use std::collections::{BTreeMap, BTreeSet};

/// The state of one node's usage exchanges with the other nodes.
#[derive(Debug, Default)]
pub(crate) struct TotalsExchange {
    /// The nodes whose usage is unchanged, and which this node therefore does not poll.
    unchanged: BTreeSet<u64>,
    /// For each node, the number of the latest poll of its usage, unless it has reported a change since that poll
    /// began.
    latest_polls: BTreeMap<u64, u64>,
    polls: u64,
    /// True if this node has answered a poll with no usage changes since its last change, so that the poller may have
    /// stopped polling.
    has_replied_empty: bool,
    /// The number of the latest usage change that other nodes must be told about. This node's startup counts as the
    /// first.
    change: u64,
    /// The number of this node's latest usage change that each other node has acknowledged.
    reported: BTreeMap<u64, u64>,
}

impl TotalsExchange {
    /// Begins a poll of another node's usage totals, and returns the poll's number. None if they are known to be
    /// unchanged.
    pub(crate) fn begin_poll(&mut self, node: u64) -> Option<u64> {
        if self.unchanged.contains(&node) {
            return None;
        }
        self.polls += 1;
        self.latest_polls.insert(node, self.polls);
        Some(self.polls)
    }

    /// Records a node's reply to a poll of its usage. `is_last` is true if the reply has no changes, and the node will
    /// report its next change itself.
    pub(crate) fn end_poll(&mut self, node: u64, poll: u64, is_last: bool) {
        // A report, or the reply to a later poll, may have overtaken this reply.
        if is_last && self.latest_polls.get(&node) == Some(&poll) {
            self.unchanged.insert(node);
        } else {
            self.unchanged.remove(&node);
        }
    }

    /// Records that a node has reported a change of its usage totals, so that it is polled again.
    pub(crate) fn resume_polling(&mut self, node: u64) {
        self.unchanged.remove(&node);
        self.latest_polls.remove(&node);
    }

    pub(crate) fn on_empty_reply(&mut self) {
        self.has_replied_empty = true;
    }

    pub(crate) fn on_own_change(&mut self) {
        self.change += u64::from(std::mem::take(&mut self.has_replied_empty));
    }

    /// The number of this node's latest usage change, if `node` still has to be told about it.
    pub(crate) fn unreported_change(&self, node: u64) -> Option<u64> {
        (self.reported.get(&node) != Some(&self.change)).then_some(self.change)
    }

    pub(crate) fn record_report(&mut self, node: u64, change: u64) {
        self.reported.insert(node, change);
    }

    /// Keeps only the nodes for which `is_there` is true. Polling and reporting start over when a removed node returns.
    pub(crate) fn keep(&mut self, is_there: impl Fn(u64) -> bool) {
        self.unchanged.retain(|node| is_there(*node));
        self.latest_polls.retain(|node, _| is_there(*node));
        self.reported.retain(|node, _| is_there(*node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_polling_stops_after_empty_reply_unless_a_change_was_reported() {
        let mut exchange = TotalsExchange::default();
        let poll = exchange.begin_poll(2).expect("a new node is polled");
        exchange.resume_polling(2);
        exchange.end_poll(2, poll, true);
        let poll = exchange.begin_poll(2).expect("the reply may be older than the report");
        exchange.end_poll(2, poll, true);
        assert_eq!(exchange.begin_poll(2), None);
        exchange.keep(|_| false);
        assert!(exchange.begin_poll(2).is_some());
    }

    #[test]
    fn node_reports_usage_at_startup_and_at_first_change_after_empty_reply() {
        let mut exchange = TotalsExchange::default();
        let start =
            exchange.unreported_change(2).expect("others have the sums of an earlier process");
        exchange.record_report(2, start);
        exchange.on_own_change();
        exchange.on_empty_reply();
        assert_eq!(exchange.unreported_change(2), None);
        exchange.on_own_change();
        let change = exchange.unreported_change(2).expect("node 2 may not poll");
        exchange.on_empty_reply();
        exchange.on_own_change();
        exchange.record_report(2, change);
        assert!(exchange.unreported_change(2).is_some(), "a change during the report");
    }
}
