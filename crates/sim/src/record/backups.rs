//! Backups cut the shards while these keep working. No message may be received before a cut and sent after
//! it.

use std::collections::{BTreeMap, BTreeSet};

use everspan_shard::MessageProgress;
use everspan_types::ShardId;

/// The backup cuts of all shards, and the messages that they must not tear apart.
#[derive(Debug, Default)]
pub(crate) struct BackupCuts {
    /// Number of the latest cut.
    last: u64,
    /// Messages as of each cut, by shard and number. None if the shard's rows could not be read then.
    posted: BTreeMap<(ShardId, u64), Option<MessageProgress>>,
    /// All messages that were ever sent, by sender, receiver and sequence.
    sent: BTreeSet<(ShardId, ShardId, u64)>,
}

impl BackupCuts {
    /// Begins a cut, and returns its number.
    pub(crate) fn begin(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// A shard sent messages.
    pub(crate) fn record_sent(
        &mut self,
        from: ShardId,
        sent: impl Iterator<Item = (ShardId, u64)>,
    ) {
        self.sent.extend(sent.map(|(to, n)| (from, to, n)));
    }

    /// A replica of a shard applied a cut.
    pub(crate) fn record_cut(
        &mut self,
        shard: ShardId,
        number: u64,
        posted: Option<MessageProgress>,
    ) {
        self.posted.entry((shard, number)).or_insert(posted);
    }

    /// A shard's messages as of a cut. If the shard learned of a later cut first, that one counts.
    fn at(&self, shard: ShardId, number: u64) -> Option<&MessageProgress> {
        let first = self.posted.range((shard, number)..=(shard, u64::MAX)).next();
        first.and_then(|(_, posted)| posted.as_ref())
    }

    /// Messages that a cut tears apart.
    pub(crate) fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        for number in 1..=self.last {
            for (from, to, n) in &self.sent {
                // A shard that is cut late, or never, has no messages to compare yet.
                if let (Some(sender), Some(receiver)) =
                    (self.at(*from, number), self.at(*to, number))
                    && let Some(fault) = sender.fault(*from, receiver, (*to, *n))
                {
                    faults.push(format!("cut {number}: {fault}"));
                }
            }
        }
        faults
    }
}
