//! Settles a starting node's role, and starts its part in standbys.

use everspan_backup::{
    continuous::{ContinuousBackup, ContinuousOptions},
    ownership::{StartFacts, check_claims, has_other_owner},
    standby::{StandbyService, become_standby, check_take_over, start_frozen},
};
use everspan_config::Config;
use everspan_meta::MetaHandle;
use everspan_peers::Peers;
use everspan_placement::Placement;
use everspan_replication::TICK;
use everspan_types::wire::STORE_OWNERS;
use tokio::{runtime::Handle, time::sleep};
use tracing::warn;

use super::{Error, state, threads::run_on};

/// How long a new cluster waits to learn the protocols of its nodes, in ticks.
const GREETING_TICKS: usize = 30;

/// Enables the claims of a new cluster. Without them nothing can block it, so it waits for an absent initial member if
/// its store has another owner.
pub(super) async fn await_claims(
    runtime: &Handle,
    meta: &MetaHandle,
    options: &ContinuousOptions,
    peers: &Peers,
    initial_members: &[u64],
) -> Result<(), Error> {
    if enable_claims(meta, peers, initial_members).await?
        || !run_on(runtime, has_other_owner(meta.clone(), options.clone())).await?
    {
        return Ok(());
    }
    warn!(
        "the backup storage has the backup of another cluster, so this new one waits for all its initial members"
    );
    while !enable_claims(meta, peers, initial_members).await? {}
    Ok(())
}

/// Raises a new cluster's protocol if all nodes know claims. Placement would do that only once the cluster serves.
/// Returns false if that depends on an absent node.
async fn enable_claims(
    meta: &MetaHandle,
    peers: &Peers,
    initial_members: &[u64],
) -> Result<bool, Error> {
    for _ in 0..GREETING_TICKS {
        if peers.protocol() >= STORE_OWNERS || peers.speaks() < STORE_OWNERS {
            return Ok(true);
        }
        let (there, members) = (peers.statuses(), meta.snapshot().states(initial_members));
        let mut others = members.into_keys().filter(|node| *node != peers.me());
        match others.try_fold(peers.speaks(), |all, node| Some(all.min(there.get(&node)?.speaks))) {
            Some(all) if all < STORE_OWNERS => return Ok(true),
            Some(all) => {
                let raise = async || meta.raise_protocol(all).await;
                meta.retry_until_answered(raise).await.map_err(state)?;
                peers.raise_protocol(all);
            }
            None => sleep(TICK).await,
        }
    }
    Ok(false)
}

/// Fences a primary that another cluster has replaced. The shards must not be open yet. Returns why the store
/// did not answer, if so.
pub(super) async fn check_fence(
    runtime: &Handle,
    meta: &MetaHandle,
    options: &ContinuousOptions,
) -> Result<Option<String>, Error> {
    let Some(store) = options.store.clone() else { return Ok(None) };
    meta.record_store();
    run_on(runtime, check_take_over(meta.clone(), store)).await?.map_err(state)
}

/// Blocks a primary that may be a second one. The shards must not be open yet.
pub(super) async fn check_ownership(
    runtime: &Handle,
    meta: &MetaHandle,
    options: &ContinuousOptions,
    facts: StartFacts,
) -> Result<(), Error> {
    let check = async || {
        let checked =
            runtime.spawn(check_claims(meta.clone(), options.clone(), facts.clone())).await;
        checked.map_err(|error| everspan_types::Error::internal(error.to_string()))?
    };
    meta.retry_until_answered(check).await.map_err(state)
}

/// Gives a new cluster with `standby.of` or `backup.start_frozen` its first role. The node must not take calls yet.
pub(super) async fn take_first_role(config: &Config, placement: &Placement) -> Result<(), Error> {
    let take_role = match config.standby.of.get() {
        Some(_) => become_standby,
        None if config.backup.start_frozen => start_frozen,
        None => return Ok(()),
    };
    let names = config.namespaces.create.iter().map(|name| name.as_str().to_owned());
    let names: Vec<String> = names.collect();
    let settle = async || take_role(placement.clone(), names.clone()).await;
    placement.meta.retry_until_answered(settle).await.map_err(state)
}

/// Starts the service on a runtime.
pub(super) fn start(
    runtime: &Handle,
    config: &Config,
    placement: &Placement,
    backup: &ContinuousBackup,
) -> StandbyService {
    let service = StandbyService::new(placement.clone(), backup.clone(), config.backup.interval_ms);
    runtime.spawn(service.clone().run());
    service
}
