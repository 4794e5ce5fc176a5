//! Reads the activity attempts of deleted runs that still hold concurrency permits.

use everspan_execution::OrphanedAttempt;
use everspan_types::Result;

use crate::{
    rows::{
        ReadRows,
        gate::{self, ORPHANS},
    },
    store::ShardStore,
};

impl ShardStore {
    /// All activity attempts of deleted runs that still hold concurrency permits.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn orphans(&self) -> Result<Vec<OrphanedAttempt>> {
        self.orphans_under(ORPHANS)
    }

    pub(crate) fn orphans_under(&self, prefix: &[u8]) -> Result<Vec<OrphanedAttempt>> {
        let rows = self.table.rows_under(prefix, usize::MAX)?;
        rows.iter().map(|(_, raw)| gate::decode(raw)).collect()
    }
}
