//! Completes the restores of soft-deleted namespaces.
//!
//! Each shard resumes its executions by itself, soon after its node sees the restore. So this job changes no execution.
//! It waits until the shards have had time for that, and until each of them has a leader that counts its executions.

use std::{sync::Arc, time::Duration};

use everspan_clock::now;
use everspan_meta::{LeaderRounds, MetaHandle, NamespaceRestore, Snapshot};
use everspan_shard::{RESUME_INTERVAL, Shards};
use everspan_types::{NamespaceId, Result};
use everspan_visibility::{Query, count_response};
use tokio::time::sleep;
use tracing::info;

/// Interval of the checks for a new leader of the meta group, which may come without a change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Completes the restores of namespaces.
#[derive(Debug)]
pub(crate) struct RestoreRunner {
    pub(crate) meta: MetaHandle,
    pub(crate) shards: Shards,
}

impl RestoreRunner {
    /// Runs while the server lives. Works only while this node leads the meta group.
    pub(crate) async fn run(self) {
        let mut rounds = LeaderRounds::new(&self.meta, POLL_INTERVAL)
            .on_changes()
            .only_if(|snapshot| !Self::running_restores(snapshot).is_empty());
        loop {
            rounds.skip_pause();
            rounds.wait().await;
            let running = Self::running_restores(&self.meta.snapshot());
            sleep(RESUME_INTERVAL).await;
            for (namespace, restore) in running {
                if let Err(error) = self.complete(namespace, restore).await {
                    info!(%namespace, %error, "the restore of a namespace cannot be completed now");
                }
            }
        }
    }

    fn running_restores(snapshot: &Snapshot) -> Vec<(NamespaceId, NamespaceRestore)> {
        let all =
            snapshot.soft_deletions.iter().filter_map(|(id, known)| Some((*id, known.restore?)));
        all.filter(|(_, restore)| restore.close_time.is_none()).collect()
    }

    async fn complete(&self, namespace: NamespaceId, restore: NamespaceRestore) -> Result<()> {
        let counts = self.shards.count(namespace, Arc::new(Query::everything())).await?;
        let executions = count_response(counts).count.unsigned_abs();
        self.meta.complete_restore(namespace, restore.id, now(), executions).await?;
        info!(%namespace, executions, "a namespace was restored");
        Ok(())
    }
}
