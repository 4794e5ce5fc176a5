//! Reads the histories that a reset needs, in short steps between which the shard does other work.
//!
//! Stored events never change, so earlier steps stay valid. The last step reads up to the end of the last run, and the
//! reset is decided at once after it. Memory grows with the compressed size of the copied rows, and with the events that
//! are reapplied.

mod history_rows;
mod later_runs;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use everspan_execution::reset::{ResetPrefix, excludes_all};
use everspan_proto::history::{History, HistoryEvent, history_event::Attributes};
use everspan_types::{Error, Result, RunId, Time};
use prost::Message;
use uuid::Uuid;

pub(crate) use self::later_runs::later_messages;
use self::{
    history_rows::{HistoryRow, detached, missing_event, visit_rows},
    later_runs::SignalCounts,
};
use crate::{run_key::RunKey, store::ShardStore};

/// Most stored bytes that a reset copies, and most bytes of events that it reapplies, unless the configuration allows
/// larger histories. Both are written as one log entry.
pub const RESET_BYTES_MAX: usize = 128 << 20;
/// History rows read at a time.
const PAGE: usize = 128;
/// Uncompressed bytes that one step reads. Its last row may exceed them.
const STEP_BYTES: usize = 8 << 20;
/// Each event takes as long to decode as this many more bytes.
const EVENT_BYTES: usize = 256;
/// Most runs of a chain from which signals are reapplied.
const CHAIN_MAX: usize = 1_000;
/// How long the progress of a reset is kept after its last step, for a caller that retries after its timeout.
const KEPT_FOR: Duration = Duration::from_secs(30);

/// What determines the histories that a reset reads. Equal resets share their progress.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ResetPoint {
    pub(crate) base: RunId,
    /// The first event that is not copied.
    pub(crate) from: i64,
    /// The types of events that are not reapplied.
    pub(crate) excluded: BTreeSet<i32>,
}

/// What a reset has read.
#[derive(Debug, Default)]
pub(crate) struct ResetHistory {
    /// The rows to copy, each with the ID of its first event.
    pub(crate) rows: Vec<(i64, Bytes)>,
    /// The uncompressed size of those rows, in bytes.
    pub(crate) bytes: i64,
    pub(crate) prefix: ResetPrefix,
    /// The events to reapply: those of the base run after the reset point, and those of its continue-as-new successors.
    pub(crate) after: Vec<HistoryEvent>,
    /// The runs from which `after` comes.
    pub(crate) continued: Vec<RunId>,
    /// The signals in all that was read.
    pub(crate) signals: SignalCounts,
    stored_bytes: usize,
    after_bytes: usize,
    /// The last event that was read: of the last run in `continued`, or else of the copied rows.
    last_event_id: i64,
}

/// The resets of a shard that need further steps, each with the time of its last one.
#[derive(Debug, Default)]
pub(crate) struct UnfinishedResets(BTreeMap<ResetPoint, (Time, ResetHistory)>);

impl UnfinishedResets {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn expire(&mut self, now: Time) {
        self.0.retain(|_, (last_step, _)| now < *last_step + KEPT_FOR);
    }

    /// Does the next step for a reset of the run `base`. Returns the result once everything is read.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the reset would copy or reapply more than `bytes_max`.
    pub(crate) fn read(
        &mut self,
        (store, now): (&ShardStore, Time),
        base: RunKey<'_>,
        point: &ResetPoint,
        bytes_max: usize,
    ) -> Result<Option<ResetHistory>> {
        let (_, history) = self.0.remove(point).unwrap_or_default();
        let mut step = ReadStep { store, point, bytes_max, bytes_left: STEP_BYTES, history };
        if step.copy_rows()? && (excludes_all(&point.excluded) || step.read_after(base)?) {
            return Ok(Some(step.history));
        }
        self.0.insert(point.clone(), (now, step.history));
        Ok(None)
    }
}

struct ReadStep<'s> {
    store: &'s ShardStore,
    point: &'s ResetPoint,
    bytes_max: usize,
    bytes_left: usize,
    history: ResetHistory,
}

impl ReadStep<'_> {
    fn spend(&mut self, row: &HistoryRow) {
        let cost = row.plain_bytes + row.events.len() * EVENT_BYTES;
        self.bytes_left = self.bytes_left.saturating_sub(cost);
    }

    fn has_all_rows(&self) -> bool {
        !self.history.continued.is_empty() || self.history.last_event_id + 1 >= self.point.from
    }

    /// Reads further events before the reset point. Returns true once it has all.
    fn copy_rows(&mut self) -> Result<bool> {
        if self.has_all_rows() {
            return Ok(true);
        }
        let (run, next) = (self.point.base, self.history.last_event_id + 1);
        let has_ended = visit_rows(self.store, run, next, |row| {
            self.spend(&row);
            self.copy_row(row)?;
            Ok(self.bytes_left > 0 && !self.has_all_rows())
        })?;
        if has_ended {
            return Err(missing_event(run, self.history.last_event_id + 1));
        }
        Ok(self.has_all_rows())
    }

    fn copy_row(&mut self, row: HistoryRow) -> Result<()> {
        let HistoryRow { first_event_id, mut stored, mut plain_bytes, mut events } = row;
        let (history, from) = (&mut self.history, self.point.from);
        if first_event_id != history.last_event_id + 1 {
            return Err(missing_event(self.point.base, history.last_event_id + 1));
        }
        if events.last().is_some_and(|event| event.event_id >= from) {
            events.retain(|event| event.event_id < from);
            stored = History { events: events.clone() }.encode_to_vec().into();
            plain_bytes = stored.len();
        }
        history.stored_bytes += stored.len();
        if history.stored_bytes > self.bytes_max {
            return Err(Error::FailedPrecondition(format!(
                "a reset copies at most {} stored bytes of history, so nothing was reset: choose a point before event \
                 {first_event_id}",
                self.bytes_max
            )));
        }
        history.bytes = history.bytes.saturating_add_unsigned(plain_bytes as u64);
        history.rows.push((first_event_id, stored));
        history.last_event_id = events.last().map_or(from - 1, |event| event.event_id);
        history.prefix.extend(&events);
        events.iter().for_each(|event| history.signals.add(event));
        Ok(())
    }

    /// Reads further events after the reset point. Returns true at the end of the chain.
    fn read_after(&mut self, base: RunKey<'_>) -> Result<bool> {
        if self.history.continued.is_empty() {
            self.history.continued.push(base.run_id);
        }
        while let Some(&run) = self.history.continued.last()
            && self.bytes_left > 0
        {
            let (next, mut follower) = (self.history.last_event_id + 1, None);
            let has_ended = visit_rows(self.store, run, next, |row| {
                self.spend(&row);
                follower = row.events.last().and_then(next_run);
                row.events
                    .into_iter()
                    .filter(|e| e.event_id >= next)
                    .try_for_each(|e| self.keep(e))?;
                Ok(self.bytes_left > 0 && follower.is_none())
            })?;
            let Some(follower) = follower else { return Ok(has_ended) };
            if self.store.head(base.with_run(follower))?.is_none() {
                // The run was deleted or never imported.
                return Ok(true);
            }
            if self.history.continued.len() == CHAIN_MAX {
                let reason = format!("more than {CHAIN_MAX} runs followed the run to reset");
                return Err(Error::FailedPrecondition(reason));
            }
            self.history.continued.push(follower);
            self.history.last_event_id = 0;
        }
        Ok(false)
    }

    fn keep(&mut self, event: HistoryEvent) -> Result<()> {
        let history = &mut self.history;
        history.last_event_id = event.event_id;
        history.signals.add(&event);
        let Some(event) = history.prefix.kept_for_reapplying(event, &self.point.excluded) else {
            return Ok(());
        };
        history.after_bytes += event.encoded_len();
        if history.after_bytes > self.bytes_max {
            return Err(Error::FailedPrecondition(format!(
                "a reset reapplies at most {} bytes of later events, so nothing was reset: choose a later point, or \
                 exclude signals and updates",
                self.bytes_max
            )));
        }
        history.after.push(detached(&event)?);
        Ok(())
    }
}

/// The successor that a continued-as-new event names.
fn next_run(event: &HistoryEvent) -> Option<RunId> {
    let Attributes::WorkflowExecutionContinuedAsNewEventAttributes(a) =
        event.attributes.as_ref()?
    else {
        return None;
    };
    Uuid::parse_str(&a.new_execution_run_id).ok().map(RunId)
}
