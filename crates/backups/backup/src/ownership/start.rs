//! Blocks a starting cluster that may no longer be the primary, before its shards open.
//!
//! A primary needs its bucket to start once a standby has followed it for half a minute. Without a lease, a new cluster
//! whose bucket is unreachable accepts requests before it can see another owner.

use std::time::Duration;

use everspan_meta::{BlockCause, MetaHandle, StoreBlock, StoreClaim, StoreName};
use everspan_types::{Error, Result};
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{
    claims::{
        block_recovered, drop_unused_claims, set_claim, unconfirmed_block, unexamined_block,
        with_lease,
    },
    keeper::{Keeper, KnownBackup, StoreFinding},
};
use crate::{options::ContinuousOptions, standby_record::StandbyRecord};

/// How long a starting primary waits for its backup storage. The same timeout applies to reading a takeover's details.
pub(crate) const STORE_WAIT_MAX: Duration = Duration::from_secs(3);
/// Delay before the ownership check at startup is retried, if this node's copy of the cluster's ownership records was
/// outdated.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The circumstances of a node's start that affect the ownership check.
#[derive(Clone, Debug)]
pub struct StartFacts {
    /// True if this start created the cluster.
    pub is_new: bool,
    /// True after `everspan recover`, which may have lost the IDs of the latest ownership heartbeats from the cluster's
    /// metadata.
    pub is_recovered: bool,
    pub peers: everspan_peers::Peers,
    /// The error, if a request to the backup storage has just failed.
    pub store_failure: Option<String>,
}

/// Checks at startup that the cluster still owns its backup storage, and updates its claims (its records of owning
/// storage). It waits for a majority of nodes only if a claim must change.
///
/// # Errors
/// If a single node cannot store a claim. Unresponsive storage is not an error.
pub fn check_claims(
    meta: MetaHandle,
    options: ContinuousOptions,
    facts: StartFacts,
) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move {
        loop {
            match check(&meta, &options, &facts).await {
                // This node had outdated claims.
                Err(Error::FailedPrecondition(_)) => sleep(RETRY_DELAY).await,
                other => return other,
            }
        }
    })
}

async fn check(meta: &MetaHandle, options: &ContinuousOptions, facts: &StartFacts) -> Result<()> {
    let mut failure = facts.store_failure.clone();
    // The cluster was not away if other nodes serve.
    let joins_others = facts.peers.view().nodes().any(|node| node != facts.peers.me());
    if meta.has_heartbeats() && !joins_others {
        drop_unused_claims(meta, options).await?;
        let snapshot = meta.snapshot().clone();
        let recovered: Vec<_> = snapshot.claims().filter(|_| facts.is_recovered).collect();
        for (name, claim) in recovered {
            let after = StoreClaim { beats: None, is_forced: true, ..claim.clone() };
            set_claim(meta, name, Some(claim.clone()), Some(after)).await?;
        }
        if options.writing_role(&snapshot).is_some_and(|role| role.is_primary()) {
            failure = check_backup(meta, options, facts).await?;
        }
    }
    // Also if other nodes serve: they may have had nothing to recover.
    let is_primary = meta.snapshot().role.is_primary();
    if facts.is_recovered && is_primary && has_standby(meta, options).await {
        block_recovered(meta, options).await?;
    }
    if let Some(error) = failure.filter(|_| meta.snapshot().block().is_none()) {
        warn!(
            error,
            "cannot check in the backup storage whether a standby has taken over; serving anyway"
        );
    }
    Ok(())
}

/// True if the cluster's metadata or the backup storage shows that it has a standby. The storage is read too, since
/// recovered metadata may predate the standby. A standby that has stopped reporting counts, since it may return with
/// newer data.
async fn has_standby(meta: &MetaHandle, options: &ContinuousOptions) -> bool {
    let Some(store) = &options.store else { return false };
    let is_known = meta.snapshot().claim(&StoreName::Backup).is_some_and(|claim| claim.has_standby);
    let me = meta.snapshot().cluster_id;
    let records = timeout(STORE_WAIT_MAX, StandbyRecord::read_all(store, me));
    is_known || matches!(records.await, Ok(Ok(records)) if !records.is_empty())
}

/// Checks who owns the backup storage, and blocks the cluster if needed. Returns the error text if the storage could
/// not be read.
async fn check_backup(
    meta: &MetaHandle,
    options: &ContinuousOptions,
    facts: &StartFacts,
) -> Result<Option<String>> {
    let name = StoreName::Backup;
    let before = meta.snapshot().claim(&name).cloned();
    let (Some(store), Some(new)) = (options.store.clone(), options.new_claim(&name)) else {
        return Ok(None);
    };
    let claim = before.clone().unwrap_or(new);
    let mut keeper = Keeper::new(meta.clone(), options.clone(), name.clone(), store);
    let known =
        KnownBackup { is_starting: true, is_unused: facts.is_new, ..KnownBackup::default() };
    let found = match &facts.store_failure {
        Some(failure) => Err(failure.clone()),
        None => match timeout(STORE_WAIT_MAX, keeper.examine(&claim, &known)).await {
            Ok(found) => found.map_err(|error| error.to_string()),
            Err(_) => Err("no answer".to_owned()),
        },
    };
    let block = match &found {
        Ok((StoreFinding::Blocked(block), _)) => Some(block.clone()),
        // In a cluster, the heartbeat is usually that of another node.
        Ok((StoreFinding::Undecided, _)) if facts.peers.is_alone() => Some(StoreBlock {
            cause: BlockCause::Unconfirmed,
            reason: "this data directory has just been in use elsewhere. The next seconds show whether it still is".into(),
        }),
        Err(_) if facts.is_new && before.is_none() && !options.lease.is_zero() => Some(unexamined_block()),
        Err(_) if claim.has_standby && !claim.is_forced && claim.block.is_none() => {
            Some(unconfirmed_block("the backup storage did not show this cluster's backup at its start"))
        }
        _ => with_lease(claim.clone(), options.lease).block,
    };
    if block != claim.block {
        set_claim(
            meta,
            &name,
            before,
            Some(StoreClaim { block, ..with_lease(claim, options.lease) }),
        )
        .await?;
    }
    Ok(found.err())
}
