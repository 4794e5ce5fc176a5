//! The queues of subscriptions, and the stored forms of their records.

#![allow(clippy::unwrap_used)]

use everspan_shard::{Outcome, PlainView};
use everspan_types::{
    Time,
    failure::FailureRecord,
    golden::{MessageSamples, RecordKind, Rows},
    notification::{
        DeliveryRecord, Notification, NotificationCall as Call, NotificationGap,
        NotificationPosition, NotificationResponse, NotificationSubject as Subject,
        NotificationVerdict as Verdict, NotifyOn, WorkflowClose,
    },
};
use uuid::Uuid;

use crate::common::{RUN, TestRun};

const ID: Uuid = Uuid::from_u128(7);
const AT: Time = Time::from_millis(9);
const FETCH: Call = Call::Fetch { subscription: ID, after: None, limit: 100 };
const REPORT: Call = Call::Report { with_idle: true };

fn shard(backlog_max: u64) -> TestRun {
    TestRun::begin(Default::default(), |shard| {
        shard.with_view(PlainView { notifications_max: backlog_max, ..PlainView::default() })
    })
}

fn call(test_run: &mut TestRun, call: &Call) -> NotificationResponse {
    let (answer, batch) = test_run.shard.store.notifications(test_run.now, call, true).unwrap();
    test_run.commit(Outcome { batch, ..Outcome::default() });
    answer
}

fn announce(subjects: Vec<Subject>) -> Call {
    let causes = (1..).map(Uuid::from_u128).zip(subjects);
    let causes = causes.map(|(id, subject)| (id, Notification { id, time: AT, subject }));
    Call::Announce { subscription: ID, causes: causes.collect(), keep: None }
}

/// Gives all due events a verdict, twice, and returns them.
fn settle(test_run: &mut TestRun, verdict: Verdict) -> Vec<Subject> {
    let NotificationResponse::Events(events) = call(test_run, &FETCH) else { panic!("no events") };
    let settle = Call::Settle(ID, events.iter().map(|(at, _)| (*at, verdict)).collect());
    call(test_run, &settle);
    call(test_run, &settle);
    events.into_iter().map(|(_, event)| event.subject).collect()
}

fn rows(test_run: &TestRun) -> Rows {
    let found = test_run.shard.store.table.scan(b"N", b"O", usize::MAX, false).unwrap();
    found.into_iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

fn gap(count: u64) -> Subject {
    Subject::Gap(NotificationGap { count, from: AT, until: AT })
}

#[test]
fn gap_notification_counts_all_overflowed_and_expired_events() {
    let (test_run, later) = (&mut shard(3), Time::from_millis(1_800_000_000_000));
    call(test_run, &announce(vec![Subject::Test; 5]));
    assert_eq!(settle(test_run, Verdict::Deferred(later)).len(), 3);
    assert_eq!(settle(test_run, Verdict::Delivered), []);
    test_run.now = later;
    assert_eq!(settle(test_run, Verdict::Expired).len(), 3);
    test_run.now = later + std::time::Duration::from_secs(1);
    assert_eq!(settle(test_run, Verdict::Expired), [gap(5)]);
    assert_eq!(settle(test_run, Verdict::Delivered), [gap(5)]);
    assert_eq!(rows(test_run).len(), 1, "only the journal stays");
}

#[test]
fn same_cause_of_stuck_executions_is_notified_again_only_after_being_cleared() {
    let test_run = &mut shard(3);
    for (keep, events) in [(None, 1), (None, 0), (Some([].into()), 1)] {
        call(test_run, &Call::Announce { subscription: ID, causes: Vec::new(), keep });
        call(test_run, &announce(vec![Subject::Test]));
        assert_eq!(settle(test_run, Verdict::Delivered).len(), events);
    }
}

#[test]
fn removed_subscription_is_reported_until_its_last_row_is_deleted() {
    let test_run = &mut shard(600);
    call(test_run, &announce(vec![Subject::Test; 600]));
    for is_gone in [false, true] {
        call(test_run, &Call::Clear(ID));
        let is_hidden = call(test_run, &REPORT) == NotificationResponse::Backlogs([].into());
        assert_eq!((is_hidden, rows(test_run).is_empty()), (is_gone, is_gone));
    }
}

#[test]
fn undecodable_notification_rows_do_not_block_other_events() {
    let test_run = &mut shard(3);
    call(test_run, &announce(vec![Subject::Test; 2]));
    let mut out = Outcome::default();
    // The second event, the head and the journal.
    rows(test_run).into_iter().skip(1).for_each(|(key, _)| out.batch.put(key, vec![0xff]));
    test_run.commit(out);
    assert!(
        matches!(call(test_run, &REPORT), NotificationResponse::Backlogs(all) if all[&ID].is_due)
    );
    assert_eq!(call(test_run, &Call::Deliveries(ID)), NotificationResponse::Deliveries(Vec::new()));
    for verdict in [Verdict::Deferred(Time::from_millis(10)), Verdict::Delivered] {
        assert_eq!(settle(test_run, verdict), [Subject::Test, gap(1)]);
    }
    assert_eq!(rows(test_run).len(), 1, "only the journal stays");
}

fn samples() -> [Call; 2] {
    let closed = Subject::Closed(WorkflowClose {
        kind: NotifyOn::Failed,
        workflow_id: "order".into(),
        run_id: RUN,
        workflow_type: "Order".into(),
        task_queue: "q".into(),
        start_time: Time::ZERO,
        close_time: AT,
        failure: Some(FailureRecord { step: "charge".into(), ..FailureRecord::default() }),
    });
    let [cause, subject, message, filter] = ["a", "b", "c", "d"].map(String::from);
    let stuck = Subject::Stuck { cause, subject, message, count: 2, since: AT, filter };
    let delivery = DeliveryRecord {
        id: ID,
        time: AT,
        event_type: "workflow.failed".into(),
        events: 2,
        duration_ms: 3,
        is_accepted: true,
        outcome: "HTTP 200 OK".into(),
    };
    [announce(vec![closed, stuck, gap(4), Subject::Test]), Call::Record(ID, vec![delivery])]
}

#[test]
fn golden_notification_encoding_is_unchanged() {
    let (test_run, manifest_dir) = (&mut shard(3), env!("CARGO_MANIFEST_DIR"));
    let written = samples().map(|sample| call(test_run, &sample));
    let reads = [REPORT, FETCH, Call::Deliveries(ID)];
    let read = |test_run: &mut TestRun| reads.each_ref().map(|read| call(test_run, read));
    let (answers, kind) =
        (read(test_run), RecordKind { manifest_dir, name: "notification-rows", version: 1 });
    kind.check(&answers, &rows(test_run), |rows| {
        let (mut test_run, mut out) = (shard(3), Outcome::default());
        rows.iter().cloned().for_each(|(key, value)| out.batch.put(key, value));
        test_run.commit(out);
        Ok::<_, String>(read(&mut test_run))
    });

    let verdicts = [Verdict::Delivered, Verdict::Deferred(AT), Verdict::Expired];
    let verdicts = verdicts.map(|verdict| (NotificationPosition { due: AT, id: ID }, verdict));
    MessageSamples::default()
        .and(samples())
        .and(reads)
        .and([Call::Settle(ID, verdicts.into()), Call::Clear(ID)])
        .and(written)
        .and(answers)
        .check(manifest_dir, "notification-calls");
}
