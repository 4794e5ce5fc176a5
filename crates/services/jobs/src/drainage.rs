//! Tracks whether old worker versions still have open runs that are pinned to them, so that operators know which
//! workers they can stop. The metadata leader counts these runs periodically.

use std::time::Duration;

use everspan_clock::now;
use everspan_meta::{DeploymentName, DeploymentOrder, LeaderRounds, MetaHandle};
use everspan_proto::workflowservice::CountWorkflowExecutionsRequest;
use everspan_rpcs::{Rpcs, Sender};
use everspan_types::{Version, filter::quote};
use tonic::Status;
use tracing::{debug, info};

/// Timeout for counting the runs of a version.
const COUNT_MAX: Duration = Duration::from_secs(60);

/// The drainage check.
#[derive(Debug)]
pub(crate) struct Drainage<R> {
    pub(crate) rpcs: R,
    pub(crate) meta: MetaHandle,
    /// Interval between two checks. A version drains for at least this long, because a run is only pinned once its
    /// first workflow task is completed.
    pub(crate) interval: Duration,
}

impl<R: Rpcs> Drainage<R> {
    /// Runs the checks for as long as the server lives, while this node leads the meta group.
    pub(crate) async fn run(self) {
        let mut rounds = LeaderRounds::new(&self.meta, self.interval);
        loop {
            rounds.wait().await;
            let snapshot = self.meta.snapshot().clone();
            let mut due = Vec::new();
            for (name, deployment) in &snapshot.deployments {
                let namespace = snapshot.by_id.get(&name.namespace);
                let Some(namespace) = namespace.filter(|n| n.check(false).is_ok()) else {
                    continue;
                };
                for (build_id, version) in &deployment.versions {
                    let is_active =
                        version.current_since.is_some() || version.ramping_since.is_some();
                    let is_new = version
                        .drainage
                        .is_some_and(|drainage| now().since(drainage.changed) < self.interval);
                    if is_active || is_new || version.queues.is_empty() {
                        continue;
                    }
                    let was_drained = version.drainage.map(|drainage| drainage.is_drained);
                    due.push((namespace.name.as_str(), name, build_id.as_str(), was_drained));
                }
            }
            // Operators wait for the versions that drain. Drained ones pile up, and rarely change.
            due.sort_by_key(|(.., was_drained)| *was_drained != Some(false));
            for (namespace, name, build_id, was_drained) in due {
                if let Err(error) = self.reconcile(namespace, name, build_id, was_drained).await {
                    debug!(
                        deployment = name.name,
                        build_id,
                        error,
                        "the version's drainage status will be checked again later"
                    );
                }
            }
        }
    }

    async fn reconcile(
        &self,
        namespace: &str,
        name: &DeploymentName,
        build_id: &str,
        was_drained: Option<bool>,
    ) -> Result<(), String> {
        let version = Version { deployment: name.name.clone(), build_id: build_id.to_owned() };
        let pinned = self.count_pinned_runs(namespace, &version).await;
        let is_drained = pinned.map_err(|error| error.message().to_owned())? == 0;
        // Skip the write if the version stays drained, or was never used.
        if is_drained && was_drained != Some(false) {
            return Ok(());
        }
        let order = DeploymentOrder::Drainage(build_id.to_owned(), is_drained);
        let stored = self.meta.deploy(now(), name.clone(), order).await;
        stored.map_err(|error| error.to_string())?;
        if was_drained != Some(is_drained) {
            info!(%version, is_drained, "open runs that are pinned to a version were counted");
        }
        Ok(())
    }

    /// Counts the open runs that are pinned to a version.
    async fn count_pinned_runs(&self, namespace: &str, version: &Version) -> Result<i64, Status> {
        let query = format!(
            "TemporalWorkerDeploymentVersion = {} AND TemporalWorkflowVersioningBehavior = 'Pinned' \
             AND ExecutionStatus IN ('Running', 'Paused')",
            quote(&version.to_string())
        );
        let count = CountWorkflowExecutionsRequest { namespace: namespace.to_owned(), query };
        self.rpcs.call(&count, &Sender::server(COUNT_MAX)).await.map(|counted| counted.count)
    }
}
