//! Updates the cluster's ownership claims on backup and archive storage, and tells this node's writers whether they may
//! write.

use std::{collections::BTreeMap, time::Duration};

use everspan_types::{Error, Result, wire};

use super::MetaHandle;
use crate::{
    change::Change,
    state::claim::{StoreClaim, StoreName},
};

/// How long a writer waits for this node's first heartbeat.
const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(15);

/// For each store, whether it has taken a heartbeat of this process, or else why not. None if the node writes none.
pub(super) type Confirmations = Option<BTreeMap<StoreName, Result<(), String>>>;

impl MetaHandle {
    /// Makes the writers on this node wait for heartbeats, once all nodes know those.
    pub fn require_heartbeats(&self) {
        self.confirmations.send_replace(Some(BTreeMap::new()));
    }

    /// True if the cluster records claims and writes heartbeats.
    #[must_use]
    pub fn has_heartbeats(&self) -> bool {
        self.confirmations.borrow().is_some() && self.protocol() >= wire::STORE_OWNERS
    }

    /// Records the outcome of a heartbeat; None if the store is another cluster's. A failure after a success changes
    /// nothing: writers meet it themselves.
    pub fn record_heartbeat(&self, store: &StoreName, outcome: Option<Result<(), String>>) {
        self.confirmations.send_modify(|known| match (known, outcome) {
            (Some(known), None) => drop(known.remove(store)),
            (Some(known), Some(outcome)) if known.get(store) != Some(&Ok(())) => {
                known.insert(store.clone(), outcome);
            }
            _ => {}
        });
    }

    /// Checks that this cluster is no copy of one that writes to a store. The backup and the archives call it before
    /// each change there.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if it is blocked there, and `UNAVAILABLE` before its first heartbeat.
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

    /// Replaces the claim to a store, if it is still `before`.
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
