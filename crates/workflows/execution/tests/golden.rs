//! The rows of a run's state, as written by every release.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use everspan_execution::{
    State,
    gate::GateId,
    message::{Body, Message},
    nexus::Endpoint,
    retry::RetryPolicy,
    schedule::{self, ScheduleTransaction},
    standalone::LongPollToken,
    state::{
        Activity, ActivityStarted, AttachedRequest, BufferedEvent, Child, ExternalPayloads,
        ExternalRequest, Info, Parent, ResetPoint, Root, Sticky, StoredDetails, Streak, UserTimer,
        VERSION, WorkflowTask,
        callback::{CompletionCallback, Delivery},
        import::{Import, ImportStage},
        nexus::{Cancel, HandlerRequest, Operation, Phase},
        permits::{PendingRequest, Permit, Permits},
        standalone::{
            EndRequest, EndRequests, PendingReset, StandaloneActivity, StandaloneOperation,
        },
        time_skipping::TimeSkipping,
        update::UpdateRecord,
        versioning::{InheritedVersion, Notice, Pin, Versioning},
    },
};
use everspan_proto::{
    activity::ActivityOptions,
    common::{
        Callback, FastForwardConfig, Memo, Payload, Payloads, Priority, SearchAttributes,
        TimeSkippingConfig, TimeSkippingStatePropagation, WorkerVersionStamp, WorkflowType,
        callback,
    },
    failure::Failure,
    history::HistoryEvent,
    schedule::{
        BackfillRequest, IntervalSpec, Schedule, ScheduleAction, SchedulePatch, ScheduleSpec,
        TriggerImmediatelyRequest, schedule_action::Action,
    },
    sdk::UserMetadata,
    workflow::NewWorkflowExecutionInfo,
    workflowservice as api,
};
use everspan_types::{
    NamespaceId, RunId, Sdk, Time, Version,
    golden::{RecordKind, Rows},
};
use uuid::Uuid;

fn at(second: u64) -> Time {
    Time::from_millis(second * 1_000)
}

fn payload() -> Payload {
    Payload {
        metadata: [("encoding".to_owned(), "json/plain".into())].into(),
        data: "1".into(),
        ..Payload::default()
    }
}

fn stamp() -> WorkerVersionStamp {
    WorkerVersionStamp { build_id: "build".into(), use_versioning: true }
}

fn retry() -> RetryPolicy {
    RetryPolicy {
        initial_interval: Duration::from_secs(1),
        backoff_coefficient: 1.5,
        maximum_interval: Duration::from_secs(10),
        maximum_attempts: 4,
        non_retryable_error_types: vec!["Fatal".into()],
    }
}

fn workflow_task() -> WorkflowTask {
    WorkflowTask {
        scheduled_event_id: 20,
        started_event_id: 21,
        attempt: 2,
        stamp: 8,
        scheduled_time: at(20),
        original_scheduled_time: at(19),
        started_time: Some(at(21)),
        timeout: Duration::from_secs(10),
        schedule_to_start: Some(Duration::from_secs(5)),
        queue: "sticky".into(),
        is_sticky: true,
        request_id: "poll".into(),
        identity: "worker".into(),
        worker_version: Some(stamp()),
        history_bytes: 4_321,
        suggest_continue_as_new: vec![1],
        is_speculative: false,
        is_for_update: true,
    }
}

fn parent() -> Parent {
    Parent {
        namespace: NamespaceId(Uuid::from_u128(1)),
        namespace_name: "default".into(),
        workflow_id: "parent".into(),
        run_id: RunId(Uuid::from_u128(4)),
        initiated_event_id: 5,
    }
}

/// A run with a value in every field. Fields that are added later may keep their defaults, since the row
/// contains their bytes anyway.
fn info() -> Info {
    Info {
        namespace: NamespaceId(Uuid::from_u128(1)),
        workflow_id: "order".into(),
        run_id: RunId(Uuid::from_u128(2)),
        namespace_name: "default".into(),
        first_run_id: RunId(Uuid::from_u128(3)),
        continued_run_id: "before".into(),
        new_run_id: "after".into(),
        parent: Some(parent()),
        scheduled_by: Some(parent()),
        root: Some(Root { workflow_id: "root".into(), run_id: "first".into() }),
        cron_schedule: "@daily".into(),
        run_timeout_given: true,
        workflow_type: "Order".into(),
        task_queue: "orders".into(),
        execution_timeout: Duration::from_secs(100),
        run_timeout: Duration::from_secs(90),
        task_timeout: Duration::from_secs(10),
        start_time: at(1),
        execution_time: at(2),
        execution_expiration: Some(at(101)),
        run_expiration: Some(at(91)),
        first_task_at: Some(at(2)),
        attempt: 2,
        retry_policy: Some(retry()),
        start_request_id: "start".into(),
        memo: Memo { fields: [("note".to_owned(), payload())].into() },
        search_attributes: SearchAttributes {
            indexed_fields: [("CustomerId".to_owned(), payload())].into(),
        },
        user_metadata: Some(UserMetadata { summary: Some(payload()), details: None }),
        priority: Some(Priority { priority_key: 2, ..Priority::default() }),
        is_auto_upgrade: true,
        next_event_id: 22,
        last_task_id: 1_700_000_000_000_000,
        history_bytes: 4_000,
        previous_started_event_id: 18,
        workflow_task: Some(workflow_task()),
        workflow_task_attempt: 2,
        workflow_task_stamp: 8,
        sticky: Some(Sticky { queue: "sticky".into(), schedule_to_start: Duration::from_secs(5) }),
        cancel_requested: true,
        cancel_request_id: "cancel".into(),
        signal_count: 3,
        transitions: 17,
        buffered_bytes: 99,
        worker_version: Some(stamp()),
        reset_points: vec![ResetPoint {
            run_id: "run".into(),
            build_id: "build".into(),
            binary_checksum: "checksum".into(),
            completed_event_id: 4,
            time: at(4),
            expire_time: Some(at(90)),
        }],
        close_attempted: true,
        wake_at: Some(at(31)),
        ..Info::default()
    }
}

fn activity() -> Activity {
    Activity {
        scheduled_event_id: 7,
        activity_id: "charge".into(),
        activity_type: "Charge".into(),
        task_queue: "money".into(),
        schedule_to_close: Duration::from_secs(60),
        schedule_to_start: Duration::from_secs(50),
        start_to_close: Duration::from_secs(40),
        heartbeat: Duration::from_secs(30),
        retry: retry(),
        scheduled_time: at(7),
        attempt_scheduled_time: at(8),
        attempt: 2,
        stamp: 3,
        backoff_until: Some(at(9)),
        started: Some(ActivityStarted {
            time: at(10),
            identity: "worker".into(),
            request_id: "poll".into(),
            stamp: 3,
            worker_version: Some(stamp()),
        }),
        last_heartbeat_time: Some(at(11)),
        heartbeat_details: Some(Payloads { payloads: vec![payload()] }),
        cancel_requested: true,
        cancel_requested_event_id: 12,
        last_failure: Some(Failure { message: "declined".into(), ..Failure::default() }),
        last_worker_identity: "worker".into(),
        last_attempt_complete_time: Some(at(8)),
        last_attempt_reported: true,
        priority: Some(Priority { priority_key: 1, ..Priority::default() }),
        ..Activity::default()
    }
}

#[test]
fn golden_state_rows_encoding_is_unchanged() {
    let mut sample = State { info: info(), ..State::default() };
    sample.activities.insert(7, activity());
    sample.timers.insert("t".into(), UserTimer { started_event_id: 13, fires_at: at(31) });
    sample.signal_requests.insert("signal".into(), ());
    let event = HistoryEvent { event_id: 14, ..HistoryEvent::default() };
    sample.buffered.insert(1, BufferedEvent(event));
    let child = Child {
        initiated_event_id: 15,
        workflow_id: "child".into(),
        workflow_type: "Child".into(),
        parent_close_policy: 1,
        control: "mine".into(),
        started_event_id: 16,
        run_id: "child run".into(),
    };
    sample.children.insert(15, child);
    let external = ExternalRequest {
        initiated_event_id: 17,
        workflow_id: "other".into(),
        run_id: "other run".into(),
        control: "mine".into(),
    };
    sample.external_signals.insert(17, external.clone());
    sample.external_cancels.insert(18, ExternalRequest { initiated_event_id: 18, ..external });
    let update =
        UpdateRecord { accepted_event_id: 19, completed_event_id: 20, request_id: "r".into() };
    sample.updates.insert("update".into(), update);
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "state-rows",
        version: VERSION,
    };
    kind.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

#[test]
fn golden_run_info_split_into_two_rows_encoding_is_unchanged() {
    let mut sample =
        State { info: Info { status: 1, transitions: 99, ..info() }, ..State::default() };
    let rows = sample.take_split_rows(&mut StoredDetails::default());
    let rows: Rows = rows.into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "split-head-rows");
    let read = |rows: &Rows| State::from_rows(rows.iter().map(|(k, v)| (&k[..], &v[..])));
    RecordKind { manifest_dir, name, version: rows[0].1[0] }.check(&sample, &rows, read);
    assert!(rows.into_iter().all(|row| read(&vec![row]).is_err()), "one row is no run");
}

/// The rows that a run has while something in it fails.
#[test]
fn golden_consecutive_failure_rows_encoding_is_unchanged() {
    let mut sample = State::default();
    sample.streaks.insert(0, Streak { since: at(3), count: 2, summary: "KeyError".into() });
    sample.streaks.insert(7, Streak { since: at(4), count: 5, summary: String::new() });
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "streak-rows",
        version: VERSION,
    };
    kind.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

/// The row that a run gets when versions apply to it, from its workers or from callers.
#[test]
fn golden_versioning_row_encoding_is_unchanged() {
    let version =
        |build_id: &str| Version { deployment: "orders".into(), build_id: build_id.into() };
    let mut sample = State::default();
    *sample.versioning = Versioning {
        behavior: 1,
        version: Some(version("1")),
        revision: 4,
        pin: Some(Pin::Once(version("2"))),
        transition: Some(Some(version("3"))),
        initial: 1,
        notified: Some(Notice { version: Some(version("3")), revision: 5 }),
        declined: Some(Notice { version: None, revision: 3 }),
        used: vec!["orders:1".into()],
        elsewhere: ["money".into()].into(),
    };
    let rows = sample.take_changed_rows().into_iter().filter_map(|(k, v)| Some((k, v?)));
    let rows: Rows = rows.collect();
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "versioning-row",
        version: VERSION,
    };
    kind.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

/// The row that a run gets when its clients store payloads elsewhere.
#[test]
fn golden_external_payloads_row_encoding_is_unchanged() {
    let mut sample = State::default();
    *sample.external_payloads = ExternalPayloads { count: 300, bytes: 70_000 };
    let rows = sample.take_changed_rows();
    let rows: Rows = rows.into_iter().filter_map(|(k, v)| Some((k, v?))).collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "external-payloads-row");
    RecordKind { manifest_dir, name, version: VERSION }.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

/// The row that a run gets when it skips time.
#[test]
fn golden_time_skipping_row_encoding_is_unchanged() {
    let duration = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
    let mut sample = State::default();
    *sample.time_skipping = TimeSkipping {
        skipped: Duration::from_secs(300),
        config: Some(TimeSkippingConfig {
            enabled: true,
            fast_forward_config: Some(FastForwardConfig {
                id: "hour".into(),
                duration,
                ..Default::default()
            }),
            disable_propagation: true,
            max_session_skip_count: 20,
        }),
        target: Some(at(3_601)),
        is_reached: true,
        skips: 2,
    };
    let rows = sample.take_changed_rows().into_iter().filter_map(|(k, v)| Some((k, v?)));
    let rows: Rows = rows.collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "time-skipping-row");
    RecordKind { manifest_dir, name, version: VERSION }.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

/// The row of a request that attached to a run, and the head row in which release 0.2 stored it.
#[test]
fn golden_attached_request_rows_encoding_is_unchanged() {
    let attached = AttachedRequest { event_type: 60, event_id: 5 };
    let mut sample = State::default();
    sample.attached_requests.insert("start".into(), attached);
    let rows = sample.take_changed_rows().into_iter().filter_map(|(k, v)| Some((k, v?)));
    let rows: Rows = rows.collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "attached-request-rows");
    let read = |rows: &Rows| State::from_rows(rows.iter().map(|(k, v)| (&k[..], &v[..])));
    RecordKind { manifest_dir, name, version: VERSION }.check(&sample, &rows, read);

    let old =
        everspan_types::golden::from_text(include_str!("golden/attached-request-in-head.hex"))
            .unwrap();
    assert_eq!((old.len(), rows.len()), (1, 2));
    let mut read = read(&old).unwrap();
    assert_eq!(read, sample);
    let again: Rows = read.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    assert_eq!(again, rows, "the next change moves it");
}

/// The row of a run that came from another server.
#[test]
fn golden_import_row_encoding_is_unchanged() {
    let mut sample = State::default();
    *sample.import = Some(Import {
        source: "old:7233".into(),
        stage: ImportStage::Begun { at: at(40), next_event_id: 21 },
        needs_workflow_task: true,
    });
    let rows = sample.take_changed_rows().into_iter().filter_map(|(k, v)| Some((k, v?)));
    let rows: Rows = rows.collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "import-row");
    RecordKind { manifest_dir, name, version: VERSION }.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

/// The row that a standalone activity gets when a worker takes it.
#[test]
fn golden_worker_sdk_row_encoding_is_unchanged() {
    let mut sample = State::default();
    *sample.worker_sdk = Sdk { name: "temporal-go".into(), version: "1.39.0".into() };
    let rows = sample.take_changed_rows().into_iter().filter_map(|(k, v)| Some((k, v?)));
    let rows: Rows = rows.collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "worker-sdk-row");
    RecordKind { manifest_dir, name, version: VERSION }.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

/// The rows of a run under concurrency limits.
#[test]
fn golden_concurrency_permit_rows_encoding_is_unchanged() {
    let gate = |limit, key: &str| GateId { limit, key: key.into() };
    let priority = everspan_types::Priority::default();
    let request = Some(PendingRequest { priority, time: at(4) });
    let workflow = Permits {
        permits: vec![Permit { gate: gate(1, "customer"), number: 1 << 32, request: None }],
        attempt: 0,
        admitted_time: at(3),
        inherited: vec![gate(2, "")],
        lost: vec![gate(4, "")],
        shared: vec![gate(1, "customer"), gate(2, "")],
        is_successor: true,
        is_reset: true,
        ..Permits::default()
    };
    let permits = vec![Permit { gate: gate(3, ""), number: 2 << 32 | 7, request }];
    let mut sample = State::default();
    sample.permits.insert(0, workflow);
    sample.permits.insert(7, Permits { permits, attempt: 2, ..Permits::default() });
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "permit-rows");
    RecordKind { manifest_dir, name, version: VERSION }.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

/// The rows of declared permits, in each phase.
#[test]
fn golden_permit_rows_encoding_is_unchanged_in_each_phase() {
    use everspan_execution::state::permits::{PermitPhase as Phase, PermitStanding};
    let (mut sample, until) = (State::default(), at(5));
    let phases = [
        Phase::Steady,
        Phase::Queued { until },
        Phase::Offered { until },
        Phase::Standby,
        Phase::Confirming { until },
        Phase::Returning { until },
        Phase::Lingering { until },
        Phase::Hurried,
    ];
    for (owner, phase) in (0..).zip(phases) {
        let gate = GateId { limit: 1, key: "customer".into() };
        let standing = PermitStanding {
            phase,
            yielded: vec![Permit { gate, number: 1, request: None }],
            cohort: Some(2),
            ancestors: vec![3],
            sent_lineage: vec![4, 3],
            ticket: Some(at(1)),
            contested_until: Some(at(2)),
            misses: 1,
        };
        sample.permits.insert(owner, Permits { standing, ..Permits::default() });
    }
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "declared-permit-rows");
    RecordKind { manifest_dir, name, version: 3 }.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

#[test]
fn golden_rate_limit_reservation_row_encoding_is_unchanged() {
    let mut sample = State::default();
    sample.permits.insert(0, Permits { reserved: [1, 3].into(), ..Permits::default() });
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "reserved-permit-row");
    RecordKind { manifest_dir, name, version: 4 }.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

#[test]
fn golden_held_activity_row_encoding_is_unchanged() {
    let mut sample = State::default();
    sample.activities.insert(7, Activity { held_since: Some(at(9)), ..activity() });
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "held-activity-row");
    RecordKind { manifest_dir, name, version: 3 }.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

/// A parent's message about the permits that its child runs within.
#[test]
fn golden_share_permits_message_encoding_is_unchanged() {
    let gates = vec![GateId { limit: 1, key: "customer".into() }];
    let sample = Message {
        namespace: NamespaceId(Uuid::from_u128(1)),
        workflow_id: "order".into(),
        run_id: None,
        sender: parent(),
        body: Body::SharePermits { gates, first_run_id: "first".into() },
    };
    let rows = vec![(Vec::new(), sample.to_bytes())];
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name: "shared-places", version }
        .check(&sample, &rows, |rows| Message::from_bytes(&rows[0].1));
}

/// The rows about callers: of Nexus, and of a standalone activity.
#[test]
fn golden_nexus_caller_and_activity_worker_rows_encoding_is_unchanged() {
    use everspan_execution::state::{nexus_context::NexusContext, standalone::ActivityWorkers};
    let mut sample = State::default();
    let last = Some(everspan_types::Principal::new("jwt", "alice"));
    *sample.activity_workers = ActivityWorkers { is_first_eager: true, last };
    let context = everspan_proto::nexus_api::PropagatedSerializationContext {
        endpoint: "shop".into(),
        service: "orders".into(),
        operation: "pay".into(),
    };
    for key in ["", "update"] {
        sample.nexus_contexts.insert(key.into(), NexusContext(context.clone()));
    }
    let rows = sample.take_changed_rows().into_iter().filter_map(|(k, v)| Some((k, v?)));
    let rows: Rows = rows.collect();
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "caller-rows");
    RecordKind { manifest_dir, name, version: VERSION }.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

/// The start of a child whose parent skipped time.
#[test]
fn golden_time_skipping_child_start_encoding_is_unchanged() {
    let initial_skipped_duration = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
    let sample = Message {
        namespace: NamespaceId(Uuid::from_u128(1)),
        workflow_id: "order".into(),
        run_id: None,
        sender: parent(),
        body: Body::StartChildAhead {
            request: Box::default(),
            root: Root { workflow_id: "root".into(), run_id: "first".into() },
            inherited: InheritedVersion::default(),
            time_skipping: TimeSkippingStatePropagation {
                initial_skipped_duration,
                ..TimeSkippingStatePropagation::default()
            },
        },
    };
    let rows = vec![(Vec::new(), sample.to_bytes())];
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name: "child-ahead", version }
        .check(&sample, &rows, |rows| Message::from_bytes(&rows[0].1));
}

/// The start of a grandchild, and the row that it leaves.
#[test]
fn golden_ancestry_encoding_is_unchanged() {
    let body = Body::StartDescendant {
        request: Box::default(),
        root: Root { workflow_id: "root".into(), run_id: "first".into() },
        inherited: Box::default(),
        time_skipping: Some(Default::default()),
        ancestry: vec![4, 3],
    };
    let namespace = NamespaceId(Uuid::from_u128(1));
    let start =
        Message { namespace, workflow_id: "order".into(), run_id: None, sender: parent(), body };
    let mut state = State::default();
    *state.ancestry = vec![4, 3];
    let mut rows = vec![(Vec::new(), start.to_bytes())];
    rows.extend(state.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())));
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "ancestry");
    RecordKind { manifest_dir, name, version: VERSION }.check(&(start, state), &rows, |rows| {
        let state = State::from_rows(rows[1..].iter().map(|(k, v)| (k.as_slice(), v.as_slice())))?;
        Message::from_bytes(&rows[0].1).map(|start| (start, state))
    });
}

/// The start of a child that inherits its parent's version.
#[test]
fn golden_versioned_child_start_encoding_is_unchanged() {
    let version = Version { deployment: "orders".into(), build_id: "1".into() };
    let sample = Message {
        namespace: NamespaceId(Uuid::from_u128(1)),
        workflow_id: "order".into(),
        run_id: None,
        sender: parent(),
        body: Body::StartVersionedChild {
            request: Box::default(),
            root: Root { workflow_id: "root".into(), run_id: "first".into() },
            inherited: InheritedVersion { pinned: Some(version), ..InheritedVersion::default() },
        },
    };
    let rows = vec![(Vec::new(), sample.to_bytes())];
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name: "versioned-child", version }
        .check(&sample, &rows, |rows| Message::from_bytes(&rows[0].1));
}

/// An operation that started and whose cancel request failed once, one that waits for a worker, one that a
/// worker has, and a callback.
#[test]
fn golden_nexus_rows_encoding_is_unchanged() {
    let failure = Some(Failure { message: "busy".into(), ..Failure::default() });
    let request = |phase| HandlerRequest {
        phase,
        attempt: 1,
        last_attempt_complete_time: Some(at(2)),
        last_failure: failure.clone(),
    };
    let operation = |id, start| Operation {
        scheduled_event_id: id,
        endpoint: "bank".into(),
        endpoint_id: "id".into(),
        service: "Bank".into(),
        operation: "transfer".into(),
        request_id: "request".into(),
        scheduled_time: at(1),
        schedule_to_close: Duration::from_secs(60),
        schedule_to_start: Duration::from_secs(50),
        start_to_close: Duration::from_secs(40),
        started_time: None,
        token: String::new(),
        start,
        cancel: None,
        stamp: 3,
    };
    let endpoint = Endpoint::new("id", NamespaceId(Uuid::from_u128(9)), "money");
    let cancel = Cancel {
        requested_event_id: 8,
        requested_time: Some(at(3)),
        request: request(Phase::BackingOff { until: at(4) }),
    };
    let started = Operation {
        started_time: Some(at(2)),
        token: "order".into(),
        cancel: Some(cancel),
        ..operation(5, request(Phase::Succeeded))
    };
    let offered = Phase::Offered { since: at(2), until: at(12), endpoint: endpoint.clone() };
    let of_worker = endpoint.namespace;
    let taken = Phase::Taken { until: at(12), stamp: 3, poll: "poll".into(), of_worker };
    let mut sample = State { info: info(), ..State::default() };
    sample.nexus.insert(5, started);
    sample.nexus.insert(6, operation(6, request(offered)));
    sample.nexus.insert(7, operation(7, request(taken)));
    let nexus = callback::Nexus { url: "temporal://system".into(), ..callback::Nexus::default() };
    let callback = CompletionCallback {
        callback: Callback {
            variant: Some(callback::Variant::Nexus(nexus)),
            ..Callback::default()
        },
        registration_time: at(1),
        attached_by: "request".into(),
        state: 5,
        complete_time: Some(at(9)),
    };
    sample.callbacks.insert(0, callback);
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "nexus-rows",
        version: VERSION,
    };
    kind.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

/// Callbacks with extra state: one to the outside that failed once, and one of an update.
#[test]
fn golden_callback_delivery_rows_encoding_is_unchanged() {
    let mut sample = State { info: info(), ..State::default() };
    let failed = HandlerRequest {
        phase: Phase::BackingOff { until: at(4) },
        attempt: 1,
        last_attempt_complete_time: Some(at(2)),
        last_failure: Some(Failure { message: "busy".into(), ..Failure::default() }),
    };
    let of_close = Delivery { update_id: String::new(), event_id: 9, stamp: 2, request: failed };
    sample.deliveries.insert(0, of_close);
    let of_update = Delivery { update_id: "update".into(), ..Delivery::default() };
    sample.deliveries.insert(1, of_update);
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "delivery-rows",
        version: VERSION,
    };
    kind.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

/// A schedule with a running workflow, a starting one, a waiting action, and backfills.
#[test]
fn golden_schedule_rows_encoding_is_unchanged() {
    let hour = prost_types::Duration { seconds: 3_600, nanos: 0 };
    let action = NewWorkflowExecutionInfo {
        workflow_id: "order".into(),
        workflow_type: Some(WorkflowType { name: "Order".into() }),
        ..NewWorkflowExecutionInfo::default()
    };
    let interval = IntervalSpec { interval: Some(hour), phase: None };
    let schedule = Schedule {
        spec: Some(ScheduleSpec { interval: vec![interval], ..ScheduleSpec::default() }),
        action: Some(ScheduleAction { action: Some(Action::StartWorkflow(action)) }),
        ..Schedule::default()
    };
    let request = api::CreateScheduleRequest {
        namespace: "default".into(),
        schedule_id: "orders".into(),
        schedule: Some(schedule),
        request_id: "create".into(),
        ..api::CreateScheduleRequest::default()
    };
    let (namespace, run) = (NamespaceId(Uuid::from_u128(1)), RunId(Uuid::from_u128(2)));
    let mut sample = schedule::create(at(1), namespace, run, &request);
    let mut change = |now, change: &dyn Fn(&mut ScheduleTransaction<'_>)| {
        let mut tx = ScheduleTransaction::new(&mut sample, now).unwrap();
        change(&mut tx);
        assert!(!tx.finish().is_over);
    };
    let trigger = |overlap_policy, second| SchedulePatch {
        trigger_immediately: Some(TriggerImmediatelyRequest {
            overlap_policy,
            scheduled_time: Some(at(second).to_proto()),
        }),
        ..SchedulePatch::default()
    };
    change(at(2), &|tx| tx.apply(&trigger(0, 2)));
    change(at(3), &|tx| tx.record_start(1, RunId(Uuid::from_u128(3))));
    // Buffer one, allow all.
    change(at(4), &|tx| tx.apply(&trigger(2, 4)));
    change(at(5), &|tx| tx.apply(&trigger(6, 5)));
    let backfill = BackfillRequest {
        start_time: Some(at(0).to_proto()),
        end_time: Some(at(3_600 * 1_000).to_proto()),
        overlap_policy: 3,
    };
    let backfill = SchedulePatch { backfill_request: vec![backfill], ..SchedulePatch::default() };
    let request_id = "patch".into();
    let patch =
        api::PatchScheduleRequest { patch: Some(backfill), request_id, ..Default::default() };
    change(at(6), &|tx| tx.patch(&patch));
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "schedule-rows",
        version: VERSION,
    };
    kind.check(&sample, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}

#[test]
fn golden_standalone_activity_rows_encoding_is_unchanged() {
    let ending = |id: &str| EndRequest {
        request_id: id.into(),
        identity: "operator".into(),
        reason: "enough".into(),
    };
    let options = ActivityOptions {
        start_delay: Some(prost_types::Duration { seconds: 4, nanos: 0 }),
        ..ActivityOptions::default()
    };
    let standalone = StandaloneActivity {
        start_delay: Duration::from_secs(3),
        original_delay: Duration::from_secs(4),
        first_started: Some(at(5)),
        last_started: Some(at(6)),
        heartbeats: 7,
        endings: EndRequests {
            cancel: Some(ending("cancel")),
            terminate: Some(ending("terminate")),
        },
        reset: Some(PendingReset { original: Some(options) }),
    };
    let mut sample = State { info: info(), ..State::default() };
    sample.activities.insert(1, activity());
    sample.standalone_activity.insert(0, standalone);
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "standalone-rows",
        version: VERSION,
    };
    kind.check(&sample.stored_state(), &rows, |rows| {
        State::from_rows(rows.iter().map(|(key, value)| (&key[..], &value[..])))
    });
}

#[test]
fn golden_standalone_operation_rows_encoding_is_unchanged() {
    let ending = |id: &str| EndRequest {
        request_id: id.into(),
        identity: "operator".into(),
        reason: "enough".into(),
    };
    let endings =
        EndRequests { cancel: Some(ending("cancel")), terminate: Some(ending("terminate")) };
    let mut sample = State { info: info(), ..State::default() };
    *sample.standalone_operation = Some(StandaloneOperation { identity: "client".into(), endings });
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "standalone-operation-rows",
        version: VERSION,
    };
    kind.check(&sample.stored_state(), &rows, |rows| {
        State::from_rows(rows.iter().map(|(key, value)| (&key[..], &value[..])))
    });
}

#[test]
fn golden_target_namespace_and_control_queue_rows_encoding_is_unchanged() {
    use everspan_execution::state::{ControlQueue, ForeignNamespace};
    let mut sample = State { info: info(), ..State::default() };
    sample.foreign.insert(
        5,
        ForeignNamespace { id: NamespaceId(Uuid::from_u128(9)), name: "billing".into() },
    );
    sample.control_queues.insert(6, ControlQueue { name: "control".into(), attempt: 2, stamp: 7 });
    let rows: Rows = sample.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "command-rows",
        version: VERSION,
    };
    kind.check(&sample.stored_state(), &rows, |rows| {
        State::from_rows(rows.iter().map(|(key, value)| (&key[..], &value[..])))
    });
}

/// A token that clients hold.
#[test]
fn golden_long_poll_token_encoding_is_unchanged() {
    let sample = LongPollToken { run_id: RunId(Uuid::from_u128(2)), transitions: 300 };
    let rows: Rows = vec![(Vec::new(), sample.to_bytes().to_vec())];
    RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "seen-activity",
        version: rows[0].1[0],
    }
    .check(&sample, &rows, |rows| LongPollToken::from_bytes(&rows[0].1));
}
