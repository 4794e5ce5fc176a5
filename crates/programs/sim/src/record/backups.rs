//! Backups cut the shards while these keep working. No message may be received before a cut and sent after
//! it.

use std::collections::{BTreeMap, BTreeSet};

use everspan_shard::MessageProgress;
use everspan_types::ShardId;

/// The messages that a backup cut must not tear apart.
#[derive(Debug, Default)]
pub(crate) struct BackupCuts {
    /// All messages that were ever sent, by sender, receiver and sequence.
    sent: BTreeSet<(ShardId, ShardId, u64)>,
}

impl BackupCuts {
    /// A shard sent messages.
    pub(crate) fn record_sent(
        &mut self,
        from: ShardId,
        sent: impl Iterator<Item = (ShardId, u64)>,
    ) {
        self.sent.extend(sent.map(|(to, n)| (from, to, n)));
    }

    /// A message that is lost or doubled if the shards are restored in these states.
    pub(crate) fn fault_of(&self, shards: &BTreeMap<ShardId, MessageProgress>) -> Option<String> {
        let mut sent = self.sent.iter();
        sent.find_map(|(from, to, n)| shards.get(from)?.fault(*from, shards.get(to)?, (*to, *n)))
    }
}
