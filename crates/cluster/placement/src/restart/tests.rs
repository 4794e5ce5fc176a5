use super::*;

const SHARD: ShardId = ShardId(1);
const COMMITTED: u64 = 1_000;

/// What a node of a test does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Gone,
    /// It serves, and lacks entries.
    Lags,
    Serves,
    Waits,
    Leaves,
}
use State::{Gone, Lags, Leaves, Serves, Waits};

/// What node `me` hears of one shard on nodes 1, 2 and so on. The first node that has all entries leads.
fn report(me: u64, states: &[State]) -> RestartReport {
    let nodes = || (1..).zip(states.iter().copied());
    let caught_up: BTreeSet<u64> =
        nodes().filter(|(_, state)| ![Gone, Lags].contains(state)).map(|(node, _)| node).collect();
    let leader = caught_up.first().copied().unwrap_or(0);
    let mut report = RestartReport { me, ..RestartReport::default() };
    for (node, state) in nodes().filter(|(_, state)| *state != Gone) {
        let status = ReplicaStatus {
            shard: SHARD,
            leader,
            term: 1,
            committed: if state == Lags { 1 } else { COMMITTED },
            voters: nodes().map(|(node, _)| node).collect(),
            learners: BTreeSet::new(),
            is_settled: node == leader,
            caught_up: if node == leader { caught_up.clone() } else { BTreeSet::new() },
            can_write: true,
            is_damaged: false,
            slots: None,
            details: everspan_shard::ReplicaDetails::default(),
        };
        report.statuses.insert(node, vec![status]);
        let stop = match state {
            Waits => StopStage::Waits,
            Leaves => StopStage::Leaves,
            Gone | Lags | Serves => StopStage::Stays,
        };
        if node != me {
            report
                .presences
                .insert(node, Some(Presence { takes_work: true, stop, ..Presence::default() }));
        }
    }
    report
}

fn change(report: &mut RestartReport, node: u64, change: impl Fn(&mut ReplicaStatus)) {
    report.statuses.get_mut(&node).into_iter().flatten().for_each(change);
}

fn may_stop(report: &RestartReport) -> bool {
    RestartMemory::default().before_stop(Instant::now(), report, &MetaReport::default()).is_empty()
}

fn is_ready(report: &RestartReport) -> bool {
    RestartMemory::default().before_ready(Instant::now(), report).is_empty()
}

/// All combinations of `states` on `count` nodes.
fn clusters(count: u32, states: &[State]) -> impl Iterator<Item = Vec<State>> {
    let base = states.len();
    (0..base.pow(count))
        .map(move |n| (0..count).map(|at| states[n / base.pow(at) % base]).collect())
}

#[test]
fn nodes_stopping_concurrently_wait_if_that_preserves_a_shard_majority() {
    for states in [3, 5].into_iter().flat_map(|n| clusters(n, &[Gone, Lags, Serves, Waits, Leaves]))
    {
        let count = |kinds: &[State]| states.iter().filter(|state| kinds.contains(state)).count();
        let nodes = || (1..).zip(states.iter().copied());
        let go = nodes().filter(|(me, state)| *state == Leaves && may_stop(&report(*me, &states)));
        let (go, most) = (go.count(), states.len() / 2 + 1);
        if count(&[Serves, Lags]) + 1 < most {
            assert_eq!(go, count(&[Leaves]), "no wait would keep a majority: {states:?}");
        } else if count(&[Serves]) >= most {
            assert_eq!(go, count(&[Leaves]), "the others are enough: {states:?}");
        } else if go > 0 {
            assert!(count(&[Serves, Waits, Leaves]) - go >= most, "{states:?}");
        }
    }
}

#[test]
fn higher_numbered_of_two_waiting_nodes_stops_first() {
    let states = [Waits, Serves, Waits];
    assert!(may_stop(&report(3, &states)));
    assert!(!may_stop(&report(1, &states)));
}

#[test]
fn stopping_node_reports_the_shards_and_nodes_that_block_it() {
    for other in [Gone, Lags] {
        let reported = report(2, &[Serves, Leaves, other]);
        let found =
            RestartMemory::default().before_stop(Instant::now(), &reported, &MetaReport::default());
        assert_eq!(found, RestartBlockers { shards: [SHARD].into(), nodes: [3].into() });
    }
    let reported = report(2, &[Serves, Leaves, Serves]);
    let meta = MetaReport { voters: [1, 2, 3].into(), caught_up: [3].into() };
    let found = RestartMemory::default().before_stop(Instant::now(), &reported, &meta);
    assert_eq!(found, RestartBlockers { shards: [ShardId(0)].into(), nodes: [1].into() });
}

#[test]
fn shards_with_one_or_two_replicas_never_block_a_stop() {
    assert!(may_stop(&report(1, &[Leaves])));
    assert!(may_stop(&report(1, &[Leaves, Serves])));
}

#[test]
fn node_may_not_stop_if_quorum_would_rely_on_full_damaged_or_starting_replica() {
    let whole = report(1, &[Leaves, Serves, Serves]);
    assert!(may_stop(&whole));
    let (mut full, mut damaged, mut starting) = (whole.clone(), whole.clone(), whole);
    change(&mut full, 3, |replica| replica.can_write = false);
    change(&mut damaged, 3, |replica| replica.is_damaged = true);
    starting.presences.insert(3, Some(Presence::default()));
    assert!(![&full, &damaged, &starting].into_iter().any(may_stop));
    change(&mut full, 1, |replica| replica.can_write = false);
    assert!(may_stop(&full), "it does not help itself");
}

#[test]
fn stopping_node_keeps_waiting_while_a_peer_is_briefly_silent() {
    let (mut memory, now, meta) = (RestartMemory::default(), Instant::now(), MetaReport::default());
    assert!(!memory.before_stop(now, &report(1, &[Leaves, Serves, Gone]), &meta).is_empty());
    let alone = report(1, &[Waits, Gone, Gone]);
    assert!(!memory.before_stop(now + STAYING_TTL / 2, &alone, &meta).is_empty());
    assert!(memory.before_stop(now + STAYING_TTL, &alone, &meta).is_empty());
}

#[test]
fn starting_node_is_ready_once_it_reaches_the_commit_index_at_its_start() {
    assert!(!is_ready(&report(3, &[Serves, Serves, Lags])));
    let (mut memory, now) = (RestartMemory::default(), Instant::now());
    let mut reported = report(3, &[Serves, Serves, Serves]);
    change(&mut reported, 3, |replica| replica.committed = COMMITTED - 1);
    assert_eq!(memory.before_ready(now, &reported).shards, [SHARD].into());
    // The leader is always a little ahead.
    change(&mut reported, 1, |replica| replica.committed = COMMITTED + 50);
    change(&mut reported, 3, |replica| replica.committed = COMMITTED);
    assert!(memory.before_ready(now, &reported).is_empty());
    change(&mut reported, 1, |replica| replica.caught_up = [1].into());
    assert!(memory.before_ready(now + CAUGHT_UP_TTL / 2, &reported).is_empty());
    assert!(!memory.before_ready(now + CAUGHT_UP_TTL, &reported).is_empty());
}

#[test]
fn starting_node_is_not_ready_until_its_peers_can_reach_it() {
    for presence in [None, Some(Presence { misses_me: true, ..Presence::default() })] {
        let mut reported = report(3, &[Serves, Serves, Serves]);
        reported.presences.insert(2, presence);
        assert!(!is_ready(&reported));
    }
}

#[test]
fn readiness_waits_only_for_shards_that_have_a_quorum_and_this_node_as_voter() {
    assert!(!is_ready(&report(3, &[Gone, Lags, Lags])), "they elect a leader");
    assert!(is_ready(&report(3, &[Gone, Gone, Lags])));
    let mut learns = report(3, &[Serves, Serves, Lags]);
    change(&mut learns, 1, |replica| replica.voters = [1, 2].into());
    assert!(is_ready(&learns));
}

#[test]
fn lagging_node_does_not_become_ready_when_its_leader_is_silent() {
    let mut late = report(3, &[Serves, Serves, Lags]);
    late.statuses.retain(|node, _| *node == 3);
    assert!(!is_ready(&late));
    let (mut memory, now) = (RestartMemory::default(), Instant::now());
    let mut copies = report(3, &[Serves, Serves, Lags]);
    change(&mut copies, 1, |replica| replica.voters = [1, 2, former(3)].into());
    let rounds = [copies, report(3, &[Gone, Gone, Lags]), report(3, &[Serves; 3])];
    assert_eq!(
        rounds.map(|round| memory.before_ready(now, &round).is_empty()),
        [false, false, true]
    );
}

#[test]
fn node_that_lost_its_data_is_ready_once_it_has_copied_its_shards() {
    for (state, expected) in [(Lags, false), (Serves, true)] {
        let mut reported = report(3, &[Serves, Gone, state]);
        reported.assigned.insert(SHARD, 3);
        change(&mut reported, 1, |replica| replica.voters = [1].into());
        assert_eq!(is_ready(&reported), expected);
    }
}
