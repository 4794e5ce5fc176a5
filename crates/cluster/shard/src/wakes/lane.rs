//! A lane: a queue of wake-ups that fire in the order of their times. Only the earliest are in memory.

use std::collections::BTreeSet;

use everspan_storage::Table;
use everspan_types::{Result, RunId, Time};

use crate::rows::wake::{Wake, WakeRange};

/// Wake-ups read from the store at a time.
const PAGE: usize = 128;
/// Most timers of one queue that are kept in memory, if the others can be read from storage again.
const NEAR_MAX: usize = 1_024;

/// Identifies a queue of timers (a *lane*) by where they are read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WakeSource {
    Rows(WakeRange),
    /// The stored timers before this time, which were long overdue when the shard began to read them. They have their
    /// own queue, so that they do not delay new timers.
    OldRows(WakeRange, Time),
    /// Timers that are only in memory: retries, and those recovered from the runs' state after the stored timers were
    /// damaged.
    Memory,
}

impl WakeSource {
    pub(super) fn range(self) -> Option<WakeRange> {
        match self {
            Self::Rows(range) | Self::OldRows(range, _) => Some(range),
            Self::Memory => None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct WakeLane {
    /// The timers that are loaded into memory and have not fired yet. All are before `unread`.
    pub(super) near: BTreeSet<Wake>,
    /// The first wake-up that is only in the database, not in `near`.
    pub(super) unread: Option<Wake>,
    pub(super) paused_until: Time,
    /// The number of timers that this queue has fired since its budget was last renewed.
    pub(super) budget_used: usize,
}

impl WakeLane {
    pub(super) fn starting_at(first: Wake) -> Self {
        Self { unread: Some(first), ..Self::default() }
    }

    /// Adds a newly stored timer to this queue. One at or after `horizon` is not kept in memory, but read later.
    pub(super) fn insert(&mut self, wake: Wake, horizon: Time) {
        if self.unread.is_some_and(|unread| unread <= wake) {
            return;
        }
        if wake.0 >= horizon {
            self.unread = Some(wake);
        } else if self.near.insert(wake) && self.near.len() > NEAR_MAX {
            self.unread = self.near.pop_last();
        }
    }

    /// The earliest time at which a timer of this queue may fire. None if the queue is empty.
    pub(super) fn due_at(&self) -> Option<Time> {
        self.first_time().map(|at| self.paused_until.max(at))
    }

    /// The time for which the queue's first timer was set.
    pub(super) fn first_time(&self) -> Option<Time> {
        self.near.first().or(self.unread.as_ref()).map(|(at, _)| *at)
    }

    /// Removes the queue's first timer if it is due, and returns its run. `horizon`, the end of the period whose timers
    /// are kept in memory, is after `now`.
    pub(super) fn take(
        &mut self,
        source: WakeSource,
        table: &Table,
        (now, horizon): (Time, Time),
    ) -> Result<Option<RunId>> {
        if self.near.is_empty()
            && let Some(start) = self.unread.filter(|(at, _)| *at <= now)
            && let Some(range) = source.range()
        {
            let is_own =
                |(at, _): &Wake| !matches!(source, WakeSource::OldRows(_, end) if *at >= end);
            let (wakes, next) = range.page(table, start, PAGE)?;
            self.unread = next.filter(is_own);
            wakes.into_iter().filter(is_own).for_each(|wake| self.insert(wake, horizon));
        }
        if self.near.first().is_none_or(|(at, _)| *at > now) {
            return Ok(None);
        }
        Ok(self.near.pop_first().map(|(_, run)| run))
    }
}
