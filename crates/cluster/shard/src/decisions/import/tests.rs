#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use everspan_execution::import::ImportedRun;
use everspan_proto::{
    enums::EventType,
    history::{
        WorkflowExecutionCompletedEventAttributes, WorkflowTaskScheduledEventAttributes,
        history_event::Attributes,
    },
    workflowservice as api,
};
use everspan_storage::{MemStore, Table};
use everspan_types::{Limits, NamespaceId, RunId, ShardId};
use uuid::Uuid;

use super::*;
use crate::{PlainView, ShardMap, call::ShardCall, decisions::import::begin_import};

const NOW: Time = Time::from_millis(1_700_000_000_000);
const CALL: CallId = CallId(1);

struct Importing {
    shard: Shard,
    run: Option<Run>,
    changes: u64,
    /// The source server of the next import calls; empty for a file.
    source: &'static str,
}

fn events(is_completed: bool) -> Vec<HistoryEvent> {
    let event = |event_id, kind: EventType, attributes| HistoryEvent {
        event_id,
        event_time: Some(NOW.to_proto()),
        event_type: kind as i32,
        task_id: event_id,
        attributes: Some(attributes),
        ..HistoryEvent::default()
    };
    let started = Attributes::WorkflowExecutionStartedEventAttributes(Box::default());
    let scheduled = Attributes::WorkflowTaskScheduledEventAttributes(
        WorkflowTaskScheduledEventAttributes::default(),
    );
    let completed = Attributes::WorkflowExecutionCompletedEventAttributes(
        WorkflowExecutionCompletedEventAttributes::default(),
    );
    let mut events = vec![
        event(1, EventType::WorkflowExecutionStarted, started),
        event(2, EventType::WorkflowTaskScheduled, scheduled),
    ];
    if is_completed {
        events.push(event(3, EventType::WorkflowExecutionCompleted, completed));
    }
    events
}

fn part(first: usize, events: &[HistoryEvent], is_closed: bool) -> ImportStep {
    let history = History { events: events[first - 1..].to_vec() }.encode_to_vec().into();
    ImportStep::Events { first_event_id: i64::try_from(first).unwrap(), history, is_closed }
}

fn call(run: u128, source: &str, step: ImportStep) -> ImportCall {
    let run = ImportedRun {
        namespace: NamespaceId(Uuid::from_u128(1)),
        namespace_name: "default".into(),
        workflow_id: "order".into(),
        run_id: RunId(Uuid::from_u128(run)),
        source: source.into(),
    };
    ImportCall { run, step }
}

impl Importing {
    fn new() -> Self {
        let table = Table::open(ShardId(1), Arc::new(MemStore::default())).unwrap();
        let shard =
            Shard::new(ShardId(1), table, Arc::new(Limits::default()), ShardMap::initial(1));
        let shard = shard.with_view(PlainView::with_retention(Duration::from_secs(3_600)));
        Self { shard, run: None, changes: 0, source: "old:7233" }
    }

    fn commit(&mut self, mut out: Outcome) -> Result<ImportProgress> {
        self.shard.finish(&mut out.batch);
        self.changes += 1;
        self.shard.store.table.stage(self.changes, out.batch);
        self.shard.store.table.commit(self.changes, self.changes);
        let imported = out.effects.into_iter().find_map(|effect| match effect {
            Effect::Imported(CALL, progress) => Some(progress),
            _ => None,
        });
        imported.unwrap()
    }

    fn begin(&mut self, run: u128, step: ImportStep) -> Result<ImportProgress> {
        let (run, out) = begin_import(&mut self.shard, CALL, &call(run, self.source, step))?;
        self.run = Some(run);
        self.commit(out)
    }

    fn step(&mut self, step: ImportStep) -> Result<ImportProgress> {
        let run = self.run.as_mut().unwrap();
        let call = call(run.id().0.as_u128(), self.source, step);
        let out = run.import(&mut self.shard, NOW, CALL, &call);
        self.commit(out)
    }

    fn refusal(&mut self, call: impl ShardCall) -> Option<Error> {
        self.run.as_ref().unwrap().check_begun(&call.into_call()).err()
    }

    fn latest(&self) -> Option<u128> {
        let current = self.shard.store.current(NamespaceId(Uuid::from_u128(1)), "order").unwrap();
        current.map(|current| current.run_id.0.as_u128())
    }

    fn rows(&self, prefix: &[u8]) -> usize {
        self.shard.store.scan(prefix, &keys::past(prefix), usize::MAX).unwrap().len()
    }
}

#[test]
fn imported_run_does_not_begin_while_concurrency_limits_are_unknown() {
    use everspan_types::concurrency::{ConcurrencyLimits, ConcurrencyLookup, ConcurrencySource};
    struct Lagging;
    impl ConcurrencySource for Lagging {
        fn of(&self, _: NamespaceId) -> KnownLimits {
            KnownLimits::Unknown
        }
        fn all(&self) -> Vec<Arc<ConcurrencyLimits>> {
            Vec::new()
        }
    }
    let mut importing = Importing::new();
    importing.begin(7, part(1, &events(false), false)).unwrap();
    importing
        .step(ImportStep::Complete { description: Bytes::new(), parent_run_id: None })
        .unwrap();
    importing.shard = importing.shard.with_concurrency(ConcurrencyLookup::new(Arc::new(Lagging)));
    assert_eq!(importing.step(ImportStep::Begin), Err(limits_unknown()));
    importing.shard = importing.shard.with_concurrency(ConcurrencyLookup::default());
    assert!(importing.step(ImportStep::Begin).is_ok());
}

#[test]
fn imported_run_has_no_tasks_and_rejects_changes_until_activated() {
    let mut importing = Importing::new();
    let events = events(false);
    let arrived = importing.begin(7, part(1, &events[..1], false)).unwrap();
    assert_eq!((arrived.stage, arrived.next_event_id), (Some(ImportStage::Arriving), 2));
    assert_eq!(
        (importing.shard.summaries.open_runs(), importing.rows(b"T"), importing.rows(b"q")),
        (1, 0, 0)
    );
    assert!(matches!(
        importing.refusal(api::SignalWorkflowExecutionRequest::default()),
        Some(Error::Unavailable(_))
    ));
    assert_eq!(importing.refusal(api::DescribeWorkflowExecutionRequest::default()), None);
    assert!(matches!(importing.step(ImportStep::Begin), Err(Error::FailedPrecondition(_))));
    // Events that are here change nothing.
    assert_eq!(importing.step(part(1, &events, false)).unwrap(), arrived);
    assert_eq!(importing.step(part(2, &events, false)).unwrap().next_event_id, 3);

    let complete = || ImportStep::Complete { description: Bytes::new(), parent_run_id: None };
    for _ in 0..2 {
        assert_eq!(importing.step(complete()).unwrap().stage, Some(ImportStage::Ready));
    }
    for _ in 0..2 {
        assert!(importing.step(ImportStep::Begin).unwrap().is_untouched);
        assert_eq!(importing.rows(b"q"), 1, "its workflow task waits for a worker");
    }
    assert_eq!(importing.refusal(api::SignalWorkflowExecutionRequest::default()), None);
    assert!(importing.step(ImportStep::Discard).is_err());
    assert_eq!(importing.step(ImportStep::Return).unwrap().stage, Some(ImportStage::Ready));
    assert_eq!(importing.rows(b"q"), 0);
    assert!(!importing.step(ImportStep::Discard).unwrap().exists);
    assert_eq!(importing.shard.summaries.open_runs(), 0);
    let left: usize = [b"c", b"h", b"r", b"T", b"v"].map(|kind| importing.rows(kind)).iter().sum();
    assert_eq!(left, 0, "nothing is left of it");
}

#[test]
fn closed_and_read_only_imports_leave_the_workflow_id_free() {
    let mut importing = Importing::new();
    importing.begin(7, part(1, &events(true), true)).unwrap();
    let kept = importing.step(ImportStep::Keep).unwrap();
    assert_eq!(
        (kept.stage, kept.is_closed, importing.shard.summaries.open_runs()),
        (None, true, 0)
    );
    assert_eq!(importing.rows(b"T"), 1, "its retention");
    importing.begin(8, part(1, &events(false), true)).unwrap();
    assert_eq!(importing.step(ImportStep::Keep).unwrap().stage, Some(ImportStage::Copy));
    assert_eq!(importing.rows(b"T"), 1);
    importing.begin(9, part(1, &events(false), false)).unwrap();
    let refused = importing.begin(10, part(1, &events(false), false));
    assert!(matches!(refused, Err(Error::FailedPrecondition(why)) if why.contains("open run")));
}

#[test]
fn run_imported_as_replaced_does_not_become_the_latest() {
    let mut importing = Importing::new();
    for (run, last_step, latest) in [
        (7, ImportStep::KeepReplaced, None),
        (8, ImportStep::Keep, Some(8)),
        (9, ImportStep::KeepReplaced, Some(8)),
    ] {
        importing.begin(run, part(1, &events(true), true)).unwrap();
        let complete = ImportStep::Complete { description: Bytes::new(), parent_run_id: None };
        importing.step(complete).unwrap();
        assert_eq!(importing.step(last_step).unwrap().stage, None);
        assert_eq!(importing.latest(), latest);
    }
}

#[test]
fn import_with_missing_event_fails_and_names_the_event() {
    let mut importing = Importing::new();
    let mut wrong = events(true);
    wrong.remove(1);
    let refused = importing.begin(7, part(1, &wrong, false));
    let why = "event 3 (WORKFLOW_EXECUTION_COMPLETED): event 2 is missing before it";
    assert_eq!(refused, Err(Error::invalid(why)));
    assert_eq!(importing.shard.summaries.open_runs(), 0);
}

#[test]
fn file_imports_choose_the_same_latest_run_in_any_order() {
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let mut importing = Importing { source: "", ..Importing::new() };
        for second in order {
            let mut events = events(second < 3);
            events[0].event_time = Some((NOW + Duration::from_secs(second)).to_proto());
            importing.begin(u128::from(9 - second), part(1, &events, true)).unwrap();
            importing.step(ImportStep::Keep).unwrap();
        }
        assert_eq!(importing.latest(), Some(6), "{order:?}");
    }
}

#[test]
fn file_import_takes_the_workflow_id_only_when_complete() {
    let complete = || ImportStep::Complete { description: Bytes::new(), parent_run_id: None };
    let mut importing = Importing { source: "", ..Importing::new() };
    importing.begin(7, part(1, &events(true), true)).unwrap();
    importing.step(ImportStep::Keep).unwrap();
    importing.begin(8, part(1, &events(false), true)).unwrap();
    importing.step(ImportStep::Discard).unwrap();
    assert_eq!(importing.latest(), Some(7));
    importing.begin(8, part(1, &events(false), true)).unwrap();
    importing.step(complete()).unwrap();
    importing.begin(9, part(1, &events(false), true)).unwrap();
    assert!(matches!(importing.step(complete()), Err(Error::FailedPrecondition(_))));
    assert_eq!(importing.latest(), Some(8));
}

#[test]
fn file_import_cannot_change_a_run_being_migrated() {
    let mut importing = Importing::new();
    let arrived = importing.begin(7, part(1, &events(false), false)).unwrap();
    importing.source = "";
    for step in [part(3, &events(true), true), ImportStep::Keep, ImportStep::Discard] {
        assert!(matches!(importing.step(step), Err(Error::FailedPrecondition(_))));
    }
    assert_eq!(importing.step(ImportStep::Describe), Ok(arrived));
}
