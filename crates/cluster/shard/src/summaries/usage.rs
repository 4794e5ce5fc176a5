//! Usage of each namespace on a shard: open executions, and bytes of history.
//!
//! The head row of a run contains the run's usage. A change that writes or deletes the head records
//! the difference, and adds the namespace's new total to its rows. So totals are as exact as the runs,
//! even after a restart, and a call reads at most one row for them.
//!
//! Rows of earlier releases have no totals. The leader of such a shard counts its runs in steps, in
//! row order. It ignores changes of runs that it has not reached, since it counts them later.
//!
//! A node without a cluster can go back to an earlier release for a while. That release changes
//! runs but not their totals. So the totals belong to an epoch, which ends then (see
//! [`Admission::with_epoch`]).

use std::collections::{BTreeMap, hash_map::Entry};

use everspan_execution::State;
use everspan_storage::{Batch, Table};
use everspan_types::{Error, NamespaceId, Result, RunId, ShardId, Usage};
use foldhash::HashMap;
use tracing::error;

use crate::{
    outcome::Outcome,
    rows::{ReadRows, keys},
    scans::ScanStep,
    usage::{CountedRuns, admission::Admission, of_head, total_from_bytes, total_to_bytes},
};

/// Number of namespaces whose stored usage totals are read in one step.
const TOTALS_STEP: usize = 1_000;
/// Runs counted in one step. Calls wait meanwhile.
const RUNS_STEP: usize = 64;

/// The usage totals of a shard's namespaces, on its leader.
#[derive(Debug)]
pub struct Ledger {
    shard: ShardId,
    admission: Admission,
    /// The runs that the usage totals include so far; none if the totals are invalid, and must be counted again.
    extent: Option<CountedRuns>,
    /// True if `extent` need not be written, because the stored row has the same value.
    is_written: bool,
    /// The usage of each namespace on this shard. Namespaces without usage are left out.
    totals: HashMap<NamespaceId, Usage>,
    /// The key at which loading the stored usage totals continues; none once all are loaded.
    unread: Option<Vec<u8>>,
    /// The changes of namespace usage by the current decision.
    changes: Vec<(NamespaceId, Usage)>,
    /// The changes of namespace usage that are not reported to the node yet.
    unreported: Vec<(NamespaceId, Usage)>,
}

/// Usage totals, ordered by namespace ID.
pub(crate) type UsageByNamespace = BTreeMap<NamespaceId, Usage>;

impl Ledger {
    pub(super) fn new(shard: ShardId) -> Self {
        Self {
            shard,
            admission: Admission::default(),
            extent: None,
            is_written: false,
            totals: HashMap::default(),
            unread: None,
            changes: Vec::new(),
            unreported: Vec::new(),
        }
    }

    pub(crate) fn with_admission(self, admission: Admission) -> Self {
        Self { admission, ..self }
    }

    /// Decides whether clients may start executions.
    pub(crate) fn admission(&self) -> &Admission {
        &self.admission
    }

    fn covers(&self, run: RunId) -> bool {
        match self.extent {
            Some(CountedRuns::All) => true,
            Some(CountedRuns::UpTo(last)) => run <= last,
            None => false,
        }
    }

    fn change(&mut self, namespace: NamespaceId, change: Usage) {
        match self.changes.iter_mut().find(|(id, _)| *id == namespace) {
            Some((_, total)) => *total += change,
            None => self.changes.push((namespace, change)),
        }
    }

    /// Drops the shard's usage totals from memory, and queues their subtraction from the node's totals.
    pub(crate) fn clear(&mut self) {
        self.unreported.extend(self.totals.drain().map(|(namespace, total)| (namespace, -total)));
        self.changes.clear();
        (self.extent, self.unread) = (None, None);
    }

    /// Loads the namespace usage totals that an earlier leader stored. Call it when the shard becomes leader.
    pub fn load(&mut self, table: &Table) {
        self.clear();
        match self.read_extent(table) {
            Ok((extent, is_written)) => {
                (self.extent, self.is_written) = (extent, is_written);
                self.unread = (extent.is_some() && is_written).then(|| keys::USAGE.to_vec());
                // With few namespaces, one step reads all totals.
                if let Err(error) = self.read_totals(table) {
                    self.give_up(&error);
                }
            }
            Err(error) => self.give_up(&error),
        }
    }

    fn counted_key(&self) -> Vec<u8> {
        keys::usage_extent(self.admission.epoch())
    }

    /// Reads which runs the stored usage totals include. The flag is false if that still has to be written.
    fn read_extent(&self, table: &Table) -> Result<(Option<CountedRuns>, bool)> {
        if let Some(raw) = table.row(&self.counted_key())? {
            let damaged =
                |e| Error::internal(format!("cannot read the progress of the usage count: {e}"));
            return CountedRuns::from_bytes(&raw)
                .map(|extent| (Some(extent), true))
                .map_err(damaged);
        }
        let is_empty = |prefix: &[u8]| table.rows_under(prefix, 1).map(|rows| rows.is_empty());
        // A shard without runs has nothing to count. Its first run writes the row.
        let is_new = is_empty(b"r")? && is_empty(keys::USAGE)?;
        Ok(if is_new { (Some(CountedRuns::All), false) } else { (None, true) })
    }

    /// Discards the namespace usage totals after a read error. The next change stores that, and the shard counts all
    /// runs again.
    fn give_up(&mut self, error: &Error) {
        error!(shard = %self.shard, %error, "cannot read namespace usage; the shard is recounting its executions");
        self.clear();
        self.is_written = false;
    }

    /// Records a change of a run's usage.
    pub(crate) fn record(&mut self, namespace: NamespaceId, run: RunId, before: Usage, now: Usage) {
        let mut change = -before;
        change += now;
        if !change.is_none() && self.covers(run) {
            self.change(namespace, change);
        }
    }

    /// Adds the usage of runs that arrived from another shard, which it reads from their main state rows.
    pub(crate) fn record_rows(&mut self, rows: &Batch) -> Result<()> {
        let head = State::head_row();
        let mut heads = Vec::new();
        for (key, value) in &rows.ops {
            let Some(run) = keys::parse_run(key).filter(|_| key.starts_with(b"r")) else {
                continue;
            };
            let row = &key[keys::run(run).len()..];
            if let Some(value) = value.as_ref().filter(|_| row == head) {
                let info = State::head_of(row, value);
                heads.push(info.map_err(|e| Error::internal(format!("run {run}: {e}")))?);
            }
        }
        // Nothing fails from here on.
        for head in &heads {
            self.record(head.namespace, head.run_id, Usage::default(), of_head(head));
        }
        Ok(())
    }

    /// A namespace's usage on this shard. The first read from storage also queues it to be reported to the node.
    fn total_of(&mut self, table: &Table, namespace: NamespaceId) -> Result<Usage> {
        if let Some(total) = self.totals.get(&namespace) {
            return Ok(*total);
        }
        if self.unread.is_none() {
            return Ok(Usage::default());
        }
        let Some(raw) = table.row(&keys::usage(namespace))? else { return Ok(Usage::default()) };
        let total = read_total(&raw)?;
        self.unreported.push((namespace, total));
        Ok(total)
    }

    /// Adds the changed usage totals to a decision's batch. Call it for every decision, in order; a refusal has an
    /// empty batch.
    pub fn write_changes(&mut self, table: &Table, batch: &mut Batch) {
        let mut changes = std::mem::take(&mut self.changes);
        if batch.is_empty() {
            changes.clear();
        }
        let has_changes = !changes.is_empty();
        for (namespace, change) in changes.drain(..) {
            let mut total = match self.total_of(table, namespace) {
                Ok(total) => total,
                Err(error) => {
                    self.give_up(&error);
                    break;
                }
            };
            total += change;
            self.unreported.push((namespace, change));
            let row = (!total.is_none()).then(|| total_to_bytes(total).into());
            match row {
                Some(_) => self.totals.insert(namespace, total),
                None => self.totals.remove(&namespace),
            };
            batch.set(keys::usage(namespace), row);
        }
        // Reuses the allocation.
        self.changes = changes;
        let is_due = has_changes || self.extent.is_none();
        if !self.is_written && is_due && !batch.is_empty() {
            self.is_written = true;
            batch.set(self.counted_key(), self.extent.map(|extent| extent.to_bytes().into()));
        }
    }

    /// Takes the changes of namespace usage that the node must add to its own totals.
    pub fn take_unreported(&mut self) -> std::vec::Drain<'_, (NamespaceId, Usage)> {
        self.unreported.drain(..)
    }

    /// True if all stored usage totals are loaded, and they include all runs.
    pub(crate) fn is_complete(&self) -> bool {
        self.extent == Some(CountedRuns::All) && self.unread.is_none()
    }

    /// Does the next step of loading the stored usage totals, or of counting the runs' usage. Returns none if nothing
    /// is left.
    pub(crate) fn step(&mut self, table: &Table) -> Result<Option<ScanStep>> {
        Ok(Some(match self.extent {
            _ if self.unread.is_some() => self.read_totals(table)?,
            Some(CountedRuns::All) => return Ok(None),
            Some(CountedRuns::UpTo(last)) => self.count_runs(table, last)?,
            None => self.begin_counting(table)?,
        }))
    }

    /// Loads the stored usage totals of the next namespaces.
    fn read_totals(&mut self, table: &Table) -> Result<ScanStep> {
        let Some(start) = self.unread.clone() else { return Ok(ScanStep::READ) };
        let rows = table.rows(&start, &keys::past(keys::USAGE), TOTALS_STEP)?;
        let mut read = Vec::with_capacity(rows.len());
        for (key, raw) in &rows {
            read.push((keys::parse_usage(key)?, read_total(raw)?));
        }
        for (namespace, total) in read {
            // Totals that changed meanwhile are already loaded.
            if let Entry::Vacant(unread) = self.totals.entry(namespace) {
                unread.insert(total);
                self.unreported.push((namespace, total));
            }
        }
        let last = rows.last().filter(|_| rows.len() == TOTALS_STEP);
        self.unread = last.map(|(key, _)| [key.as_ref(), &[0]].concat());
        Ok(ScanStep::READ)
    }

    /// Deletes the next outdated usage totals. Once none are left, a recount of all runs begins.
    fn begin_counting(&mut self, table: &Table) -> Result<ScanStep> {
        let rows = table.rows_under(keys::USAGE, TOTALS_STEP)?;
        let mut out = Outcome::default();
        if rows.len() < TOTALS_STEP {
            let of_earlier_epochs = table.rows_under(keys::COUNTED, TOTALS_STEP)?;
            out.batch.ops.extend(of_earlier_epochs.into_iter().map(|(key, _)| (key, None)));
            let extent = CountedRuns::UpTo(RunId::FIRST);
            out.batch.put(self.counted_key(), extent.to_bytes());
            (self.extent, self.is_written) = (Some(extent), true);
        }
        out.batch.ops.extend(rows.into_iter().map(|(key, _)| (key, None)));
        Ok(ScanStep::write(out))
    }

    /// Adds the usage of the next runs after `last` to their namespaces' totals.
    fn count_runs(&mut self, table: &Table, last: RunId) -> Result<ScanStep> {
        let (mut last, end) = (last, keys::past(b"r"));
        let mut found = Vec::new();
        let mut extent = None;
        while extent.is_none() && found.len() < RUNS_STEP {
            let next = keys::past(&keys::run(last));
            let Some((key, head)) = table.rows(&next, &end, 1)?.pop() else {
                extent = Some(CountedRuns::All);
                break;
            };
            last = keys::parse_run(&key).ok_or_else(|| Error::internal("a run's key"))?;
            let info = State::head_of(&key[keys::run(last).len()..], &head)
                .map_err(|e| Error::internal(format!("run {last}: {e}")))?;
            found.push((info.namespace, of_head(&info)));
        }
        // Nothing fails from here on.
        for (namespace, usage) in found {
            self.change(namespace, usage);
        }
        let extent = extent.unwrap_or(CountedRuns::UpTo(last));
        (self.extent, self.is_written) = (Some(extent), true);
        let mut out = Outcome::default();
        out.batch.put(self.counted_key(), extent.to_bytes());
        Ok(ScanStep::write(out))
    }
}

pub(crate) fn read_total(raw: &[u8]) -> Result<Usage> {
    total_from_bytes(raw).map_err(|e| Error::internal(format!("a namespace's usage counter: {e}")))
}
