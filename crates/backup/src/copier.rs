//! Copies one shard's rows, and their changes up to the shard's cut.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use everspan_admin_api::BackupPart;
use everspan_shard::{Routes, Shards, cut_of, decompressed, is_local_row};
use everspan_storage::Batch;
use everspan_types::{Backoff, Error, Result, ShardId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tonic::Status;
use tracing::info;
use uuid::Uuid;

/// Size of a part in bytes, without its last row.
const PART_BYTES: usize = 1 << 20;
/// Most bytes per second read from one shard, so that its replica can keep working.
const BYTES_PER_SECOND: f64 = 64e6;
/// Attempts to copy a shard before the backup fails.
const TRIES_MAX: usize = 20;
/// Delay before the next attempt.
const AGAIN: Duration = Duration::from_millis(500);
/// Shortest and longest delay before the next request for changes, after one without any.
const POLL_DELAYS: Backoff = Backoff::from_millis(10, 2_000);
/// Interval between requests while no changes are wanted. They show the replica that the copier still exists.
const SIGN: Duration = Duration::from_secs(5);
/// How long a replica may lack new entries before a cut. After that, its log may not be receiving any.
const SILENT_MAX: Duration = Duration::from_secs(20);
/// Cut number that means that the backup is done.
pub(super) const DONE: u64 = u64::MAX;

/// Progress of a shard's copy.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum CopyStep {
    /// The copier is copying rows.
    Copying,
    /// All rows are copied. Changes follow.
    Copied,
    /// Everything up to the cut with this number has been sent.
    Cut(u64),
    /// Changes after the cut with this number have been sent too, so the cut is missed.
    Missed(u64),
    /// The shard cannot be copied.
    Failed(Error),
}

/// Copies one shard.
pub(super) struct Copier {
    pub(super) shard: ShardId,
    pub(super) shards: Shards,
    pub(super) routes: Routes,
    pub(super) parts: mpsc::Sender<Result<BackupPart, Status>>,
    /// Number of the wanted cut; 0 if there is none.
    pub(super) wanted: watch::Receiver<u64>,
    pub(super) steps: mpsc::UnboundedSender<(ShardId, CopyStep)>,
    /// Limits how many shards copy rows at the same time.
    pub(super) turns: Arc<Semaphore>,
}

fn gone() -> Error {
    Error::unavailable("the client of the backup has disconnected")
}

impl Copier {
    /// Copies until the backup is done.
    pub(super) async fn run(mut self) {
        for tries in 0..TRIES_MAX {
            let Ok(turn) = self.turns.clone().acquire_owned().await else { return };
            // Prefer followers, because leaders have more work.
            let mut nodes = self.routes.replicas(self.shard);
            let leader = self.routes.leader(self.shard);
            nodes.sort_by_key(|node| *node == leader);
            let Some(node) = nodes.get(tries % nodes.len().max(1)) else { continue };
            match self.copy(*node, turn).await {
                Ok(()) => return,
                Err(error) if self.parts.is_closed() => {
                    return self.report_step(CopyStep::Failed(error));
                }
                Err(error) => {
                    info!(shard = %self.shard, node, %error, "copying a shard for a backup failed; trying again");
                    self.report_step(CopyStep::Copying);
                }
            }
            tokio::time::sleep(AGAIN).await;
        }
        let what = format!("cannot copy shard {}: see the log of this node", self.shard);
        self.report_step(CopyStep::Failed(Error::unavailable(what)));
    }

    fn report_step(&self, step: CopyStep) {
        // Nobody listens after the backup has failed.
        let _ = self.steps.send((self.shard, step));
    }

    async fn send(&mut self, part: BackupPart) -> Result<()> {
        let part = BackupPart { shard: self.shard.0, ..part };
        self.parts.send(Ok(part)).await.map_err(|_| gone())
    }

    /// Sends rows and deletions in parts. Histories leave uncompressed, so that a cluster of any protocol can restore
    /// them.
    async fn send_rows(&mut self, rows: Batch) -> Result<()> {
        let (mut part, mut size) = (Batch::default(), 0);
        let mut rows = rows.ops.into_iter().filter(|(key, _)| !is_local_row(key)).peekable();
        while let Some((key, value)) = rows.next() {
            let value = value.map(|value| decompressed(&key, &value)).transpose()?;
            size += key.len() + value.as_ref().map_or(0, Bytes::len);
            part.set(key, value);
            if size >= PART_BYTES || rows.peek().is_none() {
                let rows = std::mem::take(&mut part).encode();
                size = 0;
                self.send(BackupPart { rows, ..BackupPart::default() }).await?;
            }
        }
        Ok(())
    }

    /// Copies from the replica on one node. The turn ends with the last row.
    async fn copy(&mut self, node: u64, turn: OwnedSemaphorePermit) -> Result<()> {
        let (shard, copy, shards) = (self.shard, Uuid::new_v4(), self.shards.clone());
        let (mut turn, mut wanted) = (Some(turn), self.wanted.clone());
        self.send(BackupPart { begins: true, ..BackupPart::default() }).await?;
        let index = shards.changes(node, shard, copy, None).await?.applied;
        let (mut after, mut next) = (index, Some(Bytes::new()));
        // The wanted cut, whether it was found, and the last cut that was missed.
        let (mut number, mut is_found, mut passed) = (0, false, 0);
        let (mut pause, mut replied_at) = (POLL_DELAYS.first, Instant::now());
        loop {
            if let Some(from) = next.take() {
                let (rows, more) = shards.page(node, shard, index, from).await?.into_rows();
                let size: usize = rows.iter().map(|(key, value)| key.len() + value.len()).sum();
                let ops = rows.into_iter().map(|(key, value)| (key, Some(value))).collect();
                self.send_rows(Batch { ops }).await?;
                if more.is_none() {
                    self.send(BackupPart { is_copied: true, ..BackupPart::default() }).await?;
                    self.report_step(CopyStep::Copied);
                }
                next = more;
                tokio::time::sleep(Duration::from_secs_f64(size as f64 / BYTES_PER_SECOND)).await;
                if next.is_none() {
                    drop(turn.take());
                }
            }
            let latest = *wanted.borrow_and_update();
            if latest == DONE {
                // Notify the replica that the copy is done. Otherwise it notices only after a while.
                let _ = shards.changes(node, shard, copy, Some(DONE)).await;
                return Ok(());
            }
            if latest != number {
                (number, is_found, pause, replied_at) =
                    (latest, false, POLL_DELAYS.first, Instant::now());
                if number > 0 && passed >= number {
                    self.report_step(CopyStep::Missed(number));
                }
            }
            if is_found {
                // Everything has been sent, so the replica no longer matters, unless another cut is wanted.
                tokio::select! {
                    changed = wanted.changed() => if changed.is_err() { return Ok(()) },
                    () = tokio::time::sleep(SIGN) => {
                        let _ = shards.changes(node, shard, copy, Some(after)).await;
                    }
                }
                continue;
            }
            let changes = shards.changes(node, shard, copy, Some(after)).await?;
            let mut rows = Batch::default();
            for (index, data) in &changes.entries {
                let batch = Batch::decode(data).map_err(|e| Error::internal(e.to_string()))?;
                let cut = cut_of(&batch);
                rows.merge(batch);
                after = *index;
                passed = passed.max(cut.unwrap_or(0));
                is_found = next.is_none() && number > 0 && cut.is_some_and(|cut| cut >= number);
                if is_found {
                    break;
                }
            }
            self.send_rows(rows).await?;
            if is_found {
                self.report_step(CopyStep::Cut(number));
            } else if !changes.entries.is_empty() {
                (pause, replied_at) = (POLL_DELAYS.first, Instant::now());
            } else if number > 0 && passed < number && replied_at.elapsed() >= SILENT_MAX {
                return Err(Error::unavailable("the replica does not receive new log entries"));
            } else if next.is_none() {
                tokio::select! {
                    changed = wanted.changed() => if changed.is_err() { return Ok(()) },
                    () = tokio::time::sleep(pause) => pause = POLL_DELAYS.after(pause),
                }
            }
        }
    }
}
