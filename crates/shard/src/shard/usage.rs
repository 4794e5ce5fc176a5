//! Usage of each namespace on a shard: open executions, and bytes of history.
//!
//! The head row of a run contains the run's usage. A change that writes or deletes the head records
//! the difference, and adds the namespace's new sum to its rows. So sums are as exact as the runs,
//! even after a restart, and a call reads at most one row for them.
//!
//! Rows of earlier releases have no sums. The leader of such a shard counts its runs in steps, in
//! row order. It ignores changes of runs that it has not reached, since it counts them later.
//!
//! A node without a cluster can go back to an earlier release for a while. That release changes
//! runs but not their sums. So the sums belong to an era, which ends then (see
//! [`Admission::since`](crate::usage::admission::Admission::since)).

use std::collections::{BTreeMap, hash_map::Entry};

use everspan_execution::{State, state::Info};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, RunId, Usage};
use foldhash::HashMap;
use tracing::error;

use crate::{
    outcome::Outcome,
    rows::{history, keys},
    shard::Shard,
    usage::{CountedRuns, of_run, sum_from_bytes, sum_to_bytes},
};

/// Sums read in one step.
const SUMS_STEP: usize = 1_000;
/// Runs counted in one step. Calls wait meanwhile.
const RUNS_STEP: usize = 64;

/// The sums of a shard, on its leader.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The runs that the sums include; none if the sums are invalid.
    extent: Option<CountedRuns>,
    /// True if the stored row has the same `extent`.
    is_written: bool,
    /// By namespace, without empty sums.
    sums: HashMap<NamespaceId, Usage>,
    /// Where to continue reading sums; none once all are read.
    unread: Option<Vec<u8>>,
    /// Changes by the current decision.
    changes: Vec<(NamespaceId, Usage)>,
    /// Changes not yet reported to the node.
    unreported: Vec<(NamespaceId, Usage)>,
}

/// Sums by namespace, in order.
pub(crate) type UsageByNamespace = BTreeMap<NamespaceId, Usage>;

/// The result of one step of counting.
#[derive(Debug)]
pub enum CountingStep {
    /// Everything is counted.
    Done,
    /// Not all nodes know these rows yet, so counting must wait.
    Later,
    /// Call again.
    Again,
    /// Commit these rows, then call again.
    Write(Box<Outcome>),
}

impl Ledger {
    fn covers(&self, run: RunId) -> bool {
        match self.extent {
            Some(CountedRuns::All) => true,
            Some(CountedRuns::UpTo(last)) => run <= last,
            None => false,
        }
    }

    fn change(&mut self, namespace: NamespaceId, change: Usage) {
        match self.changes.iter_mut().find(|(id, _)| *id == namespace) {
            Some((_, sum)) => *sum += change,
            None => self.changes.push((namespace, change)),
        }
    }

    /// Drops all sums, and subtracts them from the node's.
    fn clear(&mut self) {
        self.unreported.extend(self.sums.drain().map(|(namespace, sum)| (namespace, -sum)));
        self.changes.clear();
        (self.extent, self.unread) = (None, None);
    }
}

impl Shard {
    /// Loads the sums of an earlier leader. Call it when the shard becomes leader.
    pub fn load_usage(&mut self) {
        self.usage.clear();
        match self.read_extent() {
            Ok((extent, is_written)) => {
                (self.usage.extent, self.usage.is_written) = (extent, is_written);
                self.usage.unread = (extent.is_some() && is_written).then(|| keys::USAGE.to_vec());
                // With few namespaces, one step reads all sums.
                if let Err(error) = self.read_sums() {
                    self.give_usage_up(&error);
                }
            }
            Err(error) => self.give_usage_up(&error),
        }
    }

    fn counted_key(&self) -> Vec<u8> {
        keys::counted(self.admission.era())
    }

    /// The stored extent, and whether its row exists.
    fn read_extent(&self) -> Result<(Option<CountedRuns>, bool)> {
        if let Some(raw) = self.get(&self.counted_key())? {
            let damaged = |e| Error::internal(format!("which runs are counted: {e}"));
            return CountedRuns::from_bytes(&raw)
                .map(|extent| (Some(extent), true))
                .map_err(damaged);
        }
        let is_empty = |prefix: &[u8]| Ok(self.scan(prefix, &keys::past(prefix), 1)?.is_empty());
        // A shard without runs has nothing to count. Its first run writes the row.
        let is_new = self.admission.is_on() && is_empty(b"r")? && is_empty(keys::USAGE)?;
        Ok(if is_new { (Some(CountedRuns::All), false) } else { (None, true) })
    }

    /// Drops sums that cannot be read. The next change records that, and the shard counts all runs
    /// again.
    fn give_usage_up(&mut self, error: &Error) {
        error!(shard = %self.id, %error, "the sums of namespaces cannot be read; the shard counts its executions again");
        self.usage.clear();
        self.usage.is_written = false;
    }

    /// Records a change of a run's usage.
    pub(crate) fn record_usage(&mut self, info: &Info, before: Usage, now: Usage) {
        let mut change = -before;
        change += now;
        if !change.is_none() && self.usage.covers(info.run_id) {
            self.usage.change(info.namespace, change);
        }
    }

    /// Records the usage of runs that another shard gave, from their head rows.
    pub(crate) fn record_usage_of_rows(&mut self, rows: &Batch) -> Result<()> {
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
        heads.iter().for_each(|info| self.record_usage(info, Usage::default(), of_run(info)));
        Ok(())
    }

    /// The sum of a namespace. A sum is reported to the node when it is first read.
    fn sum_of(&mut self, namespace: NamespaceId) -> Result<Usage> {
        if let Some(sum) = self.usage.sums.get(&namespace) {
            return Ok(*sum);
        }
        if self.usage.unread.is_none() {
            return Ok(Usage::default());
        }
        let Some(raw) = self.get(&keys::usage(namespace))? else { return Ok(Usage::default()) };
        let sum = read_sum(&raw)?;
        self.usage.unreported.push((namespace, sum));
        Ok(sum)
    }

    /// Adds the changed sums to a decision's rows. Call it with the rows of every decision, in
    /// order; a refusal has no rows.
    pub fn count_usage(&mut self, batch: &mut Batch) {
        let mut changes = std::mem::take(&mut self.usage.changes);
        if batch.is_empty() {
            changes.clear();
        }
        let has_changes = !changes.is_empty();
        for (namespace, change) in changes.drain(..) {
            let mut sum = match self.sum_of(namespace) {
                Ok(sum) => sum,
                Err(error) => {
                    self.give_usage_up(&error);
                    break;
                }
            };
            sum += change;
            self.usage.unreported.push((namespace, change));
            let row = (!sum.is_none()).then(|| sum_to_bytes(sum).into());
            match row {
                Some(_) => self.usage.sums.insert(namespace, sum),
                None => self.usage.sums.remove(&namespace),
            };
            batch.set(keys::usage(namespace), row);
        }
        // Reuses the allocation.
        self.usage.changes = changes;
        let is_due = has_changes || self.usage.extent.is_none();
        if !self.usage.is_written && is_due && !batch.is_empty() {
            self.usage.is_written = true;
            batch.set(self.counted_key(), self.usage.extent.map(|extent| extent.to_bytes().into()));
        }
    }

    /// Takes the changes that the node must add to its own sums.
    pub fn take_usage_changes(&mut self) -> std::vec::Drain<'_, (NamespaceId, Usage)> {
        self.usage.unreported.drain(..)
    }

    /// Drops the sums when the shard stops leading. The node must subtract them.
    pub(crate) fn forget_usage(&mut self) {
        self.usage.clear();
    }

    /// True if all sums are read and all runs are counted, also those in lists.
    #[must_use]
    pub fn has_counted_all(&self) -> bool {
        self.usage.extent == Some(CountedRuns::All)
            && self.usage.unread.is_none()
            && self.lists.are_complete()
    }

    /// Does the next step of reading sums or counting runs, and then of deriving rows from the lists.
    ///
    /// # Errors
    /// If rows cannot be read. You can try again.
    pub fn continue_counting(&mut self) -> Result<CountingStep> {
        if self.is_filling() || self.freezing.wiping.is_some() {
            // The shard loads its sums again once it is filled or wiped.
            return Ok(CountingStep::Done);
        }
        if self.usage.unread.is_some() {
            return self.read_sums();
        }
        match self.usage.extent {
            Some(CountedRuns::All) => self.derive_on(),
            Some(CountedRuns::UpTo(last)) => self.count_runs(last),
            None if self.admission.is_on() => self.begin_counting(),
            None => Ok(CountingStep::Later),
        }
    }

    /// Reads the next sums.
    fn read_sums(&mut self) -> Result<CountingStep> {
        let Some(start) = self.usage.unread.clone() else { return Ok(CountingStep::Again) };
        let rows = self.scan(&start, &keys::past(keys::USAGE), SUMS_STEP)?;
        let mut read = Vec::with_capacity(rows.len());
        for (key, raw) in &rows {
            read.push((keys::parse_usage(key)?, read_sum(raw)?));
        }
        for (namespace, sum) in read {
            // Sums that changed meanwhile are already loaded.
            if let Entry::Vacant(unread) = self.usage.sums.entry(namespace) {
                unread.insert(sum);
                self.usage.unreported.push((namespace, sum));
            }
        }
        let last = rows.last().filter(|_| rows.len() == SUMS_STEP);
        self.usage.unread = last.map(|(key, _)| [key.as_ref(), &[0]].concat());
        Ok(CountingStep::Again)
    }

    /// Deletes invalid sums. When none are left, counting begins.
    fn begin_counting(&mut self) -> Result<CountingStep> {
        let rows = self.scan(keys::USAGE, &keys::past(keys::USAGE), SUMS_STEP)?;
        let mut out = Outcome::default();
        if rows.len() < SUMS_STEP {
            let of_earlier_eras =
                self.scan(keys::COUNTED, &keys::past(keys::COUNTED), SUMS_STEP)?;
            out.batch.ops.extend(of_earlier_eras.into_iter().map(|(key, _)| (key, None)));
            let extent = CountedRuns::UpTo(RunId::FIRST);
            out.batch.put(self.counted_key(), extent.to_bytes());
            (self.usage.extent, self.usage.is_written) = (Some(extent), true);
        }
        out.batch.ops.extend(rows.into_iter().map(|(key, _)| (key, None)));
        Ok(CountingStep::Write(Box::new(out)))
    }

    /// Counts the next runs after `last`.
    fn count_runs(&mut self, last: RunId) -> Result<CountingStep> {
        let (mut last, end) = (last, keys::past(b"r"));
        let mut found = Vec::new();
        let mut extent = None;
        while extent.is_none() && found.len() < RUNS_STEP {
            let next = keys::past(&keys::run(last));
            let Some((key, head)) = self.scan(&next, &end, 1)?.pop() else {
                extent = Some(CountedRuns::All);
                break;
            };
            last = keys::parse_run(&key).ok_or_else(|| Error::internal("a run's key"))?;
            let info = State::head_of(&key[keys::run(last).len()..], &head)
                .map_err(|e| Error::internal(format!("run {last}: {e}")))?;
            found.push((info.namespace, of_run(&info)));
        }
        // Nothing fails from here on.
        for (namespace, usage) in found {
            self.usage.change(namespace, usage);
        }
        let extent = extent.unwrap_or(CountedRuns::UpTo(last));
        (self.usage.extent, self.usage.is_written) = (Some(extent), true);
        let mut out = Outcome::default();
        out.batch.put(self.counted_key(), extent.to_bytes());
        Ok(CountingStep::Write(Box::new(out)))
    }

    /// The stored sums and the actual usage of all runs, by namespace. For checks: it reads every
    /// run.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn compare_usage(&self) -> Result<(UsageByNamespace, UsageByNamespace)> {
        let (mut stored, mut real) = (UsageByNamespace::new(), UsageByNamespace::new());
        for (key, raw) in self.scan(keys::USAGE, &keys::past(keys::USAGE), usize::MAX)? {
            stored.insert(keys::parse_usage(&key)?, read_sum(&raw)?);
        }
        let (mut last, end) = (RunId::FIRST, keys::past(b"r"));
        while let Some((key, _)) = self.scan(&keys::past(&keys::run(last)), &end, 1)?.pop() {
            last = keys::parse_run(&key).ok_or_else(|| Error::internal("a run's key"))?;
            let Some(run) = self.load_any(last)? else { continue };
            // Counts the bytes of the rows, since the run's own number is what is checked.
            let (first, past) = (keys::histories(last), keys::past(&keys::histories(last)));
            let rows = self.scan(&first, &past, usize::MAX)?;
            let bytes: usize =
                rows.iter().map(|(_, row)| history::plain_len(row)).sum::<Result<_>>()?;
            let info = &run.state().info;
            let usage = Usage { bytes: i64::try_from(bytes).unwrap_or(i64::MAX), ..of_run(info) };
            let sum: &mut Usage = real.entry(info.namespace).or_default();
            *sum += usage;
        }
        real.retain(|_, sum| !sum.is_none());
        Ok((stored, real))
    }
}

fn read_sum(raw: &[u8]) -> Result<Usage> {
    sum_from_bytes(raw).map_err(|e| Error::internal(format!("the sum of a namespace: {e}")))
}
