//! Reads the rows of a task queue's backlog, lane by lane. A task's lane follows from its priority and its fairness
//! key.

use std::collections::BTreeSet;

use everspan_broker::{BacklogPosition, Lane};
use everspan_storage::Table;
use everspan_types::{PRIORITY_LAST, QueueKey, Result, RunId, Time};

use crate::rows::{ReadRows, keys};

/// Most lanes (a task queue's sub-queues by priority and fairness key) that one read visits. The next read continues
/// after them.
pub(crate) const LANES_MAX: usize = 256;
/// Number of waiting tasks that are counted in one step. Calls wait meanwhile.
pub(crate) const COUNT_STEP: usize = 10_000;

pub(crate) fn first_position(
    table: &Table,
    prefix: &[u8],
    from: BacklogPosition,
) -> Result<Option<BacklogPosition>> {
    let start = keys::backlog_key_at(prefix, &from);
    let rows = table.rows(&start, &keys::past(prefix), 1)?;
    Ok(rows.first().and_then(|(key, _)| keys::parse_backlog(prefix, key)))
}

/// The creation time of a queue's oldest waiting task of each priority. Reads only the first task of each lane
/// (sub-queue by priority and fairness key).
pub(crate) fn oldest(
    table: &Table,
    prefix: &[u8],
) -> Result<[Option<Time>; PRIORITY_LAST as usize]> {
    let mut oldest = [None; PRIORITY_LAST as usize];
    let mut from = Some(BacklogPosition::FIRST);
    let mut scanned = 0;
    while let Some(position) = from.filter(|_| scanned < LANES_MAX) {
        let Some(first) = first_position(table, prefix, position)? else { break };
        let slot = &mut oldest[usize::from(first.lane.priority.clamp(1, PRIORITY_LAST)) - 1];
        let at = Time::from_nanos(first.sequence);
        *slot = Some(slot.map_or(at, |old: Time| old.min(at)));
        from = past_lane(first.lane);
        scanned += 1;
    }
    Ok(oldest)
}

/// Reads at most `limit` tasks of a queue. Returns their runs, and the number of tasks read.
pub(crate) fn runs_in(
    table: &Table,
    queue: &QueueKey,
    limit: usize,
) -> Result<(BTreeSet<RunId>, usize)> {
    let prefix = keys::queue(queue);
    let rows = table.rows_under(&prefix, limit)?;
    let positions = rows.iter().filter_map(|(key, _)| keys::parse_backlog(&prefix, key));
    Ok((positions.map(|position| position.run).collect(), rows.len()))
}

/// The first backlog position in the lane (sub-queue by priority and fairness key) after `lane`. None after the last
/// possible lane.
pub(crate) fn past_lane(lane: Lane) -> Option<BacklogPosition> {
    let next = match lane.lane.checked_add(1) {
        Some(next) => Lane { lane: next, ..lane },
        None => Lane { priority: lane.priority.checked_add(1)?, lane: 0 },
    };
    Some(BacklogPosition::start_of(next))
}
