//! Reads a history one row at a time, so that only that row is uncompressed in memory.

use bytes::Bytes;
use everspan_proto::history::HistoryEvent;
use everspan_types::{Error, Result, RunId};
use prost::Message;

use super::PAGE;
use crate::{
    rows::{history, keys},
    store::ShardStore,
};

/// A row of a history, as it was originally written.
pub(super) struct HistoryRow {
    pub(super) first_event_id: i64,
    /// The row, possibly compressed.
    pub(super) stored: Bytes,
    /// Its uncompressed size.
    pub(super) plain_bytes: usize,
    /// Not empty. Their payloads share the memory of the whole row: see [`detached`].
    pub(super) events: Vec<HistoryEvent>,
}

/// Passes a run's rows to `visit`, from the one with event `from` on, until that returns false. Returns true if the
/// history ended first.
pub(super) fn visit_rows(
    store: &ShardStore,
    run: RunId,
    from: i64,
    mut visit: impl FnMut(HistoryRow) -> Result<bool>,
) -> Result<bool> {
    let first_key = store.last(&keys::history(run, 0), &keys::history(run, from + 1))?;
    let Some(mut next) = first_key.and_then(|key| keys::first_event(&key)) else { return Ok(true) };
    let (mut reader, past) =
        (history::reader(&store.table, &[], run), keys::history(run, i64::MAX));
    loop {
        let page = store.scan_part(&keys::history(run, next), &past, PAGE)?.rows;
        if page.is_empty() {
            return Ok(true);
        }
        for (key, row) in &page {
            if keys::first_event(key) != Some(next) {
                return Err(missing_event(run, next));
            }
            for stored in history::unseal(row)? {
                let (first_event_id, plain) = (next, reader.plain(next, &stored)?);
                let events = history::decode_batch(&plain)?;
                next = events.last().ok_or_else(|| missing_event(run, next))?.event_id + 1;
                let row = HistoryRow { first_event_id, stored, plain_bytes: plain.len(), events };
                if next > from && !visit(row)? {
                    return Ok(false);
                }
            }
        }
    }
}

pub(super) fn missing_event(run: RunId, id: i64) -> Error {
    Error::internal(format!("event {id} of run {run} is missing"))
}

/// A copy of an event that does not keep its row in memory.
pub(super) fn detached(event: &HistoryEvent) -> Result<HistoryEvent> {
    let history = everspan_proto::history::History { events: vec![event.clone()] };
    let copy = history::decode_batch(&history.encode_to_vec().into())?.pop();
    copy.ok_or_else(|| Error::internal("an event cannot be copied"))
}
