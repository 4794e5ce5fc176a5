//! Creates the namespaces, search attributes and concurrency limits of the configuration.

use everspan_config::{Config, DeclaredLimit};
use everspan_meta::{AttributeTypes, MetaHandle, Snapshot};
use everspan_types::{Result, retention::period};
use tracing::warn;

use crate::{concurrency, time_skipping};

/// Creates what the cluster takes now. The rest follows in the background: after a thaw, a promotion, or the restore of
/// a soft-deleted namespace.
pub(crate) async fn apply(meta: &MetaHandle, config: &Config) -> Result<()> {
    let names: Vec<String> =
        config.namespaces.create.iter().map(|name| name.as_str().to_owned()).collect();
    let waiting = attempt(meta, config, &names).await?;
    warn_of_differences(&meta.snapshot(), config, &names);
    actix_rt::spawn(follow(meta.clone(), config.clone(), names, waiting));
    Ok(())
}

/// The configuration only creates what is missing, so an edit of it changes nothing else.
fn warn_of_differences(snapshot: &Snapshot, config: &Config, names: &[String]) {
    let retention = config.namespaces.retention.get();
    // With the default in the file, the retention is managed by commands. Time skipping replaces it.
    let is_chosen = retention != Config::default().namespaces.retention.get()
        && !everspan_clock::skipping::can_skip();
    for namespace in names.iter().filter_map(|name| snapshot.namespace(name).ok()) {
        let mut differences = Vec::new();
        if is_chosen && namespace.retention != retention {
            differences.push(format!(
                "the retention is {}, not {}",
                period(namespace.retention),
                period(retention)
            ));
        }
        for DeclaredLimit { scope, permits, rates, keeps_newest } in
            &config.concurrency_limits.create
        {
            let Some(limit) = snapshot.concurrency_limit(namespace.id, scope) else { continue };
            if (limit.permits.count(), &limit.rates, limit.keeps_newest)
                != (*permits, rates, *keeps_newest)
            {
                let keep = if limit.keeps_newest { "newest" } else { "all" };
                let (permits, rates) = (limit.permits, &limit.rates);
                differences.push(format!(
                    "the limit on {scope} has permits={permits} rate={rates} keep={keep}"
                ));
            }
        }
        for difference in differences {
            warn!(
                namespace = namespace.name,
                difference,
                "the configuration does not change an existing namespace; use everspan apply"
            );
        }
    }
}

async fn follow(meta: MetaHandle, config: Config, names: Vec<String>, mut waiting: Vec<String>) {
    let mut unreported = concurrency::configured_scopes(&config);
    loop {
        // Subscribe before reading, so that no change is missed.
        let changed = meta.changed();
        if meta.snapshot().mode().takes_changes() {
            let is_due = |name: &String| {
                let snapshot = meta.snapshot();
                let found = snapshot.namespace(name).ok();
                found.is_none_or(|namespace| snapshot.mode_of(namespace.id).rules().advances)
            };
            let due: Vec<String> = waiting.extract_if(.., |name| is_due(name)).collect();
            for name in due.chunks(1) {
                match attempt(&meta, &config, name).await {
                    Ok(left) => waiting.extend(left),
                    Err(error) => {
                        warn!(namespace = name[0], %error, "a namespace in the configuration is rejected");
                        crate::metrics::configuration_refused();
                    }
                }
            }
        } else {
            // The namespaces of a backup replace the cluster's own.
            waiting.clone_from(&names);
            unreported
                .retain(|(name, scope)| concurrency::check_ahead(&meta, &config, name, scope));
        }
        changed.await;
    }
}

/// Returns the namespaces that have to wait.
async fn attempt(meta: &MetaHandle, config: &Config, names: &[String]) -> Result<Vec<String>> {
    // A cluster that takes no changes has the namespaces of its backup. Its role may reach this node late.
    let takes_changes = || meta.snapshot().mode().takes_changes();
    if !takes_changes() {
        return Ok(names.to_vec());
    }
    let created = create(meta, config, names).await;
    if created.is_err() && meta.catch_up().await.is_ok() && !takes_changes() {
        return Ok(names.to_vec());
    }
    created
}

/// Returns the namespaces that are soft-deleted. Existing ones need no leader.
async fn create(meta: &MetaHandle, config: &Config, names: &[String]) -> Result<Vec<String>> {
    let Config { namespaces, search_attributes, .. } = config;
    for name in names {
        let ensure = async || meta.ensure(name.as_str(), namespaces.retention.get()).await;
        meta.retry_until_answered(ensure).await?;
        if everspan_clock::skipping::can_skip() {
            time_skipping::keep_runs(meta, name.as_str()).await?;
        }
    }
    let attributes = search_attributes.create.iter().map(|a| (a.name.clone(), a.kind as i32));
    let attributes: AttributeTypes = attributes.collect();
    let has_all = |name: &str| {
        let namespace = meta.snapshot().namespace(name);
        namespace
            .is_ok_and(|n| attributes.iter().all(|(a, kind)| n.attributes.get(a) == Some(kind)))
    };
    let mut complete = Vec::new();
    for name in names.iter().map(String::as_str) {
        if !attributes.is_empty() && !has_all(name) {
            let add = async || meta.add_attributes(name, &attributes).await;
            // The node's own copy of the state may be too old to show the soft deletion.
            let added = meta.retry_until_answered(add).await;
            if crate::suspensions::skips_declared(&added) {
                continue;
            }
            added?;
        }
        complete.push(name.to_owned());
    }
    concurrency::create_declared(meta, config, complete.clone()).await?;
    Ok(names.iter().filter(|name| !complete.contains(name)).cloned().collect())
}
