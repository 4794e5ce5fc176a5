//! The threads on which a node runs its actors and serves its connections.

use std::time::Duration;

use actix_rt::{Arbiter, ArbiterHandle};
use tokio::runtime::{Builder, Handle, Runtime};

use super::{Error, state};
use crate::{data_dir::stored_identity, memory::MemoryPlan};
use everspan_config::{Config, SHARDS_DEFAULT, Threads};

/// Tasks that a thread with calls and actors runs before it polls its sockets. Their output waits until then, and
/// shares a packet.
const TASKS_PER_POLL: u32 = 500;
/// Most cores that get threads by default. One thread writes the log, and more would only wait for it.
const CORES_MAX: usize = 32;
/// Most shards that a single server gets by default. Every list reads all of them.
const SHARDS_MAX: u32 = 32;
/// Idle time after which a thread for blocking work ends, and frees its heap. Such threads take tasks in turn, so with
/// a longer time a backup's few tasks keep them all.
const BLOCKING_IDLE_MAX: Duration = Duration::from_secs(1);

/// How many threads of each kind a node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ThreadCounts {
    shards: usize,
    grpc: usize,
    pub(super) http: usize,
    /// True if the only shard thread also serves calls. On one core, two threads would just wake each other.
    is_shared: bool,
}

impl ThreadCounts {
    /// Fills in what is not configured.
    pub(super) fn of(configured: &Threads, machine_cores: usize) -> Self {
        let or = |count, default| if count == 0 { default } else { count };
        let cores = or(configured.cores, machine_cores.min(CORES_MAX));
        let shards = or(configured.shards, cores);
        Self {
            shards,
            // These threads do a third to a half of a node's work. More of them take calls of the same connection
            // from each other, and wait for its lock.
            grpc: or(configured.grpc, cores.div_ceil(2)),
            http: or(configured.http, cores),
            is_shared: (cores, shards, configured.grpc) == (1, 1, 0),
        }
    }
}

/// The number of cores that this process may use. The processor limit of its cgroup counts.
pub fn machine_cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// The number of shards to request for a server's data directory. A single server cannot split its shards later, so a
/// new one gets two for each shard thread. A cluster's initial members must agree on a number, whatever their cores.
#[must_use]
pub fn requested_shards(config: &Config) -> Option<u32> {
    let is_new_single =
        !config.cluster.is_set() && stored_identity(&config.node.data_dir).is_none();
    let memory = MemoryPlan::of(config, everspan_memory::machine::limit());
    let threads = ThreadCounts::of(&config.threads, machine_cores().min(memory.cores_max));
    let desired = u32::try_from(2 * threads.shards).unwrap_or(SHARDS_MAX);
    config.chosen_shards().or(is_new_single.then_some(desired.clamp(SHARDS_DEFAULT, SHARDS_MAX)))
}

/// Running threads. Dropping them ends them, and all of their tasks.
#[derive(Debug)]
pub(super) struct NodeThreads {
    pub(super) counts: ThreadCounts,
    /// For the meta group, which must not wait for a shard.
    pub(super) grpc: Handle,
    /// For the calls of clients, and the requests of other nodes. Unless a shard thread has them, this is `grpc`.
    pub(super) calls: Handle,
    /// For heartbeats. Behind a burst of calls, they would be so late that all other nodes seem gone.
    pub(super) peers: Handle,
    arbiters: Vec<Arbiter>,
    runtimes: Vec<Runtime>,
}

impl NodeThreads {
    /// Starts the threads, in the actix system of this one.
    pub(super) fn start(counts: ThreadCounts, is_cluster: bool) -> Result<Self, Error> {
        let pool = |name: &str, count| {
            Builder::new_multi_thread()
                .worker_threads(count)
                .thread_name(name)
                .thread_keep_alive(BLOCKING_IDLE_MAX)
                .enable_all()
                .build()
                .map_err(state)
        };
        let runtime = pool("grpc", counts.grpc)?;
        let grpc = runtime.handle().clone();
        let (calls, peers, runtimes) = (grpc.clone(), grpc.clone(), vec![runtime]);
        let mut threads = Self { counts, grpc, calls, peers, arbiters: Vec::new(), runtimes };
        if !counts.is_shared {
            if is_cluster {
                let runtime = pool("peers", 1)?;
                threads.peers = runtime.handle().clone();
                threads.runtimes.push(runtime);
            }
            threads.arbiters.resize_with(counts.shards, Arbiter::new);
            return Ok(threads);
        }
        let shared = Builder::new_current_thread()
            .event_interval(TASKS_PER_POLL)
            .thread_keep_alive(BLOCKING_IDLE_MAX)
            .enable_all()
            .build();
        let shared = shared.map_err(state)?;
        threads.calls = shared.handle().clone();
        threads.arbiters.push(Arbiter::with_tokio_rt(move || shared));
        Ok(threads)
    }

    pub(super) fn arbiters(&self) -> Vec<ArbiterHandle> {
        self.arbiters.iter().map(Arbiter::handle).collect()
    }
}

impl Drop for NodeThreads {
    fn drop(&mut self) {
        for arbiter in &self.arbiters {
            arbiter.stop();
        }
        // In the background, because tokio panics if a runtime is dropped inside another.
        for runtime in self.runtimes.drain(..) {
            runtime.shutdown_background();
        }
    }
}

/// Runs a task on a runtime, and waits for its result.
pub(super) async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    task: impl Future<Output = T> + Send + 'static,
) -> Result<T, Error> {
    runtime.spawn(task).await.map_err(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_with_one_core_serves_calls_on_its_shard_thread() {
        let counts = |cores, shards, grpc, machine| {
            let counts = ThreadCounts::of(&Threads { cores, shards, grpc, http: 0 }, machine);
            (counts.shards, counts.grpc, counts.http, counts.is_shared)
        };
        assert_eq!(counts(0, 0, 0, 1), (1, 1, 1, true));
        assert_eq!(counts(1, 0, 0, 16), (1, 1, 1, true));
        assert_eq!(counts(0, 0, 0, 2), (2, 1, 2, false));
        assert_eq!(counts(5, 0, 0, 16), (5, 3, 5, false));
        assert_eq!(counts(0, 0, 0, 96), (32, 16, 32, false));
        assert_eq!(counts(96, 0, 0, 96), (96, 48, 96, false));
        assert_eq!(counts(0, 1, 0, 16), (1, 8, 16, false));
        assert_eq!(counts(0, 0, 1, 1), (1, 1, 1, false), "threads that were asked for");
        assert_eq!(counts(0, 2, 0, 1), (2, 1, 1, false));
    }
}
