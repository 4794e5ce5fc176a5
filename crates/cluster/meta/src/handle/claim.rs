//! Updates the cluster's ownership claims on backup and archive storage, and tells this node's writers whether they may
//! write.

use std::{collections::BTreeMap, time::Duration};

use everspan_types::{Error, Result};

use super::MetaHandle;
use crate::{
    change::Change,
    state::claim::{StoreClaim, StoreName},
};

/// How long a backup or archive writer waits for this node's first heartbeat to the storage, which confirms that the
/// cluster owns it.
const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(15);

/// For each backup or archive store: `Ok` once it has accepted a heartbeat from this process, or else the reason why
/// not. `None` if this node writes no heartbeats.
pub(super) type Confirmations = Option<BTreeMap<StoreName, Result<(), String>>>;

impl MetaHandle {
    /// Makes this node's backup and archive writers wait for a successful heartbeat to their storage, which confirms
    /// that the cluster owns it.
    pub fn require_heartbeats(&self) {
        self.confirmations.send_replace(Some(BTreeMap::new()));
    }

    /// True if the cluster records its ownership of backup and archive storage, and writes heartbeats there.
    #[must_use]
    pub fn has_heartbeats(&self) -> bool {
        self.confirmations.borrow().is_some()
    }

    /// Records the outcome of a heartbeat, the periodic write that confirms ownership of a backup or archive store;
    /// `None` if the store belongs to another cluster. A failure after a success is ignored, because writers will run
    /// into the error themselves.
    pub fn record_heartbeat(&self, store: &StoreName, outcome: Option<Result<(), String>>) {
        self.confirmations.send_modify(|known| match (known, outcome) {
            (Some(known), None) => drop(known.remove(store)),
            (Some(known), Some(outcome)) if known.get(store) != Some(&Ok(())) => {
                known.insert(store.clone(), outcome);
            }
            _ => {}
        });
    }

    /// Checks that this cluster may write to a backup or archive store, and is not a clone of the cluster that owns it.
    /// The backup and the archives call it before each change there.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the cluster is blocked from the store, and `UNAVAILABLE` until the store has accepted
    /// its first heartbeat.
    pub async fn check_claim(&self, store: &StoreName) -> Result<()> {
        if !self.has_heartbeats() {
            return Ok(());
        }
        let check_block = || match self.snapshot().claim(store).and_then(StoreClaim::lasting_block)
        {
            Some(block) => Err(Error::FailedPrecondition(block.reason.clone())),
            None => Ok(()),
        };
        check_block()?;
        let outcome = |known: &Confirmations| known.as_ref()?.get(store).cloned();
        let mut known = self.confirmations.subscribe();
        let first = known.wait_for(|known| outcome(known).is_some() || check_block().is_err());
        let found = tokio::time::timeout(FIRST_HEARTBEAT_TIMEOUT, first).await;
        let found = found.ok().and_then(|known| outcome(&*known.ok()?));
        check_block()?;
        found
            .unwrap_or_else(|| {
                Err("the backup storage has not accepted this cluster's heartbeat yet".into())
            })
            .map_err(Error::Unavailable)
    }

    /// Replaces the cluster's ownership claim on a backup or archive store, if the claim is still `before`.
    ///
    /// # Errors
    /// See [`crate::Meta::set_claim`].
    pub async fn set_claim(
        &self,
        store: &StoreName,
        before: Option<StoreClaim>,
        after: Option<StoreClaim>,
    ) -> Result<()> {
        // A slow node must not delay heartbeats.
        let change = Change::SetClaim(Box::new((store.clone(), before, after)));
        self.change_here(change).await.map(drop)
    }
}
