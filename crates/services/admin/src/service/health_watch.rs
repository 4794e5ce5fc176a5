//! Computes the health verdict regularly, and passes it to the metric, the log and the gateway.
//!
//! That takes a request to each node. So only the metadata leader does it, and a node that may serve nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
    time::Duration,
};

use everspan_admin_api::{ClusterHealth, HealthFinding, HealthState};
use everspan_peers::{NodeProblem, PeerStatus};
use everspan_placement::Placement;
use everspan_replication::Votes;
use everspan_shard::ReplicaStatus;
use everspan_types::NamespaceId;
use prometheus::{IntGaugeVec, register_int_gauge_vec};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{AdminService, STATUS_MAX};
use crate::{
    health::{HealthFacts, finding, verdict},
    warnings::WarningFacts,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while this node serves nothing, and the shortest one.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node must serve nothing before it sheds its clients. Elections take less.
const SHED_AFTER: Duration = Duration::from_secs(3);
/// How long a finding must last before it is logged.
const LOG_AFTER: Duration = Duration::from_secs(10);

static HEALTH: LazyLock<Option<IntGaugeVec>> = LazyLock::new(|| {
    let help = "The cluster's health: 0 if healthy, 1 if degraded, 2 if unavailable";
    register_int_gauge_vec!("everspan_health", help, &["cause", "node"]).ok()
});

static WARNINGS: LazyLock<Option<IntGaugeVec>> = LazyLock::new(|| {
    let help = "1 for each warning in the cluster's health report";
    register_int_gauge_vec!("everspan_health_warnings", help, &["cause", "node"]).ok()
});

/// The labels `cause` and `node`.
type FindingLabels = [String; 2];

fn labels_of(found: &HealthFinding) -> FindingLabels {
    [found.cause.clone(), if found.node == 0 { String::new() } else { found.node.to_string() }]
}

/// What the metric and the log have said so far.
#[derive(Debug, Default)]
struct HealthPublisher {
    since: BTreeMap<FindingLabels, Instant>,
    logged: BTreeSet<FindingLabels>,
    warnings: BTreeSet<FindingLabels>,
}

impl HealthPublisher {
    fn publish_warnings(&mut self, warnings: &[HealthFinding]) {
        let Some(gauges) = WARNINGS.as_ref() else { return };
        let before =
            std::mem::replace(&mut self.warnings, warnings.iter().map(labels_of).collect());
        for labels in before.difference(&self.warnings) {
            let _ = gauges.remove_label_values(labels);
        }
        self.warnings.iter().for_each(|labels| gauges.with_label_values(labels).set(1));
    }

    /// `health` is `None` while another node reports it.
    fn publish(&mut self, health: Option<&ClusterHealth>) {
        self.publish_warnings(health.map_or(&[], |health| &health.warnings));
        let mut series = BTreeMap::new();
        for found in health.iter().flat_map(|health| &health.findings) {
            let labels = labels_of(found);
            let has_lasted = self.since.get(&labels).is_some_and(|at| at.elapsed() >= LOG_AFTER);
            if has_lasted && self.logged.insert(labels.clone()) {
                let (state, cause, next_step) = (&found.state, &found.summary, &found.next_step);
                warn!(state, cause, next_step, "the cluster is not healthy");
            }
            series.insert(labels, HealthState::from_name(&found.state));
        }
        if health.is_some() && series.is_empty() {
            series.insert(FindingLabels::default(), HealthState::Healthy);
            if !self.logged.is_empty() {
                info!("the cluster is healthy again");
            }
        }
        self.logged.retain(|labels| series.contains_key(labels));
        let Some(gauges) = HEALTH.as_ref() else { return };
        for ([cause, node], state) in &series {
            gauges.with_label_values(&[cause, node]).set(*state as i64);
            self.since.entry([cause.clone(), node.clone()]).or_insert_with(Instant::now);
        }
        for [cause, node] in self.since.keys().filter(|labels| !series.contains_key(*labels)) {
            let _ = gauges.remove_label_values(&[cause, node]);
        }
        self.since.retain(|labels, _| series.contains_key(labels));
    }
}

impl AdminService {
    pub(super) fn health(
        &self,
        replicas: BTreeMap<u64, Vec<ReplicaStatus>>,
        meta_votes: Votes,
    ) -> ClusterHealth {
        let Placement { meta, peers, routes, initial_members, .. } = &self.placement;
        let mut reports = peers.statuses();
        let clock = Some(everspan_clock::machine_offset());
        reports.insert(peers.me(), PeerStatus { clock, ..peers.status() });
        let shards = self.placement.slot_map().by_shard().into_keys();
        let overload = |(node, statuses): (&u64, &Vec<ReplicaStatus>)| {
            let id = NamespaceId(statuses.first()?.details.overloading_namespace.parse().ok()?);
            Some((*node, meta.snapshot().by_id.get(&id)?.name.clone()))
        };
        let facts = HealthFacts {
            overloads: replicas.iter().filter_map(overload).collect(),
            members: meta.snapshot().states(initial_members),
            view: peers.view().as_ref().clone(),
            reports,
            replicas,
            desired: shards.map(|shard| (shard, routes.desired_nodes(shard))).collect(),
            meta_votes,
            has_meta_leader: meta.leader() != 0,
            rejects_starts: everspan_gateway::check_disk_space(routes).is_err(),
            mode: self.frontend.mode(),
        };
        let warnings = WarningFacts {
            health: &facts,
            metadata: &meta.snapshot(),
            now: everspan_clock::unskipped_time(),
            replicas: if peers.is_alone() { 1 } else { self.placement.replicas },
            has_backup_ended: self.warns_if_backup_ended && self.backup.has_ended(),
        };
        ClusterHealth { warnings: warnings.warnings(), ..facts.assess() }
    }

    /// The verdict, unless this node works, and leaves it to the meta group's leader.
    async fn own_verdict(&self) -> Option<ClusterHealth> {
        let Placement { meta, peers, shards, .. } = &self.placement;
        peers.set_problem(NodeProblem::Diverged, meta.has_diverged());
        let is_clock_right = !peers.problems().has(NodeProblem::WrongClock);
        peers.set_problem(NodeProblem::TimeAhead, is_clock_right && everspan_clock::is_far_ahead());
        let is_stopping = !peers.view().has(peers.me());
        let defers = !meta.leads()
            && peers.view().has(meta.leader())
            && shards.can_write()
            && meta.reaches_majority().await;
        if is_stopping || defers {
            return None;
        }
        Some(self.health(self.placement.statuses().await, meta.votes().await))
    }

    /// Keeps the published health up to date. Never returns.
    pub async fn watch_health(self) {
        let (mut publisher, mut outage_since) = (HealthPublisher::default(), None::<Instant>);
        loop {
            let changed = self.placement.meta.health_changed();
            let health = timeout(STATUS_MAX, self.own_verdict()).await.unwrap_or_else(|_| {
                let me = self.placement.peers.me();
                let what = format!("the disk of node {me} does not respond");
                let hangs = finding(HealthState::Unavailable, "disk_fails", me, what, "replace it");
                Some(verdict(vec![hangs], false))
            });
            publisher.publish(health.as_ref());
            let serves_nothing = self.placement.peers.is_isolated()
                || health.is_some_and(|health| health.serves_nothing);
            outage_since = serves_nothing.then(|| outage_since.unwrap_or_else(Instant::now));
            self.frontend.set_outage(outage_since.is_some_and(|at| at.elapsed() >= SHED_AFTER));
            sleep(OUTAGE_CHECK_INTERVAL).await;
            if !serves_nothing {
                let _ = timeout(CHECK_INTERVAL - OUTAGE_CHECK_INTERVAL, changed).await;
            }
        }
    }
}
