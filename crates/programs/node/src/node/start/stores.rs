//! The phase of a start between joining and opening shards: the node checks who owns the cluster's stores.

use everspan_backup::continuous::ContinuousOptions;
use everspan_replication::RaftNode as Log;

use super::{JoinedCluster, StartContext};
use crate::{
    DataDir,
    node::{Error, log::has_had_meta_group, standby, state},
};

/// What the data directory shows of earlier starts.
#[derive(Clone, Copy)]
pub(super) struct EarlierStarts {
    is_first_start: bool,
    has_had_shards: bool,
}

impl EarlierStarts {
    /// Must be called before any group opens.
    pub(super) fn read(log: &Log, data: &DataDir) -> Self {
        let is_first_start = !has_had_meta_group(log) && data.identity().incarnation == 0;
        let has_had_shards = data.identity().incarnation > 0
            || (1..=data.identity().shards).any(|shard| log.has_entries(shard.into()));
        Self { is_first_start, has_had_shards }
    }
}

impl StartContext<'_> {
    /// Checks that the cluster is not fenced, applies what the settings declare, and checks the claims on stores.
    pub(super) async fn check_stores(
        &self,
        joined: &JoinedCluster,
        backup: &ContinuousOptions,
        earlier: EarlierStarts,
    ) -> Result<(), Error> {
        let Self { config, data, .. } = *self;
        let JoinedCluster { network, meta, .. } = joined;
        let EarlierStarts { is_first_start, has_had_shards } = earlier;
        meta.require_heartbeats();
        // An earlier start may have ended before its check of the store.
        let is_unchecked = !has_had_shards
            && !meta.snapshot().has_stored_role()
            && meta.snapshot().claims().next().is_none();
        let founds_with_store = (is_first_start || is_unchecked)
            && backup.store.is_some()
            && (!config.cluster.is_set() || network.initial_members.contains(&network.peers.me()));
        // Another initial member may have created the namespaces already.
        let is_empty = meta.snapshot().by_id.is_empty()
            || founds_with_store && !meta.snapshot().has_stored_role();
        let facts = everspan_backup::ownership::StartFacts {
            store_failure: standby::check_fence(&self.threads.grpc, meta, backup).await?,
            is_new: is_empty && meta.snapshot().restore.is_none(),
            is_recovered: data.pending_recovery().is_some(),
            peers: network.peers.clone(),
        };
        crate::declared::apply(meta, config).await.map_err(state)?;
        standby::check_ownership(&self.threads.grpc, meta, backup, facts).await?;
        if founds_with_store {
            // An initial member that serves already has made the check for this one.
            meta.retry_until_answered(async || meta.catch_up().await).await.map_err(state)?;
        }
        Ok(())
    }
}
