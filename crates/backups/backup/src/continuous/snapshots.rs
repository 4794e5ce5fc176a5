//! Directs the nodes to upload shard snapshots in the background.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use everspan_backup_format::{CopiedSnapshot, Progress};
use everspan_shard::LogReport;
use everspan_types::{Backoff, Error, Result, ShardId};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::Instant,
};
use tracing::warn;
use uuid::Uuid;

use super::{
    context::{Context, SNAPSHOTS_PER_NODE},
    metrics::{self, FailedWork},
    peer_requests::{StoredParts, UploadOrder, UploadWork, Uploaded},
    uploads,
};

/// Delays before retrying a shard's failed snapshot copy.
const RETRY_DELAYS: Backoff = Backoff::from_millis(500, 32_000);
/// After this many consecutive unanswered requests to a node, its upload of a snapshot counts as failed and another
/// node is tried.
const SILENCES_MAX: u32 = 3;
/// Once a node that uploads a snapshot has kept responding for this long, its earlier unanswered requests no longer
/// count as failures.
const SILENCES_RESET_AFTER: Duration = Duration::from_secs(60);

/// The name of a shard snapshot, and the result of uploading it.
pub(super) type EndedCopy = (String, Result<Uploaded>);

struct RunningCopy {
    shard: ShardId,
    node: u64,
    task: AbortHandle,
}

/// A shard's failed snapshot copies since its last successful one.
struct CopyFailures {
    count: u32,
    node: u64,
    retry_at: Instant,
}

/// The running snapshot copies. Dropping this cancels them.
#[derive(Default)]
pub(super) struct SnapshotCopies {
    tasks: JoinSet<EndedCopy>,
    running: BTreeMap<String, RunningCopy>,
    failures: BTreeMap<ShardId, CopyFailures>,
    /// The snapshot uploads that have succeeded since the shards last reported their log positions.
    copied: Vec<(ShardId, String, StoredParts)>,
}

impl SnapshotCopies {
    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn has_copied(&self) -> bool {
        !self.copied.is_empty()
    }

    /// Marks the snapshot uploads that ended before `log_report` as complete in `progress`. Each is recorded with the
    /// leader's log index, the only safe bound on the entries it reflects: a replica may have rows of entries that it
    /// has not applied.
    pub(super) fn finish(&mut self, progress: &mut Progress, log_report: &LogReport) {
        for (shard, name, StoredParts { parts, bytes }) in self.copied.drain(..) {
            match log_report.shards.iter().find(|log| log.shard == shard) {
                Some(log) => {
                    progress.finish_snapshot(
                        &name,
                        CopiedSnapshot { parts, bytes, applied: log.index },
                    );
                }
                None => progress.abandon_snapshot(&name),
            }
        }
    }

    /// Cancels the snapshot uploads that a gap in the backed-up log has made useless, and starts those that are due if
    /// a node has capacity.
    pub(super) fn reconcile(&mut self, context: &Arc<Context>, progress: &mut Progress) {
        self.running.retain(|name, copy| {
            let is_awaited = progress.awaits_snapshot(name);
            if !is_awaited {
                copy.task.abort();
            }
            is_awaited
        });
        let Some((timeline, manifest)) =
            progress.continued_manifest().map(|m| (m.timeline, m.number))
        else {
            return;
        };
        let now = everspan_clock::now();
        for shard in progress.due_snapshots(now, context.options.keep) {
            let Some(node) = self.source(context, shard) else { continue };
            let Some(snapshot) = progress.begin_snapshot(shard, Uuid::new_v4(), now) else {
                continue;
            };
            let (name, context) = (snapshot.name.clone(), context.clone());
            let order =
                UploadOrder { timeline, manifest, work: UploadWork::ShardSnapshot(snapshot) };
            let task = self.tasks.spawn(copy(context, node, order));
            self.running.insert(name, RunningCopy { shard, node, task });
        }
    }

    /// Chooses a replica with spare capacity to copy `shard` from. Followers are preferred, because leaders have more
    /// work.
    fn source(&self, context: &Context, shard: ShardId) -> Option<u64> {
        let (routes, peers) = (&context.placement.routes, &context.placement.peers);
        let failed = self.failures.get(&shard);
        if failed.is_some_and(|failed| Instant::now() < failed.retry_at) {
            return None;
        }
        let copies = |node: u64| self.running.values().filter(|copy| copy.node == node).count();
        let leader = routes.leader(shard);
        let nodes = routes.replicas(shard).into_iter();
        let free = nodes
            .filter(|node| *node == peers.me() || peers.is_reachable(*node))
            .filter(|node| copies(*node) < SNAPSHOTS_PER_NODE);
        match failed {
            // Each replica gets its turn.
            Some(failed) => free.min_by_key(|node| (*node <= failed.node, *node)),
            None => free.min_by_key(|node| (*node == leader, copies(*node))),
        }
    }

    /// Waits until one of the running snapshot uploads ends, and returns its result.
    pub(super) async fn next(&mut self) -> EndedCopy {
        loop {
            match self.tasks.join_next().await {
                Some(Ok(ended)) => return ended,
                Some(Err(_aborted)) => {}
                None => std::future::pending().await,
            }
        }
    }

    /// Records the result of a finished snapshot upload. After a failure, it delays the shard's next attempt.
    pub(super) fn record(&mut self, context: &Context, progress: &mut Progress, ended: EndedCopy) {
        let (name, result) = ended;
        let Some(RunningCopy { shard, node, .. }) = self.running.remove(&name) else { return };
        if let Ok(Uploaded::ShardSnapshot(copied)) = result {
            self.copied.push((shard, name, copied));
            self.failures.remove(&shard);
            if self.failures.is_empty() {
                context.view.lock().snapshot_error = None;
            }
            return;
        }
        let error = result.err().unwrap_or_else(|| Error::internal("unexpected response"));
        progress.abandon_snapshot(&name);
        metrics::count_failure(FailedWork::ShardSnapshot);
        let count = self.failures.get(&shard).map_or(0, |failed| failed.count);
        if self.failures.is_empty() {
            warn!(%shard, node, %error, "copying a snapshot for the backup failed; trying again");
        }
        let retry_at = Instant::now() + RETRY_DELAYS.nth(count);
        self.failures.insert(shard, CopyFailures { count: count + 1, node, retry_at });
        context.view.lock().snapshot_error =
            Some(format!("the snapshot of shard {shard} on node {node}: {error}"));
    }
}

/// Has `node` upload a snapshot, and waits for the result. A few lost requests do not abort a long copy.
async fn copy(context: Arc<Context>, node: u64, order: UploadOrder) -> EndedCopy {
    let mut silences = 0;
    loop {
        let began = Instant::now();
        let answer = uploads::run_on(&context, node, &order).await;
        silences = if began.elapsed() > SILENCES_RESET_AFTER { 1 } else { silences + 1 };
        if answer.is_ok() || silences == SILENCES_MAX {
            return (order.name().to_owned(), answer.and_then(|result| result));
        }
        tokio::time::sleep(RETRY_DELAYS.first).await;
    }
}
