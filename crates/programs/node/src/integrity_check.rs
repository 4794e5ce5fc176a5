//! The background integrity check: a node slowly reads all rows of its replicas, so that they find damage while others
//! can repair it. It also compares them with the other replicas, since no checksum shows that a row is missing.
//!
//! Records missing from intact pages are repaired only in shards with at least three replicas. With two replicas, and
//! in the metadata Raft group, the check logs a warning. It misses corruption on disk while the operating system caches
//! the intact page.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use everspan_placement::Placement;
use everspan_types::ShardId;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::progress_file::ProgressFile;

/// The file with the position of a running check of pages.
const PAGE_POSITION: &str = "everspan.checking";
/// The file with the [`IntegrityCheckPosition`], so that restarts neither postpone a check nor begin it again.
const POSITION: &str = "everspan.patrolled";
/// Length of a pause, as a multiple of the read before it. A busy shard answers late, and so gets longer pauses.
const REST_FACTOR: u32 = 49;
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Nodes with which a node compares the meta group. Two show which side is wrong.
const META_PEERS: usize = 2;
/// Attempts to read a page of the meta group at the same entry on two nodes.
const META_READS_MAX: u32 = 20;
/// Attempts at one range of rows. All must find a difference: a replica that has just copied its rows differs for a moment.
const ATTEMPTS: u32 = 3;

#[derive(Clone, Copy, Debug)]
struct IntegrityCheckPosition {
    /// End of the last complete check, since 1970.
    ended: Duration,
    /// The shard to read next; 0 is the meta group.
    next: u32,
}

impl IntegrityCheckPosition {
    fn read(file: &Path) -> Option<Self> {
        let text = fs::read_to_string(file).ok()?;
        let (ended, next) = text.trim().split_once(' ')?;
        Some(Self { ended: Duration::from_millis(ended.parse().ok()?), next: next.parse().ok()? })
    }

    async fn write(self, file: PathBuf) {
        let text = format!("{} {}\n", self.ended.as_millis(), self.next);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(|| fs::write(file, text)).await {
            warn!(%error, "the position of the integrity check cannot be stored");
        }
    }
}

fn wall() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Repeats the integrity check for ever, unless `interval` is zero.
pub(crate) async fn run(placement: Placement, dir: PathBuf, interval: Duration) {
    if interval.is_zero() {
        return;
    }
    let file = dir.join(POSITION);
    let rested = || IntegrityCheckPosition { ended: wall(), next: 0 };
    let mut position = IntegrityCheckPosition::read(&file).unwrap_or_else(rested);
    loop {
        position.write(file.clone()).await;
        sleep(interval.saturating_sub(wall().saturating_sub(position.ended))).await;
        if position.next == 0 {
            check_pages(&placement, ProgressFile::new(dir.join(PAGE_POSITION))).await;
        }
        let mut bytes = 0;
        let last = placement.routes.shards().last().map_or(0, |shard| shard.0);
        for next in position.next..=last {
            IntegrityCheckPosition { next, ..position }.write(file.clone()).await;
            bytes += read_all(&placement, ShardId(next)).await;
            if next > 0 {
                compare(&placement, ShardId(next)).await;
            } else {
                let others = placement.peers.statuses().into_keys();
                for node in others.take(META_PEERS) {
                    compare_meta(&placement, node).await;
                }
            }
        }
        info!(bytes, "the integrity check has ended");
        position = rested();
    }
}

async fn check_pages(placement: &Placement, progress: ProgressFile) {
    let from = progress.read().map(|[page]| page);
    let record = move |next: Option<usize>| match next {
        Some(page) => progress.record(std::time::Instant::now(), &[page]),
        None => progress.remove(),
    };
    placement.shards.check_structure_from(from, REST_FACTOR, record).await;
}

/// Returns the bytes that it read.
async fn read_all(placement: &Placement, shard: ShardId) -> usize {
    let (mut next, mut bytes) = (Some(Bytes::new()), 0);
    while let Some(from) = next {
        let began = Instant::now();
        let page = match shard {
            ShardId(0) => placement.meta.local_rows(0, from).await,
            _ => placement.shards.local_rows(shard, from).await,
        };
        // The replica is elsewhere, or replaces all its rows. It reports damage itself.
        let Ok(page) = page else { break };
        bytes += page.bytes();
        next = page.into_rows().1;
        rest(began).await;
    }
    bytes
}

/// Repairs this node's replica if most replicas agree on other rows, and on no fewer. Reports other differences.
async fn compare(placement: &Placement, shard: ShardId) {
    let me = placement.peers.me();
    let (mut next, mut differences, mut ties, mut failures) = (Some(Bytes::new()), 0, 0, 0);
    while let Some(from) = next.clone() {
        let replicas = placement.routes.replicas(shard);
        if replicas.len() < 2 || !replicas.contains(&me) {
            return;
        }
        if differences == ATTEMPTS {
            return placement.shards.repair(shard, "most replicas have different data").await;
        }
        if failures == ATTEMPTS {
            return info!(%shard, "the integrity check skips a comparison: too few replicas respond");
        }
        let absent: Vec<u64> = placement.peers.silences().into_keys().collect();
        let began = Instant::now();
        let checksums = placement.shards.verify(shard, from, &absent).await.ok();
        let rows: Option<BTreeMap<_, _>> = (checksums.as_ref())
            .filter(|(usual, all, _)| all.contains_key(&me) && all.values().any(|sum| sum != usual))
            .map(|(_, all, _)| all.iter().map(|(node, sum)| (*node, sum.rows)).collect());
        let decided = checksums.map(|(usual, all, _)| (usual, all)).filter(|(usual, all)| {
            all.contains_key(&me)
                && all.values().filter(|sum| *sum == usual).count() * 2 > replicas.len()
        });
        match decided {
            Some((usual, all)) if all.get(&me) == Some(&usual) => {
                (next, differences, ties, failures) = (usual.next, 0, 0, 0)
            }
            // The others may have copied their gap from one another. A repair would then delete a row's last copy.
            Some((usual, all))
                if all.get(&me).is_some_and(|own| {
                    let ends_sooner = |end| usual.next.as_ref().is_none_or(|other| end < other);
                    own.rows > usual.rows || own.next.as_ref().is_some_and(ends_sooner)
                }) =>
            {
                return warn!(%shard, "this replica has records that most others lack");
            }
            Some(_) => differences += 1,
            None => match rows {
                Some(rows) if ties + 1 == ATTEMPTS => {
                    return warn!(%shard, ?rows, "replicas differ, and no majority of them agrees");
                }
                Some(_) => ties += 1,
                None => failures += 1,
            },
        }
        rest(began).await;
    }
}

/// Reports if another node has other rows of the meta group.
async fn compare_meta(placement: &Placement, node: u64) {
    let (mut next, mut differences, mut failures) = (Some(Bytes::new()), 0, 0);
    while let Some(from) = next.clone() {
        if failures == META_READS_MAX {
            return info!(
                node,
                "the integrity check skips a comparison: the metadata Raft group lags or is busy"
            );
        }
        let (meta, began) = (&placement.meta, Instant::now());
        match tokio::join!(meta.local_rows(0, from.clone()), meta.remote_rows(node, 0, from)) {
            (Ok(own), Ok(other)) if own.applied == other.applied => {
                let ((mut own, own_end), (mut other, other_end)) =
                    (own.into_rows(), other.into_rows());
                // Even pages of equal rows may end at different keys.
                let end = own_end.into_iter().chain(other_end).min();
                for rows in [&mut own, &mut other] {
                    rows.retain(|(key, _)| end.as_ref().is_none_or(|end| key < end));
                }
                if own == other {
                    (next, differences, failures) = (end, 0, 0);
                } else if differences + 1 == ATTEMPTS {
                    let (rows_here, rows_there) = (own.len(), other.len());
                    return warn!(
                        node,
                        rows_here, rows_there, "replicas of the metadata Raft group differ"
                    );
                } else {
                    differences += 1;
                }
            }
            _ => failures += 1,
        }
        rest(began).await;
    }
}

async fn rest(after_work_since: Instant) {
    sleep((after_work_since.elapsed() * REST_FACTOR).min(PAUSE_MAX)).await;
}
