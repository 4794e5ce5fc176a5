//! Deletes the contents of deleted namespaces in the background, on all shards.
//!
//! The metadata Raft group records deleted namespaces, and its leader does the work. It uses ordinary calls: it lists a
//! page of the namespace's runs, and deletes each of them. So it loses nothing if a node fails or slots move. Once the
//! list is empty, it removes the namespace, its statistics and its task queue configuration. The cluster remembers the
//! namespace's ID for a day, because late runs may still arrive: a child from another shard, or a start through a node
//! that lagged.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use everspan_clock::now;
use everspan_meta::{LeaderRounds, MetaHandle, Namespace};
use everspan_proto::{common::WorkflowExecution, workflowservice as api};
use everspan_shard::{
    Shards,
    call::{Request, ShardCall},
};
use everspan_types::{Error, NamespaceId, Result};
use everspan_visibility::{Query, Record};
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

/// Interval between checks for deleted namespaces.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Page size for listing runs.
const PAGE: usize = 256;
/// Number of runs that are deleted concurrently.
const AT_ONCE: usize = 16;
/// Pause after each chunk, as a multiple of the time that it took. It leaves capacity for other work.
const REST: u32 = 1;
/// Timeout for deleting one run.
const DELETE_MAX: Duration = Duration::from_secs(10);
/// Interval at which removed namespaces are checked for late runs.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Time for which removed namespaces are checked.
const RECHECK_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// Deletes the contents of deleted namespaces. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct NamespaceCleaner {
    pub(crate) meta: MetaHandle,
    pub(crate) shards: Shards,
}

impl NamespaceCleaner {
    /// Runs while the server lives. Works only while this node leads the meta group.
    pub(crate) async fn run(self) {
        let mut rechecked_at = Instant::now();
        // Empty namespaces whose delete delay has not ended yet.
        let mut empty: BTreeMap<NamespaceId, Instant> = BTreeMap::new();
        let mut rounds = LeaderRounds::new(&self.meta, POLL_INTERVAL).on_changes();
        loop {
            rounds.wait().await;
            let snapshot = self.meta.snapshot().clone();
            empty.retain(|_, since| since.elapsed() < RECHECK_INTERVAL);
            for namespace in
                snapshot.by_id.values().filter(|n| !snapshot.mode_of(n.id).rules().exists)
            {
                let is_over = namespace.kept_until.is_none_or(|until| until <= now());
                if empty.contains_key(&namespace.id) && !is_over {
                    continue;
                }
                match self.empty(namespace, is_over).await {
                    Ok(true) => drop(empty.insert(namespace.id, Instant::now())),
                    Ok(false) => {}
                    // The next round continues, on whichever node leads the meta group.
                    Err(error) => {
                        info!(namespace = namespace.name, %error, "the contents of a deleted namespace cannot be deleted now");
                    }
                }
            }
            if rechecked_at.elapsed() >= RECHECK_INTERVAL {
                rechecked_at = Instant::now();
                if let Err(error) = self.sweep_removed().await {
                    debug!(%error, "removed namespaces cannot be checked now");
                }
            }
        }
    }

    /// Deletes a namespace's runs. If there were none and its delete delay has ended, removes the namespace. Returns
    /// true if there were none.
    async fn empty(&self, namespace: &Namespace, is_over: bool) -> Result<bool> {
        let deleted = self.delete_runs(namespace.id).await?;
        if deleted > 0 {
            info!(
                namespace = namespace.name,
                runs = deleted,
                "runs of a deleted namespace were deleted"
            );
            // The next round checks for runs that arrived in the meantime.
            return Ok(false);
        }
        self.shards.delete_statistics(namespace.id).await?;
        if is_over {
            self.meta.purge(namespace.id, now()).await?;
            info!(namespace = namespace.name, "a deleted namespace was removed completely");
        }
        Ok(true)
    }

    /// Deletes late runs of removed namespaces. Forgets namespaces that were removed long ago.
    async fn sweep_removed(&self) -> Result<()> {
        let purged = self.meta.snapshot().purged.clone();
        let now = now();
        let mut old = Vec::new();
        for (id, since) in &purged {
            let late = self.delete_runs(*id).await?;
            self.shards.delete_statistics(*id).await?;
            if late > 0 {
                info!(namespace = %id, runs = late, "runs that started late in a deleted namespace were deleted");
            } else if now.since(*since) >= RECHECK_PERIOD {
                old.push(*id);
            }
        }
        if old.is_empty() {
            return Ok(());
        }
        self.meta.forget_purged(old).await
    }

    /// Deletes the current runs of a namespace, and returns their number. Skips runs that cannot be deleted now.
    async fn delete_runs(&self, namespace: NamespaceId) -> Result<usize> {
        let query = Arc::new(Query::everything());
        let (mut after, mut count) = (None, 0);
        loop {
            let page = self.shards.list(namespace, query.clone(), after, PAGE).await?;
            for crowd in page.records.chunks(AT_ONCE) {
                if !self.meta.leads_primary() {
                    return Err(Error::unavailable(
                        "this node no longer runs the cluster's background jobs",
                    ));
                }
                let begun = Instant::now();
                let deleted = crowd.iter().map(|run| self.delete(run));
                for outcome in futures::future::join_all(deleted).await {
                    if let Err(error) = outcome {
                        // The next round finds it again.
                        info!(%namespace, %error, "a run cannot be deleted now");
                    }
                }
                count += crowd.len();
                sleep(begun.elapsed() * REST).await;
            }
            after = page.next;
            if after.is_none() {
                return Ok(count);
            }
        }
    }

    async fn delete(&self, run: &Record) -> Result<()> {
        let execution = WorkflowExecution {
            workflow_id: run.workflow_id.clone(),
            run_id: run.run_id.to_string(),
        };
        let call = api::DeleteWorkflowExecutionRequest {
            workflow_execution: Some(execution),
            ..Default::default()
        };
        let request = Request::new(
            run.namespace,
            run.workflow_id.clone(),
            call.into_call(),
            now() + DELETE_MAX,
        );
        match self.shards.call(request).await {
            Ok(_) | Err(Error::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
