//! The cluster's ownership claims on its backup and archive storage. A heartbeat is announced here before a store gets
//! it, so a copy of the data directories finds heartbeats that it never announced.

use std::collections::BTreeMap;

use everspan_storage::Batch;
use everspan_types::{Error, Result, Time, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, Snapshot, VERSION, role::ClusterRole};

/// The key of the row. Since `wire::STORE_OWNERS`.
pub(crate) const CLAIMS: &[u8] = b"zo";

/// One of the stores in the settings.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StoreName {
    Backup,
    /// The store of archives with this URL.
    Archives(String),
}

/// Identifies a heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeatId {
    pub number: u64,
    pub token: Uuid,
}

/// Why a cluster must not act as the owner of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockCause {
    /// A standby may have taken over. This ends when the store shows that none has.
    Unconfirmed,
    /// A cluster with the same ID has gone on from the same data.
    Copy,
    /// A cluster with another ID does this one's work.
    OtherOwner,
    /// This cluster is empty, and the store has the backup of another. A restore ends this.
    Unused,
    /// After `everspan recover`, the store and its standbys may have more than this cluster.
    Recovered,
}

/// Keeps a cluster from writing a store. That of the backup's store also stops all changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreBlock {
    pub cause: BlockCause,
    /// For operators, with what to do.
    pub reason: String,
}

/// What the cluster knows of its place in one store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreClaim {
    pub url: String,
    /// The store's server; empty for a cloud's own, and for a directory.
    pub endpoint: String,
    /// The last heartbeat that the store has taken, and the next. None before the first.
    pub beats: Option<(BeatId, BeatId)>,
    /// True once the store has had this cluster's backup. If it is empty then, it may not be mounted.
    pub has_backup: bool,
    pub has_standby: bool,
    /// True from an operator's order to serve without the store, until the backup works.
    pub is_forced: bool,
    /// When the cluster stops taking changes, unless the store confirms it again.
    pub lease_end: Option<Time>,
    pub block: Option<StoreBlock>,
    /// The time in the manifest of a standby's latest take-over. A copy of the standby announces another.
    pub take_over_at: Option<Time>,
}

impl StoreClaim {
    /// True from a recovery until an operator chooses this cluster.
    #[must_use]
    pub fn is_recovered(&self) -> bool {
        self.block.as_ref().is_some_and(|block| block.cause == BlockCause::Recovered)
    }

    /// The block, if only an operator can end it.
    #[must_use]
    pub fn lasting_block(&self) -> Option<&StoreBlock> {
        self.block.as_ref().filter(|block| {
            matches!(block.cause, BlockCause::Copy | BlockCause::OtherOwner | BlockCause::Recovered)
        })
    }
}

/// The stored row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreClaims {
    by_store: BTreeMap<StoreName, StoreClaim>,
    /// How often a block of the backup's store has begun or ended.
    pub(super) block_changes: u64,
}

impl StoreClaims {
    /// True if the two differ, and only by a heartbeat and its lease.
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
    /// The claim to a store.
    #[must_use]
    pub fn claim(&self, store: &StoreName) -> Option<&StoreClaim> {
        self.claims.by_store.get(store)
    }

    /// See [`StoreClaim::take_over_at`].
    #[must_use]
    pub fn take_over_at(&self) -> Option<Time> {
        self.claim(&StoreName::Backup)?.take_over_at
    }

    /// All claims.
    pub fn claims(&self) -> impl Iterator<Item = (&StoreName, &StoreClaim)> {
        self.claims.by_store.iter()
    }

    /// The block of the backup's store.
    #[must_use]
    pub fn block(&self) -> Option<&StoreBlock> {
        self.claim(&StoreName::Backup)?.block.as_ref()
    }
}

impl Meta {
    /// Replaces the claim to a store. The call is idempotent.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the claim differs from `before`, or if it would block a cluster that is no primary.
    /// Also if it announces a take-over while another may be on its way.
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

    /// Adapts the claim to the backup's store after a change of the role, or a restore.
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
