//! Lists the executions that a fenced cluster changed after the restore point from which the new primary continued.
//!
//! The list comes from the logs, and includes runs that only moved between shards or expired. If a log is too short,
//! the shards are compared with the backup. If that is damaged or has over 250,000 runs, the list misses deletions, and
//! says so.

use std::sync::Arc;

use bytes::Bytes;
use everspan_admin_api::{ListUnshippedRequest, UnshippedPage, status};
use everspan_backup_format::Manifest;
use everspan_meta::{ClusterRole, StoreClaim, StoreName};
use everspan_shard::{ChangedRun, LoggedRuns, RunComparison, RunScan, ShardLogReport, VoidCut};
use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId, Time};
use futures::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use tokio::sync::mpsc;
use tonic::Status;

use super::{
    head::{readable_manifest, succession},
    service::StandbyService,
};
use crate::{
    lost_work::{Loss, lost_work, message_of},
    restore_points::Timeline,
    store_head::list_head,
};

/// Maximum number of executions in one page of results.
const PAGE_MAX: usize = 500;
/// Maximum number of runs in a backup that is compared with the shards. Each takes about 200 bytes of memory.
const COMPARED_MAX: usize = 250_000;

/// The stream in which the list of executions is sent to the client, page by page.
pub type UnshippedStream = BoxStream<'static, Result<UnshippedPage, Status>>;

impl StandbyService {
    /// Streams the executions whose changes the backup lacks, or that this cluster has lost. The listing stops when the
    /// client stops reading.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the cluster is not fenced, or the storage no longer shows which changes the new primary
    /// has.
    pub fn list_unshipped(
        &self,
        request: ListUnshippedRequest,
    ) -> BoxFuture<'_, Result<UnshippedStream>> {
        Box::pin(async move {
            let since = request.since_nanos.map(Time::from_nanos);
            let is_fenced = matches!(self.role(), ClusterRole::Fenced { .. });
            match (request.shard, since) {
                (Some(shard), _) => return self.in_store(Loss::Shard(ShardId(shard))).await,
                (None, Some(time)) if !is_fenced => return self.in_store(Loss::After(time)).await,
                _ => {}
            }
            let last = self.last_shipped(since).await?;
            let log_report =
                self.placement.shards.report_logs(&[]).await.map_err(VoidCut::into_error)?;
            let (pages, taken) = mpsc::channel(1);
            let lister = Lister { service: self.clone(), last, pages };
            tokio::spawn(async move {
                if let Err(error) = lister.run(&log_report.shards).await {
                    let _ = lister.pages.send(Err(status(error))).await;
                }
            });
            Ok(stream::unfold(taken, |mut taken| async { Some((taken.recv().await?, taken)) })
                .boxed())
        })
    }

    async fn in_store(&self, loss: Loss) -> Result<UnshippedStream> {
        let mut first = lost_work(self.store()?.clone(), self.me(), loss).await;
        let all = stream::iter(std::mem::take(&mut first.executions)).chunks(PAGE_MAX);
        let pages = all.map(|executions| UnshippedPage { executions, ..UnshippedPage::default() });
        Ok(stream::iter([first]).chain(pages).map(Ok).boxed())
    }

    /// The last manifest whose changes the new primary inherited from this fenced cluster, or the restore point at
    /// `since` if that is given.
    async fn last_shipped(&self, since: Option<Time>) -> Result<Manifest> {
        let refuse = |what: String| Err(Error::FailedPrecondition(what));
        let role = self.role();
        let ClusterRole::Fenced { writes, by, last_own } = &role else {
            return refuse(format!(
                "this cluster's role is {}: only a fenced cluster has unshipped executions",
                self.placement.meta.snapshot().mode().name()
            ));
        };
        let timeline = Timeline::new(self.store()?.clone());
        let failed =
            |error| Error::unavailable(format!("the backup storage does not respond: {error}"));
        let mut last = readable_manifest(&timeline, *last_own).await.map_err(failed)?;
        if let Some(time) = since {
            let found = timeline.restore_point_at(time).await;
            last =
                Some(found.map_err(|error| Error::FailedPrecondition(error.to_string()))?.manifest);
        } else if *last_own == 0
            && let Some(head) = list_head(&timeline).await.map_err(failed)?
            && head.succeeds(self.me(), writes)
        {
            // The store may have failed when this cluster was fenced.
            let ended = succession(&timeline, &head, writes.epoch).await.map_err(failed)?;
            last = ended
                .previous
                .filter(|_| ended.take_over.is_some_and(|first| first.is_restore_point()));
        }
        match last {
            Some(last) if last.timeline == writes.timeline => Ok(last),
            _ => refuse(format!(
                "the backup storage does not record which of this cluster's changes {by} has: it was not a \
                 standby, its takeover is older than backup.keep, or this cluster was recovered. Set --since to \
                 the time that its promotion printed. All executions here are still readable"
            )),
        }
    }
}

/// The result of reading the entries of a shard's log that follow the manifest from `last_shipped` (by default, the
/// last one that the new primary inherited).
#[derive(Clone, Copy, PartialEq, Eq)]
enum LogReading {
    Complete,
    /// No replica has the log entries that follow the manifest.
    Missing,
    /// The shard's log never had the entry that the manifest names.
    Diverged,
}

struct Lister {
    service: StandbyService,
    last: Manifest,
    pages: mpsc::Sender<Result<UnshippedPage, Status>>,
}

impl Lister {
    async fn run(&self, shards: &[ShardLogReport]) -> Result<()> {
        let moment = self.last.taken_at.to_proto().to_string();
        self.send(UnshippedPage { moment, ..UnshippedPage::default() }).await?;
        let meta = self.service.placement.meta.snapshot().clone();
        let is_recovered = meta.claim(&StoreName::Backup).is_some_and(StoreClaim::is_recovered);
        let (mut logged, mut unread) = (LoggedRuns::new(self.last.taken_at), Vec::new());
        let mut may_lack_work = is_recovered;
        for shard in shards {
            match self.read_log(shard, &mut logged).await? {
                LogReading::Complete => logged.end_shard(),
                reading => {
                    may_lack_work |= reading == LogReading::Diverged;
                    logged.abandon_shard();
                    unread.push((shard, reading));
                }
            }
        }
        // A comparison would show what this cluster has lost as its own changes.
        if !unread.is_empty()
            && !may_lack_work
            && let Some(shipped) = self.shipped_runs().await
        {
            return self.compare(shipped, shards).await;
        }
        let mut scanned = Vec::new();
        for (shard, reading) in unread {
            // Such a shard only lacks changes, unless it has served after an earlier recovery.
            let is_behind = is_recovered && reading == LogReading::Diverged;
            if self.scan(shard).await? > 0 || !is_behind {
                scanned.push(shard.shard.to_string());
            }
        }
        let (runs, unnamed) = logged.finish();
        self.send_runs(&runs).await?;
        let mut omissions = Vec::new();
        if !scanned.is_empty() {
            omissions.push(format!(
                "no log goes back to that time for shards {}. Their executions are listed by the times of their \
                 events, so the list lacks deleted ones, and changes without an event",
                scanned.join(", ")
            ));
        }
        if unnamed > 0 {
            omissions
                .push(format!("the logs do not record the IDs of {unnamed} deleted executions"));
        }
        self.send(UnshippedPage { omissions, ..UnshippedPage::default() }).await
    }

    /// Reads the entries of a shard's log that follow the manifest from `last_shipped`, and records the runs that they
    /// change in `logged`.
    async fn read_log(&self, led: &ShardLogReport, logged: &mut LoggedRuns) -> Result<LogReading> {
        let placement = &self.service.placement;
        let at = self.last.shards.iter().find(|at| at.shard == led.shard);
        let (mut after, mut fingerprint) = at.map_or((0, 0), |at| (at.index, at.fingerprint));
        if self.last.writer.cluster_id != self.service.me() {
            return Ok(LogReading::Missing);
        }
        if led.index < after {
            return Ok(LogReading::Diverged);
        }
        let others =
            placement.routes.replicas(led.shard).into_iter().filter(|node| *node != led.leader);
        let nodes: Vec<u64> = [led.leader].into_iter().chain(others).collect();
        for node in nodes {
            while after < led.index {
                let read = placement.shards.read_rows_on(node, led.shard, after, led.index).await;
                let Ok(Ok(piece)) = read else { break };
                if ![0, piece.after_fingerprint].contains(&fingerprint)
                    && piece.after_fingerprint != 0
                {
                    return Ok(LogReading::Diverged);
                }
                let rows =
                    Batch::decode(&piece.rows).map_err(|e| Error::internal(e.to_string()))?;
                logged.record(&rows)?;
                (after, fingerprint) = (piece.last, 0);
            }
        }
        Ok(if after >= led.index { LogReading::Complete } else { LogReading::Missing })
    }

    /// Loads from the backup the runs as of the manifest from `last_shipped`. `None` if the storage fails, or there are
    /// too many runs.
    async fn shipped_runs(&self) -> Option<RunComparison> {
        let timeline = Timeline::new(self.service.store().ok()?.clone());
        let plan = timeline.plan(self.last.clone(), None).await.ok()?;
        let (mut parts, mut shipped) = (timeline.rows(Arc::new(plan)), RunComparison::default());
        while let Some(part) = parts.next().await.transpose().ok()? {
            if shipped.record(part.shard, &part.batch).ok()? > COMPARED_MAX
                || self.pages.is_closed()
            {
                return None;
            }
        }
        Some(shipped)
    }

    async fn compare(&self, mut shipped: RunComparison, shards: &[ShardLogReport]) -> Result<()> {
        for led in shards {
            let mut next_key = Some(Bytes::from_static(RunComparison::ROWS));
            while let Some(from) = next_key {
                let page =
                    self.service.placement.shards.page(led.leader, led.shard, 0, from).await?;
                let (rows, next) = page.into_rows();
                self.send_runs(&shipped.compare(&rows)?).await?;
                next_key = next.filter(|key| key.starts_with(RunComparison::ROWS));
            }
        }
        self.send_runs(&shipped.finish()).await
    }

    /// Scans a shard, and sends the client the runs that have events after the manifest from `last_shipped`. Returns
    /// the number of those runs.
    async fn scan(&self, led: &ShardLogReport) -> Result<usize> {
        let (mut scan, mut count) = (RunScan::new(self.last.taken_at), 0);
        while let Some(from) = scan.next_key() {
            let page = self.service.placement.shards.page(led.leader, led.shard, 0, from).await?;
            let (rows, next) = page.into_rows();
            let runs = scan.read(&rows, next)?;
            count += runs.len();
            self.send_runs(&runs).await?;
            if self.pages.is_closed() {
                break;
            }
        }
        Ok(count)
    }

    async fn send_runs(&self, runs: &[ChangedRun]) -> Result<()> {
        for runs in runs.chunks(PAGE_MAX) {
            let known = self.service.placement.meta.snapshot().clone();
            let executions = runs.iter().map(|run| message_of(&known, run)).collect();
            self.send(UnshippedPage { executions, ..UnshippedPage::default() }).await?;
        }
        Ok(())
    }

    async fn send(&self, page: UnshippedPage) -> Result<()> {
        let sent = self.pages.send(Ok(page)).await;
        sent.map_err(|_| Error::unavailable("the client has disconnected"))
    }
}
