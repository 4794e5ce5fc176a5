//! Keeps a node without authentication from serving in a cluster that requires it.

use std::{convert::Infallible, future, time::Duration};

use everspan_config::Config;
use everspan_meta::{AuthenticationReport, MetaHandle};

/// Delay after a failed report, and between two checks of the cluster's protocol.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const REFUSAL: &str = "this cluster requires authentication, but this node has none. Restore its sections [auth] and \
    [tls]. To turn authentication off, first run `everspan cluster allow-anonymous` as an administrator";

/// Fails if the node must not begin to serve.
pub(crate) async fn check(config: &Config, meta: &MetaHandle) -> Result<(), String> {
    if config.has_authentication() {
        return Ok(());
    }
    // The stored metadata may be outdated either way. A node that never reported cannot have missed the requirement's
    // beginning, unless it was lost, and then `watch` ends it.
    let node = config.cluster.node_id;
    let withdraw = async || {
        meta.catch_up().await?;
        if meta.snapshot().has_reported_authentication(node) {
            let report = AuthenticationReport { node, is_withdrawn: true, ..Default::default() };
            meta.report_authentication(report).await?;
        }
        Ok(())
    };
    if meta.snapshot().requires_authentication()
        || meta.snapshot().has_reported_authentication(node)
    {
        meta.retry_until_answered(withdraw).await.map_err(|error| error.to_string())?;
    }
    if meta.snapshot().requires_authentication() { Err(REFUSAL.into()) } else { Ok(()) }
}

/// Completes with the reason when a serving node learns that it must stop. If `reports`, a node with authentication tells
/// its cluster so.
pub(crate) async fn watch(config: &Config, meta: &MetaHandle, reports: bool) -> String {
    if config.has_authentication() {
        match report(config, meta, reports).await {}
    }
    loop {
        let changed = meta.changed();
        if meta.snapshot().requires_authentication() {
            return REFUSAL.into();
        }
        changed.await;
    }
}

/// Reports until authentication is required, and no longer: an operator who ends that needs time to change the nodes.
async fn report(config: &Config, meta: &MetaHandle, reports: bool) -> Infallible {
    let cluster = &config.cluster;
    let report = AuthenticationReport {
        node: cluster.node_id,
        initial_members: cluster.node_ids(),
        is_withdrawn: false,
    };
    while reports && !meta.snapshot().requires_authentication() {
        let changed = meta.changed();
        if meta.records_authentication() && meta.snapshot().needs_report(&report) {
            if meta.report_authentication(report.clone()).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        } else if meta.records_authentication() {
            changed.await;
        } else {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    future::pending().await
}
