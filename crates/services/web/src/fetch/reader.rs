//! Reads histories, and caches the steps built from them.
//!
//! A history may have 50,000 events, and the web UI renders an open run each second. So the steps of the runs that
//! people look at stay in memory, and only new events are read. Users still need the permission to see the run: each
//! render describes it first.

use std::time::Duration;

use bytes::Bytes;
use everspan_history::{HistoryPager, RunSteps};
use everspan_proto::history::HistoryEvent;
use everspan_types::error_text::ARCHIVED_WITHOUT_HISTORY;
use futures::{Stream, stream};
use tonic::Status;

use crate::{
    run::{RunName, cache::SharedHistory, step_labels::WORDING},
    visit::Visit,
};

/// Page size of history requests, in events.
const PAGE: i32 = 500;
/// How long a render waits for the history to be read. The remaining steps arrive as live updates.
const RENDER_WAIT_MAX: Duration = Duration::from_millis(60);
const SHRINK_INTERVAL: Duration = Duration::from_millis(250);

/// The result of reading the next page of history events. It holds `None` at the end of the history.
type EventPage = Result<Option<Vec<HistoryEvent>>, Status>;

fn pager(run: &RunName, size: i32, token: Bytes) -> HistoryPager {
    let mut pager = HistoryPager::new(&run.namespace, run.execution(), size);
    pager.request.next_page_token = token;
    pager
}

async fn forward(visit: &Visit, pager: &mut HistoryPager) -> EventPage {
    pager.forward(|request| async move { visit.call(&request).await }).await
}

async fn backward(visit: &Visit, pager: &mut HistoryPager) -> EventPage {
    pager.backward(|request| async move { visit.call(&request).await }).await
}

/// Fetches a run's history page by page, as the stream is read.
pub(crate) fn pages(
    visit: Visit,
    run: &RunName,
) -> impl Stream<Item = Result<Vec<HistoryEvent>, Status>> + use<> {
    stream::try_unfold((visit, pager(run, PAGE, Bytes::new())), |(visit, mut pager)| async move {
        Ok(forward(&visit, &mut pager).await?.map(|events| (events, (visit, pager))))
    })
}

/// Fetches a run's latest history events, newest first.
pub(crate) async fn latest(
    visit: &Visit,
    run: &RunName,
    count: i32,
) -> Result<Vec<HistoryEvent>, Status> {
    Ok(backward(visit, &mut pager(run, count, Bytes::new())).await?.unwrap_or_default())
}

/// Fetches a run's first history event, which has its input.
pub(crate) async fn first(visit: &Visit, run: &RunName) -> Result<Option<HistoryEvent>, Status> {
    Ok(first_with_source(visit, run).await?.0)
}

/// Where a run's history is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HistorySource {
    Shard,
    Archive,
    /// The run is archived without its history.
    Missing,
}

/// Reads a run's first event, and reports where the history is stored.
pub(crate) async fn first_with_source(
    visit: &Visit,
    run: &RunName,
) -> Result<(Option<HistoryEvent>, HistorySource), Status> {
    match visit.call(&pager(run, 1, Bytes::new()).request).await {
        Ok(page) => {
            let source = if page.archived { HistorySource::Archive } else { HistorySource::Shard };
            Ok((page.history.unwrap_or_default().events.into_iter().next(), source))
        }
        Err(status) if status.message().contains(ARCHIVED_WITHOUT_HISTORY) => {
            Ok((None, HistorySource::Missing))
        }
        Err(status) => Err(status),
    }
}

/// Waits until the run's history has more than `known` events. `token` is a page token that this call updates, so that
/// the next call resumes where it stopped.
pub(crate) async fn news(
    visit: &Visit,
    run: &RunName,
    known: i64,
    token: &mut Bytes,
) -> Result<(), Status> {
    if token.is_empty() {
        let shared = visit.history(run);
        *token = shared.get().bookmarks.last().map(|(_, token)| token.clone()).unwrap_or_default();
    }
    let mut pager = pager(run, PAGE, token.clone());
    pager.request.wait_new_event = true;
    while let Some(events) = forward(visit, &mut pager).await? {
        token.clone_from(&pager.request.next_page_token);
        if events.last().is_some_and(|event| event.event_id > known) {
            break;
        }
    }
    Ok(())
}

/// Starts a background task that evicts histories until the cache is within its memory budget.
fn shrink_cache(visit: &Visit) {
    let site = visit.site.clone();
    crate::background::spawn(async move {
        let Ok(_alone) = site.histories.shrinking.try_lock() else { return };
        while site.histories.shrink() {
            tokio::time::sleep(SHRINK_INTERVAL).await;
        }
    });
}

/// Reads more of a run's history into the cache entry `shared`, until the entry covers the first `length` events.
async fn read_on(
    visit: &Visit,
    run: &RunName,
    shared: &SharedHistory,
    length: i64,
) -> Result<(), Status> {
    shrink_cache(visit);
    // The first time, pages go forward and leave bookmarks to jump to.
    loop {
        let (token, next) = {
            let read = shared.get();
            if read.end > 0 || read.steps.next > length {
                break;
            }
            (
                read.bookmarks.last().map(|(_, token)| token.clone()).unwrap_or_default(),
                read.steps.next,
            )
        };
        let mut pager = pager(run, PAGE, token);
        let events = forward(visit, &mut pager).await?.unwrap_or_default();
        let mut read = shared.get();
        read.fold(&events);
        let reached = read.steps.next;
        if pager.is_done() || reached == next {
            read.end = reached;
        } else if read.bookmarks.last().is_none_or(|(bookmark, _)| *bookmark < reached) {
            read.add_bookmark(reached, &pager.request.next_page_token);
        }
    }
    // Later events are few, so they are read from the end.
    let next = shared.get().steps.next;
    if next <= length {
        let new = range(visit, run, next, length).await?;
        shared.get().fold(&new);
    }
    Ok(())
}

/// Returns the cached steps (activities, timers, children and so on) of a run with `length` events. They may be
/// incomplete: events that cannot be read in time are read in the background.
pub(crate) async fn steps(visit: &Visit, run: &RunName, length: i64) -> SharedHistory {
    let shared = visit.history(run);
    if shared.get().steps.next > length {
        return shared;
    }
    let reading = crate::background::spawn({
        let (visit, run, shared) = (visit.clone(), run.clone(), shared.clone());
        async move {
            // The next render tries again.
            let _ = read_on(&visit, &run, &shared, length).await;
        }
    });
    let _ = tokio::time::timeout(RENDER_WAIT_MAX, reading).await;
    shared
}

/// Returns all steps (activities, timers, children and so on) of a run, however long reading its history takes.
pub(crate) async fn all_steps(
    visit: &Visit,
    run: &RunName,
    length: i64,
) -> Result<SharedHistory, Status> {
    let shared = visit.history(run);
    read_on(visit, run, &shared, length).await?;
    Ok(shared)
}

/// Reads a run's steps and last event without caching them. The cache is reserved for runs that users are viewing.
pub(crate) async fn uncached_steps(
    visit: &Visit,
    run: &RunName,
) -> Result<(RunSteps, Option<HistoryEvent>), Status> {
    let (mut steps, mut last) = (RunSteps::default(), None);
    let mut pager = pager(run, PAGE, Bytes::new());
    while let Some(mut events) = forward(visit, &mut pager).await? {
        events.iter().for_each(|event| steps.fold_with(event, &WORDING));
        last = events.pop().or(last);
    }
    Ok((steps, last))
}

/// Fetches a run's history events with IDs from `first` to `last`, in order.
pub(crate) async fn range(
    visit: &Visit,
    run: &RunName,
    first: i64,
    last: i64,
) -> Result<Vec<HistoryEvent>, Status> {
    let bookmark = {
        let shared = visit.history(run);
        let read = shared.get();
        let is_known = read.end == 0 || last < read.end;
        let bookmark = read.bookmarks.iter().rev().find(|(bookmark, _)| *bookmark <= first);
        is_known.then(|| bookmark.map(|(_, token)| token.clone()).unwrap_or_default())
    };
    let mut found = Vec::new();
    let is_in_range = |event: &HistoryEvent| (first..=last).contains(&event.event_id);
    if let Some(token) = bookmark {
        let mut pager = pager(run, PAGE, token);
        while let Some(events) = forward(visit, &mut pager).await? {
            let reached = events.last().map_or(last, |event| event.event_id);
            found.extend(events.into_iter().filter(is_in_range));
            if reached >= last {
                break;
            }
        }
        return Ok(found);
    }
    let mut pager = pager(run, PAGE, Bytes::new());
    while let Some(events) = backward(visit, &mut pager).await? {
        let reached = events.last().map_or(first, |event| event.event_id);
        found.extend(events.into_iter().filter(is_in_range));
        if reached <= first {
            break;
        }
    }
    found.reverse();
    Ok(found)
}
