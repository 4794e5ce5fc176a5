//! The verdict for each kind of trouble.

use super::*;

/// A healthy cluster with one shard, which node 1 leads.
fn cluster(count: u64) -> HealthFacts {
    let nodes = || 1..=count;
    let replica = ReplicaStatus {
        shard: ShardId(1),
        leader: 1,
        term: 1,
        committed: 5_000,
        voters: nodes().take(3).collect(),
        learners: BTreeSet::new(),
        is_settled: true,
        caught_up: BTreeSet::new(),
        can_write: true,
        is_damaged: false,
        slots: None,
        details: everspan_shard::ReplicaDetails::default(),
    };
    HealthFacts {
        members: nodes().map(|node| (node, MemberState::Up)).collect(),
        view: View::of(nodes()),
        reports: nodes().map(|node| (node, PeerStatus::default())).collect(),
        replicas: nodes().take(3).map(|node| (node, vec![replica.clone()])).collect(),
        desired: [(ShardId(1), nodes().take(3).collect())].into(),
        meta_votes: Votes { now: replica.voters, before: BTreeSet::new() },
        has_meta_leader: true,
        rejects_starts: false,
        overloads: BTreeMap::new(),
        mode: ClusterMode::Primary,
    }
}

impl HealthFacts {
    fn without(mut self, node: u64) -> Self {
        self.reports.remove(&node);
        self.replicas.remove(&node);
        self.view = View::of(self.reports.keys().copied());
        self
    }

    fn with(mut self, node: u64, change: fn(&mut ReplicaStatus)) -> Self {
        self.replicas.entry(node).or_default().iter_mut().for_each(change);
        self
    }

    fn summary(&self) -> String {
        let health = self.assess();
        let causes = health.findings.iter().map(|found| format!(" {}:{}", found.cause, found.node));
        health.state.clone() + &causes.collect::<String>()
    }
}

#[test]
fn a_missing_replica_degrades_the_cluster() {
    assert_eq!([cluster(1).summary(), cluster(3).summary()], ["healthy"; 2]);
    assert_eq!(cluster(3).without(3).summary(), "degraded node_down:3");
    assert_eq!(cluster(3).with(2, |r| r.committed = 7).summary(), "degraded replica_lags:2");
    assert_eq!(cluster(3).with(2, |r| r.can_write = false).summary(), "degraded disk_fails:2");
    assert_eq!(cluster(3).with(2, |r| r.is_damaged = true).summary(), "degraded damaged_rows:2");
}

#[test]
fn small_replica_lag_is_healthy_unless_replica_may_need_full_copy() {
    let lagging = || cluster(3).with(2, |r| r.committed -= 5);
    assert_eq!(lagging().summary(), "healthy");
    assert_eq!(cluster(3).with(2, |r| r.leader = 0).summary(), "healthy");
    assert_eq!(lagging().with(2, |r| r.leader = 0).summary(), "degraded replica_lags:2");
    let copying = lagging().with(2, |r| r.details.is_copying = true);
    let copying = copying.with(1, |r| r.caught_up = [1, 2, 3].into());
    assert_eq!(copying.summary(), "degraded replica_lags:2");
    assert_eq!(copying.assess().findings[0].summary, "node 2 is copying 1 of its 1 shards");
    let sized = copying.with(1, |r| r.details.stored_bytes = 2_000_000_000).with(2, |r| {
        (r.details.copied_bytes, r.details.copied_bytes_per_second) = (500_000_000, 50_000_000);
    });
    assert_eq!(
        sized.assess().findings[0].summary,
        "node 2 is copying 1 of its 1 shards: it has 500 MB of about 2.0 GB, about 30 s left"
    );
}

#[test]
fn a_replica_that_lacks_a_few_large_entries_degrades_the_cluster() {
    let lagging = cluster(3).with(2, |r| r.committed -= 50);
    let lagging = lagging.with(1, |r| r.details.missing_bytes = [(2, 100_000_000)].into());
    assert_eq!(lagging.summary(), "degraded replica_lags:2");
    assert_eq!(
        lagging.assess().findings[0].summary,
        "node 2 is catching up: it lacks about 100 MB of changes"
    );
}

#[test]
fn cluster_is_unavailable_when_only_one_of_three_nodes_remains() {
    let alone = cluster(3).without(2).without(3);
    assert_eq!(alone.summary(), "unavailable no_majority:0");
    assert!(alone.assess().serves_nothing && !cluster(3).without(3).assess().serves_nothing);
}

#[test]
fn full_disk_finding_does_not_advise_recovery() {
    let advises_recovery =
        |facts: &HealthFacts| facts.assess().findings[0].next_step.contains("recover");
    let alone = cluster(3).without(2).without(3);
    assert!(advises_recovery(&alone));
    assert!(!advises_recovery(&alone.with(1, |r| r.can_write = false)));
    let single = cluster(1).with(1, |r| r.can_write = false);
    assert_eq!(single.summary(), "unavailable shards_stopped:0 disk_fails:1");
}

#[test]
fn cluster_stays_healthy_during_replica_moves_and_drains_unless_drain_is_stuck() {
    let mut moving = cluster(4);
    moving.desired.insert(ShardId(1), vec![1, 2, 4]);
    assert_eq!(moving.summary(), "healthy");
    let mut drained = cluster(4).without(4);
    drained.members.insert(4, MemberState::Draining);
    assert_eq!(drained.summary(), "healthy");
    drained.members.insert(3, MemberState::Draining);
    assert_eq!(drained.summary(), "degraded draining:3");
}

#[test]
fn a_standby_is_healthy_and_a_fenced_cluster_is_not() {
    let in_mode = |mode| HealthFacts { mode, ..cluster(3) }.summary();
    assert_eq!(in_mode(ClusterMode::Standby), "healthy");
    assert_eq!(in_mode(ClusterMode::Fenced), "unavailable role:0");
}

#[test]
fn overloaded_node_degrades_the_cluster_and_names_the_namespace() {
    let health = HealthFacts { overloads: [(2, "shop".into())].into(), ..cluster(3) }.assess();
    let [found] = &health.findings[..] else { panic!("{health:?}") };
    assert_eq!((&*health.state, &*found.cause, found.node), ("degraded", "overloaded", 2));
    assert!(found.summary.contains("namespace shop"), "{}", found.summary);
}
