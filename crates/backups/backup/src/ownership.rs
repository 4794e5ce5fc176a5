//! Decides which cluster may write to a store (the storage of the backup, or of archives).
//!
//! A store's newest manifest, or an archive's newest root, names the owner's cluster ID. Heartbeats answer the two
//! questions that this leaves open: whether the owner is alive, and which of two clusters with one ID is the copy.
//!
//! ```text
//!  meta group: claim { last, next } ──▶ keeper: read, judge, write `next` ──▶ store: heartbeats/CLUSTER_ID
//!                     ▲                        │                                   │
//!                     └── confirm, or block ───┘         guard of promote, thaw and take-over
//! ```

mod claims;
mod guard;
mod heartbeat;
mod judge;
mod keeper;
mod start;
mod writer;

pub use claims::reclaim;
pub(crate) use claims::{
    announce_take_over, block_for_successor, block_until_taken, drop_unused_claims, expect_standby,
    force_claim, watch_lease,
};
pub(crate) use guard::{BackupOwner, check_archives_are_silent, lease_left};
pub use guard::{GuardError, alive_refusal, is_writing_backup, living_archive_owner};
pub(crate) use heartbeat::HEARTBEATS;
pub use heartbeat::Heartbeat;
pub(crate) use keeper::{Keeper, KnownBackup, archives_in};
pub(crate) use start::STORE_WAIT_MAX;
pub use start::{StartFacts, check_claims};
pub(crate) use writer::{EMPTY_STORE, StoreWriter, store_writer};
