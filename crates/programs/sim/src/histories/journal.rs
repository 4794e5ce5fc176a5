//! Every committed state of every run, from the shards' logs. It orders all changes whatever the nodes' clocks show,
//! and has the runs that were deleted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use everspan_execution::State;
use everspan_proto::history::{History, HistoryEvent};
use everspan_replication::LogEvent;
use everspan_shard::unpack_rows;
use everspan_storage::Batch;
use everspan_types::Time;
use prost::Message;

/// Length of a key's kind and run ID.
const RUN_PREFIX: usize = 17;

/// The commit of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Commit {
    /// Position among the entries of all shards.
    number: usize,
    /// True time at which the first log reported it.
    pub(crate) at: Time,
}

impl Commit {
    pub(crate) const NEVER: Self = Self { number: usize::MAX, at: Time::MAX };
}

/// A span of true time, with both ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeSpan {
    pub(crate) from: Time,
    pub(crate) until: Time,
}

impl TimeSpan {
    pub(crate) fn between(from: Commit, until: Commit) -> Self {
        Self { from: from.at, until: until.at }
    }

    pub(crate) fn has(self, commit: Commit) -> bool {
        (self.from..=self.until).contains(&commit.at)
    }

    /// True if a part of the span is between two commits.
    pub(crate) fn overlaps(self, from: Commit, until: Commit) -> bool {
        from.at <= self.until && self.from <= until.at
    }
}

/// What the entries wrote of one run.
#[derive(Debug, Default)]
pub(super) struct JournaledRun {
    pub(super) states: Vec<(Commit, State)>,
    pub(super) deleted: Option<Commit>,
    rows: BTreeMap<Bytes, Bytes>,
    history: BTreeMap<Bytes, Bytes>,
}

impl JournaledRun {
    pub(super) fn events(&self) -> Vec<HistoryEvent> {
        let rows = self.history.values().cloned();
        rows.filter_map(|row| History::decode(row).ok()).flat_map(|row| row.events).collect()
    }

    fn record_state(&mut self, commit: Commit) {
        // A run whose slot moves loses its rows too, until the other shard writes them.
        self.deleted = self.rows.is_empty().then(|| self.deleted.unwrap_or(commit));
        let rows = self.rows.iter().map(|(key, row)| (&key[RUN_PREFIX..], &row[..]));
        self.states.extend(State::from_rows(rows).ok().map(|state| (commit, state)));
    }
}

/// The committed entries of all shards, in order.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    last_index: BTreeMap<u32, u64>,
    entries: Vec<(Time, u32, Bytes)>,
}

impl Journal {
    /// Takes what a log reports to a shard's replica.
    pub(crate) fn record(&mut self, now: Time, shard: u32, events: &[LogEvent]) {
        let last = self.last_index.entry(shard).or_default();
        for event in events {
            if let LogEvent::Committed { index, data, .. } = event
                && *index > *last
                && !data.is_empty()
            {
                *last = *index;
                self.entries.push((now, shard, data.clone()));
            }
        }
    }

    /// All runs, and the commits after which no message between executions was in flight.
    pub(super) fn replay(&self) -> (Vec<JournaledRun>, Vec<Commit>) {
        let mut runs: BTreeMap<Bytes, JournaledRun> = BTreeMap::new();
        let (mut messages, mut quiet) = (BTreeSet::new(), Vec::new());
        for (number, (at, shard, data)) in self.entries.iter().enumerate() {
            let (commit, mut changed) = (Commit { number, at: *at }, BTreeSet::new());
            for (key, row) in Batch::decode(data).unwrap_or_default().ops {
                match (key.first().copied(), row) {
                    (Some(b'r'), row) => {
                        let id = key.slice(1..RUN_PREFIX);
                        let rows = &mut runs.entry(id.clone()).or_default().rows;
                        match row {
                            Some(row) => rows.insert(key, row),
                            None => rows.remove(&key),
                        };
                        changed.insert(id);
                    }
                    (Some(b'h'), Some(row)) => {
                        let run = runs.entry(key.slice(1..RUN_PREFIX)).or_default();
                        let rows = unpack_rows(&key, &row, |key| run.history.get(key).cloned());
                        run.history.extend(rows.unwrap_or_default());
                    }
                    (Some(b'o'), Some(_)) => _ = messages.insert((*shard, key)),
                    (Some(b'o'), None) => _ = messages.remove(&(*shard, key)),
                    _ => {}
                }
            }
            for id in changed {
                runs.entry(id).or_default().record_state(commit);
            }
            if messages.is_empty() {
                quiet.push(commit);
            }
        }
        (runs.into_values().collect(), quiet)
    }
}
