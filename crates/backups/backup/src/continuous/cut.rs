//! Takes a cut (a consistent log position in every shard), together with the metadata Raft group's rows.

use std::time::Duration;

use bytes::Bytes;
use everspan_backup_format::{LogPosition, Manifest, ShardPosition};
use everspan_shard::{CutPosition, LogReport, ShardLogReport, VoidCut};
use everspan_types::{Error, Result, Time};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;

use super::{context::Context, metrics, peer_requests::BackupPeerRequest};
use crate::cutter::Cutter;

/// Timeout for asking a voter of the metadata Raft group which leader it follows.
const VOTER_MAX: Duration = Duration::from_secs(2);

/// A consistent state of the whole cluster: a log position for each shard, and the metadata.
pub(super) struct ClusterCut {
    pub(super) taken_at: Time,
    /// The state of the shards' logs just before this cut (consistent set of log positions) was taken.
    pub(super) log_report: LogReport,
    pub(super) shards: Vec<CutPosition>,
    /// The cluster's metadata, as an encoded batch of database rows.
    pub(super) meta: Bytes,
    /// True if no shard has changed since the last manifest, so that `shards` repeats that manifest's log positions.
    pub(super) is_idle: bool,
}

impl ClusterCut {
    /// Takes a cut (a consistent log position in every shard), which briefly pauses commits. If no shard has changed
    /// since the manifest `last`, it reuses that manifest's positions without a pause, unless `must_hold` is set.
    pub(super) async fn take(
        cutter: &mut Cutter,
        context: &Context,
        last: Option<&Manifest>,
        must_hold: bool,
    ) -> Result<Self> {
        let shards = &context.placement.shards;
        let taken_at = everspan_clock::now();
        let start = cutter.begin(&context.placement).await?;
        let positions = last.map_or(&[][..], |last| &last.shards);
        let kept: Vec<_> = positions.iter().map(|at| (at.shard, at.index)).collect();
        let log_report = shards.report_logs(&kept).await.map_err(VoidCut::into_error)?;
        let unchanged = unchanged_cut(positions, &log_report).filter(|_| !must_hold);
        let is_idle = unchanged.is_some();
        let cut = match unchanged {
            Some(cut) => cut,
            None => {
                let began = Instant::now();
                let cut = shards.take_cut(&log_report).await;
                metrics::observe_hold(began.elapsed());
                cut.map_err(VoidCut::into_error)?
            }
        };
        confirm_leadership(context).await?;
        let Some(meta) = cutter.finish(&context.placement, start, cut.len()).await? else {
            return Err(Error::unavailable(
                "the shards or the cluster's role changed during the operation",
            ));
        };
        Ok(Self { taken_at, log_report, shards: cut, meta, is_idle })
    }
}

/// Returns the last manifest's log `positions` as the current consistent positions, if no shard has changed since that
/// manifest.
fn unchanged_cut(positions: &[ShardPosition], log_report: &LogReport) -> Option<Vec<CutPosition>> {
    let position = |(at, log): (&ShardPosition, &ShardLogReport)| {
        let ShardPosition { shard, index, fingerprint, .. } = *at;
        let kept = LogPosition { index, fingerprint: log.kept_fingerprint };
        let is_same = (log.first..=log.index).contains(&index)
            && !log.has_rows_after(index)
            && kept.is_same_entry(LogPosition { index, fingerprint });
        is_same.then_some(CutPosition { shard, leader: log.leader, index, fingerprint })
    };
    let has_all = positions.len() == log_report.shards.len();
    has_all.then(|| positions.iter().zip(&log_report.shards).map(position).collect())?
}

/// Checks that a majority of the metadata Raft group's voters still follow this node. A deposed leader may have
/// outdated metadata.
async fn confirm_leadership(context: &Context) -> Result<()> {
    let (meta, peers) = (&context.placement.meta, &context.placement.peers);
    if peers.is_alone() {
        return Ok(());
    }
    let (votes, me) = (meta.votes().await, peers.me());
    let nodes = meta.snapshot().states(&context.placement.initial_members).into_keys();
    let follows = |node| async move {
        let leader = match node == me {
            true => Ok(meta.leader()),
            false => context.request(node, &BackupPeerRequest::Leader, VOTER_MAX).await,
        };
        leader.is_ok_and(|leader: u64| leader == me)
    };
    let mut answers: FuturesUnordered<_> = nodes.filter(|n| votes.has(*n)).map(follows).collect();
    let voters = if votes.before.is_empty() { &votes.now } else { &votes.before };
    let mut missing = voters.len() / 2 + 1;
    while let Some(follows) = answers.next().await {
        missing -= usize::from(follows);
        if missing == 0 {
            return Ok(());
        }
    }
    Err(Error::unavailable("this node no longer leads the metadata Raft group"))
}
