//! Every released request converts to the current form and back, and the current encoding does not change.

use everspan_types::{
    Error, ShardId, Time,
    concurrency::{ConcurrencyScope, GateName},
    golden::{MessageSamples, from_text},
    run_report::{ActivityErrors, PendingTimer, RunReport, RunSize},
    wire::{PROTOCOL, PROTOCOL_OLDEST, TAGGED_OPTIONS, Tagged},
};

use super::{NAMESPACE, RUN};
use crate::{
    BlockersCall, ReplicaDetails, RunReportQuery,
    call::{Request, ShardCall, signal_guard},
    node::wire::{
        ReceivedRequest, SentRequest, decode_request, encode_for_node, encode_for_shard,
        node_requests::NodeRequest, transmit_request,
    },
    replica::message::{FromResponse, ShardRequest, ShardResponse, request::ShardRead},
    store::replaceable::{ReplaceablePage, ReplaceableQuery},
    summaries::{
        overlaps::RunOverlaps,
        stuck::{StuckExtensions, StuckFacts},
    },
    telemetry::traffic::{TrafficReport, TrafficRow},
};

fn released_requests() -> impl Iterator<Item = Vec<u8>> {
    let rows = from_text(include_str!("../../tests/golden/shard-questions.v2.hex"));
    rows.expect("a golden file").into_iter().map(|(_, raw)| raw)
}

fn decode(raw: &[u8]) -> ReceivedRequest {
    decode_request(raw, Time::ZERO).expect("valid bytes").0.expect("a known request")
}

fn encode(request: &ReceivedRequest, protocol: u8) -> Option<Vec<u8>> {
    Some(match request {
        ReceivedRequest::Shard(shard, request) => {
            encode_for_shard(*shard, request, Time::ZERO, protocol).ok()?.0.into()
        }
        ReceivedRequest::Node(request) => encode_for_node(request.clone(), protocol).into(),
    })
}

fn guarded_signal() -> Request {
    let signal = signal_guard::request(&RUN.to_string()).into_call();
    Request::new(NAMESPACE, "order".into(), signal, Time::ZERO)
}

#[test]
fn legacy_requests_round_trip_through_the_current_encoding() {
    for raw in released_requests() {
        let request = decode(&encode(&decode(&raw), PROTOCOL).unwrap());
        let mut encodings =
            (PROTOCOL_OLDEST..TAGGED_OPTIONS).filter_map(|old| encode(&request, old));
        assert!(encodings.any(|again| again == raw), "{request:?}");
    }
}

#[test]
fn golden_shard_request_encoding_is_unchanged() {
    let signal = ReceivedRequest::Shard(ShardId(1), ShardRequest::Call(guarded_signal()));
    let requests: Vec<_> = released_requests().map(|raw| decode(&raw)).chain([signal]).collect();
    let sent = requests.iter().map(|request| match request {
        ReceivedRequest::Shard(shard, request) => SentRequest::new(*shard, request, Time::ZERO),
        ReceivedRequest::Node(request) => SentRequest::Node(request.clone()),
    });
    let run = BlockersCall { namespace: NAMESPACE, workflow_id: "order".into(), run_id: Some(RUN) };
    let report_request =
        ShardRequest::Read(ShardRead::RunReport(RunReportQuery { run, activity: Some(5) }));
    let size = RunSize {
        workflow_id: "order".into(),
        run_id: RUN.to_string(),
        events: 3,
        bytes: 4,
        start_nanos: 5,
        ..RunSize::default()
    };
    MessageSamples::default()
        .and(sent)
        .and([StuckFacts::default()])
        .and([
            SentRequest::Node(NodeRequest::DetailedStatuses {}),
            SentRequest::new(ShardId(7), &ShardRequest::PauseTransfer, Time::ZERO),
        ])
        .and([Tagged(ReplicaDetails {
            is_copying: true,
            copied_bytes: 2,
            copied_bytes_per_second: 3,
            stored_bytes: 4,
            missing_bytes: [(5, 6)].into(),
            overloading_namespace: String::new(),
        })])
        .and(
            [
                ShardRead::RecentStarts(GateName {
                    namespace: NAMESPACE,
                    limit: 4,
                    key: "a".into(),
                }),
                ShardRead::ReplaceableRuns(ReplaceableQuery {
                    namespace: NAMESPACE,
                    scope: ConcurrencyScope::Workflows { workflow_type: "Sync".into() },
                    after: None,
                }),
            ]
            .map(ShardRequest::Read)
            .iter()
            .map(|read| SentRequest::new(ShardId(7), read, Time::ZERO)),
        )
        .and([ReplaceablePage { keys: vec!["a".into()], next: None }])
        .and([SentRequest::new(ShardId(7), &report_request, Time::ZERO)])
        .and([RunReport {
            size: Some(size.clone()),
            errors: vec![ActivityErrors::default()],
            timers: vec![PendingTimer {
                timer_id: "1".into(),
                summary: "a".into(),
                fire_time: Time::ZERO,
            }],
        }])
        .and([Tagged(StuckExtensions { large_runs: vec![size], ..Default::default() })])
        .and([SentRequest::Node(NodeRequest::Traffic { namespace: Some(NAMESPACE) })])
        .and([(
            TrafficReport {
                workflows: vec![TrafficRow {
                    namespace: NAMESPACE,
                    name: "a".into(),
                    calls: 1,
                    bytes: 2,
                }],
                ..TrafficReport::default()
            },
            Tagged(()),
        )])
        .check(env!("CARGO_MANIFEST_DIR"), "shard-requests");
}

#[test]
fn golden_run_size_encoding_is_unchanged() {
    let run = BlockersCall { namespace: NAMESPACE, workflow_id: "order".into(), run_id: Some(RUN) };
    let request = ShardRequest::Read(ShardRead::RunSize(run));
    let size = RunSize {
        signals: 6,
        updates: 7,
        state_bytes: 8,
        activities: 9,
        children: 10,
        operations: 11,
        ..RunSize::default()
    };
    MessageSamples::default()
        .and([SentRequest::new(ShardId(7), &request, Time::ZERO)])
        .and([Some(Tagged(size))])
        .check(env!("CARGO_MANIFEST_DIR"), "run-sizes");
}

#[test]
fn call_options_and_unknown_outcome_error_round_trip_in_every_protocol() {
    assert!(guarded_signal().options.is_some());
    for protocol in PROTOCOL_OLDEST..=PROTOCOL {
        let sent = ShardRequest::Call(guarded_signal());
        let (_, received, encoding) = transmit_request(ShardId(1), &sent, protocol).unwrap();
        assert!(matches!(received, ShardRequest::Call(call) if call == guarded_signal()));
        let raw = encoding.encode(Err(Error::OutcomeUnknown));
        assert_eq!(encoding.decode(&sent, &raw).err(), Some(Error::OutcomeUnknown));
        let is_text = matches!(sent.decode_response(&raw), Err(Error::Unavailable(_)));
        assert_eq!(is_text, protocol < TAGGED_OPTIONS);
    }
}

#[test]
fn stuck_report_carries_only_the_fields_that_its_protocol_supports() {
    let (cut, overlaps) = ([NAMESPACE].into(), Some(RunOverlaps::default()));
    let facts = StuckFacts { cut, tasks: vec![3], overlaps, ..StuckFacts::default() };
    for protocol in 8..=PROTOCOL {
        let (_, request, encoding) =
            transmit_request(ShardId(1), &ShardRequest::Stuck(None), protocol).unwrap();
        let raw = encoding.encode(Ok(ShardResponse::Stuck(facts.clone())));
        let found = encoding.decode(&request, &raw).and_then(StuckFacts::from_response).unwrap();
        let has = [found.cut == facts.cut, found.tasks == facts.tasks, found.overlaps.is_some()];
        assert_eq!(has, [9, 11, 12].map(|since| protocol >= since));
    }
}

#[test]
fn golden_paused_and_lost_work_encoding_is_unchanged() {
    use everspan_types::worker_instance::WorkerInstance;

    use crate::{InstanceRuns, LostAttempt, LostAttemptsQuery, PausedKind, PausedRuns};
    let namespace = NAMESPACE.0.as_bytes().to_vec();
    let query = LostAttemptsQuery {
        namespace: NAMESPACE,
        instances: [WorkerInstance(1)].into(),
        extensions: Tagged::default(),
    };
    let request = ShardRequest::Read(ShardRead::LostAttempts(query));
    let paused = PausedRuns {
        namespace: namespace.clone(),
        kind: PausedKind::Workflows as i32,
        name: "Order".into(),
        runs: 2,
        since_nanos: 3,
        identity: "cli".into(),
        reason: "outage".into(),
    };
    let instance = InstanceRuns {
        namespace,
        instance: Some(1),
        worker: "1@host".into(),
        queue: "render".into(),
        is_retryable: true,
        runs: 2,
        first_start_nanos: 3,
        last_sign_nanos: 4,
        last_start_nanos: None,
    };
    let (paused, instances) = (vec![paused], vec![instance]);
    MessageSamples::default()
        .and([SentRequest::new(ShardId(7), &request, Time::ZERO)])
        .and([vec![LostAttempt {
            workflow_id: "order".into(),
            run_id: RUN,
            activity_id: "1".into(),
            started: Time::from_millis(2),
            extensions: Tagged(()),
        }]])
        .and([Tagged(StuckExtensions { large_runs: Vec::new(), paused, instances })])
        .check(env!("CARGO_MANIFEST_DIR"), "paused-and-lost-work");
}
