//! Soft-deleted namespaces, for the start and the shards of this node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use everspan_meta::MetaHandle;
use everspan_peers::Peers;
use everspan_types::{Error, Result};
use tracing::warn;

/// Longest time for which a node that has just started holds all work back. Shards also work without the meta group.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between two attempts to catch up.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// True, with a warning, if a soft deletion refused a part of the configuration. The node must start all the same:
/// only a running node can restore the namespace.
pub(crate) fn skips_declared<T>(outcome: &Result<T>) -> bool {
    let Err(Error::NamespaceSoftDeleted(namespace)) = outcome else { return false };
    warn!(namespace, "the configuration is not applied to a soft-deleted namespace");
    true
}

/// A node of a cluster starts with an older copy of the cluster's state, which may lack a soft deletion. So all
/// namespaces stand still until it has caught up.
pub(crate) struct MetaCatchUp(Arc<AtomicBool>);

impl MetaCatchUp {
    pub(crate) fn start(meta: &MetaHandle, peers: &Peers) -> Self {
        let is_current = Arc::new(AtomicBool::new(peers.is_alone()));
        if !peers.is_alone() {
            let (meta, is_current) = (meta.clone(), is_current.clone());
            tokio::spawn(async move {
                let catch_up = async {
                    while meta.catch_up().await.is_err() {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                };
                let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, catch_up).await;
                is_current.store(true, Ordering::Release);
            });
        }
        Self(is_current)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}
