//! Copies one shard's rows, and their changes up to the shard's cut.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use everspan_admin_api::BackupPart;
use everspan_shard::{Changes, Routes, Shards, decompress_row, is_local_row};
use everspan_storage::Batch;
use everspan_types::{Backoff, Error, Result, ShardId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tonic::Status;
use tracing::info;
use uuid::Uuid;

/// A full backup sends a shard's rows in parts, and sends each part once it reaches this many bytes.
const PART_BYTES: usize = 1 << 20;
/// Maximum rate at which a full backup reads from one shard, so that the replica can keep working.
const BYTES_PER_SECOND: f64 = 64e6;
/// Attempts to copy a shard before the backup fails.
const TRIES_MAX: usize = 20;
/// Delay before a failed copy of a shard is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Backoff between polls for changes while a shard has none.
const POLL_DELAYS: Backoff = Backoff::from_millis(10, 2_000);
/// Interval between keepalive requests to a replica while the shard's copier needs no changes from it. They tell the
/// replica that the copy is still running.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a copier waits for new log entries from a replica that has not reached the backup's final log position.
/// After that, it assumes that the replica's log is stalled.
const SILENT_MAX: Duration = Duration::from_secs(20);

/// The current instruction from a full backup to its copiers (the tasks that each copy one shard).
pub(super) enum CopyGoal {
    /// Send all changes from the shard's log as they arrive.
    Follow,
    /// Send no changes: the backup is choosing its cut (the final log position of each shard), and new changes might
    /// lie beyond that.
    Pause,
    /// Send the changes up to the cut (the backup's final log positions) with this number. The map has the last log
    /// entry to send for each shard.
    Cut(u64, BTreeMap<ShardId, u64>),
    Done,
}

/// How far a copy has got in its shard's log.
#[derive(Default)]
struct CopyPosition {
    /// Index of the last log entry that was sent to the backup's client.
    after: u64,
    /// The rows copied so far may reflect log entries up to this index, since the shard changes while it is read.
    paged: u64,
}

impl CopyPosition {
    /// True if the shard's copy already includes log entries beyond `end`, and so cannot stop there.
    fn has_passed(&self, end: u64) -> bool {
        self.after.max(self.paged) > end
    }

    /// Moves this position over the log entries in `changes`, up to `end`. Returns the merged rows of those entries,
    /// and whether `end` was reached.
    fn advance(&mut self, changes: &Changes, end: Option<u64>) -> Result<(Batch, bool)> {
        let last = end.unwrap_or(u64::MAX);
        let mut rows = Batch::default();
        for (index, data) in &changes.entries {
            if *index > last {
                return Ok((rows, true));
            }
            let batch = Batch::decode(data).map_err(|e| Error::internal(e.to_string()))?;
            self.after = *index;
            rows.merge(batch);
        }
        // A reply omits entries without rows, and may stop before the applied one.
        Ok((rows, changes.entries.is_empty() && changes.applied >= last))
    }
}

/// Progress of a shard's copy.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum CopyStep {
    /// The shard's existing rows are being copied.
    Copying,
    /// All of the shard's existing rows are copied. The changes made since then are sent next.
    Copied,
    /// Everything up to the cut (the backup's final log positions) with this number has been sent.
    Cut(u64),
    /// Changes beyond the cut (the backup's final log positions) with this number were already sent, so the shard's
    /// copy cannot end there.
    Missed(u64),
    /// The shard cannot be copied.
    Failed(Error),
}

/// Copies one shard for a full backup.
pub(super) struct Copier {
    pub(super) shard: ShardId,
    pub(super) shards: Shards,
    pub(super) routes: Routes,
    pub(super) parts: mpsc::Sender<Result<BackupPart, Status>>,
    pub(super) goal: watch::Receiver<CopyGoal>,
    pub(super) steps: mpsc::UnboundedSender<(ShardId, CopyStep)>,
    /// Limits how many shards copy rows at the same time.
    pub(super) permits: Arc<Semaphore>,
}

fn client_gone_error() -> Error {
    Error::unavailable("the client of the backup has disconnected")
}

impl Copier {
    /// Copies the shard, and then its changes, until the backup is done. After a failure it starts over with the next
    /// replica.
    pub(super) async fn run(mut self) {
        for tries in 0..TRIES_MAX {
            let Ok(permit) = self.permits.clone().acquire_owned().await else { return };
            // Prefer followers, because leaders have more work.
            let mut nodes = self.routes.replicas(self.shard);
            let leader = self.routes.leader(self.shard);
            nodes.sort_by_key(|node| *node == leader);
            let Some(node) = nodes.get(tries % nodes.len().max(1)) else { continue };
            match self.copy(*node, permit).await {
                Ok(()) => return,
                Err(error) if self.parts.is_closed() => {
                    return self.report_step(CopyStep::Failed(error));
                }
                Err(error) => {
                    info!(shard = %self.shard, node, %error, "copying a shard for a backup failed; trying again");
                    self.report_step(CopyStep::Copying);
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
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
        self.parts.send(Ok(part)).await.map_err(|_| client_gone_error())
    }

    /// Sends rows and deletions, split into parts. Histories are decompressed first, so that a cluster without
    /// compression can restore them.
    async fn send_rows(&mut self, rows: Batch) -> Result<()> {
        let (mut part, mut size) = (Batch::default(), 0);
        let mut rows = rows.ops.into_iter().filter(|(key, _)| !is_local_row(key)).peekable();
        while let Some((key, value)) = rows.next() {
            let value = value.map(|value| decompress_row(&key, &value)).transpose()?;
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

    /// Copies the shard from its replica on `node`. The `permit`, which limits how many shards are read at once, is
    /// released after the last page of rows.
    async fn copy(&mut self, node: u64, permit: OwnedSemaphorePermit) -> Result<()> {
        let (shard, copy, shards) = (self.shard, Uuid::new_v4(), self.shards.clone());
        let (mut permit, mut goal) = (Some(permit), self.goal.clone());
        self.send(BackupPart { begins: true, ..BackupPart::default() }).await?;
        let index = shards.changes(node, shard, copy, None).await?.applied;
        let mut position = CopyPosition { after: index, ..CopyPosition::default() };
        // The next page, the target cut, and whether the copy has reached that.
        let (mut next, mut cut, mut is_found) = (Some(Bytes::new()), None, false);
        let (mut pause, mut replied_at) = (POLL_DELAYS.first, Instant::now());
        loop {
            if let Some(from) = next.take() {
                let page = shards.page(node, shard, index, from).await?;
                position.paged = page.applied;
                let (rows, more) = page.into_rows();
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
                    drop(permit.take());
                }
            }
            let (latest, is_paused) = match &*goal.borrow_and_update() {
                CopyGoal::Follow => (None, false),
                CopyGoal::Pause => (None, true),
                // A copy that began again has made this cut void.
                CopyGoal::Cut(..) if next.is_some() => (None, false),
                CopyGoal::Cut(number, ends) => (ends.get(&shard).map(|end| (*number, *end)), false),
                CopyGoal::Done => break,
            };
            if latest != cut {
                (cut, is_found, pause, replied_at) =
                    (latest, false, POLL_DELAYS.first, Instant::now());
            }
            let missed = cut.filter(|(_, end)| !is_found && position.has_passed(*end));
            if let Some((number, _)) = missed {
                self.report_step(CopyStep::Missed(number));
            }
            if is_found || is_paused || missed.is_some() {
                // The replica matters again only with the next goal.
                tokio::select! {
                    changed = goal.changed() => if changed.is_err() { return Ok(()) },
                    () = tokio::time::sleep(KEEPALIVE_INTERVAL) => {
                        let _ = shards.changes(node, shard, copy, Some(position.after)).await;
                    }
                }
                continue;
            }
            let changes = shards.changes(node, shard, copy, Some(position.after)).await?;
            if goal.has_changed().unwrap_or(false) {
                // These may lie after a cut. The replica keeps them for the next request.
                continue;
            }
            let rows;
            (rows, is_found) = position.advance(&changes, cut.map(|(_, end)| end))?;
            self.send_rows(rows).await?;
            if let Some((number, _)) = cut.filter(|_| is_found) {
                self.report_step(CopyStep::Cut(number));
            } else if !changes.entries.is_empty() {
                (pause, replied_at) = (POLL_DELAYS.first, Instant::now());
            } else if cut.is_some() && replied_at.elapsed() >= SILENT_MAX {
                return Err(Error::unavailable("the replica does not receive new log entries"));
            } else if next.is_none() {
                tokio::select! {
                    changed = goal.changed() => if changed.is_err() { return Ok(()) },
                    () = tokio::time::sleep(pause) => pause = POLL_DELAYS.after(pause),
                }
            }
        }
        // Notify the replica that the copy is done. Otherwise it notices only after a while.
        let _ = shards.changes(node, shard, copy, Some(u64::MAX)).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn shard_copy_stops_at_final_log_index_of_backup() {
        let end = 7;
        let advance = |applied, indices: &[u64]| {
            let entries = indices.iter().map(|index| (*index, Batch::default().encode())).collect();
            let mut position = CopyPosition { after: 4, ..CopyPosition::default() };
            let (_, is_found) = position.advance(&Changes { applied, entries }, Some(end)).unwrap();
            (position.after, is_found)
        };
        assert_eq!(advance(9, &[5, 7, 8]), (7, true));
        assert_eq!(advance(9, &[5]), (5, false), "the reply was full");
        assert_eq!(advance(6, &[]), (4, false), "the replica lags");
        assert_eq!(advance(7, &[]), (4, true), "the last entries have no rows");
        let has_passed = |(after, paged)| CopyPosition { after, paged }.has_passed(end);
        assert_eq!([(7, 7), (8, 4), (4, 8)].map(has_passed), [false, true, true]);
    }
}
