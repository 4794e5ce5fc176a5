//! Finds closed runs that have outlived their retention.
//!
//! A closed run wakes at the end of the retention that its namespace had at the close. If the retention is
//! shorter by now, that is too late. So the leader scans the oldest closed runs of each namespace in rounds,
//! and wakes those that have expired. It stores nothing for that: any leader finds them, whichever release
//! closed them. If completed runs have their own retention, it also scans the index of their statuses, so that it
//! never reads past failed runs to find them.

use std::{
    collections::BTreeMap,
    ops::{Bound, Range},
    time::Duration,
};

use bytes::Bytes;
use everspan_storage::Table;
use everspan_types::{
    Error, NamespaceId, Result, RunId, Time,
    retention::{COMPLETED_STATUSES, Retention},
};
use everspan_visibility as visibility;

use crate::{
    cluster_view::ClusterView,
    rows::{ReadRows, keys, unreadable},
    scans::ScanPace,
};

/// Index rows that one step of the search for expired runs reads. It is also about the most runs that a step wakes.
const STEP_ROWS: usize = 64;
/// Index rows of one key range that the search for expired runs reads before it moves to the next namespace.
const TURN_ROWS: usize = 16;

/// A leader's search for closed runs that have outlived their retention.
#[derive(Debug, Default)]
pub(super) struct OverdueSearch {
    /// The namespaces that may have closed runs here.
    namespaces: BTreeMap<NamespaceId, ClosedRuns>,
    /// True once `namespaces` has every namespace with closed runs.
    has_all: bool,
    /// When the next round of the search for expired runs begins. None before the shard's timer first fires.
    next_round: Option<Time>,
    /// The namespace that was searched last; none between rounds.
    last: Option<NamespaceId>,
    /// True if a namespace had more expired runs than one visit could take, so that the search must return to it.
    has_more: bool,
}

/// How far the search for expired runs has read a namespace's closed runs.
#[derive(Clone, Debug, Default)]
struct ClosedRuns {
    /// The namespace's retention when these cursors were created. They are reset if it changes.
    retention: Option<Retention>,
    all: ExpiryCursor,
    completed: [ExpiryCursor; COMPLETED_STATUSES.len()],
}

/// The position of the search for expired runs in an index range that is ordered by close time.
#[derive(Clone, Debug, Default)]
struct ExpiryCursor {
    /// The index key of the last expired run that was woken. Older runs that still exist were imported since, and their
    /// deletion timers are correct.
    passed: Option<Bytes>,
    /// No further run in this index range outlives its retention before this time.
    due: Time,
}

impl OverdueSearch {
    /// Records that a closed run of a namespace has scheduled its deletion by this retention.
    pub(super) fn record(&mut self, namespace: NamespaceId, retention: Option<Retention>) {
        self.closed_runs(namespace, retention);
    }

    fn closed_runs(&mut self, of: NamespaceId, retention: Option<Retention>) -> &mut ClosedRuns {
        let known = self.namespaces.entry(of).or_default();
        if known.retention != retention {
            *known = ClosedRuns { retention, ..ClosedRuns::default() };
        }
        known
    }

    /// True if a round of the search for expired runs is under way, or should begin.
    pub(super) fn is_due(&mut self, now: Time) -> bool {
        now >= *self.next_round.get_or_insert(now + ScanPace::OVERDUE.wait)
    }

    /// Searches the next namespaces, and adds their runs that have outlived their retention to `runs`. Returns true if
    /// more is left to do now.
    pub(super) fn step(
        &mut self,
        table: &Table,
        view: &dyn ClusterView,
        now: Time,
        runs: &mut Vec<RunId>,
    ) -> Result<bool> {
        let mut rows = 0;
        while rows < STEP_ROWS {
            let next = if self.has_all {
                let after = self.last.map_or(Bound::Unbounded, Bound::Excluded);
                self.namespaces.range((after, Bound::Unbounded)).next().map(|(id, _)| *id)
            } else {
                rows += 1;
                table.next_namespace(self.last)?
            };
            self.last = next;
            if let Some(namespace) = next {
                rows +=
                    self.find_overdue_of(table, namespace, view.retention(namespace), now, runs)?;
                continue;
            }
            self.has_all = true;
            if !std::mem::take(&mut self.has_more) {
                self.next_round = Some(now + ScanPace::OVERDUE.wait);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds the next runs of one namespace that have outlived their retention to `runs`. Returns the cost in rows read.
    fn find_overdue_of(
        &mut self,
        table: &Table,
        namespace: NamespaceId,
        retention: Option<Retention>,
        now: Time,
        runs: &mut Vec<RunId>,
    ) -> Result<usize> {
        let known = self.closed_runs(namespace, retention);
        let Some(retention) = retention else { return Ok(0) };
        let (mut rows, mut has_more) = (0, false);
        if known.all.due <= now {
            let range = visibility::closed_keys(keys::VISIBILITY, namespace);
            let read = known.all.advance(table, &range, retention.closed, now, runs)?;
            if read == 0 && known.all.passed.is_none() {
                self.namespaces.remove(&namespace);
                return Ok(1);
            }
            rows += 1 + read;
            has_more |= known.all.due <= now;
        }
        for (cursor, status) in known.completed.iter_mut().zip(COMPLETED_STATUSES) {
            let Some(kept) = retention.completed.filter(|_| cursor.due <= now) else { continue };
            let range = visibility::status_keys(keys::VISIBILITY, namespace, status as i32);
            rows += 1 + cursor.advance(table, &range, kept, now, runs)?;
            has_more |= cursor.due <= now;
        }
        self.has_more |= has_more;
        Ok(rows)
    }
}

impl ExpiryCursor {
    /// Adds the next expired runs of a range to `runs`. Returns the number of rows that it read.
    fn advance(
        &mut self,
        table: &Table,
        range: &Range<Vec<u8>>,
        retention: Duration,
        now: Time,
        runs: &mut Vec<RunId>,
    ) -> Result<usize> {
        let end = self.passed.as_deref().unwrap_or(&range.end);
        let oldest = table.scan(&range.start, end, TURN_ROWS, true).map_err(unreadable)?;
        self.due = if oldest.len() == TURN_ROWS { now } else { now + retention };
        for (key, _) in &oldest {
            let (closed, run) = visibility::closed_run(key)
                .ok_or_else(|| Error::internal("a key of the visibility index is damaged"))?;
            if closed + retention > now {
                // The close of a run with a clock of its own may be far ahead.
                self.due = closed.min(now) + retention;
                break;
            }
            // A completed run is in two ranges.
            if !runs.contains(&run) {
                runs.push(run);
            }
            self.passed = Some(key.clone());
        }
        Ok(oldest.len())
    }
}
