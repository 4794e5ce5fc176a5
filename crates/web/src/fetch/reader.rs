//! Reads histories, and remembers their lanes.
//!
//! A history may have 50,000 events, and the page renders an open run each second. So the lanes of the runs that
//! people look at stay in memory, and only new events are read. Readers still need the permission to see the run:
//! each render describes it first.

use std::time::Duration;

use bytes::Bytes;
use everspan_proto::{
    history::{History, HistoryEvent},
    workflowservice as api,
};
use tonic::Status;

use crate::{
    run::{RunName, cache::SharedHistory, lane::Lanes},
    visit::Visit,
};

/// Events of one request.
const PAGE: i32 = 500;
/// How long an answer waits for the lanes. The stream of changes brings what comes later.
const WAIT: Duration = Duration::from_millis(60);

/// Events with the token of the next page.
type EventPage = (Vec<HistoryEvent>, Bytes);

fn events(history: Option<History>) -> Vec<HistoryEvent> {
    history.map(|history| history.events).unwrap_or_default()
}

/// Events in order. `waits` for new ones at the end of an open run.
async fn forward(
    visit: &Visit,
    run: &RunName,
    (size, waits): (i32, bool),
    token: Bytes,
) -> Result<EventPage, Status> {
    let request = api::GetWorkflowExecutionHistoryRequest {
        namespace: run.namespace.clone(),
        execution: Some(run.execution()),
        maximum_page_size: size,
        next_page_token: token,
        wait_new_event: waits,
        ..Default::default()
    };
    let answer = visit.call(&request).await?;
    Ok((events(answer.history), answer.next_page_token))
}

/// Events from the latest back, newest first.
async fn backward(
    visit: &Visit,
    run: &RunName,
    size: i32,
    token: Bytes,
) -> Result<EventPage, Status> {
    let request = api::GetWorkflowExecutionHistoryReverseRequest {
        namespace: run.namespace.clone(),
        execution: Some(run.execution()),
        maximum_page_size: size,
        next_page_token: token,
    };
    let answer = visit.call(&request).await?;
    Ok((events(answer.history), answer.next_page_token))
}

/// The latest events, newest first.
pub(crate) async fn latest(
    visit: &Visit,
    run: &RunName,
    count: i32,
) -> Result<Vec<HistoryEvent>, Status> {
    Ok(backward(visit, run, count, Bytes::new()).await?.0)
}

/// The first event, with the run's input.
pub(crate) async fn first(visit: &Visit, run: &RunName) -> Result<Option<HistoryEvent>, Status> {
    Ok(beginning(visit, run).await?.0)
}

/// Where a run's history is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HistorySource {
    Shard,
    Archive,
    /// The run is archived without it.
    Missing,
}

/// The first event, and where it came from.
pub(crate) async fn beginning(
    visit: &Visit,
    run: &RunName,
) -> Result<(Option<HistoryEvent>, HistorySource), Status> {
    let request = api::GetWorkflowExecutionHistoryRequest {
        namespace: run.namespace.clone(),
        execution: Some(run.execution()),
        maximum_page_size: 1,
        ..Default::default()
    };
    match visit.call(&request).await {
        Ok(page) => {
            let source = if page.archived { HistorySource::Archive } else { HistorySource::Shard };
            Ok((events(page.history).into_iter().next(), source))
        }
        Err(status) if status.message().contains("is archived without its history") => {
            Ok((None, HistorySource::Missing))
        }
        Err(status) => Err(status),
    }
}

/// Waits for an event after the `known` ones. `token` is kept for the next wait.
pub(crate) async fn news(
    visit: &Visit,
    run: &RunName,
    known: i64,
    token: &mut Bytes,
) -> Result<(), Status> {
    if token.is_empty() {
        let shared = visit.site.histories.of(run);
        *token = shared.get().places.last().map(|(_, token)| token.clone()).unwrap_or_default();
    }
    loop {
        let (events, next) = forward(visit, run, (PAGE, true), token.clone()).await?;
        // Without a token, the run has closed.
        let is_over = next.is_empty();
        *token = next;
        if is_over || events.last().is_some_and(|event| event.event_id > known) {
            return Ok(());
        }
    }
}

/// Folds events until the lanes have all `length` events.
async fn read_on(
    visit: &Visit,
    run: &RunName,
    shared: &SharedHistory,
    length: i64,
) -> Result<(), Status> {
    // The first time, pages go forward and leave places to jump to.
    loop {
        let (token, next) = {
            let read = shared.get();
            if read.end > 0 || read.lanes.next > length {
                break;
            }
            (
                read.places.last().map(|(_, token)| token.clone()).unwrap_or_default(),
                read.lanes.next,
            )
        };
        let (events, token) = forward(visit, run, (PAGE, false), token).await?;
        let mut read = shared.get();
        events.iter().for_each(|event| read.lanes.fold(event));
        let reached = read.lanes.next;
        if token.is_empty() || reached == next {
            read.end = reached;
        } else if read.places.last().is_none_or(|(place, _)| *place < reached) {
            read.places.push((reached, token));
        }
    }
    // Later events are few, so they are read from the end.
    let next = shared.get().lanes.next;
    if next <= length {
        let new = range(visit, run, next, length).await?;
        let mut read = shared.get();
        new.iter().for_each(|event| read.lanes.fold(event));
    }
    Ok(())
}

/// The lanes of a run with `length` events. If there are too many events to read them in time, the rest follows in the
/// background.
pub(crate) async fn lanes(visit: &Visit, run: &RunName, length: i64) -> SharedHistory {
    let shared = visit.site.histories.of(run);
    if shared.get().lanes.next > length {
        return shared;
    }
    let reading = actix_rt::spawn({
        let (visit, run, shared) = (visit.clone(), run.clone(), shared.clone());
        async move {
            // The next render tries again.
            let _ = read_on(&visit, &run, &shared, length).await;
        }
    });
    let _ = tokio::time::timeout(WAIT, reading).await;
    shared
}

/// All lanes of a run, however long that takes.
pub(crate) async fn all_lanes(
    visit: &Visit,
    run: &RunName,
    length: i64,
) -> Result<SharedHistory, Status> {
    let shared = visit.site.histories.of(run);
    read_on(visit, run, &shared, length).await?;
    Ok(shared)
}

/// The lanes and the last event of a closed run. They stay out of the cache, which has the runs that people look at.
pub(crate) async fn closed_lanes(
    visit: &Visit,
    run: &RunName,
) -> Result<(Lanes, Option<HistoryEvent>), Status> {
    let (mut lanes, mut last, mut token) = (Lanes::default(), None, Bytes::new());
    loop {
        let (mut events, next) = forward(visit, run, (PAGE, false), token).await?;
        events.iter().for_each(|event| lanes.fold(event));
        last = events.pop().or(last);
        if next.is_empty() {
            return Ok((lanes, last));
        }
        token = next;
    }
}

/// Events from `first` to `last`, in order.
pub(crate) async fn range(
    visit: &Visit,
    run: &RunName,
    first: i64,
    last: i64,
) -> Result<Vec<HistoryEvent>, Status> {
    let place = {
        let shared = visit.site.histories.of(run);
        let read = shared.get();
        let is_known = read.end == 0 || last < read.end;
        let place = read.places.iter().rev().find(|(place, _)| *place <= first);
        is_known.then(|| place.map(|(_, token)| token.clone()).unwrap_or_default())
    };
    let mut found = Vec::new();
    let is_wanted = |event: &HistoryEvent| (first..=last).contains(&event.event_id);
    if let Some(mut token) = place {
        loop {
            let (events, next) = forward(visit, run, (PAGE, false), token).await?;
            let reached = events.last().map_or(last, |event| event.event_id);
            found.extend(events.into_iter().filter(is_wanted));
            if reached >= last || next.is_empty() {
                return Ok(found);
            }
            token = next;
        }
    }
    let mut token = Bytes::new();
    loop {
        let (events, next) = backward(visit, run, PAGE, token).await?;
        let reached = events.last().map_or(first, |event| event.event_id);
        found.extend(events.into_iter().filter(is_wanted));
        if reached <= first || next.is_empty() {
            found.reverse();
            return Ok(found);
        }
        token = next;
    }
}
