//! Compresses the history rows of a change on the leader, before they enter the log. Followers, checkpoints and
//! transfers of slots pass them on as they are.

use everspan_storage::Batch;
use everspan_types::{Error, Result, wire::COMPRESSED_HISTORIES};

use crate::{
    rows::{history, keys},
    store::ShardStore,
};

impl ShardStore {
    /// Checks that all nodes can read the rows that another cluster has compressed.
    pub(crate) fn check_compressed(&self, batch: &Batch) -> Result<()> {
        let histories = batch.ops.iter().filter(|(key, _)| keys::is_history(key));
        let needed = histories.filter_map(|(_, row)| match row.as_deref()? {
            row if history::is_chained(row) => history::chained_protocol(row),
            row => history::is_compressed(row).then_some(COMPRESSED_HISTORIES),
        });
        if needed
            .max()
            .is_some_and(|needed| self.view.protocol() < needed || !self.view.may_compress())
        {
            return Err(Error::FailedPrecondition(
                "the backup has compressed histories, which a node of this cluster cannot store now".into(),
            ));
        }
        Ok(())
    }

    /// Compresses the history rows of `batch` that become smaller, if all nodes can read compressed rows.
    pub fn compress_histories(&self, batch: &mut Batch) {
        for (key, value) in &mut batch.ops {
            if let Some(row) = value
                && history::is_worth_compressing(row)
                && keys::is_history(key)
                && self.view.protocol() >= COMPRESSED_HISTORIES
                && self.view.may_compress()
                && let Some(compressed) = history::compress(row)
            {
                *row = compressed;
            }
        }
    }
}
