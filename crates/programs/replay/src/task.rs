//! The tasks that make an SDK check a history.
//!
//! A *probe* is a history that ends with a *mark*: an event that no code causes. It always fails, before the worker
//! can start a local activity. The error tells whether the real events matched, and which command the code has left.
//!
//! Most SDKs get a probe as a query. The Go SDK compares commands only in a workflow task.
//!
//! A local activity has no command until it ends. To find one, a probe records the result of the next local activity.

use everspan_proto::{
    common::{ActivityType, Memo, Payload, Payloads},
    enums::EventType,
    history::{
        ActivityTaskScheduledEventAttributes, History, HistoryEvent, MarkerRecordedEventAttributes,
        WorkflowPropertiesModifiedEventAttributes, history_event::Attributes,
    },
    query::WorkflowQuery,
    workflowservice::PollWorkflowTaskQueueResponse as PolledTask,
};
use serde_json::{Value, json};

use crate::events::{append, before_last_task, last_index, next_id};

/// All SDKs answer this query.
pub(crate) const STACK_QUERY: &str = "__stack_trace";
/// The answer to this query lists a workflow's handlers.
pub(crate) const METADATA_QUERY: &str = "__temporal_workflow_metadata";
/// The name in each mark.
pub(crate) const END_MARK: &str = "everspan-end-of-history";
/// The Go SDK matches a mark with any update of the memo, so its probes have spare marks.
const GO_MARKS: usize = 64;
const CORE_MARKER: &str = "core_local_activity";
const GO_MARKER: &str = "LocalActivity";

/// SDKs that check a history in the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SdkFamily {
    /// Python, TypeScript and the others that are built on Temporal's Rust core.
    Core,
    Go,
    Java,
}

impl SdkFamily {
    /// By the header `client-name`.
    pub(crate) fn of(name: &str) -> Self {
        if name.starts_with("temporal-go") || name.starts_with("temporal-php") {
            Self::Go
        } else if name.starts_with("temporal-java") {
            Self::Java
        } else {
            Self::Core
        }
    }
}

/// A probe of events that end with a completed task and its commands.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryProbe<'a> {
    pub(crate) sdk: SdkFamily,
    pub(crate) events: &'a [HistoryEvent],
    /// The last task runs as a new one: it takes patches, and logs. Only the Go SDK can do that in a probe.
    pub(crate) is_last_task_new: bool,
    pub(crate) finds_local_activity: bool,
    /// The mark's activity ID. SDKs name the type of an activity only if the IDs match.
    pub(crate) activity_id: &'a str,
}

impl<'a> HistoryProbe<'a> {
    pub(crate) fn new(sdk: SdkFamily, events: &'a [HistoryEvent]) -> Self {
        Self {
            sdk,
            events,
            is_last_task_new: false,
            finds_local_activity: false,
            activity_id: END_MARK,
        }
    }

    pub(crate) fn task(self) -> PolledTask {
        if self.sdk == SdkFamily::Go { self.failing_task() } else { self.failing_query() }
    }

    fn failing_query(self) -> PolledTask {
        let mut events = self.events.to_vec();
        if self.finds_local_activity {
            let data = json!({
                "seq": last_core_sequence(self.events).saturating_add(1), "attempt": 1,
                "activity_id": END_MARK, "activity_type": END_MARK,
                "complete_time": null, "backoff": null, "original_schedule_time": null,
            });
            append_marker(&mut events, CORE_MARKER, &data);
        }
        let mark = ActivityTaskScheduledEventAttributes {
            activity_id: self.activity_id.into(),
            activity_type: Some(ActivityType { name: END_MARK.into() }),
            ..Default::default()
        };
        let mark = Attributes::ActivityTaskScheduledEventAttributes(mark);
        append(&mut events, EventType::ActivityTaskScheduled, mark);
        query(events, STACK_QUERY)
    }

    fn failing_task(self) -> PolledTask {
        let mut events = self.events.to_vec();
        for number in 0..GO_MARKS {
            let fields = [(format!("{END_MARK}-{number}"), Payload::default())].into();
            let mark = WorkflowPropertiesModifiedEventAttributes {
                upserted_memo: Some(Memo { fields }),
                ..Default::default()
            };
            let mark = Attributes::WorkflowPropertiesModifiedEventAttributes(mark);
            append(&mut events, EventType::WorkflowPropertiesModified, mark);
        }
        if self.finds_local_activity {
            let id = self.events.iter().filter_map(|event| marker(event, GO_MARKER)).count() + 1;
            let data = json!({"ActivityID": id.to_string(), "ActivityType": END_MARK});
            append_marker(&mut events, GO_MARKER, &data);
        }
        // No task follows the marks, or the SDK would not compare the commands of a new task.
        let replayed =
            if self.is_last_task_new { before_last_task(self.events) } else { self.events };
        PolledTask { previous_started_event_id: last_start(replayed), ..workflow_task(events) }
    }
}

pub(crate) fn query(events: Vec<HistoryEvent>, name: &str) -> PolledTask {
    let query = Some(WorkflowQuery { query_type: name.into(), ..Default::default() });
    PolledTask { query, started_event_id: 0, ..workflow_task(events) }
}

/// An ordinary task, for events that end with its start.
pub(crate) fn workflow_task(events: Vec<HistoryEvent>) -> PolledTask {
    PolledTask {
        previous_started_event_id: last_start(&events),
        started_event_id: next_id(&events) - 1,
        attempt: 1,
        history: Some(History { events }),
        ..Default::default()
    }
}

/// The ID of the start of the last completed task, or 0.
fn last_start(events: &[HistoryEvent]) -> i64 {
    last_index(events, EventType::WorkflowTaskCompleted).map_or(0, |i| events[i].event_id - 1)
}

/// True for the result of a local activity in Go or Java.
pub(crate) fn is_local_activity(event: &HistoryEvent) -> bool {
    marker(event, GO_MARKER).is_some()
}

fn marker<'e>(event: &'e HistoryEvent, name: &str) -> Option<&'e MarkerRecordedEventAttributes> {
    match event.attributes.as_ref()? {
        Attributes::MarkerRecordedEventAttributes(a) if a.marker_name == name => Some(a),
        _ => None,
    }
}

/// The Rust core numbers local and other activities together. Those that were cancelled at once leave gaps.
fn last_core_sequence(events: &[HistoryEvent]) -> u64 {
    let scheduled = events.iter().filter(|e| e.event_type() == EventType::ActivityTaskScheduled);
    let markers = events.iter().filter_map(|event| marker(event, CORE_MARKER));
    let count = (scheduled.count() + markers.clone().count()) as u64;
    let numbers = markers.filter_map(|marker| {
        let data = &marker.details.get("data")?.payloads.first()?.data;
        serde_json::from_slice::<Value>(data).ok()?["seq"].as_u64()
    });
    numbers.fold(count, u64::max)
}

fn append_marker(events: &mut Vec<HistoryEvent>, name: &str, data: &Value) {
    let metadata = [("encoding".to_owned(), "json/plain".into())].into();
    let payloads = vec![Payload { metadata, data: data.to_string().into(), ..Default::default() }];
    let marker = MarkerRecordedEventAttributes {
        marker_name: name.into(),
        details: [("data".to_owned(), Payloads { payloads })].into(),
        ..Default::default()
    };
    append(events, EventType::MarkerRecorded, Attributes::MarkerRecordedEventAttributes(marker));
}
