//! Measures the node's use of its machine's resources, and reports it to the other nodes.

use std::{path::PathBuf, time::Duration};

use everspan_memory::{Pool, budget};
use everspan_peers::{MemoryUsage, NodeUsage, Peers};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// Interval between two measurements. The part of the processors is that of an interval.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The first interval, so that a node reports its usage soon after its start.
const FIRST_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// CPU time that this process has taken so far.
fn cpu_time() -> Duration {
    let taken = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(taken.tv_sec.unsigned_abs(), u32::try_from(taken.tv_nsec).unwrap_or(0))
}

/// The used part of `count` processors, in percent.
fn percent(taken: Duration, passed: Duration, count: usize) -> u32 {
    let available = passed.as_secs_f64() * count as f64;
    if available > 0.0 { (taken.as_secs_f64() * 100.0 / available).round() as u32 } else { 0 }
}

/// The size and the free bytes of a directory's disk. Neither includes reserved blocks, so the used part is
/// that of `df`. `None` if the system does not report it.
pub(crate) fn disk(dir: &std::path::Path) -> Option<(u64, u64)> {
    let disk = rustix::fs::statvfs(dir).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    let reserved = disk.f_bfree.saturating_sub(disk.f_bavail);
    Some((bytes(disk.f_blocks.saturating_sub(reserved)), bytes(disk.f_bavail)))
}

fn memory() -> MemoryUsage {
    let sum = |pools: &[Pool]| pools.iter().map(|pool| budget().used_bytes(*pool) as u64).sum();
    MemoryUsage {
        budget_bytes: budget().limit() as u64,
        calls_bytes: sum(&[Pool::Calls, Pool::Requests, Pool::Reads, Pool::Responses]),
        runs_bytes: sum(&[Pool::Runs]),
        queues_bytes: sum(&[Pool::Queues]),
        changes_bytes: sum(&[Pool::Tables, Pool::Log]),
        other_bytes: budget().other() as u64 + sum(&[Pool::Archive, Pool::Backup]),
    }
}

/// Measures periodically, and never returns. `dir` has the node's data.
pub(crate) async fn follow(peers: Peers, dir: PathBuf) {
    let count = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (mut at, mut taken, mut pause) = (Instant::now(), cpu_time(), FIRST_SAMPLE_INTERVAL);
    loop {
        tokio::time::sleep(std::mem::replace(&mut pause, SAMPLE_INTERVAL)).await;
        let (now, total) = (Instant::now(), cpu_time());
        let processor_percent = percent(total.saturating_sub(taken), now - at, count);
        (at, taken) = (now, total);
        // A broken disk may not answer.
        let dir = dir.clone();
        if let Ok(Some((disk_bytes, disk_free_bytes))) =
            tokio::task::spawn_blocking(move || disk(&dir)).await
        {
            let memory = Some(memory());
            peers.set_usage(NodeUsage { disk_bytes, disk_free_bytes, processor_percent, memory });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_percent_is_share_of_all_cores_and_disk_usage_is_plausible() {
        let seconds = Duration::from_secs;
        assert_eq!(percent(seconds(5), seconds(5), 4), 25);
        assert_eq!(percent(seconds(5), seconds(0), 4), 0);
        let (all, free) = disk(&std::env::temp_dir()).unwrap_or_default();
        assert!(all > 0 && free <= all);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_size_of_a_disk_is_what_df_counts_as_used_or_available() {
        let dir = std::env::temp_dir();
        let mut df = std::process::Command::new("df");
        let table = df.args(["-B1", "--output=used,avail"]).arg(&dir).output().unwrap().stdout;
        let table = String::from_utf8(table).unwrap();
        let sum: u64 = table.split_whitespace().filter_map(|word| word.parse::<u64>().ok()).sum();
        // The size of some file systems changes with their contents.
        assert!(disk(&dir).unwrap().0.abs_diff(sum) < sum / 100, "{table}");
    }
}
