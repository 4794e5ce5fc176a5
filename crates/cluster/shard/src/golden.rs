//! Golden tests: a shard's rows, messages and history page tokens must decode as every release wrote them.

mod archive;
mod requests;
mod rewind;
mod sent_task;
mod statistics;

use everspan_broker::{
    BacklogCounts, BacklogPage, BacklogPosition, BacklogRequest, Lane, StartError,
};
use everspan_execution::{
    FailingPart, PendingTask,
    import::ImportedRun,
    message::{Body, Message},
    schedule::{ScheduleSnapshot, ScheduleStep},
    state::{Parent, import::ImportStage},
};
use everspan_types::{
    EnvelopeError, Error, NamespaceId, Offer, Poller, Priority, QueueKey, RunId, Sdk, ShardId,
    SlotMap, SlotMove, Slots, StartedTask, TaskKind, TaskRef, Time, Usage,
    golden::{MessageSamples, RecordKind, Rows},
};
use everspan_visibility as visibility;
use std::{borrow::Cow, sync::Arc};
use uuid::Uuid;

use crate::{
    CallAttempt, ReplicaStatus,
    backup::change_feed::Changes,
    call::{
        Call, Request,
        import::{ImportCall, ImportProgress, ImportStep, ScheduleImportCall},
    },
    messages::outbox::{Delivery, Receipt},
    mode::{filling::FillProgress, freezing::Freezing},
    node::wire::{SentRequest, forms::SentCall, node_requests::NodeRequest},
    replica::{
        message::{ShardRead, ShardRequest},
        request_types::{CountCall, RowChecksum},
    },
    rows::{
        bookmark::{Bookmark, SeenRun},
        extent::{ExtentRow, IncludedRecords},
        history::Token,
        keys::{self, Backlog, Current},
        shard_message::ShardMessage,
        wake::{self, WakeRange},
    },
    shard::restore::Fill,
    slots::{PostingMap, SlotRecord, SlotTransfer},
    store::blockers::BlockersCall,
    summaries::{
        overlaps::{FactIndex, RunOverlap, RunOverlaps},
        queue_totals::{BacklogReport, QueueBacklog, WaitingRuns},
        stuck::{FailingRuns, StuckFacts, StuckReport, WorkerRuns},
    },
    usage::{self, CountedRuns, load::ShardLoad, totals},
};

const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(1));
const RUN: RunId = RunId(Uuid::from_u128(2));

fn kind(name: &str, version: u8) -> RecordKind<'_> {
    RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name, version }
}

#[test]
fn golden_latest_run_record_encoding_is_unchanged() {
    let sample = Current {
        run_id: RUN,
        first_run_id: RunId(Uuid::from_u128(3)),
        start_request_id: "start".into(),
        attached_request_ids: vec!["attached".into()],
        status: 2,
    };
    let rows = vec![(keys::current(NAMESPACE, "order"), sample.to_bytes())];
    kind("current", rows[0].1[0]).check(&sample, &rows, |rows| Current::from_bytes(&rows[0].1));
}

#[test]
fn golden_backlog_row_encoding_is_unchanged() {
    let task = TaskRef::Activity { scheduled_event_id: 5, stamp: 3 };
    let queue = QueueKey { namespace: NAMESPACE, kind: TaskKind::Activity, name: "money".into() };
    let priority = Priority { key: 2, fairness_key: "tenant".into(), fairness_weight: 1_500 };
    let pending = PendingTask {
        namespace: queue.namespace,
        kind: queue.kind,
        queue: queue.name.clone(),
        sequence: 77,
        task: task.clone(),
        priority: priority.clone(),
        sticky: true,
    };
    let backlog = Backlog { workflow_id: "order".into(), priority, sticky: true, task };
    let sample = (Some(keys::backlog_position(RUN, &pending)), backlog);
    let rows = vec![(keys::backlog(RUN, &pending), Backlog::encode("order", &pending))];
    kind("backlog", rows[0].1[0]).check(&sample, &rows, |rows| {
        let (key, value) = &rows[0];
        let position = keys::parse_backlog(&keys::queue(&queue), key);
        Ok::<_, EnvelopeError>((position, Backlog::from_bytes(value)?))
    });
}

#[test]
fn golden_fair_scheduling_row_encoding_is_unchanged() {
    let (range, at) = (WakeRange::Of(NAMESPACE), (Time::from_millis(9), RUN));
    let message = Message::review_permits(NAMESPACE, "order", RUN);
    let early = ShardMessage::Early { after: 3, message };
    let rows: Rows = vec![
        (range.key(at), Vec::new()),
        (keys::taken_early(ShardId(2), 5), Vec::new()),
        (Vec::new(), early.to_bytes()),
    ];
    kind("turn-rows", 1).check(&(Some((range, at)), Some((ShardId(2), 5)), early), &rows, |rows| {
        let early = ShardMessage::from_bytes(&rows[2].1)?;
        Ok::<_, EnvelopeError>((wake::parse(&rows[0].0), keys::parse_outbox(&rows[1].0), early))
    });
}

/// Keys have no version of their own. Changing them changes the format of the data directory.
#[test]
fn golden_row_key_encoding_is_unchanged() {
    let sample = Some((Time::from_millis(9), RUN));
    let rows: Rows = [
        WakeRange::Mixed.key((Time::from_millis(9), RUN)),
        keys::history(RUN, 12),
        keys::run_row(RUN, &[1, 2]),
        keys::current(NAMESPACE, "order"),
    ]
    .into_iter()
    .map(|key| (key, Vec::new()))
    .collect();
    kind("keys", 1).check(&sample, &rows, |rows| {
        Ok::<_, EnvelopeError>(wake::parse(&rows[0].0).map(|(_, wake)| wake))
    });
}

#[test]
fn golden_shard_message_encoding_is_unchanged() {
    let message = Message {
        namespace: NAMESPACE,
        workflow_id: "order".into(),
        run_id: None,
        sender: Parent {
            namespace: NAMESPACE,
            namespace_name: "billing".into(),
            workflow_id: "customer".into(),
            run_id: RUN,
            initiated_event_id: 9,
        },
        body: Body::CancelAnswer { failed: 1 },
    };
    let sample = vec![
        ShardMessage::Message(message.clone()),
        ShardMessage::Forwarded(ShardId(7), message),
        ShardMessage::Rows { rows: vec![1, 2, 3].into(), open_runs: 4 },
        ShardMessage::Slots(Slots { start: 5, end: 90 }),
    ];
    let rows: Rows = sample.iter().map(|message| (Vec::new(), message.to_bytes())).collect();
    kind("letter", rows[0].1[0]).check(&sample, &rows, |rows| {
        rows.iter().map(|(_, raw)| ShardMessage::from_bytes(raw)).collect::<Result<Vec<_>, _>>()
    });
}

#[test]
fn golden_slot_ownership_encoding_is_unchanged() {
    let slots = |start, end| Slots { start, end };
    let mut sample = SlotRecord {
        slots: slots(100, 200),
        giving: Some(SlotTransfer {
            slots: slots(90, 100),
            to: ShardId(2),
            runs: vec![RUN],
            last: None,
        }),
        ..SlotRecord::default()
    };
    sample.record_given(slots(80, 90), ShardId(2));
    let mut map = SlotMap::initial(2);
    let order = SlotMove { slots: slots(0, 80), from: ShardId(1), to: ShardId(3) };
    assert_eq!(map.give(order), Ok(()));
    let mut posting = PostingMap::new(SlotMap::initial(2));
    posting.follow(&map, 17);
    let sample = (sample, posting);
    let rows: Rows = vec![
        (keys::SLOT_RECORD.to_vec(), sample.0.to_bytes()),
        (keys::POSTING.to_vec(), sample.1.to_bytes()),
    ];
    kind("slots", rows[0].1[0]).check(&sample, &rows, |rows| {
        Ok::<_, EnvelopeError>((
            SlotRecord::from_bytes(&rows[0].1)?,
            PostingMap::from_bytes(&rows[1].1)?,
        ))
    });
}

/// The rows with a namespace's usage, and with which runs that usage includes, keep their encoding.
#[test]
fn golden_namespace_usage_encoding_is_unchanged() {
    let sample =
        (NAMESPACE, Usage { open: 3, bytes: 400 }, [CountedRuns::UpTo(RUN), CountedRuns::All]);
    let mut rows: Rows = vec![(keys::usage(NAMESPACE), usage::total_to_bytes(sample.1))];
    rows.extend(sample.2.map(|extent| (keys::COUNTED.to_vec(), extent.to_bytes())));
    kind("usage", rows[0].1[0]).check(&sample, &rows, |rows| {
        let namespace = keys::parse_usage(&rows[0].0);
        let namespace = namespace.map_err(|e| EnvelopeError::Body(e.to_string()))?;
        let extents = [CountedRuns::from_bytes(&rows[1].1)?, CountedRuns::from_bytes(&rows[2].1)?];
        Ok::<_, EnvelopeError>((namespace, usage::total_from_bytes(&rows[0].1)?, extents))
    });
}

/// The row with the time of the last deletion of a run in a hash slot keeps its encoding.
#[test]
fn golden_last_deletion_time_encoding_is_unchanged() {
    let at = Time::from_millis(9);
    let rows: Rows = vec![(keys::last_deletion(300), keys::deletion_time(at))];
    kind("last-deletion", 1).check(&Some(at), &rows, |rows| {
        Ok::<_, EnvelopeError>(keys::parse_deletion_time(&rows[0].1))
    });
}

#[test]
fn golden_deleted_schedule_encoding_is_unchanged() {
    let requests: crate::store::deleted_schedules::CreationRequests =
        vec![(NAMESPACE.0, Time::from_millis(9))];
    let rows: Rows = vec![(keys::deleted_schedules(300), everspan_types::encode(1, &requests))];
    kind("deleted-schedules", 1)
        .check(&requests, &rows, |rows| everspan_types::decode(1, &rows[0].1));
}

#[test]
fn golden_list_totals_encoding_is_unchanged() {
    let division = ("TemporalNamespaceDivision".to_owned(), visibility::Value::Keyword("x".into()));
    let record = visibility::Record {
        namespace: NAMESPACE,
        workflow_type: "Order".into(),
        search_attributes: [division].into(),
        ..Default::default()
    };
    let mut sum = visibility::RecordTotals::default();
    sum.add(2, 400);
    sum.add(1, 3);
    let extents = [IncludedRecords::UpTo(b"key".to_vec()), IncludedRecords::All]
        .map(|records| ExtentRow { epoch: Uuid::from_u128(3), records });
    let row = sum.to_row().unwrap_or_default().to_vec();
    let mut rows: Rows = vec![(visibility::RecordTotals::key(keys::LIST_TOTALS, &record), row)];
    rows.extend(extents.iter().map(|extent| (keys::TOTALS_EXTENT.to_vec(), extent.to_bytes())));
    kind("list-sums", rows[0].1[0]).check(&(sum, extents), &rows, |rows| {
        let sum = visibility::RecordTotals::from_row(&rows[0].1);
        let sum = sum.map_err(|e| EnvelopeError::Body(e.to_string()))?;
        let extents = [ExtentRow::from_bytes(&rows[1].1)?, ExtentRow::from_bytes(&rows[2].1)?];
        Ok::<_, EnvelopeError>((sum, extents))
    });
}

#[test]
fn golden_restore_progress_encoding_is_unchanged() {
    let (backup, attempt) = (Uuid::from_u128(3), Uuid::from_u128(4));
    let sample = FillProgress { backup, attempt, count: 5, is_full: true };
    let rows: Rows = vec![(keys::FILLING.to_vec(), sample.to_bytes())];
    kind("filling", rows[0].1[0])
        .check(&sample, &rows, |rows| FillProgress::from_bytes(&rows[0].1));
}

#[test]
fn golden_frozen_shard_record_encoding_is_unchanged() {
    let sample = Freezing {
        role_number: 3,
        is_frozen: true,
        follower: 5,
        marked: Some(6),
        applying: Some((7, 2)),
        wiping: Some(b"r"[..].into()),
        is_torn: true,
    };
    let rows: Rows = vec![(keys::FREEZING.to_vec(), sample.to_bytes())];
    kind("freezing", rows[0].1[0]).check(&sample, &rows, |rows| Freezing::from_bytes(&rows[0].1));
}

#[test]
fn golden_history_token_encoding_is_unchanged() {
    let sample = Token { run_id: RUN, from: 5, to: 300, is_running: true };
    let rows = vec![(Vec::new(), sample.to_bytes().to_vec())];
    kind("history-token", rows[0].1[0]).check(&sample, &rows, |rows| Token::from_bytes(&rows[0].1));
}

#[test]
fn golden_bookmark_token_encoding_is_unchanged() {
    let position = Token { run_id: RUN, from: 5, to: 300, is_running: true };
    let last_event_time = Time::from_millis(1_700_000_000_000);
    let seen = SeenRun { last_event_id: 299, last_event_time, standalone: 7 };
    let sample = Bookmark { position: position.to_bytes(), seen: Some(seen) };
    let rows = vec![(Vec::new(), sample.to_bytes().to_vec())];
    kind("bookmark", rows[0].1[0]).check(&(position, Some(seen)), &rows, |rows| {
        Token::from_bytes(&rows[0].1).map(|token| (token, Bookmark::from_bytes(&rows[0].1).seen))
    });
}

const SHARD: ShardId = ShardId(7);

fn queue() -> QueueKey {
    QueueKey { namespace: NAMESPACE, kind: TaskKind::Activity, name: "money".into() }
}

fn offer(task: TaskRef) -> Offer {
    Offer {
        queue: queue(),
        shard: SHARD,
        workflow_id: "order".into(),
        run_id: RUN,
        task,
        sequence: 77,
        priority: Priority { key: 2, fairness_key: "tenant".into(), fairness_weight: 1_500 },
        sticky: true,
    }
}

fn offers() -> Vec<Offer> {
    [
        TaskRef::Workflow { scheduled_event_id: 5, stamp: 3 },
        TaskRef::Activity { scheduled_event_id: 5, stamp: 3 },
        TaskRef::Query { query_id: 9 },
        TaskRef::Nexus { namespace: NAMESPACE, scheduled_event_id: 5, stamp: 3 },
    ]
    .map(offer)
    .into()
}

fn import_steps() -> [ImportCall; 9] {
    let run = ImportedRun {
        namespace: NAMESPACE,
        namespace_name: "default".into(),
        workflow_id: "order".into(),
        run_id: RUN,
        source: "old:7233".into(),
    };
    let history = b"events"[..].into();
    let description = b"description"[..].into();
    [
        ImportStep::Describe,
        ImportStep::Events { first_event_id: 3, history, is_closed: true },
        ImportStep::Complete { description, parent_run_id: Some(RUN) },
        ImportStep::Keep,
        ImportStep::Begin,
        ImportStep::Return,
        ImportStep::Discard,
        ImportStep::ExportStandalone,
        ImportStep::Standalone(crate::StandaloneRows {
            rows: vec![(b"key"[..].into(), b"value"[..].into())],
            history: b"events"[..].into(),
            is_latest: true,
        }),
    ]
    .map(|step| ImportCall { run: run.clone(), step })
}

/// Samples of the requests that protocol 16 began with.
fn first_requests() -> Vec<SentRequest<'static>> {
    let (now, shard, namespace, from) = (Time::from_millis(9), SHARD, NAMESPACE, b"k"[..].into());
    let id = Uuid::from_u128(8);
    let request = Request::new(
        namespace,
        "order".into(),
        Call::TerminateWorkflowExecution(Box::default()),
        now + std::time::Duration::from_secs(1),
    );
    let attempt = CallAttempt { call: id, lost: 2, timeout: std::time::Duration::from_secs(3) };
    let kinds = |name: &str| (name == "Color").then_some(visibility::AttributeType::Keyword);
    let text = "Color IN ('red', 'blue') AND (RunId = 'a' OR StartTime > '2026-01-01T00:00:00Z') \
                AND WorkflowId STARTS_WITH 'o' AND CloseTime IS NULL";
    let query = || visibility::Query::parse(text, &kinds).expect("a query");
    let messages = vec![(4, ShardMessage::Slots(Slots { start: 5, end: 90 }))];
    let fills = [
        Fill::Check { backup: id },
        Fill::Begin { backup: id, attempt: id },
        Fill::Rows { attempt: id, number: 2, rows: b"rows"[..].into() },
        Fill::Full { attempt: id },
        Fill::End { backup: id },
    ];
    let position =
        BacklogPosition { lane: Lane { priority: 2, lane: 6 }, sequence: 7, run: RUN, event: 8 };
    let ask = BacklogRequest {
        queue: queue(),
        lanes: vec![position],
        lane_scan: None,
        limit: 9,
        lane_limit: 3,
    };
    let delivery = Delivery { from: SHARD, messages };
    let sdk = Sdk { name: "temporal-go".into(), version: "1.39.0".into() };
    use ShardRequest as R;
    let to_shard = |request| SentRequest::Shard(shard, Cow::Owned(request));
    let read = |read| to_shard(R::Read(read));
    let call = |attempt, principal| {
        SentRequest::Call(SentCall::new(shard, &request, now), attempt, principal, None)
    };
    let start = |poller| to_shard(R::Start { offer: offers().remove(0), poller });
    let list = |query| crate::ListCall {
        namespace,
        query: Arc::new(query),
        after: None,
        limit: 100,
        part: None,
    };
    let sorted = || query().with_order(everspan_types::filter::ListOrder::CloseAscending);
    let principal = Some(Arc::new(everspan_types::Principal::new("jwt", "alice")));
    let gate = || everspan_types::concurrency::GateName { namespace, limit: 4, key: "a".into() };
    let mut all = vec![
        call(None, None),
        start(Poller::default()),
        SentRequest::Node(NodeRequest::Taken { poll: "poll".into() }),
        to_shard(R::StickyUnavailable(offers().remove(0))),
        to_shard(R::Backlog(ask)),
        to_shard(R::CountBacklog(queue())),
        to_shard(R::Deliver(delivery)),
        to_shard(R::Rows { index: 5, from }),
        to_shard(R::List(list(query()))),
        to_shard(R::Mark { from: b"k"[..].into() }),
        to_shard(R::Sum { index: 5 }),
        to_shard(R::Slots),
        SentRequest::Node(NodeRequest::HandOver { shard, to: 3 }),
        to_shard(R::Changes { copy: id, after: Some(4) }),
    ];
    all.extend(fills.map(R::Fill).map(to_shard));
    all.extend([
        to_shard(R::Count(CountCall { namespace, query: query().into(), part: None })),
        SentRequest::Node(NodeRequest::Usage { position: totals::TotalsPosition::default() }),
        start(Poller { sdk, ..Poller::default() }),
    ]);
    all.extend(import_steps().map(R::Import).map(to_shard));
    let holds = [
        crate::HoldStep::Begin { token: id, max: std::time::Duration::from_millis(50) },
        crate::HoldStep::End { token: id, index: 7, unused: false },
    ];
    all.extend([
        to_shard(R::Stuck(None)),
        to_shard(R::Stuck(Some(namespace))),
        SentRequest::Node(NodeRequest::Loads {}),
        to_shard(R::Backlogs(Some(namespace))),
        to_shard(R::IsRunIdTaken(import_steps()[0].run.clone())),
        call(Some(attempt), None),
        to_shard(R::Backlogs(None)),
        to_shard(R::ImportSchedule(ScheduleImportCall {
            namespace,
            namespace_name: "default".into(),
            schedule_id: "orders".into(),
            step: ScheduleStep::Return,
        })),
        read(ShardRead::Blockers(BlockersCall {
            namespace,
            workflow_id: "w".into(),
            run_id: Some(RunId(id)),
        })),
        SentRequest::Node(NodeRequest::Sizes {}),
        SentRequest::Node(NodeRequest::UsageChanged { node: 2 }),
        SentRequest::Node(NodeRequest::MergedList { shards: vec![shard], list: list(query()) }),
        SentRequest::Node(NodeRequest::ReportLogs { kept: vec![(shard, 7)] }),
        SentRequest::Node(NodeRequest::Hold { steps: holds.map(|step| (shard, step)).into() }),
        SentRequest::Node(NodeRequest::LogRows { shard, after: 7, last: 9 }),
        to_shard(R::Freeze(crate::FreezeOrder { role_number: 3, is_frozen: true })),
    ]);
    let steps = [
        crate::FollowStep::Position,
        crate::FollowStep::BeginWipe,
        crate::FollowStep::Wipe { first_rows: b"rows"[..].into() },
        crate::FollowStep::Rows { manifest: 7, part: 2, rows: b"rows"[..].into() },
        crate::FollowStep::Mark { manifest: 7 },
    ];
    all.extend(steps.map(|step| to_shard(R::Follow { follower: 5, step })));
    all.extend([
        call(Some(attempt), principal.clone()),
        start(Poller { principal, ..Poller::default() }),
        read(ShardRead::Gate(crate::GateQuery {
            gate: gate(),
            rows: 20,
            position_of: Some((RUN, Some("charge".into()))),
        })),
        read(ShardRead::BusiestGates(crate::BusiestQuery { namespace, limit: 4, rows: 20 })),
        read(ShardRead::CountedLimits(namespace)),
    ]);
    all.extend(archive::calls().map(R::Archive).map(to_shard));
    all.extend([
        to_shard(R::Follow { follower: 0, step: crate::FollowStep::Rewind }),
        start(Poller { control_queue: "control".into(), ..Poller::default() }),
        read(ShardRead::Dependency(BlockersCall {
            namespace,
            workflow_id: "order".into(),
            run_id: None,
        })),
        to_shard(R::Notifications(everspan_types::notification::NotificationCall::Report {
            with_idle: true,
        })),
        read(ShardRead::FindRequest(crate::RequestQuery {
            namespace,
            workflow_id: "order".into(),
            request_id: "r".into(),
        })),
        to_shard(R::List(list(sorted()))),
        SentRequest::Node(NodeRequest::MergedList { shards: vec![shard], list: list(sorted()) }),
        read(ShardRead::GateRate(crate::RateQuery { gate: gate(), position: Some(2) })),
        to_shard(R::Import(ImportCall {
            run: import_steps()[0].run.clone(),
            step: ImportStep::KeepReplaced,
        })),
    ]);
    all
}

#[test]
fn golden_shard_response_encoding_is_unchanged() {
    let nodes = [1, 2].into_iter().collect::<std::collections::BTreeSet<u64>>();
    let status = ReplicaStatus {
        shard: SHARD,
        leader: 1,
        term: 2,
        committed: 3,
        voters: nodes.clone(),
        learners: nodes.clone(),
        is_settled: true,
        caught_up: nodes,
        can_write: true,
        is_damaged: false,
        slots: Some(Slots { start: 5, end: 90 }),
        details: crate::ReplicaDetails::default(),
    };
    let page = BacklogPage { offers: offers(), more: Vec::new(), lane_scan: None };
    let sum = RowChecksum { index: 1, rows: 2, sum: (3, 4), next: None };
    let mut totals = totals::UsageTotals::new(7);
    totals.add(NAMESPACE, Usage { open: 3, bytes: 400 });
    let totals_page = totals.since(totals::TotalsPosition::default());
    let (name, detail, since) = ("pay".into(), "refused".into(), Time::from_millis(9));
    let failing = [FailingPart::Activity, FailingPart::WorkflowCode].map(|part| FailingRuns {
        namespace: NAMESPACE,
        part,
        name: String::clone(&name),
        detail: String::clone(&detail),
        runs: 3,
        since,
    });
    let errors = vec![crate::ErrorRuns { runs: failing[0].clone(), cause: "c".into() }];
    let waiting = vec![WaitingRuns { queue: queue(), runs: 4, since }];
    let backlog = QueueBacklog { queue: queue(), tasks: 4, oldest: Some(since) };
    let stuck = StuckReport { failing: failing.into(), waiting };
    let attempt = everspan_execution::LongAttempt {
        worker: "7@host".into(),
        queue: "cards".into(),
        activity_type: "pay".into(),
        last_sign: since,
        deadline: Time::from_millis(99),
    };
    let facts = StuckFacts {
        tasks: vec![6],
        workers: vec![WorkerRuns { namespace: NAMESPACE, runs: 2, attempt: attempt.clone() }],
        schedules: vec![everspan_execution::SkippingSchedule {
            schedule_id: "daily".into(),
            skipped: 37,
            since,
            workflow_id: "w".into(),
        }],
        report: stuck,
        cut: [NAMESPACE].into(),
        errors,
        ..StuckFacts::default()
    };
    let (part, activity_id) = (FailingPart::Operation, "5".into());
    let blockers = everspan_execution::RunBlockers {
        run_id: RunId::FIRST,
        failing: vec![everspan_execution::StuckReason { part, name, detail, since, activity_id }],
        attempts: vec![attempt],
        waiting: vec![(queue(), since)],
    };
    let entries = vec![FactIndex::Failing(0), FactIndex::Worker(1), FactIndex::Waiting(2)];
    let known = vec![RunOverlap { namespace: NAMESPACE, entries, runs: 3 }];
    let overlaps = RunOverlaps { known, cut: [NAMESPACE].into() };
    let others = [((NAMESPACE, queue().kind), 5)].into();
    let backlog_report = BacklogReport { queues: vec![backlog], others };
    let started = [
        Ok(StartedTask::Workflow(Box::default())),
        Ok(StartedTask::Activity(Box::default())),
        Ok(StartedTask::Nexus(Box::default())),
        Err(StartError::Stale),
        Err(StartError::Unavailable("why".into())),
        Err(StartError::Elsewhere(SHARD)),
    ];
    MessageSamples::default()
        .and(started.map(Ok::<_, Error>))
        .and([Ok::<_, Error>(page)])
        .and([Ok::<_, Error>(BacklogCounts::default())])
        .and([Ok::<_, Error>(Receipt { last: 5, unused: 6 })])
        .and([Ok::<_, Error>(vec![status])])
        .and([Ok::<_, Error>(sum)])
        .and([Ok::<_, Error>(Changes { applied: 4, entries: vec![(3, b"rows"[..].into())] })])
        .and([Ok::<_, Error>(totals_page)])
        .and([Ok::<_, Error>(ImportProgress {
            exists: true,
            stage: Some(ImportStage::Ready),
            next_event_id: 5,
            last_task_id: 6,
            is_closed: true,
            is_untouched: true,
        })])
        .and([Ok::<_, Error>(vec![ShardLoad { shard: SHARD, calls_per_second: 0.5, open: 3 }])])
        .and([Ok::<_, Error>((Slots { start: 5, end: 90 }, true))])
        .and([Ok::<_, Error>(backlog_report)])
        .and([None, Some(Box::<ScheduleSnapshot>::default())].map(Ok::<_, Error>))
        .and([Ok::<_, Error>(StuckFacts { overlaps: Some(overlaps), ..facts })])
        .and([Ok::<_, Error>(Some(blockers))])
        .and([Ok::<_, Error>(crate::NodeSizes {
            cores: 8,
            shards: [(SHARD, 900)].into(),
            disk_free_bytes: Some(70),
            is_backing_up: true,
            release: "0.4.0".into(),
        })])
        .and([Ok::<_, Error>(crate::NodeLogs {
            terms: vec![(SHARD, 2)],
            led: vec![(
                crate::ShardLogReport {
                    shard: SHARD,
                    leader: 1,
                    index: 9,
                    changed_at: 8,
                    first: 6,
                    kept_fingerprint: 5,
                },
                vec![vec![1, 2, 3]],
            )],
        })])
        .and([Ok::<_, Error>(vec![Ok::<_, Error>((crate::HeldAt { index: 7, unused: 3 }, 5u64))])])
        .and(
            [
                Ok(crate::MergedRows {
                    last: 9,
                    rows: b"rows"[..].into(),
                    is_empty: false,
                    after_fingerprint: 5,
                }),
                Err(crate::RangeError::Gone { first: 6 }),
                Err(crate::RangeError::NotYet { reached: 8 }),
                Err(crate::RangeError::NoReplica),
                Err(crate::RangeError::Damaged("why".into())),
            ]
            .map(Ok::<_, Error>),
        )
        .and([Ok::<_, Error>(crate::ShardProgress {
            manifest: Some(7),
            index: 9,
            is_wiping: true,
        })])
        .and([Ok::<_, Error>(Some(crate::GateReport {
            holder_count: 1,
            waiter_count: 2,
            holders: vec![crate::GateMember {
                owner: everspan_execution::gate::PermitOwner {
                    permit: everspan_execution::gate::PermitId { run_id: RUN, number: 6 },
                    workflow_id: "order".into(),
                    activity_id: Some("charge".into()),
                },
                since,
                priority: 3,
            }],
            waiters: Vec::new(),
            position: Some(2),
        }))])
        .and([Ok::<_, Error>((
            Slots::ALL,
            crate::BusiestGates {
                holder_count: 1,
                waiter_count: 2,
                gate_count: 3,
                gates: vec![crate::GateLoad { key: "a".into(), holder_count: 4, waiter_count: 5 }],
                is_cut_off: true,
            },
        ))])
        .and([Ok::<_, Error>((Slots::ALL, 4u64))])
        .and(archive::answers().map(Ok::<_, Error>))
        .and([Ok::<_, Error>(Some(crate::RateReport {
            recent_starts: 3,
            has_free_permit: true,
            next_start: Some(since),
            start: None,
        }))])
        .check(env!("CARGO_MANIFEST_DIR"), "shard-answers");
}
