//! Settles a starting node's role, and starts its part in standbys.

use everspan_backup::{
    continuous::{ContinuousBackup, ContinuousOptions},
    ownership::{StartFacts, check_claims},
    standby::{StandbyService, become_standby, check_take_over, start_frozen},
};
use everspan_config::Config;
use everspan_meta::MetaHandle;
use everspan_placement::Placement;
use tokio::runtime::Handle;

use super::{Error, state, threads::run_on};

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
