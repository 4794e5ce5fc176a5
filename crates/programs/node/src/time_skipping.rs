//! Prepares a node for time skipping.

use std::time::Duration;

use everspan_meta::{MetaHandle, UpdateOptions};
use everspan_proto::{namespace::NamespaceConfig, workflowservice::UpdateNamespaceRequest};
use everspan_types::Result;

/// Retention of the initial namespaces. Tests look at closed runs after years of skipped time.
const RETENTION: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// Sets a namespace's retention to more time than any test skips.
///
/// # Errors
/// If the cluster's own state cannot be changed.
pub(crate) async fn keep_runs(meta: &MetaHandle, namespace: &str) -> Result<()> {
    let seconds = i64::try_from(RETENTION.as_secs()).unwrap_or(i64::MAX);
    let config = NamespaceConfig {
        workflow_execution_retention_ttl: Some(prost_types::Duration { seconds, nanos: 0 }),
        ..NamespaceConfig::default()
    };
    let request = UpdateNamespaceRequest {
        namespace: namespace.to_owned(),
        config: Some(config),
        ..UpdateNamespaceRequest::default()
    };
    meta.update(&request, None, UpdateOptions::default()).await.map(drop)
}
