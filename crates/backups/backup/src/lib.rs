//! Backup and restore of a running cluster.
//!
//! ```text
//!                    node that takes the call                    everspan cluster backup
//!  replicas ─ rows ─▶ Copier, one a shard ─┐
//!           ─ log ──▶                      ├─▶ BackupParts ─▶ BackupWriter ─▶ DIR/backup.json
//!  leaders  ◀─ cut ── Backup ──────────────┘                                  DIR/meta, DIR/shard-1, …
//! ```
//!
//! A copier copies each shard's rows page by page while they change, and then the log entries written since.
//! Both together give the rows as of any later entry (`everspan_storage`). Once all shards are copied, the
//! backup takes the same cut as a continuous one, and each copy ends at its shard's index in it. If a replica goes
//! away, the copier copies its shard again from another one. If a cut fails, the backup repeats it.
//!
//! What lives here: the files of a backup, and the node's side of writing and restoring one. What may not: the command
//! line, and what rows mean.

mod audit;
mod buffers;
pub mod continuous;
mod copier;
mod cutter;
mod files;
mod follower;
mod layout;
mod lost_work;
mod options;
pub mod ownership;
mod reencrypt;
mod restore;
pub mod restore_points;
mod retry;
mod row_check;
mod source;
pub mod standby;
mod standby_record;
mod store_head;

pub use audit::RowAudit;
pub use everspan_shard::TransitScan;
pub use files::{BackupError, BackupReader, BackupWriter, Manifest};
pub use follower::Follower;
pub use lost_work::{Loss, lost_work};
pub use reencrypt::{Reencryption, reencrypt};
pub use restore::{KEEPS_ERASED_HEADER, restore, thaw};
pub use source::{PartStream, begin};
