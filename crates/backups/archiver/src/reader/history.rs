//! Reads pages of archived histories.
//!
//! A history is fetched and decompressed whole. The cache keeps it in windows, so that a reader of a history that is
//! larger than the cache still gets many pages from one request.

use std::ops::Range;

use bytes::Bytes;
use everspan_archive_format::{
    FormatError, HistoryLocation, Table, block_size, decode_block, names, split_events,
};
use everspan_proto::history::HistoryEvent;
use prost::Message;

use super::{
    cache,
    find::ArchivedRun,
    source::{PartSource, ReadResult, unreadable},
};

/// Largest page of more than one event, in bytes. It fits into a message.
const PAGE_BYTES: usize = 2 << 20;

/// Which events of a history a page has. It has at least one, if the history has any of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventRange {
    /// Up to `most` events, from this ID on.
    From { id: i64, most: usize },
    /// Up to `most` events before this ID, latest first.
    Before { id: i64, most: usize },
}

/// A page of an archived history.
#[derive(Clone, Debug, PartialEq)]
pub struct ArchivedEvents {
    pub events: Vec<HistoryEvent>,
    /// The ID after that of the history's last event.
    pub end: i64,
}

/// The position of each window's first event, and at the end the number of events.
struct WindowLayout(Vec<usize>);

/// Encoded events that follow each other.
struct EventWindow {
    first: usize,
    events: Vec<Bytes>,
}

impl EventRange {
    /// The position of the page's first event, from 0. None if the page is empty.
    fn first(self, count: usize) -> Option<usize> {
        let position = |id: i64| usize::try_from(id.saturating_sub(1)).unwrap_or(0);
        match self {
            EventRange::From { id, .. } => Some(position(id)).filter(|first| *first < count),
            EventRange::Before { id, .. } => position(id).min(count).checked_sub(1),
        }
    }
}

impl WindowLayout {
    fn of(events: &[Bytes]) -> Self {
        let (mut starts, mut bytes) = (vec![0], 0);
        for (position, event) in events.iter().enumerate() {
            let size = event.len() + size_of::<Bytes>();
            if bytes > 0 && bytes + size > cache::capacity() / 4 {
                starts.push(position);
                bytes = 0;
            }
            bytes += size;
        }
        starts.push(events.len());
        Self(starts)
    }

    fn count(&self) -> usize {
        self.0.last().copied().unwrap_or(0)
    }

    /// The events of the window in which a page begins.
    fn window(&self, range: EventRange) -> Range<usize> {
        let Some(first) = range.first(self.count()) else { return 0..0 };
        let next = self.0.partition_point(|start| *start <= first);
        self.0[next - 1]..self.0[next]
    }
}

impl PartSource {
    pub(super) async fn events(
        &self,
        run: &ArchivedRun,
        location: HistoryLocation,
        range: EventRange,
    ) -> ReadResult<ArchivedEvents> {
        let object = names::histories(run.key.day(), location.object);
        let name = format!("{object} {} {}", location.offset, location.item);
        let name_of = |window: Range<usize>| format!("{name} {window:?}");
        let known = self.get_cached::<WindowLayout>(&name).and_then(|layout| {
            let window = self.get_cached::<EventWindow>(&name_of(layout.window(range)))?;
            Some((layout, window))
        });
        let (layout, window) = match known {
            Some(known) => known,
            None => {
                let (layout, window) = self.fetch_window(&object, run, location, range).await?;
                let size = window.events.iter().map(|e| e.len() + size_of::<Bytes>()).sum();
                let window = self.keep(&name_of(layout.window(range)), window, size);
                (self.keep(&name, layout, 0), window)
            }
        };
        self.decode(&object, move || page(&layout, &window, range)).await
    }

    async fn fetch_window(
        &self,
        object: &str,
        run: &ArchivedRun,
        location: HistoryLocation,
        range: EventRange,
    ) -> ReadResult<(WindowLayout, EventWindow)> {
        let size = Table::Workflows.position("history_size_bytes");
        let size = size.and_then(|at| run.row.get(at)?.as_int()).unwrap_or(0).unsigned_abs();
        let bytes = |size: u64| usize::try_from(size.saturating_add(location.length)).unwrap_or(0);
        let mut memory = self.reserve(bytes(size)).await;
        let block = location.offset..location.offset.saturating_add(location.length);
        let block = self.get_range(&self.folders.histories, object, block).await?;
        memory.resize(bytes(block_size(&block).map_err(|e| unreadable(object, &e))?));
        self.decode(object, move || {
            let _memory = memory;
            let histories = decode_block(&block)?;
            let history = histories.get(location.item as usize).ok_or(FormatError::Damaged {
                part: "a block of histories",
                reason: "a history is missing from it".into(),
            })?;
            let events = split_events(history)?;
            let layout = WindowLayout::of(&events);
            let window = layout.window(range);
            // Copies, so that the block's memory is freed.
            let events = events[window.clone()].iter().map(|e| Bytes::copy_from_slice(e)).collect();
            Ok((layout, EventWindow { first: window.start, events }))
        })
        .await
    }
}

fn page(
    layout: &WindowLayout,
    window: &EventWindow,
    range: EventRange,
) -> Result<ArchivedEvents, FormatError> {
    let first = range.first(layout.count()).map(|first| first - window.first);
    let encoded: Vec<&Bytes> = match (first, range) {
        (None, _) => Vec::new(),
        (Some(first), EventRange::From { most, .. }) => {
            window.events[first..].iter().take(most.max(1)).collect()
        }
        (Some(first), EventRange::Before { most, .. }) => {
            window.events[..=first].iter().rev().take(most.max(1)).collect()
        }
    };
    let (mut events, mut bytes) = (Vec::new(), 0);
    for event in encoded {
        if bytes > 0 && bytes + event.len() > PAGE_BYTES {
            break;
        }
        bytes += event.len();
        let damaged = |e: prost::DecodeError| FormatError::Damaged {
            part: "a history",
            reason: e.to_string(),
        };
        events.push(HistoryEvent::decode(event.clone()).map_err(damaged)?);
    }
    Ok(ArchivedEvents { events, end: i64::try_from(layout.count() + 1).unwrap_or(i64::MAX) })
}
