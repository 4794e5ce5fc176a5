//! Decides whether a namespace may start another execution. Limits starts per second, open executions, and bytes of
//! history, and protects the reserve of disk space. The leader of the execution's shard asks here; see [`Admission`].

use std::{collections::HashMap, sync::Arc, time::Duration};

use everspan_meta::MetaHandle;
use everspan_peers::NodeProblem;
use everspan_proto::enums::{ResourceExhaustedCause, ResourceExhaustedScope};
use everspan_shard::{Admission, Routes, StartEffect, Tally};
use everspan_types::{Error, LimitKind, Limits, NamespaceId, Time, Usage};
use parking_lot::Mutex;
use prometheus::proto::MetricFamily;

use crate::{
    Frontend, metrics,
    quotas::{Buckets, ExceededLimit},
};

/// How much time starts may save up for a burst.
const BURST_WINDOW: Duration = Duration::from_secs(2);

/// Rate limiters for starts on a node, by namespace.
#[derive(Debug, Default)]
struct StartLimiter {
    namespaces: HashMap<NamespaceId, Buckets<1>>,
}

/// A request to start an execution, with the namespace's current usage.
#[derive(Clone, Copy, Debug)]
struct StartAttempt {
    now: Time,
    namespace: NamespaceId,
    begins: StartEffect,
    usage: Usage,
    /// This node's share of the cluster's starts, from 0 to 1.
    share: f64,
}

impl StartLimiter {
    /// Charges a start to its namespace. `limit` returns the namespace's limits.
    fn charge(
        &mut self,
        start: StartAttempt,
        limit: impl Fn(LimitKind) -> Option<u64>,
    ) -> Result<(), ExceededLimit> {
        let StartAttempt { now, namespace, begins, usage, share } = start;
        let reaches = |kind, has: i64| {
            let limit = limit(kind)?;
            (u64::try_from(has).unwrap_or(0) >= limit).then_some(ExceededLimit { kind, limit })
        };
        let open = reaches(LimitKind::OpenExecutions, usage.open);
        if let Some(over) = open.filter(|_| begins == StartEffect::Another) {
            return Err(over);
        }
        if let Some(over) = reaches(LimitKind::StoredBytes, usage.bytes) {
            return Err(over);
        }
        let Some(limit) = limit(LimitKind::Starts) else { return Ok(()) };
        let bucket = self.namespaces.entry(namespace).or_insert_with(|| Buckets::new(BURST_WINDOW));
        let is_admitted = bucket.take(now, 0, limit as f64 * share);
        if is_admitted { Ok(()) } else { Err(ExceededLimit { kind: LimitKind::Starts, limit }) }
    }
}

/// Checks that no shard's majority depends on a node whose disk has reached its reserve.
///
/// # Errors
/// `RESOURCE_EXHAUSTED`, with which new starts are rejected.
pub fn check_disk_space(routes: &Routes) -> Result<(), Error> {
    let peers = routes.peers();
    let full = peers.nodes_with(NodeProblem::DiskFull);
    if full.is_empty() {
        return Ok(());
    }
    let view = peers.view();
    let is_at_risk = |nodes: Vec<u64>| {
        let with_room = nodes.iter().filter(|node| view.has(**node) && !full.contains(node));
        nodes.iter().any(|node| full.contains(node)) && with_room.count() * 2 <= nodes.len()
    };
    if !routes.shards().map(|shard| routes.desired_nodes(shard)).any(is_at_risk) {
        return Ok(());
    }
    Err(Error::ResourceExhausted {
        cause: ResourceExhaustedCause::PersistenceStorageLimit,
        scope: ResourceExhaustedScope::System,
        message: "the server's free disk space is below storage.reserve_bytes, so it rejects new starts: enlarge \
                  the disk, delete workflows, or shorten their retention"
            .into(),
    })
}

/// Returns the check by which a node's shards enforce the limits of namespaces.
#[must_use]
pub fn admission(meta: MetaHandle, routes: Routes, limits: Arc<Limits>, tally: Tally) -> Admission {
    let starts = Mutex::new(StartLimiter::default());
    Admission::new(move |now, namespace, begins| {
        check_disk_space(&routes)?;
        let snapshot = meta.snapshot();
        let limit = |kind| snapshot.limit(namespace, kind, &limits);
        let (usage, share) = (tally.total(namespace), tally.share());
        let start = StartAttempt { now, namespace, begins, usage, share };
        let charged = starts.lock().charge(start, limit);
        charged.map_err(|over| {
            let name = snapshot.by_id.get(&namespace).map_or("", |known| &known.name);
            over.refusal(name)
        })
    })
}

impl Frontend {
    /// Updates the usage metrics of namespaces, from the shards that this node leads.
    fn record_usage(&self) {
        let snapshot = self.meta().snapshot();
        let usage = self.shards().tally().led_locally().into_iter();
        let name = |id: &NamespaceId| Some(snapshot.by_id.get(id)?.name.clone());
        metrics::record_usage(usage.filter_map(|(id, usage)| Some((name(&id)?, usage))).collect());
    }

    /// All metrics of the process, with the names of namespaces.
    pub(crate) fn metrics(&self) -> Vec<MetricFamily> {
        self.record_usage();
        metrics::record_timer_delay(self.shards().timer_delay());
        let snapshot = self.meta().snapshot();
        everspan_shard::release_deleted_namespaces(|name| snapshot.by_name.contains_key(name));
        let mut families = metrics::gather_with(self.measured_metrics());
        metrics::name_namespaces(&mut families, |id| {
            let namespace = snapshot.by_id.get(&NamespaceId(id.parse().ok()?))?;
            Some(namespace.name.clone())
        });
        families
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const START: StartAttempt = StartAttempt {
        now: Time::from_millis(1_700_000_000_000),
        namespace: NamespaceId(Uuid::nil()),
        begins: StartEffect::Another,
        usage: Usage { open: 4, bytes: 99 },
        share: 1.0,
    };

    fn over(start: StartAttempt, kind: LimitKind, limit: u64) -> bool {
        let charged = StartLimiter::default().charge(start, |of| (of == kind).then_some(limit));
        assert!(charged.is_ok() || charged == Err(ExceededLimit { kind, limit }));
        charged.is_err()
    }

    #[test]
    fn start_is_rejected_at_open_execution_or_storage_limit() {
        assert!(
            over(START, LimitKind::OpenExecutions, 4) && over(START, LimitKind::OpenExecutions, 3)
        );
        assert!(!over(START, LimitKind::OpenExecutions, 5));
        assert!(
            over(START, LimitKind::StoredBytes, 99) && !over(START, LimitKind::StoredBytes, 100)
        );
        // Nodes report at different times, so a sum can be negative.
        let usage = Usage { open: -1, bytes: -1 };
        assert!(!over(StartAttempt { usage, ..START }, LimitKind::OpenExecutions, 1));
    }

    #[test]
    fn start_that_replaces_execution_is_exempt_from_open_limit() {
        let start = StartAttempt { begins: StartEffect::Replacement, ..START };
        assert!(!over(start, LimitKind::OpenExecutions, 1));
        assert!(over(start, LimitKind::StoredBytes, 1));
    }

    #[test]
    fn node_admits_its_share_of_namespace_start_rate() {
        let mut starts = StartLimiter::default();
        let mut admitted = |after: u64, share| {
            let start =
                StartAttempt { now: START.now + Duration::from_secs(after), share, ..START };
            let charge = |_: &u32| {
                starts.charge(start, |kind| (kind == LimitKind::Starts).then_some(30)).is_ok()
            };
            (0..1_000).filter(charge).count()
        };
        assert_eq!(admitted(0, 1.0), 60);
        assert_eq!(admitted(1, 1.0), 30);
        assert_eq!(admitted(10, 0.5), 30);
        assert_eq!(admitted(10, 0.5), 0);
        // A small share of a low limit still admits a start now and then.
        assert_eq!(
            (admitted(1_000, 0.01), admitted(1_001, 0.01), admitted(1_004, 0.01)),
            (1, 0, 1)
        );
    }
}
