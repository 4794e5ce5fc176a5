//! The node's side of a backup. It starts a copier for each shard, cuts all shards, and sends the backup's
//! description.
//!
//! A full backup reads up to 64 MB/s per shard, preferably from followers. It waits for splits and merges, and copies a
//! shard again if over 64 MB change meanwhile. Leaders hold those changes in memory, possibly above the budget. The
//! final cut delays responses by at most a second.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_admin_api::{BackupInfo, BackupPart};
use everspan_clock::now;
use everspan_meta::Snapshot;
use everspan_placement::Placement;
use everspan_shard::VoidCut;
use everspan_types::{Error, Result, ShardId, Time};
use futures::stream::{self, BoxStream, StreamExt};
use tokio::{
    sync::{Semaphore, mpsc, watch},
    task::JoinSet,
    time::Instant,
};
use tonic::Status;
use tracing::{info, warn};
use uuid::Uuid;

use crate::{
    copier::{Copier, CopyGoal, CopyStep},
    cutter::{Cutter, last_shard},
};

/// Number of parts of a full backup that may be queued for sending to the client.
const PARTS_MAX: usize = 4;
/// Number of shards that a full backup reads at the same time, each with a page of rows in memory. The others do not
/// start their copy until then, because a replica retains changes for a copy only while they are being requested.
const COPIED_MAX: usize = 4;
/// How long a backup waits for a shard split or merge that makes no progress.
const MOVES_MAX: Duration = Duration::from_secs(30 * 60);
/// Interval at which a full backup checks whether a shard split or merge has finished.
const SLOT_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of failed attempts to get a consistent log position in every shard, after which a full backup gives up.
/// Attempts fail when nodes go away, or shards split or merge.
const CUTS_MAX: usize = 20;
/// How long a backup waits while a shard or the metadata Raft group has no leader.
const UNLED_MAX: Duration = Duration::from_secs(5 * 60);
/// How long a finished full backup waits while it tells the replicas that their copies are done.
const END_MAX: Duration = Duration::from_secs(1);

/// The stream in which a full backup is sent to the client, part by part.
pub type PartStream = BoxStream<'static, Result<BackupPart, Status>>;

/// Starts a full backup, and returns the stream of its parts. The backup is canceled if the client stops reading.
pub fn begin(placement: Placement, name: String) -> PartStream {
    let (parts, taken) = mpsc::channel(PARTS_MAX);
    tokio::spawn(async move {
        // An automatic split would make the backup wait, and repeat its cut.
        let _announced = placement.shards.announce_backup();
        let (goal, _) = watch::channel(CopyGoal::Follow);
        let (steps, received) = mpsc::unbounded_channel();
        let backup = Backup {
            placement,
            name,
            parts: parts.clone(),
            goal,
            steps,
            received,
            copiers: JoinSet::new(),
            permits: Arc::new(Semaphore::new(COPIED_MAX)),
            shards: BTreeMap::new(),
            is_over: false,
        };
        if let Err(error) = backup.run().await {
            warn!(%error, "a backup failed");
            let _ = parts.send(Err(everspan_admin_api::status(error))).await;
        }
    });
    stream::unfold(taken, |mut taken| async { Some((taken.recv().await?, taken)) }).boxed()
}

struct Backup {
    placement: Placement,
    /// Name of the cluster.
    name: String,
    parts: mpsc::Sender<Result<BackupPart, Status>>,
    goal: watch::Sender<CopyGoal>,
    steps: mpsc::UnboundedSender<(ShardId, CopyStep)>,
    received: mpsc::UnboundedReceiver<(ShardId, CopyStep)>,
    copiers: JoinSet<()>,
    permits: Arc<Semaphore>,
    shards: BTreeMap<ShardId, CopyStep>,
    /// True once the backup cannot succeed any more.
    is_over: bool,
}

impl Backup {
    async fn run(mut self) -> Result<()> {
        let began = Instant::now();
        info!("a backup started");
        let (mut cuts, mut unled_since) = (0, None);
        let (rows, taken_at) = loop {
            self.await_slots().await?;
            self.copy_all();
            while self.shards.values().any(|step| *step == CopyStep::Copying) {
                self.receive_step().await?;
            }
            let final_cut = self.final_cut().await;
            if !matches!(final_cut, Ok(Some(_))) {
                // Withdraw this cut. Copiers that reached it continue, and the next cut has another number.
                self.goal.send_replace(CopyGoal::Follow);
            }
            match final_cut {
                Ok(Some(final_cut)) => break final_cut,
                // Each copier limits its own attempts.
                Ok(None) if self.shards.values().any(|step| *step == CopyStep::Copying) => {
                    unled_since = None
                }
                Ok(None) => (cuts, unled_since) = (cuts + 1, None),
                // A shard or the meta group may have no leader for a while. That is no reason to repeat hours
                // of copying.
                Err(error @ (Error::Unavailable(_) | Error::ResourceExhausted { .. }))
                    if !self.is_over
                        && unled_since.get_or_insert_with(Instant::now).elapsed() < UNLED_MAX =>
                {
                    info!(%error, "cannot get a consistent state of all shards for a backup; trying again");
                    tokio::time::sleep(SLOT_CHECK_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
            if cuts == CUTS_MAX {
                return Err(Error::unavailable(
                    "cluster membership or the shard layout keeps changing; run the backup again later",
                ));
            }
            info!("retrying to get a consistent state of all shards for a backup");
        };
        self.send(BackupPart { begins: true, rows, ..BackupPart::default() }).await?;
        let count = u32::try_from(self.shards.len()).unwrap_or(u32::MAX);
        let info = BackupInfo {
            id: Uuid::new_v4().to_string(),
            cluster: std::mem::take(&mut self.name),
            cluster_id: self.snapshot().cluster_id.to_string(),
            founded_shards: self.placement.founded,
            shards: count,
            taken_at: taken_at.to_proto().to_string(),
            version: env!("CARGO_PKG_VERSION").into(),
            protocol: self.placement.peers.protocol().into(),
        };
        info!(backup = info.id, shards = count, took = ?began.elapsed(), "a backup is complete");
        self.send(BackupPart { info: Some(info), ..BackupPart::default() }).await?;
        self.goal.send_replace(CopyGoal::Done);
        let end = async { while self.copiers.join_next().await.is_some() {} };
        // A replica that misses this drops the copy by itself.
        let _ = tokio::time::timeout(END_MAX, end).await;
        Ok(())
    }

    /// Ends the copies of all shards at one consistent point, and returns the cluster's metadata and the time of that
    /// point. Returns `None` if the attempt failed.
    async fn final_cut(&mut self) -> Result<Option<(Bytes, Time)>> {
        let (mut cutter, number) = (Cutter::default(), self.placement.meta.cut().await?);
        let (start, taken_at) = (cutter.begin(&self.placement).await?, now());
        if !start.snapshot.moves.is_empty() || !self.cut(number).await? {
            return Ok(None);
        }
        // Read the current state, not the last one that this node received.
        self.placement.meta.cut().await?;
        let rows = cutter.finish(&self.placement, start, self.shards.len()).await?;
        Ok(rows.map(|rows| (rows, taken_at)))
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        self.placement.meta.snapshot().clone()
    }

    async fn send(&self, part: BackupPart) -> Result<()> {
        let sent = self.parts.send(Ok(part)).await;
        sent.map_err(|_| Error::unavailable("the client of the backup has disconnected"))
    }

    /// Waits until no shard split or merge is moving workflows between shards.
    async fn await_slots(&self) -> Result<()> {
        let version = || self.snapshot().slots.as_ref().map(|slots| slots.version);
        let (mut seen, mut until) = (version(), Instant::now() + MOVES_MAX);
        while !self.snapshot().moves.is_empty() {
            if std::mem::replace(&mut seen, version()) != seen {
                until = Instant::now() + MOVES_MAX;
            }
            if self.parts.is_closed() || Instant::now() >= until {
                return Err(Error::unavailable("a shard split or merge is still in progress"));
            }
            tokio::time::sleep(SLOT_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// Starts a copy task for each shard that does not have one yet.
    fn copy_all(&mut self) {
        let last = last_shard(&self.placement, &self.snapshot());
        for shard in (1..=last).map(ShardId) {
            if self.shards.contains_key(&shard) {
                continue;
            }
            self.shards.insert(shard, CopyStep::Copying);
            let copier = Copier {
                shard,
                shards: self.placement.shards.clone(),
                routes: self.placement.routes.clone(),
                parts: self.parts.clone(),
                goal: self.goal.subscribe(),
                steps: self.steps.clone(),
                permits: self.permits.clone(),
            };
            self.copiers.spawn(copier.run());
        }
    }

    /// Waits for the next progress report from any copier, and records it.
    async fn receive_step(&mut self) -> Result<()> {
        let received = tokio::select! {
            received = self.received.recv() => received,
            () = self.parts.closed() => {
                self.is_over = true;
                return Err(Error::unavailable("the client of the backup has disconnected"));
            }
        };
        match received {
            Some((_, CopyStep::Failed(error))) => {
                self.is_over = true;
                Err(error)
            }
            Some((shard, step)) => {
                self.shards.insert(shard, step);
                Ok(())
            }
            None => Err(Error::internal("the tasks that copy shards for the backup have stopped")),
        }
    }

    /// Chooses a consistent log position in every shard, and waits until each shard's copy has reached it. Returns
    /// false if a copy has already passed its position, or must start over.
    async fn cut(&mut self, number: u64) -> Result<bool> {
        let shards = &self.placement.shards;
        self.goal.send_replace(CopyGoal::Pause);
        let cut = async { shards.take_cut(&shards.report_logs(&[]).await?).await }.await;
        let cut = cut.map_err(VoidCut::into_error)?;
        let ends: BTreeMap<_, _> = cut.iter().map(|at| (at.shard, at.index)).collect();
        if !ends.keys().eq(self.shards.keys()) {
            return Ok(false);
        }
        self.goal.send_replace(CopyGoal::Cut(number, ends));
        loop {
            let is_void =
                |step: &CopyStep| *step == CopyStep::Copying || *step == CopyStep::Missed(number);
            if self.shards.values().any(is_void) {
                return Ok(false);
            }
            if self.shards.values().all(|step| *step == CopyStep::Cut(number)) {
                return Ok(true);
            }
            self.receive_step().await?;
        }
    }
}
