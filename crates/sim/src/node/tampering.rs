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
        let is_lost: fn(&[u8], bool) -> bool = match self.setup.mutation {
            Some(Mutation::LoseWakeRows) => {
                |key, is_put| is_put && matches!(key.first(), Some(b't' | b'T'))
            }
            Some(Mutation::KeepTaskRows) => |key, is_put| !is_put && key.starts_with(b"q"),
            Some(Mutation::KeepTimerRows) => {
                |key, is_put| !is_put && key.starts_with(b"r") && key.get(17) == Some(&2)
            }
            Some(Mutation::LoseThaws) if is_frozen() => |key, _| key == b"F",
            _ => return,
        };
        if let Ok(mut batch) = Batch::decode(data) {
            batch.ops.retain(|(key, row)| !is_lost(key, row.is_some()));
            *data = batch.encode();
        }
    }
}
