//! Creates the concurrency limits of the configuration, and makes all limits recount their running work after a
//! recovery.

use std::time::Duration;

use everspan_config::{Config, DeclaredLimit};
use everspan_meta::{ConcurrencyAction, ConcurrencyChange, LimitSettings, MetaHandle, Namespace};
use everspan_types::{
    Error, Result,
    concurrency::{ConcurrencyScope, PermitCount},
};
use tracing::{debug, info, warn};

use crate::DataDir;

/// Delay between two attempts while a node does not support concurrency limits.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the start of a recovered node waits for the meta group to close the gates.
const RECOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// The scopes of the configuration's limits, each with its namespace's name.
pub(crate) fn configured_scopes(config: &Config) -> Vec<(String, ConcurrencyScope)> {
    let limits = &config.concurrency_limits.create;
    let all = config.namespaces.create.iter().flat_map(|name| {
        limits.iter().map(move |limit| (name.as_str().to_owned(), limit.scope.clone()))
    });
    all.collect()
}

/// Reports a configured limit that the cluster would refuse if it took changes now. Returns false if it did.
pub(crate) fn check_ahead(
    meta: &MetaHandle,
    config: &Config,
    name: &str,
    scope: &ConcurrencyScope,
) -> bool {
    let snapshot = meta.snapshot();
    let Ok(namespace) = snapshot.namespace(name) else { return true };
    if snapshot.concurrency_limit(namespace.id, scope).is_some() {
        return true;
    }
    let mut namespace = Namespace::clone(&namespace);
    for attribute in &config.search_attributes.create {
        namespace.attributes.entry(attribute.name.clone()).or_insert(attribute.kind as i32);
    }
    let Err(error) = snapshot.check_new_limit(&namespace, scope) else { return true };
    warn!(namespace = name, %error, "a concurrency limit in the configuration is rejected");
    crate::metrics::configuration_refused();
    false
}

/// Creates the configuration's limits that these namespaces lack. While a node does not support them, the attempts go
/// on in the background.
///
/// # Errors
/// If the meta group refuses a limit.
pub(crate) async fn create_declared(
    meta: &MetaHandle,
    config: &Config,
    names: Vec<String>,
) -> Result<()> {
    let mut limits = config.concurrency_limits.create.clone();
    match meta.retry_until_answered(async || create(meta, &names, &limits).await).await {
        Err(Error::Unimplemented(reason)) => {
            info!(
                reason,
                "waiting for the other nodes before creating the configured concurrency limits"
            );
        }
        done => return done,
    }
    let meta = meta.clone();
    tokio::spawn(async move {
        loop {
            // A limit that a user removes during the upgrade must stay removed.
            limits.retain(|limit| is_missing(&meta, &names, &limit.scope));
            tokio::time::sleep(RETRY_DELAY).await;
            match create(&meta, &names, &limits).await {
                Ok(()) => break,
                Err(Error::Unimplemented(_) | Error::Unavailable(_)) => {}
                Err(error) => {
                    warn!(%error, "a concurrency limit in the configuration is rejected");
                    crate::metrics::configuration_refused();
                    break;
                }
            }
        }
    });
    Ok(())
}

/// True if one of these namespaces has no limit with this scope.
fn is_missing(meta: &MetaHandle, namespaces: &[String], scope: &ConcurrencyScope) -> bool {
    let snapshot = meta.snapshot();
    let mut found = namespaces.iter().filter_map(|name| snapshot.namespace(name).ok());
    found.any(|namespace| snapshot.concurrency_limit(namespace.id, scope).is_none())
}

async fn create(meta: &MetaHandle, namespaces: &[String], limits: &[DeclaredLimit]) -> Result<()> {
    // A standby has the limits of its primary.
    if !meta.snapshot().mode().takes_changes() {
        return Ok(());
    }
    let (mut first_error, mut unsupported) = (None, None);
    for name in namespaces {
        let Ok(namespace) = meta.snapshot().namespace(name) else { continue };
        for DeclaredLimit { scope, permits, rates, keeps_newest } in limits {
            if meta.snapshot().concurrency_limit(namespace.id, scope).is_none() {
                let action = ConcurrencyAction::Change(LimitSettings {
                    permits: Some(PermitCount::from(*permits)),
                    rates: Some(rates.clone()).filter(|rates| !rates.is_empty()),
                    keeps_newest: keeps_newest.then_some(true),
                    ..LimitSettings::default()
                });
                let mut change =
                    ConcurrencyChange::new(everspan_clock::now(), scope.clone(), action);
                change.identity = "configuration".into();
                match meta.change_concurrency(namespace.id, change).await {
                    // One wrong limit must not cost the others.
                    Err(error @ (Error::InvalidArgument(_) | Error::FailedPrecondition(_))) => {
                        first_error.get_or_insert(error);
                    }
                    Err(error @ Error::Unimplemented(_)) => unsupported = Some(error),
                    done => done?,
                }
            }
        }
    }
    unsupported.or(first_error).map_or(Ok(()), Err)
}

/// After `everspan recover`, gates and runs may disagree. This has all limits count again. Call it before the shards
/// open, so that their gates grant nothing meanwhile.
pub(crate) async fn recount_after_recovery(meta: &MetaHandle, data: &DataDir) {
    let Some(recovery) = data.pending_recovery() else { return };
    let meta = meta.clone();
    let recount = tokio::spawn(async move {
        let recovered_at = || recovery.has_meta_group.then(everspan_clock::now);
        while let Err(error) = meta.recount_concurrency(recovered_at()).await {
            debug!(%error, "cannot recount the running work of concurrency limits yet");
            tokio::time::sleep(RETRY_DELAY).await;
        }
        info!("recounting the running work of concurrency limits after the recovery");
        if let Err(error) = recovery.remove() {
            info!(%error, "cannot remove the recovery marker; concurrency limits will be recounted at the next start");
        }
    });
    // The attempts go on in the background.
    let _ = tokio::time::timeout(RECOUNT_TIMEOUT, recount).await;
}
