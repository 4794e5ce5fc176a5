//! Tests that deleting a run leaves nothing of it in the shard's rows.

#![allow(clippy::unwrap_used)]

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use everspan_proto::{common::TimeSkippingConfig, workflowservice as api};
use everspan_shard::{
    Archival, ArchiveCall, ArchiveResponse, CallId, Effect, KeptState, Outcome, PlainView, Run,
    RunName, Shard, StartParams,
    call::{Call, ShardCall},
    start_run,
};
use everspan_types::{NamespaceId, Result, RunId, Time, retention::Retention};
use everspan_visibility::Query;
use uuid::Uuid;

use crate::common::{
    NAMESPACE, NOW, RUN, commit_staged, empty_shard, latest, stage, start_params, with_workflow_id,
};

const RETENTION: Duration = Duration::from_secs(3_600);
const MINUTE: Duration = Duration::from_secs(60);
const MONTH: Duration = Duration::from_secs(30 * 86_400);
const ON: Archival = Archival::On(1);

fn leader_shard(view: PlainView) -> Shard {
    let mut shard = empty_shard().with_view(view);
    shard.load_totals();
    shard
}

fn shard_with_retention() -> Shard {
    leader_shard(PlainView::with_retention(RETENTION))
}

fn start(shard: &mut Shard) -> Run {
    start_as(shard, api::StartWorkflowExecutionRequest::default())
}

fn start_as(shard: &mut Shard, request: api::StartWorkflowExecutionRequest) -> Run {
    let call = with_workflow_id("w", request).into_call();
    let (run, out) = start_run(shard, start_params(RUN), &call).unwrap();
    write(shard, out).unwrap();
    run
}

fn handle(shard: &mut Shard, run: &mut Run, call: Call) -> Result<()> {
    let out = run.handle(shard, NOW, CallId(2), call, NOW);
    write(shard, out)
}

/// Stages an outcome's rows. Returns the error in its reply, if there is one.
fn write(shard: &mut Shard, out: Outcome) -> Result<()> {
    stage(shard, out.batch);
    for effect in out.effects {
        if let Effect::Reply(_, reply) = effect {
            reply?;
        }
    }
    Ok(())
}

/// Counts the rows, except for those of no run: the time of a slot's last deletion, the progress of totals and
/// indexes, and a count of zero open runs.
fn rows(shard: &Shard) -> usize {
    let rows = shard.store.table.scan(&[0], &[u8::MAX], usize::MAX, false).unwrap();
    let is_of_no_run = |key: &[u8], value: &[u8]| match key {
        [b'd', ..] | b"L" | b"U" | b"X" | b"Y" => true,
        b"n" => value == [0; 8],
        _ => false,
    };
    rows.iter().filter(|(key, value)| !is_of_no_run(key, value)).count()
}

fn delete() -> Call {
    let workflow_execution = latest();
    api::DeleteWorkflowExecutionRequest { workflow_execution, ..Default::default() }.into_call()
}

fn terminate() -> Call {
    let workflow_execution = latest();
    api::TerminateWorkflowExecutionRequest { workflow_execution, ..Default::default() }.into_call()
}

#[test]
fn deleting_an_open_run_removes_all_its_rows() {
    let mut shard = shard_with_retention();
    let mut run = start(&mut shard);
    assert!(rows(&shard) > 0);
    handle(&mut shard, &mut run, delete()).unwrap();
    assert!(run.is_deleted());
    assert_eq!(rows(&shard), 0);
    assert!(shard.store.route(NAMESPACE, "w", &delete()).is_err());
}

#[test]
fn closed_run_is_deleted_after_its_retention() {
    goes_when_its_retention_has_passed(api::StartWorkflowExecutionRequest::default());
}

/// By its own clock the run closed a year later, but its retention is in real time.
#[test]
fn run_that_skipped_time_is_deleted_after_retention_in_real_time() {
    goes_when_its_retention_has_passed(skipping_a_year());
}

fn skipping_a_year() -> api::StartWorkflowExecutionRequest {
    let (enabled, max_session_skip_count) = (true, 9);
    api::StartWorkflowExecutionRequest {
        workflow_start_delay: Some(prost_types::Duration { seconds: 365 * 86_400, nanos: 0 }),
        time_skipping_config: Some(TimeSkippingConfig {
            enabled,
            max_session_skip_count,
            ..TimeSkippingConfig::default()
        }),
        ..Default::default()
    }
}

fn goes_when_its_retention_has_passed(request: api::StartWorkflowExecutionRequest) {
    let mut shard = shard_with_retention();
    let mut run = start_as(&mut shard, request);
    handle(&mut shard, &mut run, terminate()).unwrap();
    let early = run.wake(&mut shard, NOW + RETENTION / 2);
    write(&mut shard, early).unwrap();
    assert!(!run.is_deleted());
    let late = NOW + RETENTION;
    shard.wakes.load(&shard.store.table, late).unwrap();
    assert_eq!(shard.wakes.take_due(&shard.store, late, 10).unwrap(), [RUN]);
    let out = run.wake(&mut shard, late);
    write(&mut shard, out).unwrap();
    assert!(run.is_deleted());
    assert_eq!(rows(&shard), 0);
}

#[test]
fn extended_retention_applies_to_already_closed_runs() {
    let mut shard = shard_with_retention();
    let mut run = start(&mut shard);
    handle(&mut shard, &mut run, terminate()).unwrap();
    shard = shard.with_view(PlainView::with_retention(RETENTION * 2));
    let out = run.wake(&mut shard, NOW + RETENTION);
    write(&mut shard, out).unwrap();
    assert!(!run.is_deleted());
    let out = run.wake(&mut shard, NOW + RETENTION * 2);
    write(&mut shard, out).unwrap();
    assert_eq!(rows(&shard), 0);
}

/// Wakes what is due, like a leader that has just begun.
fn lead(shard: &mut Shard, from: Time, until: Time) {
    commit_staged(shard);
    shard.stop_leading(KeptState::default());
    shard.load_totals();
    pass(shard, from, until);
}

fn pass(shard: &mut Shard, mut now: Time, until: Time) {
    while now <= until {
        let mut due = shard.wakes.take_due(&shard.store, now, 1_000).unwrap();
        while shard.wakes.continue_overdue(&shard.store, now, &mut due).unwrap().is_some() {}
        for run in due {
            let Some(mut run) = shard.store.load_any(run).unwrap() else { continue };
            let out = run.wake(shard, now);
            write(shard, out).unwrap();
        }
        now = shard.wakes.next_wake().max(now + Duration::from_millis(1));
    }
}

/// Starts and terminates a run.
fn close(
    shard: &mut Shard,
    namespace: NamespaceId,
    number: u128,
    request: api::StartWorkflowExecutionRequest,
) {
    let call = with_workflow_id(&number.to_string(), request).into_call();
    let params = StartParams { namespace, ..start_params(RunId(Uuid::from_u128(number))) };
    let (mut run, out) = start_run(shard, params, &call).unwrap();
    write(shard, out).unwrap();
    handle(shard, &mut run, terminate()).unwrap();
}

fn runs(shard: &Shard, namespace: NamespaceId) -> usize {
    shard.store.list(namespace, &Query::everything(), None, 1_000).unwrap().records.len()
}

/// A shard that keeps closed runs for a month. For [`NAMESPACE`], the returned value sets the retention in seconds.
fn with_changing_retention() -> (Shard, Arc<AtomicU64>) {
    let seconds = Arc::new(AtomicU64::new(MONTH.as_secs()));
    let own = seconds.clone();
    let retention = Box::new(move |namespace| {
        let own = Duration::from_secs(own.load(Ordering::Relaxed));
        Some(Retention::uniform(if namespace == NAMESPACE { own } else { MONTH }))
    });
    (leader_shard(PlainView { retention, ..PlainView::default() }), seconds)
}

#[test]
fn shortened_retention_applies_to_already_closed_runs() {
    let other = |n| NamespaceId(Uuid::from_u128(n * 2));
    // The change comes before or after the new end, and the same leader or another one sees it.
    for (changed, is_new_leader) in
        [RETENTION / 2, RETENTION * 2].into_iter().flat_map(|at| [(at, false), (at, true)])
    {
        let (mut shard, seconds) = with_changing_retention();
        lead(&mut shard, NOW, NOW + MINUTE);
        // More namespaces and more runs than one step takes.
        (0..70).for_each(|n| close(&mut shard, other(n), 1_000 + n, Default::default()));
        (1..=150).for_each(|n| close(&mut shard, NAMESPACE, n, Default::default()));
        pass(&mut shard, NOW + MINUTE, NOW + changed);
        seconds.store(RETENTION.as_secs(), Ordering::Relaxed);
        if is_new_leader {
            lead(&mut shard, NOW + changed, NOW + changed);
        }
        let end = NOW + changed.max(RETENTION);
        pass(&mut shard, NOW + changed, end - Duration::from_millis(1));
        assert_eq!(runs(&shard, NAMESPACE), 150);
        pass(&mut shard, end, end + MINUTE + Duration::from_secs(1));
        assert_eq!(runs(&shard, NAMESPACE), 0);
        assert!((0..70).all(|n| runs(&shard, other(n)) == 1));
    }
}

#[test]
fn shortened_retention_applies_to_run_that_skipped_time() {
    let (mut shard, seconds) = with_changing_retention();
    close(&mut shard, NAMESPACE, 1, skipping_a_year());
    let day = RETENTION * 24;
    lead(&mut shard, NOW, NOW + day * 2);
    assert_eq!(runs(&shard, NAMESPACE), 1);
    seconds.store(RETENTION.as_secs(), Ordering::Relaxed);
    pass(&mut shard, NOW + day * 2, NOW + day * 3);
    assert_eq!(rows(&shard), 0);
}

/// A closed run in a namespace whose archival the test switches.
fn closed_run_with_archival(from: Archival) -> (Shard, Run, Arc<Mutex<Archival>>) {
    let archival = Arc::new(Mutex::new(from));
    let state = archival.clone();
    let lookup = Box::new(move |_| *state.lock().unwrap());
    let mut shard =
        leader_shard(PlainView { archival: lookup, ..PlainView::with_retention(RETENTION) });
    let mut run = start(&mut shard);
    handle(&mut shard, &mut run, terminate()).unwrap();
    (shard, run, archival)
}

fn archive(shard: &mut Shard, now: Time, call: &ArchiveCall) -> (ArchiveResponse, Vec<RunId>) {
    let step = shard.store.archive(now, call).unwrap();
    write(shard, Outcome { batch: step.batch, ..Outcome::default() }).unwrap();
    (step.answer, step.released)
}

/// The numbers of pending runs and of erasures.
fn archive_backlog(shard: &mut Shard) -> (u64, u64) {
    let (ArchiveResponse::Backlogs(found), _) = archive(shard, NOW, &ArchiveCall::Report(None))
    else {
        panic!("no backlogs");
    };
    found.first().map_or((0, 0), |(_, backlog)| (backlog.runs, backlog.erasures))
}

fn outlives(shard: &mut Shard, run: &mut Run, now: Time) -> bool {
    let out = run.wake(shard, now);
    write(shard, out).unwrap();
    !run.is_deleted()
}

fn run_name() -> RunName {
    RunName { workflow_id: "w".into(), run_id: RUN }
}

#[test]
fn expired_run_is_not_deleted_until_it_is_archived() {
    // The second run has no mark: it closed before archival was on, or on a node that lagged.
    for (at_close, marks) in [(ON, 1), (Archival::None, 0)] {
        let (mut shard, mut run, archival) = closed_run_with_archival(at_close);
        assert_eq!(archive_backlog(&mut shard), (marks, 0));
        *archival.lock().unwrap() = ON;
        assert!(outlives(&mut shard, &mut run, NOW + RETENTION));
        assert_eq!(run.state().info.wake_at, Some(NOW + RETENTION + MINUTE));
        *archival.lock().unwrap() = Archival::None;
        assert!(
            outlives(&mut shard, &mut run, NOW + MONTH),
            "a new leader may not know of the archive"
        );
        *archival.lock().unwrap() = ON;
        assert_eq!(archive_backlog(&mut shard), (1, 0));

        let acknowledge = ArchiveCall::Acknowledge(NAMESPACE, 1, vec![(run_name(), NOW)]);
        assert_eq!(archive(&mut shard, NOW + MONTH, &acknowledge).1, [RUN]);
        archive(&mut shard, NOW + MONTH, &ArchiveCall::Mark(NAMESPACE, 1, None));
        assert_eq!(archive_backlog(&mut shard), (0, 0));
        assert!(!outlives(&mut shard, &mut run, NOW + MONTH));
        assert_eq!(rows(&shard), 0);
    }
}

#[test]
fn expired_run_is_deleted_unarchived_once_archival_is_off() {
    let (mut shard, mut run, archival) = closed_run_with_archival(ON);
    *archival.lock().unwrap() = Archival::Off;
    assert!(!outlives(&mut shard, &mut run, NOW + RETENTION));
    assert_eq!(rows(&shard), 0);
}

#[test]
fn deleted_run_leaves_only_a_pending_archive_erasure() {
    for at_close in [ON, Archival::Off] {
        let (mut shard, mut run, _) = closed_run_with_archival(at_close);
        handle(&mut shard, &mut run, delete()).unwrap();
        assert_eq!((archive_backlog(&mut shard), rows(&shard)), ((0, 1), 1));
        // The writer had fetched the run before.
        archive(&mut shard, NOW, &ArchiveCall::Acknowledge(NAMESPACE, 1, vec![(run_name(), NOW)]));
        archive(&mut shard, NOW, &ArchiveCall::Erased(NAMESPACE, vec![run_name()]));
        assert_eq!(rows(&shard), 0);
    }
}

#[test]
fn run_is_archived_again_for_a_new_archive_generation() {
    let (mut shard, mut run, archival) = closed_run_with_archival(ON);
    let acknowledge = |of| ArchiveCall::Acknowledge(NAMESPACE, of, vec![(run_name(), NOW)]);
    archive(&mut shard, NOW, &acknowledge(1));
    let mark = ArchiveCall::Mark(NAMESPACE, 2, None);
    assert!(shard.store.archive(NOW, &mark).is_err(), "the shard's node lags");
    *archival.lock().unwrap() = Archival::On(2);
    archive(&mut shard, NOW, &mark);
    archive(&mut shard, NOW, &acknowledge(1));
    assert_eq!(archive_backlog(&mut shard), (1, 0));
    archive(&mut shard, NOW, &acknowledge(2));
    assert_eq!(archive_backlog(&mut shard), (0, 0));

    *archival.lock().unwrap() = Archival::On(3);
    assert!(outlives(&mut shard, &mut run, NOW + RETENTION));
    archive(&mut shard, NOW, &acknowledge(3));
    assert!(!outlives(&mut shard, &mut run, NOW + MONTH));
}

#[test]
fn recreated_run_is_not_archived_until_its_earlier_erasure_is_done() {
    let (mut shard, mut run, _) = closed_run_with_archival(ON);
    handle(&mut shard, &mut run, delete()).unwrap();
    let mut again = start(&mut shard);
    handle(&mut shard, &mut again, terminate()).unwrap();
    let fetched = |shard: &mut Shard| match archive(
        shard,
        NOW,
        &ArchiveCall::Fetch { namespace: NAMESPACE, from: None },
    )
    .0
    {
        ArchiveResponse::Runs { runs, .. } => runs.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!((archive_backlog(&mut shard), fetched(&mut shard)), ((1, 1), 0));
    for (after, page) in [(None, vec![run_name()]), (Some(run_name()), Vec::new())] {
        let (answer, _) = archive(&mut shard, NOW, &ArchiveCall::Erasures(NAMESPACE, after));
        assert_eq!(answer, ArchiveResponse::Erasures(page));
    }
    archive(&mut shard, NOW, &ArchiveCall::Erased(NAMESPACE, vec![run_name()]));
    assert_eq!(fetched(&mut shard), 1);
}
