use everspan_proto::{
    enums::WorkerStatus,
    worker::{WorkerHeartbeat, WorkerSlotsInfo},
};
use everspan_types::{NamespaceId, worker_instance::WorkerInstance};
use uuid::Uuid;

use super::*;
use crate::instances::WorkerInstances;

const NAMESPACE: NamespaceId = NamespaceId(Uuid::nil());
const KEY: &str = "key";

fn at(seconds: u64) -> Time {
    Time::ZERO + Duration::from_secs(seconds)
}

fn instance(key: &str) -> u64 {
    WorkerInstance::of_key(key).unwrap().0
}

fn attempts(key: &str, start: u64) -> InstanceRuns {
    InstanceRuns {
        instance: Some(instance(key)),
        worker: "1@host".into(),
        runs: 1,
        first_start_nanos: at(start).as_nanos(),
        last_sign_nanos: at(start).as_nanos(),
        ..Default::default()
    }
}

/// A node that started at second 0 and ticks as time passes.
struct TestNode {
    seen: WorkerInstances,
    second: u64,
}

impl TestNode {
    fn new() -> Self {
        Self { seen: WorkerInstances::new(at(0)), second: 0 }
    }

    fn run_until(&mut self, second: u64) -> &mut Self {
        (self.second..=second).for_each(|second| self.seen.tick(at(second)));
        self.second = second;
        self
    }

    fn heartbeat(&mut self, second: u64, status: WorkerStatus, gap: Option<i64>) {
        let mut beat = WorkerHeartbeat { worker_instance_key: KEY.into(), ..Default::default() };
        beat.set_status(status);
        if let Some(seconds) = gap {
            beat.elapsed_since_last_heartbeat.get_or_insert_default().seconds = seconds;
        }
        self.run_until(second).seen.record_heartbeat(at(second), NAMESPACE, &beat);
    }

    /// A node that has seen one heartbeat, at second 10.
    fn with_worker() -> Self {
        let mut node = Self::new();
        node.heartbeat(10, WorkerStatus::Running, None);
        node
    }

    fn report(&self) -> InstanceReport {
        self.seen.report(at(self.second), NAMESPACE, [instance(KEY)].into_iter())
    }
}

/// The first second, up to 1,000, at which the worker counts as lost.
fn lost_at(nodes: &mut [&mut TestNode]) -> Option<u64> {
    let first = nodes.iter().map(|node| node.second).max()?;
    (first..1_000).find(|second| {
        let reports: Vec<_> =
            nodes.iter_mut().map(|node| node.run_until(*second).report()).collect();
        !judge(at(*second), &[attempts(KEY, 1)], &reports, &BTreeSet::new()).is_empty()
    })
}

#[test]
fn worker_is_lost_after_two_missed_heartbeats_at_its_own_interval() {
    assert_eq!(lost_at(&mut [&mut TestNode::with_worker(), &mut TestNode::new()]), Some(145));
    let mut node = TestNode::with_worker();
    node.heartbeat(12, WorkerStatus::Running, Some(2));
    node.heartbeat(14, WorkerStatus::Running, Some(2));
    assert_eq!(lost_at(&mut [&mut node]), Some(23));
}

#[test]
fn wait_for_the_first_heartbeat_counts_as_a_gap() {
    let lost_with = |second_gap: i64| {
        let (mut node, second) = (TestNode::new(), 15 + second_gap.unsigned_abs());
        let first = WorkerHeartbeat {
            worker_instance_key: KEY.into(),
            start_time: Some(at(13).to_proto()),
            heartbeat_time: Some(at(15).to_proto()),
            ..Default::default()
        };
        node.run_until(15).seen.record_heartbeat(at(15), NAMESPACE, &first);
        node.heartbeat(second, WorkerStatus::Running, Some(second_gap));
        lost_at(&mut [&mut node])
    };
    assert_eq!(lost_with(2), Some(26));
    // A worker that joins a client's running timer sends its first heartbeat early.
    assert_eq!(lost_with(20), Some(80));
}

#[test]
fn one_short_gap_does_not_shorten_the_interval() {
    let mut node = TestNode::with_worker();
    node.heartbeat(11, WorkerStatus::Running, Some(1));
    assert_eq!(lost_at(&mut [&mut node]), Some(146));
}

#[test]
fn worker_without_heartbeats_or_with_an_open_poll_is_never_lost() {
    let mut other = TestNode::new();
    let poll = other.seen.begin_poll(at(0), NAMESPACE, KEY, false);
    assert_eq!(lost_at(&mut [&mut TestNode::with_worker(), &mut other]), None);
    drop(poll);
    let mut alone = TestNode::new();
    drop(alone.seen.begin_poll(at(0), NAMESPACE, KEY, false));
    assert_eq!(lost_at(&mut [&mut alone]), None);
}

#[test]
fn worker_that_promised_heartbeats_is_lost_without_having_sent_one() {
    let mut node = TestNode::new();
    drop(node.run_until(10).seen.begin_poll(at(10), NAMESPACE, KEY, true));
    assert_eq!(lost_at(&mut [&mut node]), Some(145));
}

#[test]
fn burst_of_heartbeats_does_not_shorten_the_interval() {
    let mut node = TestNode::with_worker();
    for (second, gap) in [(40, 30), (70, 30), (71, 1), (72, 1), (73, 1)] {
        node.heartbeat(second, WorkerStatus::Running, Some(gap));
    }
    assert_eq!(lost_at(&mut [&mut node]), Some(141));
}

#[test]
fn one_late_heartbeat_lengthens_the_interval_only_briefly() {
    let mut node = TestNode::with_worker();
    for (second, gap) in [(12, 2), (52, 40), (54, 2), (56, 2)] {
        node.heartbeat(second, WorkerStatus::Running, Some(gap));
    }
    assert_eq!(lost_at(&mut [&mut node]), Some(65));
}

#[test]
fn draining_worker_is_lost_unless_it_ran_no_activity_at_its_last_heartbeat() {
    let draining = |used_slots: &[i32]| {
        let mut node = TestNode::with_worker();
        for &current_used_slots in used_slots {
            let slots = WorkerSlotsInfo { current_used_slots, ..Default::default() };
            let beat = WorkerHeartbeat {
                worker_instance_key: KEY.into(),
                status: WorkerStatus::ShuttingDown as i32,
                activity_task_slots_info: Some(slots),
                ..Default::default()
            };
            node.run_until(20).seen.record_heartbeat(at(20), NAMESPACE, &beat);
        }
        lost_at(&mut [&mut node])
    };
    assert_eq!([draining(&[1]), draining(&[0, 1])], [Some(155); 2]);
    assert_eq!([draining(&[0]), draining(&[1, 0])], [None; 2]);
}

#[test]
fn silence_counts_only_from_the_last_disturbance_of_any_node() {
    let mut overloaded = TestNode::new();
    overloaded.run_until(100).seen.disturb(at(100));
    assert_eq!(lost_at(&mut [&mut TestNode::with_worker(), &mut overloaded]), Some(235));
    let mut frozen = TestNode::with_worker();
    frozen.second = 300;
    assert_eq!(frozen.report().undisturbed_ms, 0);
    assert_eq!(lost_at(&mut [&mut frozen]), Some(435));
}

#[test]
fn restarted_node_learns_of_heartbeats_from_another() {
    let (mut old, mut new) = (TestNode::with_worker(), TestNode::new());
    let report = old.run_until(50).report();
    new.run_until(50).seen.learn(at(50), NAMESPACE, &report.instances);
    assert_eq!(lost_at(&mut [&mut new]), Some(145));
}

#[test]
fn activity_heartbeat_keeps_a_silent_worker_alive() {
    let reports = [TestNode::with_worker().run_until(200).report()];
    let beating = InstanceRuns { last_sign_nanos: at(100).as_nanos(), ..attempts(KEY, 1) };
    assert!(judge(at(200), &[beating], &reports, &BTreeSet::new()).is_empty());
}

#[test]
fn shared_identity_is_reported_only_if_its_live_attempts_are_newer() {
    let lost = LostInstances::from([(instance(KEY), at(10))]);
    let reported = |start| by_identity(&[attempts(KEY, 1), attempts("live", start)], &lost);
    assert_eq!(reported(11)["1@host"], LostWorker { last_sign: at(10), runs: 1 });
    assert!(reported(10).is_empty());
}

#[test]
fn process_without_heartbeats_is_judged_if_others_of_its_identity_send_them() {
    let is_lost = |second, identity| {
        let reports = [TestNode::new().run_until(second).report()];
        !judge(at(second), &[attempts(KEY, 1)], &reports, &[identity].into()).is_empty()
    };
    assert_eq!([is_lost(135, "1@host"), is_lost(136, "1@host")], [false, true]);
    assert!(!is_lost(500, "2@host"));
}

#[test]
fn attempts_before_the_last_idle_heartbeat_have_returned() {
    let mut node = TestNode::new();
    for (second, current_used_slots) in [(10, 0), (20, 0), (30, 1)] {
        let slots = WorkerSlotsInfo { current_used_slots, ..Default::default() };
        let beat = WorkerHeartbeat {
            worker_instance_key: KEY.into(),
            activity_task_slots_info: Some(slots),
            ..Default::default()
        };
        node.run_until(second).seen.record_heartbeat(at(second), NAMESPACE, &beat);
    }
    let returned = returned_before(at(40), &[node.run_until(40).report()]);
    let of_identity = |all: &[InstanceRuns]| returned_by_identity(all, &returned)["1@host"];
    assert_eq!(of_identity(&[attempts(KEY, 17)]), Time::MAX);
    assert_eq!(of_identity(&[attempts(KEY, 17), attempts(KEY, 19)]), at(18));
    assert_eq!(of_identity(&[attempts(KEY, 17), attempts("killed", 5)]), Time::ZERO);
}
