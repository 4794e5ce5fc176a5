//! Watches the free disk space, and reports when it nears or reaches the reserve.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use everspan_memory::{Pool, budget};
use everspan_peers::NodeProblem;
use everspan_placement::Placement;
use everspan_shard::ReplicaStatus;
use tokio::{task::spawn_blocking, time::sleep};
use tracing::warn;

use crate::node_usage;

/// The fastest that a disk is expected to fill, in bytes per millisecond. It sets the time until the next check.
const FILL_RATE: u64 = 500_000;
const CHECK_INTERVAL_MS: (u64, u64) = (100, 5_000);
/// What repairs leave in a data directory.
const OLD_COPIES: [&str; 2] = [crate::data_dir::SET_ASIDE, "store.damaged"];

/// A disk's space, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskSpace {
    size: u64,
    free: u64,
    reserve: u64,
}

impl DiskSpace {
    fn new(size: u64, free: u64, reserve_setting: u64) -> Self {
        Self { size, free, reserve: reserve_setting.min(size / 4) }
    }

    /// Changes that wait for a checkpoint count as written.
    pub(crate) fn measure(dir: &Path, reserve_setting: u64) -> Option<Self> {
        let (size, free) = node_usage::disk(dir)?;
        let unwritten = budget().used_bytes(Pool::Tables) as u64;
        Some(Self::new(size, free.saturating_sub(unwritten), reserve_setting))
    }

    pub(crate) fn is_in_reserve(self) -> bool {
        self.free < self.reserve
    }

    fn is_low(self) -> bool {
        self.free < (self.size / 10).clamp(2 * self.reserve, 20 * self.reserve)
    }

    /// The space that the log may use for lagging replicas, if it uses `retained` bytes now.
    fn room_to_retain(self, retained: u64) -> u64 {
        ((self.free + retained).saturating_sub(self.reserve) / 2).min(self.size / 10)
    }

    fn next_check(self) -> Duration {
        let millis = self.free.saturating_sub(self.reserve) / FILL_RATE;
        Duration::from_millis(millis.clamp(CHECK_INTERVAL_MS.0, CHECK_INTERVAL_MS.1))
    }
}

/// Deletes the files that repairs have set aside. A healthy majority must have the data.
pub(crate) fn delete_old_copies(dir: &Path) {
    for path in OLD_COPIES.map(|name| dir.join(name)) {
        let shown = path.display();
        match fs::remove_dir_all(&path) {
            Ok(()) => {
                warn!(path = %shown, "disk space is short: deleted an old copy of this node's data, since a majority has it");
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                warn!(path = %shown, %error, "an old copy of this node's data cannot be deleted")
            }
        }
    }
}

async fn has_healthy_majority(placement: &Placement) -> bool {
    let me = placement.peers.me();
    let mut others = placement.statuses().await;
    others.remove(&me);
    !others.is_empty()
        && !others.values().flatten().any(|replica: &ReplicaStatus| replica.is_damaged)
        && placement.check_spare(me).await.is_ok()
}

/// Keeps what this node reports about its disk up to date, and the limit for retained log entries. It never returns.
/// `dir` has the node's data.
pub(crate) async fn follow(
    placement: Placement,
    log: everspan_replication::Handle,
    dir: PathBuf,
    reserve_setting: u64,
    retained_bytes_max: u64,
) {
    let longest = Duration::from_millis(CHECK_INTERVAL_MS.1);
    loop {
        let measured = dir.clone();
        // A broken disk may not answer.
        let found = spawn_blocking(move || {
            let space = DiskSpace::measure(&measured, reserve_setting)?;
            let exists = |name: &&str| measured.join(name).exists();
            Some((space, space.is_in_reserve() && OLD_COPIES.iter().any(exists)))
        });
        let Ok(Some((space, can_free))) = found.await else {
            sleep(longest).await;
            continue;
        };
        log.set_retained_bytes_max(
            space.room_to_retain(log.retained_bytes()).min(retained_bytes_max),
        );
        placement.peers.set_problem(NodeProblem::DiskFull, space.is_in_reserve());
        placement.peers.set_problem(NodeProblem::DiskLow, space.is_low() && !space.is_in_reserve());
        if can_free && has_healthy_majority(&placement).await {
            let dir = dir.clone();
            let _ = spawn_blocking(move || delete_old_copies(&dir)).await;
        }
        sleep(if can_free { longest } else { space.next_check() }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retained_log_entries_never_use_reserved_disk_space() {
        let room = |free, retained| DiskSpace::new(100_000, free, 1_000).room_to_retain(retained);
        assert_eq!([room(90_000, 0), room(5_000, 0), room(3_000, 2_000)], [10_000, 2_000, 2_000]);
        assert_eq!([room(1_000, 2_000), room(900, 0)], [1_000, 0]);
    }

    #[test]
    fn low_disk_warning_begins_before_reserve_is_reached() {
        // The size and the setting; the free space below which each of the two begins.
        for (size, setting, low, reserve) in [
            (48, 1_000, 24, 12),
            (10_000, 1_000, 2_000, 1_000),
            (100_000, 1_000, 10_000, 1_000),
            (4_000_000, 1_000, 20_000, 1_000),
            (100_000, 0, 0, 0),
        ] {
            let first_without = |has: fn(DiskSpace) -> bool| {
                (0..).find(|free| !has(DiskSpace::new(size, *free, setting)))
            };
            assert_eq!(first_without(DiskSpace::is_low), Some(low));
            assert_eq!(first_without(DiskSpace::is_in_reserve), Some(reserve));
        }
    }
}
