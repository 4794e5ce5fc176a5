//! Validates the parts of a backup as they stream into a restore.

use everspan_admin_api::{BackupInfo, BackupPart};
use everspan_shard::{AuditFindings, BackupAudit};
use everspan_storage::Batch;
use everspan_types::ShardId;

/// Checks that no message between the shards of a backup is lost or duplicated, and that each slot (a hash bucket of
/// workflow IDs) belongs to exactly one shard.
#[derive(Debug, Default)]
pub struct RowAudit(BackupAudit);

impl RowAudit {
    /// Adds the next part of the backup to the audit. A part that does not decode as a batch of rows is ignored, since
    /// the restore rejects it.
    pub fn record(&mut self, part: &BackupPart) {
        if part.shard > 0
            && let Ok(batch) = Batch::decode(&part.rows)
        {
            self.0.record(ShardId(part.shard), &batch);
        }
    }

    /// Returns what the audit found about lost or duplicated messages and slot ownership. Call it after the backup's
    /// last part.
    #[must_use]
    pub fn finish(&self, info: &BackupInfo) -> AuditFindings {
        self.0.finish(info.shards, info.founded_shards)
    }
}
