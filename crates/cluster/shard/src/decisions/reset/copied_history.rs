//! Reads the part of a history that a reset copies. Memory use grows with the compressed size, not with the
//! uncompressed one.

use bytes::Bytes;
use everspan_proto::{
    common::Payloads,
    history::{History, HistoryEvent, history_event::Attributes},
};
use everspan_types::{Error, Result, RunId};
use prost::Message;

use super::PAGE;
use crate::{
    rows::{history, keys},
    store::ShardStore,
};

/// Most stored bytes that a reset copies, unless the configuration allows larger histories. The copied history is
/// written as one log entry.
pub const RESET_BYTES_MAX: usize = 128 << 20;

/// The first events of a run, as a reset copies them.
#[derive(Default)]
pub(super) struct CopiedHistory {
    /// The copied history rows as they were originally written, each with the ID of its first event.
    pub(super) rows: Vec<(i64, Bytes)>,
    /// The events, possibly without the payload data of activities and markers.
    pub(super) events: Vec<HistoryEvent>,
    /// The uncompressed size of the rows, in bytes.
    pub(super) bytes: i64,
}

impl CopiedHistory {
    /// Reads a run's events before the ID `end`. Fails if they take more than `stored_max` bytes in storage.
    pub(super) fn read(
        store: &ShardStore,
        run: RunId,
        end: i64,
        stored_max: usize,
    ) -> Result<Self> {
        let mut reader = history::reader(&store.table, &[], run);
        let (mut copied, mut next, mut stored) = (Self::default(), 1, 0);
        while next < end {
            let (start, past) = (keys::history(run, next), keys::history(run, end));
            let page = store.scan_part(&start, &past, PAGE)?.rows;
            if page.is_empty() {
                return Err(Error::internal(format!("event {next} of run {run} is missing")));
            }
            let page = page.iter().map(|(_, row)| history::unseal(row));
            for mut row in page.collect::<Result<Vec<_>>>()?.into_iter().flatten() {
                if next >= end {
                    break;
                }
                let mut plain = reader.plain(next, &row)?;
                let mut events = history::decode_batch(&plain)?;
                if events.last().is_some_and(|e| e.event_id >= end) {
                    events.retain(|e| e.event_id < end);
                    plain = History { events: events.clone() }.encode_to_vec().into();
                    row = plain.clone();
                }
                stored += row.len();
                if stored > stored_max {
                    return Err(Error::FailedPrecondition(format!(
                        "a reset copies at most {stored_max} stored bytes of history, so nothing was reset: \
                         choose a point before event {next}"
                    )));
                }
                copied.bytes = copied.bytes.saturating_add_unsigned(plain.len() as u64);
                copied.rows.push((next, row));
                next = events.last().map_or(end, |e| e.event_id + 1);
                let is_large = plain.len() >= history::CHAINED_BYTES_MIN;
                copied.events.extend(if is_large { without_step_data(events)? } else { events });
            }
        }
        Ok(copied)
    }
}

/// Drops the payload data of activities and markers, which is not needed to rebuild the run's state.
fn without_step_data(mut events: Vec<HistoryEvent>) -> Result<Vec<HistoryEvent>> {
    let clear = |all: &mut Payloads| all.payloads.iter_mut().for_each(|one| one.data.clear());
    for attributes in events.iter_mut().filter_map(|event| event.attributes.as_mut()) {
        match attributes {
            Attributes::ActivityTaskScheduledEventAttributes(a) => {
                a.input.iter_mut().for_each(clear)
            }
            Attributes::ActivityTaskCompletedEventAttributes(a) => {
                a.result.iter_mut().for_each(clear)
            }
            Attributes::MarkerRecordedEventAttributes(a) => a.details.values_mut().for_each(clear),
            _ => {}
        }
    }
    // The remaining fields share the memory of the whole row.
    history::decode_batch(&History { events }.encode_to_vec().into())
}
