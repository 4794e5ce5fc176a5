//! Rewrites the objects that have deleted runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use everspan_archive::{
    Day, HistoriesObject, HistoryPlace, IndexEntry, MicrosRange, Row, Table, TableFile,
    decode_index, history_place, names, set_history_place,
};
use everspan_shard::RunName;

use super::{
    ArchiveSession, Result,
    commit::{DayEdit, RootChange},
    offload,
};
use crate::rewrite::{self, FileRows, Relocation};

/// The runs to erase, and when they closed.
#[derive(Debug)]
struct Erased {
    runs: BTreeSet<RunName>,
    closes: BTreeSet<i64>,
}

impl Erased {
    fn may_be_within(&self, closes: MicrosRange) -> bool {
        self.closes.range(closes.first..).next().is_some_and(|close| *close <= closes.last)
    }

    fn has(&self, table: Table, row: &Row) -> bool {
        let key = table.key(row).filter(|key| self.closes.contains(&key.close_micros));
        key.is_some_and(|key| {
            let id = table.position("workflow_id").and_then(|at| row.get(at)?.as_text());
            let workflow_id = id.unwrap_or_default().to_owned();
            self.runs.contains(&RunName { workflow_id, run_id: key.run_id })
        })
    }
}

impl ArchiveSession {
    /// Erases runs, and returns how many of them the archive had. Afterwards no object has any of their bytes.
    ///
    /// # Errors
    /// See [`super::WriteError`].
    pub async fn erase(&mut self, runs: &[RunName]) -> Result<usize> {
        let mut change = self.begin();
        let closes = self.erase_from_index(&mut change, runs).await?;
        let days: BTreeSet<Day> = closes.iter().map(|close| Day::of_micros(*close)).collect();
        let erased = Arc::new(Erased { runs: runs.iter().cloned().collect(), closes });
        let mut count = 0;
        for day in days {
            let catalogue = self.catalogue(day).await?;
            let mut files = catalogue.files.clone();
            files.retain(|file| erased.may_be_within(file.closes));
            let mut edit = self.edit(&mut change, day, catalogue);
            for file in files {
                let rows = self.erase_from_file(&mut change, &mut edit, file, &erased).await?;
                count += if file.table == Table::Workflows { rows } else { 0 };
            }
            self.put_day(&mut change, edit).await?;
        }
        // Also without a change: another writer may have fetched one of the runs, and must not commit it.
        self.commit(change).await?;
        while self.sweep_some().await? {}
        Ok(count)
    }

    /// Returns the close times that the index had for the runs.
    async fn erase_from_index(
        &mut self,
        change: &mut RootChange,
        runs: &[RunName],
    ) -> Result<BTreeSet<i64>> {
        let hash = |run: &RunName| {
            (IndexEntry::hash_of_workflow(&run.workflow_id), IndexEntry::hash_of_run(run.run_id))
        };
        let hashes: Arc<BTreeSet<(u64, u32)>> = Arc::new(runs.iter().map(hash).collect());
        let mut closes = BTreeSet::new();
        for file in self.root.index.clone() {
            if hashes.iter().all(|(workflow, _)| file.pages_of(*workflow).is_empty()) {
                continue;
            }
            let whole = self.tables.get(&names::index(file.number)).await?;
            let (read, hashes) = (file.clone(), hashes.clone());
            let (gone, kept): (Vec<_>, Vec<_>) = offload(move || {
                let is_erased = |e: &IndexEntry| hashes.contains(&(e.workflow_hash, e.run_hash));
                Ok(decode_index(&read, &whole)?.into_iter().partition(is_erased))
            })
            .await?;
            if !gone.is_empty() {
                closes.extend(gone.iter().map(|entry| entry.close_micros));
                self.drop_index(change, &file);
                self.put_index(change, file.level, kept).await?;
            }
        }
        Ok(closes)
    }

    /// Returns the number of rows that the file loses.
    async fn erase_from_file(
        &mut self,
        change: &mut RootChange,
        edit: &mut DayEdit,
        file: TableFile,
        erased: &Arc<Erased>,
    ) -> Result<usize> {
        let table = file.table;
        let whole = self.tables.get(&names::table_file(table, edit.day, file.number)).await?;
        let wanted = erased.clone();
        let (rows, found) = offload(move || {
            let rows = FileRows::new(&file, whole)?;
            let found =
                rows.find(|g| wanted.may_be_within(g.closes()), |r| wanted.has(table, r))?;
            Ok((rows, found))
        })
        .await?;
        if found.is_empty() {
            return Ok(0);
        }
        let mut objects = BTreeMap::<u64, Vec<HistoryPlace>>::new();
        for place in
            found.iter().filter(|_| table == Table::Workflows).filter_map(|r| history_place(r))
        {
            objects.entry(place.object).or_default().push(place);
        }
        let mut relocations = BTreeMap::new();
        for (object, places) in objects {
            relocations.insert(object, self.erase_histories(change, edit, object, places).await?);
        }
        let (number, erased) = (self.next_number(), erased.clone());
        let keep = move |row: &mut Row| {
            if let Some(old) = history_place(row).filter(|_| table == Table::Workflows)
                && let Some(relocation) = relocations.get(&old.object)
            {
                set_history_place(row, Some(relocation.of(old)));
            }
            !erased.has(table, row)
        };
        if let Some(new) = offload(move || rewrite::merge(table, vec![rows], number, keep)).await? {
            self.put_table(edit, new).await?;
        }
        edit.drop_table(change, &file);
        Ok(found.len())
    }

    async fn erase_histories(
        &mut self,
        change: &mut RootChange,
        edit: &mut DayEdit,
        object: u64,
        places: Vec<HistoryPlace>,
    ) -> Result<Relocation> {
        let old = edit.catalogue.histories.iter().find(|known| known.number == object);
        let old = old.copied().unwrap_or_default();
        let runs = old.runs.saturating_sub(places.len() as u64);
        edit.drop_histories(change, object);
        if runs == 0 {
            return Ok(Relocation::default());
        }
        let whole = self.histories.get(&names::histories(edit.day, object)).await?;
        let number = self.next_number();
        let (body, relocation) =
            offload(move || rewrite::without_histories(&whole, &places, number)).await?;
        let new = HistoriesObject { number, runs, bytes: body.len() as u64, ..old };
        self.put_histories(edit, (body, new)).await.map(|()| relocation)
    }
}
