//! Fills a new database with the rows of a damaged one: from its pages, then its redundant copies, then its parity.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use bytes::Bytes;
use rusqlite::Connection;

use super::{
    Connections, FILE,
    key_ranges::{END, Lost, successor},
    large_leaves::LargeLeaves,
    new_database::NewDatabase,
    parity::Parity,
    parity_table, reader,
    row_record::RowRecord,
    spares, sql,
    stored_row::{StoredRow, StoredValue},
    structure::PageReader,
    tree::{Reach, TreeGaps, TreeWalk},
};

/// What a new database lacks.
#[derive(Debug)]
pub(super) struct SalvageReport {
    /// Ranges of keys in which rows may be missing.
    pub(super) lost: usize,
    /// Rows of which only the key is left.
    pub(super) damaged: usize,
    /// The parity proves that it has every row.
    pub(super) is_whole: bool,
}

struct RowSalvage<'a> {
    from: &'a Connection,
    large: LargeLeaves<'a>,
    to: NewDatabase,
    /// Of the rows that the walk has not found yet.
    parity: Option<Parity>,
    /// The keys of rows that have no value so far.
    damaged: BTreeSet<Bytes>,
    /// The keys of rows that the tree no longer leads to.
    unlinked: BTreeSet<Bytes>,
}

/// The rows in which the walk differs from the parity.
#[derive(Default)]
struct ParityDifference {
    /// The readable values of each such key.
    versions: BTreeMap<Bytes, Vec<Bytes>>,
    /// There are no others.
    is_complete: bool,
}

pub(super) fn copy_rows(path: &Path, file: &Path, db: &Connections) -> io::Result<SalvageReport> {
    let from = reader(&path.join(FILE)).map_err(io::Error::other)?;
    let root = |table| sql::root_page(&from, table).map_err(io::Error::other);
    let pages = PageReader::new(db)?;
    let mut salvage = RowSalvage {
        from: &from,
        large: LargeLeaves::new(&pages, root("large")?),
        to: NewDatabase::create(file).map_err(io::Error::other)?,
        parity: parity_table::complete(&from).map_err(io::Error::other)?,
        damaged: BTreeSet::new(),
        unlinked: BTreeSet::new(),
    };
    salvage.to.copy_format(&from).map_err(io::Error::other)?;
    let needed = spares::needed(&from, &[], END).map_err(io::Error::other)?;
    let spare_sums =
        needed.iter().map(|(key, value)| sql::row_sum(sql::sums(key, value))).collect();
    let mut copy = |record, reach| salvage.copy(record, reach);
    let mut gaps = TreeWalk::run(&pages, root("rows")?, &spare_sums, &mut copy)?;
    let difference = salvage.drop_outdated_rows()?;
    salvage.restore_spares(&mut gaps.lost)?;
    salvage.restore_from_parity(&difference, &mut gaps)?;
    let is_proven = difference.is_complete;
    for key in std::mem::take(&mut salvage.unlinked) {
        if !is_proven && !gaps.lost.has(&key) && salvage.lacks(&key)? {
            salvage.add(key, None)?;
        }
    }

    let RowSalvage { mut to, damaged, .. } = salvage;
    for key in &damaged {
        to.add(key.clone(), None).map_err(io::Error::other)?;
    }
    let lost = Lost::new([gaps.lost.ranges(), db.lost.read().ranges()].concat());
    to.finish(&lost).map_err(io::Error::other)?;
    let (lost, damaged) = (lost.ranges().len(), damaged.len());
    Ok(SalvageReport { lost, damaged, is_whole: is_proven && lost + damaged == 0 })
}

impl RowSalvage<'_> {
    fn lacks(&self, key: &[u8]) -> io::Result<bool> {
        self.to.lacks(key).map_err(io::Error::other)
    }

    fn add(&mut self, key: Bytes, value: Option<Bytes>) -> io::Result<()> {
        if value.is_none() {
            self.damaged.insert(key);
            return Ok(());
        }
        self.damaged.remove(&key);
        self.to.add(key, value).map_err(io::Error::other)
    }

    fn value(&mut self, row: &StoredRow) -> io::Result<Option<Bytes>> {
        match row.value {
            StoredValue::Inline(ref value) => Ok(Some(value.clone())),
            StoredValue::Large { sums, id } => {
                let read = sql::or_if_damaged(sql::read_large(self.from, &row.key, sums, id), None);
                match read.map_err(io::Error::other)? {
                    None => Ok(self
                        .large
                        .read(id)?
                        .and_then(|value| sql::checked(&row.key, sums, &value))),
                    value => Ok(value),
                }
            }
            StoredValue::Damaged => Ok(None),
        }
    }

    fn copy(&mut self, record: RowRecord, reach: Reach) -> io::Result<()> {
        if reach == Reach::Unlinked {
            self.unlinked.insert(record.key);
            return Ok(());
        }
        if reach == Reach::Orphaned && !self.lacks(&record.key)? {
            return Ok(());
        }
        let Some(row) =
            sql::stored(&record.key, record.sums, record.value.as_deref(), record.large)
        else {
            return self.add(record.key, None);
        };
        self.parity.iter_mut().for_each(|parity| parity.toggle(&row));
        let value = self.value(&row)?;
        self.add(row.key, value)
    }

    fn restore_spares(&mut self, lost: &mut Lost) -> io::Result<()> {
        let needed = spares::select(self.from, (&[], END), |key| self.to.lacks(key));
        let needed = needed.map_err(io::Error::other)?;
        lost.retain(|first, until| !needed.contains_key(first) || *until != successor(first));
        for (key, value) in needed {
            spares::report_use(&key);
            self.add(key, Some(value))?;
        }
        Ok(())
    }

    /// Marks the copied rows that the parity contradicts as damaged: a lost write has left an earlier version.
    fn drop_outdated_rows(&mut self) -> io::Result<ParityDifference> {
        let Some(decoded) = self.parity.take().map(Parity::decode) else {
            return Ok(ParityDifference::default());
        };
        // A row with a damaged reference to its large value is left twice: as it was, and as the walk has found it.
        let mut versions = BTreeMap::<_, Vec<_>>::new();
        for row in decoded.rows {
            let value = self.value(&row)?;
            versions.entry(row.key).or_default().extend(value);
        }
        for (key, values) in &mut versions {
            if self.to.remove_if_among(key, values).map_err(io::Error::other)? {
                values.clear();
                self.add(key.clone(), None)?;
            }
        }
        Ok(ParityDifference { versions, is_complete: decoded.is_complete })
    }

    fn restore_from_parity(
        &mut self,
        difference: &ParityDifference,
        gaps: &mut TreeGaps,
    ) -> io::Result<()> {
        let versions = &difference.versions;
        for (key, values) in versions {
            if !self.lacks(key)? {
                continue;
            }
            // Elsewhere, a deletion may have missed the row without an error.
            let is_current = self.damaged.contains(key) || gaps.stop_writes_of(key);
            let value = values.first().filter(|_| is_current && values.len() == 1);
            value.inspect(|_| spares::count_damage());
            self.add(key.clone(), value.cloned())?;
        }
        if difference.is_complete {
            // The parity lacks rows that were hidden already when it was computed.
            let is_named = |first: &Bytes, until: &Bytes| {
                versions.range::<Bytes, _>(first..until).next().is_some()
            };
            gaps.lost
                .retain(|first, until| gaps.hidden.meets(first, until) && !is_named(first, until));
        }
        Ok(())
    }
}
