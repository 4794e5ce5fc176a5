//! Validates the parts of a backup as they stream into a restore.

use everspan_admin_api::{BackupInfo, BackupPart};
use everspan_shard::{AuditFindings, BackupAudit};
use everspan_storage::Batch;
use everspan_types::ShardId;

/// Checks that no message between the shards of a backup is lost or doubled, and that each slot has one owner.
#[derive(Debug, Default)]
pub struct RowAudit(BackupAudit);

impl RowAudit {
    /// Records the next part. It ignores one that is no batch, since the restore refuses that.
    pub fn record(&mut self, part: &BackupPart) {
        if part.shard > 0
            && let Ok(batch) = Batch::decode(&part.rows)
        {
            self.0.record(ShardId(part.shard), &batch);
        }
    }

    /// The findings after the last part.
    #[must_use]
    pub fn finish(&self, info: &BackupInfo) -> AuditFindings {
        self.0.finish(info.shards, info.founded_shards)
    }
}
