//! Keeps the numbers of a shard's listed runs by type and status: see [`visibility::Sum`].
//!
//! A change of a list record also writes its sum. So a new leader counts without reading records.
//!
//! Rows of earlier releases have no such sums. The leader then adds up the records in steps, in the
//! order of their keys, and ignores changes of records that it has not reached. Counts read the
//! index until it is done.

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, wire::LIST_SUMS};
use everspan_visibility::{self as visibility, Record, Sum};
use foldhash::HashMap;
use tracing::error;
use uuid::Uuid;

use crate::{
    outcome::Outcome,
    rows::{
        keys,
        summed::{SummedRecords, SumsExtent},
    },
    shard::{Shard, lists::Rows, usage::CountingStep},
};

/// Records added, or invalid sums deleted, in one step. Calls wait meanwhile.
const STEP: usize = 500;
/// Most sums in memory. With more, all are read again.
const CACHED_MAX: usize = 10_000;

/// The sums of a shard's lists, on its leader.
#[derive(Debug, Default)]
pub(crate) struct ListSums {
    /// The records that the sums include; none if the sums are invalid.
    extent: Option<SummedRecords>,
    /// True if the next change of a record must write `extent`.
    is_extent_due: bool,
    cached: HashMap<Vec<u8>, Sum>,
    /// Changes by the current decision: the key of a sum, a status, and the change of its number.
    changes: Vec<(Vec<u8>, i32, i64)>,
}

impl ListSums {
    /// Notes that a record replaces another one. [`Shard::add_up_lists`] then changes the sums.
    pub(crate) fn note(&mut self, old: Option<&Record>, new: Option<&Record>) {
        for (record, change) in [(old, -1), (new, 1)] {
            if let Some(record) = record.filter(|record| self.includes(record)) {
                self.change(record, change);
            }
        }
    }

    fn includes(&self, record: &Record) -> bool {
        match &self.extent {
            Some(SummedRecords::All) => true,
            Some(SummedRecords::UpTo(last)) => {
                visibility::record_key(keys::VISIBILITY, record) <= *last
            }
            None => false,
        }
    }

    fn change(&mut self, record: &Record, change: i64) {
        let key = Sum::key(keys::LIST_SUMS, record);
        // Most changes of a record leave it in its sum.
        let is_undone = |last: &mut (Vec<u8>, i32, i64)| {
            (&last.0, last.1, last.2) == (&key, record.status, -change)
        };
        if self.changes.pop_if(is_undone).is_none() {
            self.changes.push((key, record.status, change));
        }
    }

    /// True if the sums include all records.
    pub(crate) fn are_complete(&self) -> bool {
        self.extent == Some(SummedRecords::All)
    }
}

/// The list records among rows that move to another shard.
pub(super) fn records_in(rows: &Batch) -> Result<Vec<Record>> {
    let own = rows.ops.iter().filter(|(key, _)| visibility::is_record_key(keys::VISIBILITY, key));
    own.filter_map(|(_, raw)| raw.as_deref()).map(Record::from_bytes).collect()
}

impl Shard {
    /// Sets the era of the sums of lists; the shard adds them up again if they are of another era.
    /// A node without a cluster begins a new era after an earlier release has used its data, since
    /// that release changes records but not their sums.
    #[must_use]
    pub fn with_list_era(self, list_era: Uuid) -> Self {
        Self { list_era, ..self }
    }

    /// Finds out which records the sums include. Call it when the shard becomes leader.
    pub fn load_list_sums(&mut self) {
        match self.read_list_sums() {
            Ok(sums) => self.lists = sums,
            Err(error) => self.give_list_sums_up(&error),
        }
    }

    fn read_list_sums(&self) -> Result<ListSums> {
        if let Some(raw) = self.get(keys::SUMMED)? {
            let damaged = |e| Error::internal(format!("which records are in sums: {e}"));
            let SumsExtent { era, records } = SumsExtent::from_bytes(&raw).map_err(damaged)?;
            let extent = (era == self.list_era).then_some(records);
            return Ok(ListSums { extent, ..ListSums::default() });
        }
        let is_empty = |prefix: &[u8]| Ok(self.scan(prefix, &keys::past(prefix), 1)?.is_empty());
        // A backup is restored only into a shard without rows. So the first record writes the extent.
        let is_new = self.protocol.get() >= LIST_SUMS
            && is_empty(keys::VISIBILITY)?
            && is_empty(keys::LIST_SUMS)?;
        let extent = is_new.then_some(SummedRecords::All);
        Ok(ListSums { extent, is_extent_due: is_new, ..ListSums::default() })
    }

    /// Drops sums that cannot be read. The next change records that, and the shard adds up all
    /// records again.
    fn give_list_sums_up(&mut self, error: &Error) {
        error!(shard = %self.id, %error, "the sums of lists cannot be read; the shard adds them up again");
        self.lists = ListSums { is_extent_due: true, ..ListSums::default() };
    }

    /// Adds the changed sums to a decision's rows. Call it with the rows of every decision, in
    /// order; a refusal has no rows.
    pub fn add_up_lists(&mut self, batch: &mut Batch) {
        if batch.is_empty() {
            return self.lists.changes.clear();
        }
        let has_changes = !self.lists.changes.is_empty();
        if let Err(error) = self.write_changed_sums(batch) {
            self.give_list_sums_up(&error);
        }
        if self.lists.is_extent_due && (has_changes || self.lists.extent.is_none()) {
            self.write_sums_extent(batch);
        }
    }

    fn write_changed_sums(&mut self, batch: &mut Batch) -> Result<()> {
        if self.lists.cached.len() > CACHED_MAX {
            self.lists.cached.clear();
        }
        let mut changes = std::mem::take(&mut self.lists.changes);
        changes.sort_unstable();
        let mut sorted = changes.drain(..).peekable();
        while let Some((key, status, change)) = sorted.next() {
            if !self.lists.cached.contains_key(&key) {
                let stored = self.get(&key)?.map(|raw| Sum::from_row(&raw)).transpose()?;
                self.lists.cached.insert(key.clone(), stored.unwrap_or_default());
            }
            let Some(sum) = self.lists.cached.get_mut(&key) else { continue };
            sum.add(status, change);
            if sorted.peek().is_none_or(|(next, ..)| *next != key) {
                batch.set(key, sum.to_row());
            }
        }
        drop(sorted);
        // Reuses the allocation.
        self.lists.changes = changes;
        Ok(())
    }

    fn write_sums_extent(&mut self, batch: &mut Batch) {
        self.lists.is_extent_due = false;
        let row = |records| Bytes::from(SumsExtent { era: self.list_era, records }.to_bytes());
        batch.set(keys::SUMMED, self.lists.extent.clone().map(row));
    }

    /// Does the next step of adding up the records.
    pub(super) fn sum_on(&mut self) -> Result<CountingStep> {
        if self.lists.extent.is_none() && !self.lists.is_extent_due {
            // Other nodes may have been upgraded since the shard began to lead.
            self.load_list_sums();
        }
        let mut out = Outcome::default();
        match &self.lists.extent {
            Some(SummedRecords::All) => return Ok(CountingStep::Done),
            Some(SummedRecords::UpTo(last)) => {
                let records = visibility::records_after(&Rows(self), keys::VISIBILITY, last, STEP)?;
                records.iter().for_each(|record| self.lists.change(record, 1));
                let last = records.last().filter(|_| records.len() == STEP);
                let last = last.map(|record| visibility::record_key(keys::VISIBILITY, record));
                self.lists.extent = Some(last.map_or(SummedRecords::All, SummedRecords::UpTo));
            }
            None if self.protocol.get() < LIST_SUMS => return Ok(CountingStep::Later),
            None => {
                let invalid = self.scan(keys::LIST_SUMS, &keys::past(keys::LIST_SUMS), STEP)?;
                self.lists.extent = (invalid.len() < STEP).then(|| SummedRecords::UpTo(Vec::new()));
                out.batch.ops.extend(invalid.into_iter().map(|(key, _)| (key, None)));
            }
        }
        self.write_sums_extent(&mut out.batch);
        Ok(CountingStep::Write(Box::new(out)))
    }

    /// Namespaces whose stored sums differ from what their records say. For checks: it reads every
    /// record.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn wrong_sums(&self) -> Result<Vec<NamespaceId>> {
        if self.lists.extent.is_none() {
            return Ok(Vec::new());
        }
        let mut real: HashMap<Bytes, Sum> = HashMap::default();
        let records = visibility::records_after(&Rows(self), keys::VISIBILITY, &[], usize::MAX)?;
        for record in records.iter().filter(|record| self.lists.includes(record)) {
            real.entry(Sum::key(keys::LIST_SUMS, record).into()).or_default().add(record.status, 1);
        }
        let mut wrong = Vec::new();
        for (key, raw) in self.scan(keys::LIST_SUMS, &keys::past(keys::LIST_SUMS), usize::MAX)? {
            if real.remove(&key) != Some(Sum::from_row(&raw)?) {
                wrong.push(key);
            }
        }
        wrong.extend(real.into_keys());
        Ok(wrong.iter().filter_map(|key| keys::parse_namespace(key)).collect())
    }
}
