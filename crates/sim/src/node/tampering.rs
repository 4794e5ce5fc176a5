//! Planted bugs by which the log gets other rows than the leader has staged.

use bytes::Bytes;
use everspan_shard::Shard;
use everspan_storage::Batch;

use super::NodeContext;
use crate::setup::Mutation;

impl NodeContext<'_> {
    /// Removes the rows that the planted bug loses from a shard's proposal.
    pub(super) fn tamper(&self, shard: u32, data: &mut Bytes) {
        let is_frozen = || self.record.mirrors.shard(shard).is_some_and(Shard::is_frozen);
        let (kind, is_put) = match self.setup.mutation {
            Some(Mutation::LoseWakeRows) => (b't', true),
            Some(Mutation::KeepTaskRows) => (b'q', false),
            Some(Mutation::LoseThaws) if is_frozen() => (b'F', true),
            _ => return,
        };
        if let Ok(mut batch) = Batch::decode(data) {
            batch.ops.retain(|(key, row)| key.first() != Some(&kind) || row.is_some() != is_put);
            *data = batch.encode();
        }
    }
}
