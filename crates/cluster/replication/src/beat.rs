//! The node-to-node message that replaces the Raft heartbeats of all idle (sleeping) groups; see `node/sleep.rs`.

use std::collections::BTreeMap;

/// A set of groups, as a bitmap with 64 groups per word.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupSet(pub(crate) BTreeMap<u64, u64>);

impl GroupSet {
    pub(crate) fn insert(&mut self, id: u64) {
        *self.0.entry(id / 64).or_default() |= 1 << (id % 64);
    }

    pub(crate) fn remove(&mut self, id: u64) {
        if let Some(word) = self.0.get_mut(&(id / 64)) {
            *word &= !(1 << (id % 64));
            if *word == 0 {
                self.0.remove(&(id / 64));
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the intersection with `others` if `are_among` is true, and otherwise the groups that are not in
    /// `others`.
    pub(crate) fn filter_by_membership(&self, are_among: bool, others: &Self) -> Vec<u64> {
        let words = self.0.iter().map(|(at, word)| {
            let other = others.0.get(at).copied().unwrap_or(0);
            (*at, word & if are_among { other } else { !other })
        });
        let groups = words.flat_map(|(at, word)| {
            (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| at * 64 + bit)
        });
        groups.collect()
    }
}

/// One heartbeat from a node to another that stands for all of their idle (sleeping) Raft groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Beat {
    /// Idle (sleeping) Raft groups that the sender leads and the receiver follows.
    pub(crate) leads: GroupSet,
    /// Raft groups that the receiver reported as idle (sleeping), but that must stay awake at the sender.
    pub(crate) cannot_sleep: GroupSet,
}
