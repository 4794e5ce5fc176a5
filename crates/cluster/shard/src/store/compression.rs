//! Compresses the history rows of a change on the leader, before they enter the log. Followers, checkpoints and
//! transfers of slots pass them on as they are.

use everspan_storage::Batch;

use crate::{
    rows::{history, keys},
    store::ShardStore,
};

impl ShardStore {
    /// Compresses the history rows of `batch` that become smaller.
    pub fn compress_histories(&self, batch: &mut Batch) {
        for (key, value) in &mut batch.ops {
            if let Some(row) = value
                && history::is_worth_compressing(row)
                && keys::is_history(key)
                && let Some(compressed) = history::compress(row)
            {
                *row = compressed;
            }
        }
    }
}
