//! Registry of workers that send heartbeats, in memory only.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use everspan_diagnosis::verdict::SYSTEM_QUEUE;
use everspan_proto::{enums::WorkerStatus, worker::WorkerHeartbeat};
use everspan_types::{Error, NamespaceId, RESERVED_QUEUE, Result, Time};
use everspan_visibility::WorkerQuery;
use prost::Message;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::paging::take_page;

/// Time without a heartbeat after which a worker is removed, as in the Temporal server.
const TTL: Duration = Duration::from_secs(5 * 60);
/// Interval at which such workers are removed, as in the Temporal server.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// Most workers in all namespaces. Beyond this bound and the next, the namespace that has most loses workers.
const WORKERS_MAX: usize = 100_000;
/// Largest total size of the latest heartbeats, in bytes. They also get a 50th of the node's memory at most.
const BYTES_MAX: usize = 256 << 20;

#[derive(Debug)]
struct Worker {
    heartbeat: WorkerHeartbeat,
    bytes: usize,
    last_seen: Time,
}

#[derive(Debug, Default)]
struct NamespaceWorkers {
    by_key: BTreeMap<String, Worker>,
    bytes: usize,
    /// When a worker last lost its place, or found none.
    cut_at: Option<Time>,
}

impl NamespaceWorkers {
    /// True if a worker that may still run is missing.
    fn is_cut(&self, now: Time) -> bool {
        self.cut_at.is_some_and(|at| now.since(at) <= TTL)
    }
}

/// The workers of all namespaces on a node.
#[derive(Debug, Default)]
pub(crate) struct WorkerRegistry {
    namespaces: HashMap<NamespaceId, NamespaceWorkers>,
    count: usize,
    bytes: usize,
    swept: Time,
}

/// The last worker on a page.
#[derive(Debug, Serialize, Deserialize)]
struct PageToken {
    #[serde(rename = "l")]
    last: String,
}

impl WorkerRegistry {
    /// Records heartbeats. Removes workers that report their shutdown.
    pub(crate) fn record(
        &mut self,
        now: Time,
        namespace: NamespaceId,
        heartbeats: Vec<WorkerHeartbeat>,
    ) {
        self.sweep(now);
        for heartbeat in heartbeats {
            let key = heartbeat.worker_instance_key.clone();
            self.remove(namespace, &key);
            if heartbeat.status() == WorkerStatus::Shutdown {
                continue;
            }
            let bytes = heartbeat.encoded_len();
            let workers = self.namespaces.entry(namespace).or_default();
            workers.by_key.insert(key, Worker { heartbeat, bytes, last_seen: now });
            workers.bytes += bytes;
            self.count += 1;
            self.bytes += bytes;
            while self.cut_one(now).is_some() {}
        }
    }

    fn remove(&mut self, namespace: NamespaceId, key: &str) {
        let Some(workers) = self.namespaces.get_mut(&namespace) else { return };
        if let Some(old) = workers.by_key.remove(key) {
            workers.bytes -= old.bytes;
            self.count -= 1;
            self.bytes -= old.bytes;
        }
    }

    /// If a bound is exceeded, removes a worker of the namespace that takes most of it.
    fn cut_one(&mut self, now: Time) -> Option<()> {
        let size: fn(&NamespaceWorkers) -> usize = match () {
            () if self.count > WORKERS_MAX => |workers| workers.by_key.len(),
            () if self.bytes > BYTES_MAX.min(everspan_memory::budget().limit() / 50) => {
                |workers| workers.bytes
            }
            () => return None,
        };
        let (namespace, workers) = self.namespaces.iter_mut().max_by_key(|(_, all)| size(all))?;
        workers.cut_at = Some(now);
        let (namespace, key) = (*namespace, workers.by_key.last_key_value()?.0.clone());
        self.remove(namespace, &key);
        Some(())
    }

    /// The namespaces whose lists lack workers.
    pub(crate) fn cut(&self, now: Time) -> BTreeSet<NamespaceId> {
        self.namespaces.iter().filter(|(_, all)| all.is_cut(now)).map(|(id, _)| *id).collect()
    }

    fn sweep(&mut self, now: Time) {
        if now.since(self.swept) < SWEEP_INTERVAL {
            return;
        }
        self.swept = now;
        self.namespaces.retain(|_, workers| {
            workers.by_key.retain(|_, w| now.since(w.last_seen) <= TTL);
            workers.bytes = workers.by_key.values().map(|worker| worker.bytes).sum();
            !workers.by_key.is_empty() || workers.is_cut(now)
        });
        self.count = self.namespaces.values().map(|workers| workers.by_key.len()).sum();
        self.bytes = self.namespaces.values().map(|workers| workers.bytes).sum();
    }

    fn matching_workers<'a>(
        &'a self,
        now: Time,
        namespace: NamespaceId,
        query: &'a WorkerQuery,
        with_system: bool,
    ) -> impl Iterator<Item = &'a WorkerHeartbeat> {
        let workers =
            self.namespaces.get(&namespace).into_iter().flat_map(|all| all.by_key.values());
        workers
            .filter(move |w| now.since(w.last_seen) <= TTL)
            .map(|w| &w.heartbeat)
            .filter(move |h| with_system || !is_system(h))
            .filter(move |h| query.matches(h))
    }

    /// Lists a page of a namespace's workers by instance key. Also returns the next page token.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an invalid token.
    pub(crate) fn list(
        &self,
        now: Time,
        namespace: NamespaceId,
        query: &WorkerQuery,
        with_system: bool,
        page: (usize, &[u8]),
    ) -> Result<(Vec<WorkerHeartbeat>, Vec<u8>)> {
        let (size, token) = page;
        let after = if token.is_empty() {
            None
        } else {
            let bad = |_| Error::invalid("invalid next_page_token");
            Some(serde_json::from_slice::<PageToken>(token).map_err(bad)?.last)
        };
        let rest = self
            .matching_workers(now, namespace, query, with_system)
            .filter(|h| after.as_ref().is_none_or(|after| h.worker_instance_key > *after));
        let limit = if size == 0 { usize::MAX } else { size };
        Ok(take_page(rest.cloned(), limit, |last| {
            json!(PageToken { last: last.worker_instance_key.clone() }).to_string().into()
        }))
    }

    /// Counts the workers of a namespace.
    pub(crate) fn count(
        &self,
        now: Time,
        namespace: NamespaceId,
        query: &WorkerQuery,
        with_system: bool,
    ) -> usize {
        self.matching_workers(now, namespace, query, with_system).count()
    }

    /// Describes one worker.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub(crate) fn describe(
        &self,
        now: Time,
        namespace: NamespaceId,
        worker_instance_key: &str,
    ) -> Result<WorkerHeartbeat> {
        self.namespaces
            .get(&namespace)
            .and_then(|workers| workers.by_key.get(worker_instance_key))
            .filter(|w| now.since(w.last_seen) <= TTL)
            .map(|w| w.heartbeat.clone())
            .ok_or_else(|| Error::not_found(format!("Worker {worker_instance_key} not found")))
    }
}

fn is_system(worker: &WorkerHeartbeat) -> bool {
    [SYSTEM_QUEUE, RESERVED_QUEUE].iter().any(|prefix| worker.task_queue.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const T0: Time = Time::from_millis(1_700_000_000_000);
    const NAMESPACE: NamespaceId = NamespaceId(Uuid::nil());

    fn worker(key: &str, queue: &str) -> WorkerHeartbeat {
        WorkerHeartbeat {
            worker_instance_key: key.into(),
            task_queue: queue.into(),
            status: WorkerStatus::Running as i32,
            ..Default::default()
        }
    }

    #[test]
    fn namespace_that_fills_worker_registry_does_not_block_others() {
        let (next, all) = (NamespaceId(Uuid::max()), WorkerQuery::parse("").unwrap());
        let large = "x".repeat(BYTES_MAX / 64);
        for (count, queue) in [(WORKERS_MAX, "q"), (64, &large)] {
            let mut registry = WorkerRegistry::default();
            for n in 0..count {
                registry.record(T0, NAMESPACE, vec![worker(&n.to_string(), queue)]);
            }
            registry.record(T0, next, ["a", "b"].map(|key| worker(key, queue)).into());
            registry.record(T0, NAMESPACE, vec![worker("one more", queue)]);
            assert_eq!(registry.count(T0, next, &all, false), 2);
            assert!(registry.count <= WORKERS_MAX && registry.bytes <= BYTES_MAX);
            assert_eq!(registry.cut(T0), BTreeSet::from([NAMESPACE]));
            assert!(registry.cut(T0 + 2 * TTL).is_empty());
        }
    }

    #[test]
    fn worker_registry_lists_counts_and_removes_workers() {
        let mut registry = WorkerRegistry::default();
        let all = WorkerQuery::parse("").unwrap();
        let one = WorkerQuery::parse("TaskQueue = 'one'").unwrap();
        let workers = ["a", "b", "c"].map(|key| worker(key, "one")).into();
        registry.record(T0, NAMESPACE, workers);
        registry.record(T0, NAMESPACE, vec![worker("d", "two"), worker("e", "/_sys/x")]);
        assert_eq!(registry.count(T0, NAMESPACE, &all, false), 4);
        assert_eq!(registry.count(T0, NAMESPACE, &all, true), 5);
        assert_eq!(registry.count(T0, NAMESPACE, &one, false), 3);
        let (page, token) = registry.list(T0, NAMESPACE, &all, false, (3, &[])).unwrap();
        assert_eq!(page.len(), 3);
        let (page, token) = registry.list(T0, NAMESPACE, &all, false, (3, &token)).unwrap();
        assert_eq!((page.len(), token.len()), (1, 0));
        assert!(registry.list(T0, NAMESPACE, &all, false, (3, b"nonsense")).is_err());
        assert!(registry.describe(T0, NAMESPACE, "a").is_ok());
        let gone = WorkerHeartbeat { status: WorkerStatus::Shutdown as i32, ..worker("a", "one") };
        registry.record(T0, NAMESPACE, vec![gone]);
        assert!(matches!(registry.describe(T0, NAMESPACE, "a"), Err(Error::NotFound(_))));
        let late = T0 + TTL + Duration::from_secs(1);
        registry.record(late, NAMESPACE, vec![worker("f", "one")]);
        assert_eq!(registry.count(late, NAMESPACE, &all, true), 1);
        assert_eq!(registry.count, 1);
    }
}
