//! Rows that a shard derives from its visibility (list) records: the counts of runs, the extra index (parents, roots
//! and start times), and the value index (task queues, numbers and times).
//!
//! A change of a record writes them in the same batch. They never leave the shard: the shard that
//! gets a record derives them itself.
//!
//! Earlier releases and backups have no such rows. The leader then derives them in steps, in the order of the
//! records' keys, and ignores changes of records that it has not reached. Lists and counts do not use them
//! until the leader has finished.

use std::collections::BTreeSet;

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, panics::FatalSection};
use everspan_visibility::{self as visibility, Record, RecordTotals};
use foldhash::HashMap;
use tracing::{error, info};
use uuid::Uuid;

use crate::{
    outcome::Outcome,
    rows::{
        extent::{ExtentRow, IncludedRecords},
        keys,
    },
    scans::ScanStep,
    store::{ShardStore, list_totals::ListTotals, lists::Rows},
};

/// Visibility records indexed, or outdated index rows deleted, in one step of a rebuild. Calls wait meanwhile.
const STEP: usize = 500;

/// Identifies the current build of the counts and of each index derived from visibility records. One that was stored
/// with another epoch is rebuilt: see [`crate::Shard::with_list_epochs`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListEpochs {
    pub totals: Uuid,
    pub extra_index: Uuid,
    pub value_index: Uuid,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DerivedKind {
    Totals,
    ExtraIndex,
    ValueIndex,
}

impl DerivedKind {
    const ALL: [Self; 3] = [Self::Totals, Self::ExtraIndex, Self::ValueIndex];

    fn prefix(self) -> &'static [u8] {
        match self {
            Self::Totals => keys::LIST_TOTALS,
            Self::ExtraIndex => keys::EXTRA_INDEX,
            Self::ValueIndex => keys::VALUE_INDEX,
        }
    }

    fn extent_key(self) -> &'static [u8] {
        match self {
            Self::Totals => keys::TOTALS_EXTENT,
            Self::ExtraIndex => keys::INDEXED,
            Self::ValueIndex => keys::VALUES_INDEXED,
        }
    }

    fn epoch(self, epochs: ListEpochs) -> Uuid {
        match self {
            Self::Totals => epochs.totals,
            Self::ExtraIndex => epochs.extra_index,
            Self::ValueIndex => epochs.value_index,
        }
    }
}

/// How far the counts, or one index, derived from visibility records are built.
#[derive(Debug, Default)]
pub(super) struct Extent {
    /// The visibility records that these counts or this index include. None if they are invalid, and must be rebuilt.
    records: Option<IncludedRecords>,
    /// True if this build progress is not stored yet, so that the next change of a visibility record must store it.
    is_due: bool,
}

impl Extent {
    fn includes(&self, record: &Record) -> bool {
        match &self.records {
            Some(IncludedRecords::All) => true,
            Some(IncludedRecords::UpTo(last)) => {
                visibility::record_key(keys::VISIBILITY, record) <= *last
            }
            None => false,
        }
    }

    fn is_valid(&self) -> bool {
        self.records.is_some()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.records == Some(IncludedRecords::All)
    }
}

/// A leader's state of the counts and indexes that its shard derives from visibility records.
#[derive(Debug, Default)]
pub(crate) struct DerivedRows {
    pub(super) totals_extent: Extent,
    totals: ListTotals,
    pub(super) indexed: Extent,
    pub(super) values_indexed: Extent,
    /// Changes of the indexes by the current decision.
    index_changes: Vec<(Bytes, Option<Bytes>)>,
    /// True if the current decision changes a visibility record.
    has_changes: bool,
}

impl DerivedRows {
    /// Updates the derived counts and indexes for a visibility record that changes from `old` to `new`.
    /// [`crate::ShardStore::add_derived_rows`] then writes the changes.
    pub(crate) fn record_change(&mut self, old: Option<&Record>, new: Option<&Record>) {
        let _fatal = FatalSection::enter_for_change();
        self.has_changes = true;
        for kind in DerivedKind::ALL {
            let extent = self.extent(kind);
            let [old, new] = [old, new].map(|record| record.filter(|r| extent.includes(r)));
            self.derive(kind, old, new);
        }
    }

    fn derive(&mut self, kind: DerivedKind, old: Option<&Record>, new: Option<&Record>) {
        match kind {
            DerivedKind::Totals => self.totals.record_change(old, new),
            DerivedKind::ExtraIndex => {
                visibility::extra_change(keys::EXTRA_INDEX, old, new, &mut self.index_changes);
            }
            DerivedKind::ValueIndex => {
                visibility::value_change(keys::VALUE_INDEX, old, new, &mut self.index_changes);
            }
        }
    }

    fn extent(&mut self, kind: DerivedKind) -> &mut Extent {
        match kind {
            DerivedKind::Totals => &mut self.totals_extent,
            DerivedKind::ExtraIndex => &mut self.indexed,
            DerivedKind::ValueIndex => &mut self.values_indexed,
        }
    }

    /// True if the derived counts and both derived indexes include all visibility records.
    pub(crate) fn are_complete(&self) -> bool {
        self.totals_extent.is_complete()
            && self.indexed.is_complete()
            && self.values_indexed.is_complete()
    }
}

/// Decodes the visibility records among rows that move to another shard.
pub(crate) fn records_in(rows: &Batch) -> Result<Vec<Record>> {
    let own = rows.ops.iter().filter(|(key, _)| visibility::is_record_key(keys::VISIBILITY, key));
    own.filter_map(|(_, raw)| raw.as_deref()).map(Record::from_bytes).collect()
}

impl ShardStore {
    /// Loads which visibility records the derived counts and indexes include. Call it when the shard becomes leader.
    pub(crate) fn load_derived_rows(&mut self) {
        self.lists = DerivedRows::default();
        DerivedKind::ALL.into_iter().for_each(|kind| self.load_extent(kind));
    }

    fn load_extent(&mut self, kind: DerivedKind) {
        match self.stored_extent(kind) {
            Ok(extent) => *self.lists.extent(kind) = extent,
            Err(error) => self.discard_derived_rows(kind, &error),
        }
    }

    fn stored_extent(&self, kind: DerivedKind) -> Result<Extent> {
        if let Some(raw) = self.get(kind.extent_key())? {
            let damaged =
                |e| Error::internal(format!("cannot read the build progress of {kind:?}: {e}"));
            let ExtentRow { epoch, records } = ExtentRow::from_bytes(&raw).map_err(damaged)?;
            let records = (epoch == kind.epoch(self.list_epochs)).then_some(records);
            return Ok(Extent { records, is_due: false });
        }
        let is_empty =
            |prefix: &[u8]| self.scan(prefix, &keys::past(prefix), 1).map(|rows| rows.is_empty());
        // A backup is restored only into a shard without rows. So the first record writes the extent.
        let is_new = is_empty(keys::VISIBILITY)? && is_empty(kind.prefix())?;
        Ok(Extent { records: is_new.then_some(IncludedRecords::All), is_due: is_new })
    }

    /// Marks the derived visibility counts, or one derived index, as invalid after a read error. The next change stores
    /// that, and the shard rebuilds them.
    fn discard_derived_rows(&mut self, kind: DerivedKind, error: &Error) {
        match kind {
            DerivedKind::Totals => {
                error!(shard = %self.id, %error, "cannot read the visibility counts; the shard is recomputing them");
                self.lists.totals = ListTotals::default();
            }
            DerivedKind::ExtraIndex | DerivedKind::ValueIndex => {
                error!(shard = %self.id, %error, "cannot read a visibility index; the shard is rebuilding it");
            }
        }
        *self.lists.extent(kind) = Extent { records: None, is_due: true };
    }

    /// Adds the changes of the derived visibility counts and indexes to a decision's batch. Call it for every decision,
    /// in order; a refusal has an empty batch.
    pub(crate) fn add_derived_rows(&mut self, batch: &mut Batch) {
        let has_changes = std::mem::take(&mut self.lists.has_changes);
        if batch.is_empty() {
            self.lists.totals.forget_changes();
            return self.lists.index_changes.clear();
        }
        batch.ops.append(&mut self.lists.index_changes);
        if let Err(error) = self.lists.totals.write_changes(&self.table, batch) {
            self.discard_derived_rows(DerivedKind::Totals, &error);
        }
        for kind in DerivedKind::ALL {
            let extent = self.lists.extent(kind);
            if extent.is_due && (has_changes || !extent.is_valid()) {
                self.write_extent(kind, batch);
            }
        }
    }

    fn write_extent(&mut self, kind: DerivedKind, batch: &mut Batch) {
        let (epoch, extent) = (kind.epoch(self.list_epochs), self.lists.extent(kind));
        extent.is_due = false;
        let row = |records| Bytes::from(ExtentRow { epoch, records }.to_bytes());
        batch.set(kind.extent_key(), extent.records.clone().map(row));
    }

    /// Does the next step of building the counts and indexes that derive from visibility records.
    ///
    /// `check` sees the records that enter the value index. If it returns false, the step waits.
    pub(crate) fn continue_deriving(
        &mut self,
        mut check: impl FnMut(&mut Self, &[Record], &mut Outcome) -> Result<bool>,
    ) -> Result<Option<ScanStep>> {
        for kind in DerivedKind::ALL {
            if let Some(step) = self.derive_some(kind, &mut check)? {
                return Ok(Some(step));
            }
        }
        Ok(None)
    }

    fn derive_some(
        &mut self,
        kind: DerivedKind,
        mut check: impl FnMut(&mut Self, &[Record], &mut Outcome) -> Result<bool>,
    ) -> Result<Option<ScanStep>> {
        if matches!(self.lists.extent(kind), Extent { records: None, is_due: false }) {
            // The shard may have become empty since it began to lead.
            self.load_extent(kind);
        }
        let mut out = Outcome::default();
        let reached = match self.lists.extent(kind).records.clone() {
            Some(IncludedRecords::All) => return Ok(None),
            Some(IncludedRecords::UpTo(last)) => {
                let records =
                    visibility::records_after(&Rows(self), keys::VISIBILITY, &last, STEP)?;
                if kind == DerivedKind::ValueIndex && !check(self, &records, &mut out)? {
                    return Ok(Some(ScanStep::WAIT));
                }
                records.iter().for_each(|record| self.lists.derive(kind, None, Some(record)));
                let last = records.last().filter(|_| records.len() == STEP);
                let last = last.map(|record| visibility::record_key(keys::VISIBILITY, record));
                Some(last.map_or(IncludedRecords::All, IncludedRecords::UpTo))
            }
            None => {
                let invalid = self.scan(kind.prefix(), &keys::past(kind.prefix()), STEP)?;
                let is_clear = invalid.len() < STEP;
                out.batch.ops.extend(invalid.into_iter().map(|(key, _)| (key, None)));
                is_clear.then(|| IncludedRecords::UpTo(Vec::new()))
            }
        };
        if kind == DerivedKind::ExtraIndex && reached == Some(IncludedRecords::All) {
            info!(shard = %self.id, "the shard has built its visibility indexes of parent workflows, root workflows and start times");
        }
        if kind == DerivedKind::ValueIndex && reached == Some(IncludedRecords::All) {
            info!(shard = %self.id, "the shard has built its visibility indexes of task queues, numbers and times");
        }
        self.lists.extent(kind).records = reached;
        self.write_extent(kind, &mut out.batch);
        Ok(Some(ScanStep::write(out)))
    }

    /// The keys of derived visibility index rows that are missing, left over or wrong. For consistency checks: it reads
    /// every visibility record.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn wrong_index_rows(&self) -> Result<Vec<Bytes>> {
        let records = visibility::records_after(&Rows(self), keys::VISIBILITY, &[], usize::MAX)?;
        let indexes: [(_, _, fn(&[u8], &Record) -> Vec<(Bytes, Bytes)>); 2] = [
            (&self.lists.indexed, keys::EXTRA_INDEX, visibility::extra_rows),
            (&self.lists.values_indexed, keys::VALUE_INDEX, visibility::value_rows),
        ];
        let mut wrong = Vec::new();
        for (extent, prefix, rows) in indexes.into_iter().filter(|(extent, ..)| extent.is_valid()) {
            let included = records.iter().filter(|record| extent.includes(record));
            let real: BTreeSet<_> = included.flat_map(|record| rows(prefix, record)).collect();
            let stored = BTreeSet::from_iter(self.scan(prefix, &keys::past(prefix), usize::MAX)?);
            wrong.extend(real.symmetric_difference(&stored).map(|(key, _)| key.clone()));
        }
        Ok(wrong)
    }

    /// The namespaces whose stored counts of runs differ from their visibility records. For consistency checks: it
    /// reads every record.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn wrong_totals(&self) -> Result<Vec<NamespaceId>> {
        if !self.lists.totals_extent.is_valid() {
            return Ok(Vec::new());
        }
        let mut real: HashMap<Bytes, RecordTotals> = HashMap::default();
        let records = visibility::records_after(&Rows(self), keys::VISIBILITY, &[], usize::MAX)?;
        for record in records.iter().filter(|record| self.lists.totals_extent.includes(record)) {
            real.entry(RecordTotals::key(keys::LIST_TOTALS, record).into())
                .or_default()
                .add(record.status, 1);
        }
        let mut wrong = Vec::new();
        for (key, raw) in
            self.scan(keys::LIST_TOTALS, &keys::past(keys::LIST_TOTALS), usize::MAX)?
        {
            if real.remove(&key) != Some(RecordTotals::from_row(&raw)?) {
                wrong.push(key);
            }
        }
        wrong.extend(real.into_keys());
        Ok(wrong.iter().filter_map(|key| keys::parse_namespace(key)).collect())
    }
}
