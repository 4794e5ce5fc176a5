//! The rows of activities, children and timers.

use everspan_archive_format::{Cell, Row, Steps, Table};
use everspan_proto::{
    enums::{EventType, WorkflowTaskFailedCause},
    history::{WorkflowTaskFailedEventAttributes, history_event::Attributes},
    workflow::PendingActivityInfo,
};
use everspan_types::Time;
use everspan_visibility::Record;
use prost::Message;

use crate::samples::{NOON_MILLIS, failure, history, record};

/// The cells after the run's, with times as seconds after noon.
fn format_rows(rows: &[Row]) -> Vec<String> {
    let cell = |cell: &Cell| match cell {
        Cell::Null => "-".to_owned(),
        Cell::Text(text) if text.len() > 100 => format!("{}B", text.len()),
        Cell::Text(text) => text.clone(),
        Cell::Int(n) => n.to_string(),
        Cell::Double(n) => format!("{n}s"),
        Cell::Time(micros) => format!("@{}", micros / 1_000_000 - NOON_MILLIS.cast_signed() / 1000),
        Cell::Bytes(_) => unreachable!(),
    };
    rows.iter().map(|row| row[4..].iter().map(cell).collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn closed_run_has_row_for_each_activity_child_and_timer() {
    let mut steps = Steps::new(&record(1));
    steps.add_encoded(&history().encode_to_vec().into()).unwrap();
    let rows = steps.finish();
    assert_eq!(
        format_rows(&rows.activities),
        [
            "1 a Charge Failed work @1 @5 @6 1s 5s 4s 1 w1 Declined 999B",
            "2 b Charge Completed work @2 @3 @4 1s 2s - 3 w2 Busy later",
            "7 c Charge Unfinished work @7 - - - - - - - - -",
        ]
    );
    assert_eq!(
        format_rows(&rows.children),
        ["8 child its-run Ship TimedOut work @8 @9 @12 3s - -"]
    );
    assert_eq!(
        format_rows(&rows.timers),
        ["10 t Fired @10 @11 1s 1.5s", "13 u Unfinished @13 - - 1.5s"]
    );
    assert_eq!(Table::Timers.key(&rows.timers[0]), everspan_archive_format::RunKey::of(&record(1)));
}

#[test]
fn open_run_shows_unfinished_activities_and_children_as_in_progress() {
    let mut steps = Steps::new(&Record { close_time: None, ..record(1) });
    history().events[..9].iter().for_each(|event| steps.add(event));
    let rows = steps.finish();
    assert!(format_rows(&rows.activities)[2].contains("Pending"));
    assert!(format_rows(&rows.children)[0].contains("Running"));
    assert_eq!(Table::Children.key(&rows.children[0]), None);
}

#[test]
fn completion_event_without_scheduled_event_is_ignored() {
    let mut steps = Steps::new(&record(1));
    history().events[2..6].iter().for_each(|event| steps.add(event));
    assert_eq!(steps.finish(), Default::default());
}

#[test]
fn unfinished_activity_takes_attempts_from_run_description() {
    let activities = |id: &str, attempt: i32, has_started: bool| {
        let mut steps = Steps::new(&record(1));
        history().events.iter().for_each(|event| steps.add(event));
        assert!(steps.has_open_activities());
        steps.add_pending(&[PendingActivityInfo {
            activity_id: id.into(),
            attempt,
            last_started_time: has_started
                .then(|| Time::from_millis(NOON_MILLIS + 9_000).to_proto()),
            last_worker_identity: "w3".into(),
            last_failure: (attempt > 1).then(|| failure("Busy", "again")),
            ..Default::default()
        }]);
        format_rows(&steps.finish().activities)
    };
    assert_eq!(activities("c", 1, false)[2], "7 c Charge Unfinished work @7 - - - - - - - - -");
    assert_eq!(activities("c", 1, true)[2], "7 c Charge Unfinished work @7 @9 - - - 2s 1 w3 - -");
    let waiting = "7 c Charge Unfinished work @7 - - - - - 5 w3 Busy again";
    assert_eq!(activities("c", 5, false)[2], waiting);
    let ended = "2 b Charge Completed work @2 @3 @4 1s 2s - 3 w2 Busy later";
    assert_eq!(activities("b", 5, true)[1], ended);
}

#[test]
fn out_of_order_event_times_give_no_negative_duration() {
    let (mut steps, mut events) = (Steps::new(&record(1)), history().events);
    events[10].event_time = Some(Time::from_millis(NOON_MILLIS).to_proto());
    events.iter().for_each(|event| steps.add(event));
    assert_eq!(format_rows(&steps.finish().timers)[0], "10 t Fired @10 @0 0s 1.5s");
}

/// SQL and the web UI's page for a workflow type both count these rows.
#[test]
fn activity_completed_before_reset_has_no_row_in_new_run() {
    let activities = |new_run_id: &str| {
        let (mut steps, mut history) = (Steps::new(&record(1)), history());
        let reset = WorkflowTaskFailedEventAttributes {
            cause: WorkflowTaskFailedCause::ResetWorkflow.into(),
            new_run_id: new_run_id.into(),
            ..Default::default()
        };
        // At this event, "a" is under way, "b" has completed, and "c" is yet to come.
        history.events[4].set_event_type(EventType::WorkflowTaskFailed);
        history.events[4].attributes = Some(Attributes::WorkflowTaskFailedEventAttributes(reset));
        steps.add_encoded(&history.encode_to_vec().into()).unwrap();
        format_rows(&steps.finish().activities).iter().map(|row| &row[2..3]).collect::<String>()
    };
    assert_eq!(activities("new"), "ac");
    assert_eq!(activities(""), "abc", "a worker that reports this cause resets nothing");
}
