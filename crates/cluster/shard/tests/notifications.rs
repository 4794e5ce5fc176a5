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

use crate::common::{Life, RUN};

const ID: Uuid = Uuid::from_u128(7);
const AT: Time = Time::from_millis(9);
const FETCH: Call = Call::Fetch { subscription: ID, after: None, limit: 100 };
const SURVEY: Call = Call::Survey { with_idle: true };

fn shard(backlog_max: u64) -> Life {
    Life::begin(Default::default(), |shard| {
        shard.with_view(PlainView { notifications_max: backlog_max, ..PlainView::default() })
    })
}

fn call(life: &mut Life, call: &Call) -> NotificationResponse {
    let (answer, batch) = life.shard.store.notifications(life.now, call, true).unwrap();
    life.commit(Outcome { batch, ..Outcome::default() });
    answer
}

fn announce(subjects: Vec<Subject>) -> Call {
    let causes = (1..).map(Uuid::from_u128).zip(subjects);
    let causes = causes.map(|(id, subject)| (id, Notification { id, time: AT, subject }));
    Call::Announce { subscription: ID, causes: causes.collect(), keep: None }
}

/// Gives all due events a verdict, twice, and returns them.
fn settle(life: &mut Life, verdict: Verdict) -> Vec<Subject> {
    let NotificationResponse::Events(events) = call(life, &FETCH) else { panic!("no events") };
    let settle = Call::Settle(ID, events.iter().map(|(at, _)| (*at, verdict)).collect());
    call(life, &settle);
    call(life, &settle);
    events.into_iter().map(|(_, event)| event.subject).collect()
}

fn rows(life: &Life) -> Rows {
    let found = life.shard.store.table.scan(b"N", b"O", usize::MAX, false).unwrap();
    found.into_iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

fn gap(count: u64) -> Subject {
    Subject::Gap(NotificationGap { count, from: AT, until: AT })
}

#[test]
fn a_gap_has_all_that_overflowed_or_expired() {
    let (life, later) = (&mut shard(3), Time::from_millis(1_800_000_000_000));
    call(life, &announce(vec![Subject::Test; 5]));
    assert_eq!(settle(life, Verdict::Deferred(later)).len(), 3);
    assert_eq!(settle(life, Verdict::Delivered), []);
    life.now = later;
    assert_eq!(settle(life, Verdict::Expired).len(), 3);
    life.now = later + std::time::Duration::from_secs(1);
    assert_eq!(settle(life, Verdict::Expired), [gap(5)]);
    assert_eq!(settle(life, Verdict::Delivered), [gap(5)]);
    assert_eq!(rows(life).len(), 1, "only the journal stays");
}

#[test]
fn a_cause_has_one_event_until_it_is_forgotten() {
    let life = &mut shard(3);
    for (keep, events) in [(None, 1), (None, 0), (Some([].into()), 1)] {
        call(life, &Call::Announce { subscription: ID, causes: Vec::new(), keep });
        call(life, &announce(vec![Subject::Test]));
        assert_eq!(settle(life, Verdict::Delivered).len(), events);
    }
}

#[test]
fn surveys_show_a_removed_subscription_until_its_last_row_is_gone() {
    let life = &mut shard(600);
    call(life, &announce(vec![Subject::Test; 600]));
    for is_gone in [false, true] {
        call(life, &Call::Clear(ID));
        let is_hidden = call(life, &SURVEY) == NotificationResponse::Backlogs([].into());
        assert_eq!((is_hidden, rows(life).is_empty()), (is_gone, is_gone));
    }
}

#[test]
fn undecodable_rows_cost_only_themselves() {
    let life = &mut shard(3);
    call(life, &announce(vec![Subject::Test; 2]));
    let mut out = Outcome::default();
    // The second event, the head and the journal.
    rows(life).into_iter().skip(1).for_each(|(key, _)| out.batch.put(key, vec![0xff]));
    life.commit(out);
    assert!(matches!(call(life, &SURVEY), NotificationResponse::Backlogs(all) if all[&ID].is_due));
    assert_eq!(call(life, &Call::Deliveries(ID)), NotificationResponse::Deliveries(Vec::new()));
    for verdict in [Verdict::Deferred(Time::from_millis(10)), Verdict::Delivered] {
        assert_eq!(settle(life, verdict), [Subject::Test, gap(1)]);
    }
    assert_eq!(rows(life).len(), 1, "only the journal stays");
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
fn golden_notifications() {
    let (life, manifest_dir) = (&mut shard(3), env!("CARGO_MANIFEST_DIR"));
    let written = samples().map(|sample| call(life, &sample));
    let reads = [SURVEY, FETCH, Call::Deliveries(ID)];
    let read = |life: &mut Life| reads.each_ref().map(|read| call(life, read));
    let (answers, kind) =
        (read(life), RecordKind { manifest_dir, name: "notification-rows", version: 1 });
    kind.check(&answers, &rows(life), |rows| {
        let (mut life, mut out) = (shard(3), Outcome::default());
        rows.iter().cloned().for_each(|(key, value)| out.batch.put(key, value));
        life.commit(out);
        Ok::<_, String>(read(&mut life))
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
