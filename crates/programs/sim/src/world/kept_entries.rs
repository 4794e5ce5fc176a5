//! Checks that a log drops entries which the continuous backup needs only for a cause: the node's limit, or a copy of
//! rows that replaced them. Every gap in a backup begins with such a drop.

use std::collections::BTreeMap;

use everspan_replication::LogExtent;

use super::Simulation;
use crate::{message::NodeProcessId, node::meta::META, violation::Check};

/// What a log counts for an entry besides its data, in bytes.
const ENTRY_OVERHEAD: usize = 128;

/// Where each log began at its node's last log report, by process and shard.
pub(super) type LogStarts = BTreeMap<(NodeProcessId, u32), u64>;

impl Simulation {
    /// Checks what a node's logs have dropped since its last log report.
    pub(super) fn check_kept_entries(&mut self, at: NodeProcessId, extents: &[LogExtent]) {
        let needed: BTreeMap<u64, u64> =
            self.backup.timeline.log_retention_points().into_iter().collect();
        let bytes_of = |shard: u32| {
            let first = self.backup.log_starts.get(&(at, shard)).copied().unwrap_or(0);
            // The mirror ends with the last change. The node's log also keeps the empty entries of later elections.
            let own = extents.iter().find(|extent| extent.group == u64::from(shard));
            let last = self.record.mirrors.applied(shard).max(own.map_or(0, |extent| extent.last));
            let count = last.saturating_sub(first) as usize;
            let entries = self.record.ledger.range(shard, first, u64::MAX);
            count * ENTRY_OVERHEAD + entries.map(|(_, data)| data.len()).sum::<usize>()
        };
        let bytes: usize = (1..=self.setup.all_shards()).map(bytes_of).sum();
        for extent in extents.iter().filter(|extent| extent.group != u64::from(META)) {
            let (node, shard) = (at.node, extent.group as u32);
            let before = self.backup.log_starts.insert((at, shard), extent.first);
            let copied = self.record.copied_up_to.get(&(node, shard)).copied();
            let excused = before.max(copied).max(needed.get(&extent.group).copied()).unwrap_or(0);
            let lost = self.record.ledger.range(shard, excused, extent.first).next();
            if let Some((index, _)) = lost.filter(|_| bytes <= self.setup.kept_bytes_max) {
                let what = format!("node {node} dropped entry {index} of shard {shard}");
                self.record.fail(Check::KeptEntries, what);
            }
        }
    }
}
