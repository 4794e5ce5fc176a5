//! Reads histories page by page, and cuts them into parts for this server.

use bytes::Bytes;
use everspan_execution::import::begins_batch;
use everspan_history::HistoryPager;
use everspan_proto::{
    common::WorkflowExecution,
    enums::{EncodingType, HistoryEventFilterType},
    history::{
        History, HistoryEvent, WorkflowExecutionStartedEventAttributes, history_event::Attributes,
    },
    workflowservice as api,
};
use prost::Message;

use crate::{
    error::{Error, Result},
    remote::Remote,
    unknown_fields::{self, Depth, UnknownFields},
};

/// Size of a part in bytes, unless a single event is larger. This server stores each part in one change.
const PART_BYTES: usize = 1 << 20;
/// Up to this many missing events are read from the end of a history, and more of them from its beginning.
const TAIL_MAX: i64 = 1_000;

/// Reads a history from its beginning.
#[derive(Debug)]
pub(crate) struct HistoryReader<'r> {
    remote: &'r Remote,
    pager: HistoryPager,
    has_events: bool,
    /// Fields of the events so far that this release does not know.
    pub(crate) unknown_fields: UnknownFields,
}

impl<'r> HistoryReader<'r> {
    pub(crate) fn new(remote: &'r Remote, namespace: &str, execution: &WorkflowExecution) -> Self {
        let pager = HistoryPager::new(namespace, execution.clone(), 0);
        Self { remote, pager, has_events: false, unknown_fields: UnknownFields::new() }
    }

    /// The next events; none at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<HistoryEvent>>> {
        let (remote, unknown) = (self.remote, &mut self.unknown_fields);
        let page = self.pager.forward(|request| read_page(remote, request, unknown)).await?;
        let Some(events) = page else { return Ok(None) };
        self.has_events |= !events.is_empty();
        match self.pager.is_done() {
            false => Ok(Some(events)),
            true if self.has_events => Ok(Some(without_transient(events))),
            true => Err(Error::Invalid(format!(
                "{} returned no history events for it",
                self.remote.address()
            ))),
        }
    }
}

/// A page, with its raw events decoded.
async fn read_page(
    remote: &Remote,
    request: api::GetWorkflowExecutionHistoryRequest,
    unknown: &mut UnknownFields,
) -> Result<api::GetWorkflowExecutionHistoryResponse> {
    let (mut page, in_page) = remote.history_page(request).await?;
    unknown.extend(in_page);
    let events = &mut page.history.get_or_insert_default().events;
    // A Temporal server with `frontend.sendRawWorkflowHistory` sends the events as it stores them.
    for blob in page.raw_history.drain(..) {
        let history = History::decode(&blob.data[..]).ok();
        let history = history.filter(|_| blob.encoding_type() == EncodingType::Proto3);
        let history = history.ok_or_else(|| {
            let (address, encoding) = (remote.address(), blob.encoding_type().as_str_name());
            Error::Invalid(format!(
                "{address} sent a raw history that cannot be decoded ({encoding})"
            ))
        })?;
        let name = "temporal.api.history.v1.History";
        unknown.extend(unknown_fields::find(&history, &blob.data, name, Depth::Any));
        events.extend(history.events);
    }
    Ok(page)
}

/// The events of a history that `is_match` accepts.
pub(crate) async fn matching_events(
    remote: &Remote,
    namespace: &str,
    execution: &WorkflowExecution,
    is_match: impl Fn(&HistoryEvent) -> bool,
) -> Result<Vec<HistoryEvent>> {
    let (mut reader, mut events) = (HistoryReader::new(remote, namespace, execution), Vec::new());
    while let Some(page) = reader.next().await? {
        events.extend(page.into_iter().filter(&is_match));
    }
    Ok(events)
}

/// The first few events of a history.
pub(crate) async fn first_events(
    remote: &Remote,
    namespace: &str,
    execution: &WorkflowExecution,
) -> Result<Vec<HistoryEvent>> {
    first_page(remote, HistoryPager::new(namespace, execution.clone(), 1)).await
}

async fn first_page(remote: &Remote, pager: HistoryPager) -> Result<Vec<HistoryEvent>> {
    let page = read_page(remote, pager.request, &mut UnknownFields::new()).await?;
    Ok(page.history.unwrap_or_default().events)
}

/// The attributes of the start event, if these events begin with one.
pub(crate) fn start_attributes(
    events: &[HistoryEvent],
) -> Option<&WorkflowExecutionStartedEventAttributes> {
    match events.first()?.attributes.as_ref()? {
        Attributes::WorkflowExecutionStartedEventAttributes(a) => Some(a),
        _ => None,
    }
}

/// Drops the events of a workflow task that is not in history yet. Servers show them after the last event of an open
/// run.
pub(crate) fn without_transient(mut events: Vec<HistoryEvent>) -> Vec<HistoryEvent> {
    if events.iter().any(|event| event.task_id > 0) {
        while events.last().is_some_and(|event| event.task_id <= 0) {
            events.pop();
        }
    }
    events
}

/// Splits events into parts. Each begins with a change of the old server, unless that change is large.
pub(crate) fn parts(events: Vec<HistoryEvent>) -> Vec<Vec<HistoryEvent>> {
    let (mut parts, mut part, mut size): (Vec<Vec<_>>, Vec<HistoryEvent>, usize) =
        (Vec::new(), Vec::new(), 0);
    for event in events {
        let length = event.encoded_len();
        let room = if begins_batch(&event) { PART_BYTES / 2 } else { PART_BYTES };
        let is_full = size + length > room;
        if is_full && !part.is_empty() {
            parts.push(std::mem::take(&mut part));
            size = 0;
        }
        size += length;
        part.push(event);
    }
    if !part.is_empty() {
        parts.push(part);
    }
    parts
}

/// The encoded form of events.
pub(crate) fn encode_events(events: Vec<HistoryEvent>) -> Bytes {
    History { events }.encode_to_vec().into()
}

/// The last event of a closed run.
pub(crate) async fn close_event(
    remote: &Remote,
    namespace: &str,
    execution: &WorkflowExecution,
) -> Result<Option<HistoryEvent>> {
    let mut pager = HistoryPager::new(namespace, execution.clone(), 0);
    pager.request.set_history_event_filter_type(HistoryEventFilterType::CloseEvent);
    Ok(first_page(remote, pager).await?.pop())
}

/// What happened to a run after its history was copied.
#[derive(Debug)]
pub(crate) enum Tail {
    Events(Vec<HistoryEvent>),
    /// Too many events to read them from the end.
    Long,
    /// The old server replaced events that were copied.
    Changed,
}

/// The events of a closed run from `next` on. `last_task_id` is that of the event before them.
pub(crate) async fn tail(
    remote: &Remote,
    namespace: &str,
    execution: &WorkflowExecution,
    (next, last_task_id): (i64, i64),
    length: i64,
) -> Result<Tail> {
    if length - next >= TAIL_MAX {
        return Ok(Tail::Long);
    }
    let (mut events, mut pager) = (Vec::new(), HistoryPager::new(namespace, execution.clone(), 0));
    let call = |request| remote.get_workflow_execution_history_reverse(request);
    'pages: while let Some(page) = pager.backward(call).await? {
        for event in page {
            if event.event_id >= next {
                events.push(event);
            } else if event.task_id == last_task_id {
                break 'pages;
            } else {
                return Ok(Tail::Changed);
            }
        }
    }
    events.reverse();
    Ok(Tail::Events(events))
}

#[cfg(test)]
mod tests {
    use everspan_proto::enums::EventType;

    use super::*;

    fn event(event_id: i64, task_id: i64, kind: EventType, links: usize) -> HistoryEvent {
        HistoryEvent {
            event_id,
            task_id,
            event_type: kind as i32,
            links: vec![Default::default(); links],
            ..HistoryEvent::default()
        }
    }

    #[test]
    fn transient_events_are_removed_from_history() {
        let started = EventType::WorkflowTaskStarted;
        let ids = |events: Vec<HistoryEvent>| {
            without_transient(events).iter().map(|e| e.event_id).collect::<Vec<_>>()
        };
        let events = [(1, 7), (2, 8), (3, -1234), (4, 0)];
        assert_eq!(ids(events.map(|(id, task)| event(id, task, started, 0)).into()), [1, 2]);
        // Files may lack the field.
        assert_eq!(ids([1, 2].map(|id| event(id, 0, started, 0)).into()), [1, 2]);
    }

    #[test]
    fn history_splits_into_bounded_parts_at_batch_boundaries() {
        let kind = |id: i64| match id % 5 {
            0 => EventType::WorkflowTaskCompleted,
            _ => EventType::TimerStarted,
        };
        // About 100 kB each.
        let events: Vec<HistoryEvent> =
            (1..100).map(|id| event(id, id, kind(id), 50_000)).collect();
        let parts = parts(events.clone());
        assert!(parts.len() > 8, "{} parts", parts.len());
        for part in &parts[1..] {
            assert!(begins_batch(&part[0]));
            assert!(part.iter().map(Message::encoded_len).sum::<usize>() < 2 * PART_BYTES);
        }
        assert_eq!(parts.concat(), events);
    }
}
