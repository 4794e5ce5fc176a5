//! Tables of states and their verdicts, for what takes minutes on a real server.

use std::time::Duration;

use everspan_execution::{FailingPart, LongAttempt};
use everspan_shard::{FailingRuns, StuckFacts, StuckReport, WaitingRuns, WorkerRuns};
use everspan_types::{NamespaceId, QueueKey, TaskKind, Time, Version, stuck::StuckListing};
use everspan_visibility::Query;
use uuid::Uuid;

use super::{
    presence::WorkerPresence,
    sightings::{NodeSightings, PollState, WorkerSighting},
    verdict::{Verdicts, WorkerFacts, by_namespace},
};

const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(1));
const NOW: Time = Time::from_millis(1_700_000_000_000);
const GRACE_PERIOD: Duration = Duration::from_secs(30);

fn ago(seconds: u64) -> Time {
    NOW - Duration::from_secs(seconds)
}

fn poll(open: u32, seconds: u64, has_task: bool) -> PollState {
    PollState { open, changed: ago(seconds), has_task }
}

fn node(queue: &str, poll: Option<PollState>, heartbeat: Option<u64>) -> NodeSightings {
    let polls = poll.map(|poll| (TaskKind::Activity, queue.to_owned(), poll)).into_iter().collect();
    let worker = WorkerSighting { identity: "w".into(), heartbeat: heartbeat.map(ago), polls };
    NodeSightings { since: ago(9_000), is_cut: false, workers: vec![worker] }
}

fn attempt(seconds: u64) -> LongAttempt {
    LongAttempt {
        worker: "w".into(),
        queue: "video".into(),
        activity_type: "cut".into(),
        last_sign: ago(seconds),
        deadline: NOW + Duration::from_secs(600),
    }
}

fn waiting_runs(name: &str, runs: u64) -> WaitingRuns {
    let queue = QueueKey { namespace: NAMESPACE, kind: TaskKind::Activity, name: name.into() };
    WaitingRuns { queue, runs, since: ago(60) }
}

fn stuck_listing(
    shards: &[StuckFacts],
    nodes: &[Option<NodeSightings>],
    to: &[&str],
) -> StuckListing {
    let facts = by_namespace(shards.iter()).remove(&NAMESPACE).unwrap_or_default();
    let attempts: Vec<_> = facts.workers.iter().map(|runs| &runs.attempt).collect();
    let presence = WorkerPresence::new(NOW, GRACE_PERIOD, nodes, &attempts);
    let targets = |queue: &QueueKey| match to {
        [] => vec![queue.name.clone()],
        names => names.iter().map(|name| (*name).to_owned()).collect(),
    };
    let workers = WorkerFacts { presence, polled: Some(&[]), polled_at: NOW, targets: &targets };
    Verdicts::new(facts, workers).listing
}

fn sentences(listing: &StuckListing) -> Vec<String> {
    listing.groups.iter().chain(&listing.delays).map(|group| group.sentence(NOW)).collect()
}

#[test]
fn silent_worker_is_reported_gone_only_if_it_is_neither_busy_nor_draining() {
    for (why, poll, heartbeat, sign, is_gone) in [
        ("it polls", Some(poll(1, 50, false)), None, 900, false),
        ("its poll just broke off", Some(poll(0, 29, false)), None, 900, false),
        ("it did not poll again", Some(poll(0, 30, false)), Some(40), 900, true),
        ("it drains, and sends heartbeats", Some(poll(0, 300, false)), Some(40), 900, false),
        ("it drains, and its activity sends some", Some(poll(0, 300, false)), None, 40, false),
        ("it is full, and has an old SDK", Some(poll(0, 900, true)), None, 900, false),
        ("it is full, and sends heartbeats", Some(poll(0, 900, true)), Some(149), 900, false),
        ("it was full, and sends no more", Some(poll(0, 900, true)), Some(150), 900, true),
        ("no node has seen it since its start", None, None, 9_900, true),
    ] {
        let nodes = [Some(node("video", poll, heartbeat))];
        let presence = WorkerPresence::new(NOW, GRACE_PERIOD, &nodes, &[&attempt(sign)]);
        assert_eq!(presence.gone_since("w").is_some(), is_gone, "{why}");
    }
    let left = || Some(node("video", Some(poll(0, 300, false)), None));
    let new = NodeSightings { since: ago(89), ..NodeSightings::default() };
    for (why, nodes) in [
        ("it moved to another node", vec![left(), Some(node("x", Some(poll(1, 9, false)), None))]),
        ("a node does not answer", vec![left(), None]),
        ("the node has just started", vec![Some(new)]),
    ] {
        let presence = WorkerPresence::new(NOW, GRACE_PERIOD, &nodes, &[&attempt(900)]);
        assert_eq!(presence.gone_since("w"), None, "{why}");
    }
}

#[test]
fn silent_worker_is_reported_busy_while_it_runs_an_activity_attempt() {
    let report = StuckReport { failing: Vec::new(), waiting: vec![waiting_runs("video", 2)] };
    let workers = vec![WorkerRuns { namespace: NAMESPACE, runs: 1, attempt: attempt(900) }];
    let held = [StuckFacts { workers, ..report.clone().into() }];
    let full = |heartbeat| [Some(node("video", Some(poll(0, 900, true)), heartbeat))];
    let busy = stuck_listing(&held, &full(None), &[]);
    assert_eq!(sentences(&busy), ["The only worker of queue video is busy; 2 tasks wait"]);
    assert!(busy.groups.is_empty());
    let alone = "No worker polls queue video";
    assert_eq!(sentences(&stuck_listing(&[report.into()], &full(None), &[])), [alone]);
    assert_eq!(
        sentences(&stuck_listing(&held, &full(Some(200)), &[])),
        [alone, "Worker w is gone; the attempt of cut times out in 10 min"]
    );
}

#[test]
fn diagnosis_names_ramping_version_that_has_no_workers() {
    let [one, two] =
        ["1", "2"].map(|id| Version { deployment: "shop".into(), build_id: id.into() }.queue("q"));
    let facts = [StuckReport { failing: Vec::new(), waiting: vec![waiting_runs("q", 1)] }.into()];
    let idle = [Some(node(&one, Some(poll(1, 20, false)), None))];
    assert_eq!(
        sentences(&stuck_listing(&facts, &idle, &[&one, &two])),
        [
            "No worker of version shop:2 polls queue q for activities: its workers have version shop:1. Start \
             such a worker, or send unpinned runs to the others with `everspan worker deployment set-current-version`. \
             Pinned runs move only with `temporal workflow update-options`"
        ]
    );
    assert!(sentences(&stuck_listing(&facts, &idle, &[&one])).is_empty());
}

#[test]
fn stuck_reports_of_shards_are_merged_by_cause() {
    let failing = |part, name: &str, runs, since| FailingRuns {
        namespace: NAMESPACE,
        part,
        name: name.into(),
        detail: "refused".into(),
        runs,
        since: ago(since),
    };
    let one = vec![failing(FailingPart::Activity, "pay", 2, 5)];
    let two = vec![
        failing(FailingPart::Activity, "pay", 3, 9),
        failing(FailingPart::WorkflowCode, "it's", 2, 3),
        failing(FailingPart::Operation, "bank.pay", 1, 3),
    ];
    let shards = [(one, 4), (two, 5)].map(|(failing, runs)| {
        StuckReport { failing, waiting: vec![waiting_runs("mail", runs)] }.into()
    });
    let groups = stuck_listing(&shards, &[Some(NodeSightings::default())], &[]).groups;
    let found: Vec<_> = groups.iter().map(|g| (g.subject.as_str(), g.count, g.since)).collect();
    assert_eq!(
        found,
        [("mail", 9, ago(60)), ("pay", 5, ago(9)), ("it's", 2, ago(3)), ("bank.pay", 1, ago(3))]
    );
    for group in groups {
        assert!(Query::parse(&group.filter, &|_| None).is_ok(), "{}", group.filter);
    }
}
