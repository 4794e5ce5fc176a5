//! The cluster's ownership claims on its backup and archive storage. Each heartbeat is recorded here before it is
//! written to the storage. So a clone of the data directories finds heartbeats there that it never recorded, and
//! detects the original.

use std::collections::BTreeMap;

use everspan_storage::Batch;
use everspan_types::{Error, Result, Time, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, Snapshot, VERSION, role::ClusterRole};

/// The database key of the cluster's ownership claims on backup and archive storage.
pub(crate) const CLAIMS: &[u8] = b"zo";

/// Identifies a configured storage location: that of the backup, or one of archives.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StoreName {
    Backup,
    /// The archive storage at this URL.
    Archives(String),
}

/// Identifies a heartbeat that the cluster writes to backup or archive storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeatId {
    pub number: u64,
    pub token: Uuid,
}

/// Why a cluster must not act as the owner of a backup or archive store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockCause {
    /// A standby may have taken over. The block ends when the backup storage shows that none has.
    Unconfirmed,
    /// Another cluster with the same ID has continued from a copy of the same data.
    Copy,
    /// A cluster with another ID owns the backup or archive store, and does the same work as this cluster.
    OtherOwner,
    /// This cluster is empty, and the store has another cluster's backup. A restore lets the cluster proceed.
    Unused,
    /// After `everspan recover`, the backup and its standbys may have newer data than this cluster.
    Recovered,
}

/// Prevents a cluster from writing to a backup or archive store. A block on the backup store also makes the cluster
/// reject all writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreBlock {
    pub cause: BlockCause,
    /// An explanation for operators, including what to do.
    pub reason: String,
}

/// The state of the cluster's ownership of one backup or archive store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreClaim {
    pub url: String,
    /// The storage server's endpoint. Empty for a cloud provider's default endpoint, and for a directory.
    pub endpoint: String,
    /// The last heartbeat that the store has accepted, and the next one to write. `None` before the first.
    pub beats: Option<(BeatId, BeatId)>,
    /// True once the store has held this cluster's backup. If the store is empty after that, it may just not be
    /// mounted.
    pub has_backup: bool,
    pub has_standby: bool,
    /// True if an operator has forced the cluster to serve without its backup store. This lasts until the backup works
    /// again.
    pub is_forced: bool,
    /// When the cluster stops accepting writes, unless it confirms its ownership of the store again before then.
    pub lease_end: Option<Time>,
    pub block: Option<StoreBlock>,
    /// The timestamp in the backup manifest by which this cluster, as a standby, last took over as the primary. A clone
    /// of the standby would record a different one.
    pub take_over_at: Option<Time>,
}

impl StoreClaim {
    /// True if `everspan recover` has blocked the cluster, and no operator has chosen it as the primary yet.
    #[must_use]
    pub fn is_recovered(&self) -> bool {
        self.block.as_ref().is_some_and(|block| block.cause == BlockCause::Recovered)
    }

    /// What prevents the cluster from writing to this store, if only an operator can lift it.
    #[must_use]
    pub fn lasting_block(&self) -> Option<&StoreBlock> {
        self.block.as_ref().filter(|block| {
            matches!(block.cause, BlockCause::Copy | BlockCause::OtherOwner | BlockCause::Recovered)
        })
    }
}

/// The cluster's ownership claims on all backup and archive stores, kept in one database record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreClaims {
    by_store: BTreeMap<StoreName, StoreClaim>,
    /// How many times the cluster has become blocked from its backup store, or unblocked again.
    pub(super) block_changes: u64,
}

impl StoreClaims {
    /// True if these ownership claims on storage differ from `earlier`, but only in their heartbeats and the ends of
    /// their leases.
    pub(crate) fn is_a_beat_after(&self, earlier: &Self) -> bool {
        let without_beats = |all: &Self| {
            let mut all = all.clone();
            for claim in all.by_store.values_mut() {
                (claim.beats, claim.lease_end) = (None, claim.lease_end.map(|_| Time::ZERO));
            }
            all
        };
        self != earlier && without_beats(self) == without_beats(earlier)
    }
}

impl Snapshot {
    /// The cluster's ownership claim on a backup or archive store.
    #[must_use]
    pub fn claim(&self, store: &StoreName) -> Option<&StoreClaim> {
        self.claims.by_store.get(store)
    }

    /// The timestamp that this cluster, as a standby, chose for its latest takeover manifest: see
    /// [`StoreClaim::take_over_at`].
    #[must_use]
    pub fn take_over_at(&self) -> Option<Time> {
        self.claim(&StoreName::Backup)?.take_over_at
    }

    /// The cluster's ownership claims on all backup and archive stores.
    pub fn claims(&self) -> impl Iterator<Item = (&StoreName, &StoreClaim)> {
        self.claims.by_store.iter()
    }

    /// What prevents the cluster from acting as the owner of its backup store, if anything does. The cluster then
    /// rejects writes.
    #[must_use]
    pub fn block(&self) -> Option<&StoreBlock> {
        self.claim(&StoreName::Backup)?.block.as_ref()
    }
}

impl Meta {
    /// Replaces the cluster's ownership claim on a backup or archive store. The call is idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the claim differs from `before`, or if it would block a cluster that is no primary.
    /// Also if it records a new takeover while an earlier one may already have been written.
    pub fn set_claim(
        &mut self,
        store: StoreName,
        before: Option<&StoreClaim>,
        after: Option<StoreClaim>,
    ) -> Result<Batch> {
        let (mut batch, known) = (Batch::default(), self.snapshot.claim(&store));
        if known == after.as_ref() {
            return Ok(batch);
        }
        let is_apt = match after.as_ref().and_then(|after| after.block.as_ref()) {
            None => true,
            Some(block) if block.cause == BlockCause::Unused && self.snapshot.restore.is_some() => {
                false
            }
            Some(block) if matches!(self.snapshot.role, ClusterRole::Fenced { .. }) => {
                known.is_some_and(|known| known.block.as_ref() == Some(block))
            }
            // It takes effect with the thaw.
            Some(block) if self.snapshot.role == ClusterRole::Frozen => {
                block.cause == BlockCause::Unconfirmed
            }
            Some(_) => self.snapshot.role.is_primary(),
        };
        let announced = after.as_ref().and_then(|after| after.take_over_at);
        let is_late = self.snapshot.role.is_taking_over()
            && announced.is_some()
            && announced != self.snapshot.take_over_at();
        if known != before || !is_apt || is_late {
            let what = "the cluster's role or its ownership of the backup storage changed during the operation";
            return Err(Error::FailedPrecondition(what.into()));
        }
        self.put_claim(store, after, &mut batch);
        Ok(batch)
    }

    fn put_claim(&mut self, store: StoreName, claim: Option<StoreClaim>, batch: &mut Batch) {
        let was_blocked = self.snapshot.block().is_some();
        match claim {
            Some(claim) => self.snapshot.claims.by_store.insert(store, claim),
            None => self.snapshot.claims.by_store.remove(&store),
        };
        self.snapshot.claims.block_changes +=
            u64::from(was_blocked != self.snapshot.block().is_some());
        batch.put(CLAIMS, encode(VERSION, &self.snapshot.claims));
    }

    /// Updates the cluster's ownership claim on its backup store after a role change or a restore.
    pub(super) fn adapt_claim(&mut self, batch: &mut Batch) {
        let Some(known) = self.snapshot.claim(&StoreName::Backup) else { return };
        let mut claim = known.clone();
        let is_over = |block: &mut StoreBlock| {
            block.cause == BlockCause::Unused && self.snapshot.restore.is_some()
        };
        if claim.block.take_if(is_over).is_some() && claim.lease_end.is_some() {
            let reason = "this cluster is restored, and the backup storage's owner may still have the lease. If it \
                replaces that cluster, run `everspan cluster promote`";
            claim.block =
                Some(StoreBlock { cause: BlockCause::Unconfirmed, reason: reason.into() });
        }
        match self.snapshot.role {
            ClusterRole::Primary { writes } => claim.has_backup |= writes.is_some(),
            ClusterRole::HandingOver { .. } => claim.has_standby = true,
            // The list of unshipped changes needs to know that the cluster has not served since its recovery.
            ClusterRole::Fenced { .. } if claim.is_recovered() => {
                (claim.lease_end, claim.is_forced) = (None, false);
            }
            _ => (claim.block, claim.lease_end, claim.is_forced) = (None, None, false),
        }
        if claim != *known {
            self.put_claim(StoreName::Backup, Some(claim), batch);
        }
    }
}
