//! The encoding of requests between nodes does not change.

use everspan_types::{
    Error, ShardId, Time,
    concurrency::{ConcurrencyScope, GateName},
    golden::MessageSamples,
    run_report::{ActivityErrors, PendingTimer, RunReport, RunSize},
    wire::Tagged,
};

use super::{NAMESPACE, RUN};
use crate::{
    BlockersCall, ReplicaDetails, RunReportQuery,
    call::{Request, ShardCall, signal_guard},
    node::wire::{SentRequest, node_requests::NodeRequest, transmit_request},
    replica::message::{ShardRequest, request::ShardRead},
    store::replaceable::{ReplaceablePage, ReplaceableQuery},
    summaries::stuck::{StuckExtensions, StuckFacts},
    telemetry::traffic::{TrafficReport, TrafficRow},
};

fn guarded_signal() -> Request {
    let signal = signal_guard::request(&RUN.to_string()).into_call();
    Request::new(NAMESPACE, "order".into(), signal, Time::ZERO)
}

#[test]
fn golden_shard_request_encoding_is_unchanged() {
    let signal = ShardRequest::Call(guarded_signal());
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
        .and(super::first_requests())
        .and([SentRequest::new(ShardId(1), &signal, Time::ZERO)])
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
            timer_delay_seconds: 0,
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
fn call_options_and_unknown_outcome_error_survive_their_encoding() {
    assert!(guarded_signal().options.is_some());
    let sent = ShardRequest::Call(guarded_signal());
    let (_, received) = transmit_request(ShardId(1), &sent).unwrap();
    assert!(matches!(received, ShardRequest::Call(call) if call == guarded_signal()));
    let response = crate::transmit_response(&sent, Err(Error::OutcomeUnknown));
    assert_eq!(response.err(), Some(Error::OutcomeUnknown));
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
        .and([Tagged(StuckExtensions {
            large_runs: Vec::new(),
            paused,
            instances,
            is_saturated: false,
        })])
        .check(env!("CARGO_MANIFEST_DIR"), "paused-and-lost-work");
}
