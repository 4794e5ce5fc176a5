//! Rewrites the objects that have deleted runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use everspan_archive_format::{
    Day, DayCatalogue, DeletionMark, HistoriesObject, HistoryLocation, IndexEntry, IndexFile,
    MicrosRange, Row, Table, TableFile, history_location, names, set_history_location,
};
use everspan_shard::RunName;

use super::{
    ArchiveSession, Result,
    commit::{DayEdit, RootChange},
    offload, sweep,
};
use crate::{
    memory,
    rewrite::{self, FileRows, Relocation},
};

/// One change rewrites about so many times the bytes of the largest merged file.
const REWRITTEN_FILES: u64 = 4;
/// What an object counts for beside its size, in bytes: its requests take time too.
const OBJECT_BYTES: u64 = 64 << 10;

/// The result of an erasure, a deletion or an undeletion.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ErasedRuns {
    /// How many runs the archive has lost, hides, or shows again.
    pub count: usize,
    /// The runs that the caller may acknowledge. After an erasure, no object has a byte of them.
    pub done: BTreeSet<RunName>,
    /// True if another call gets further. Otherwise the other runs may be in damaged objects.
    pub has_more: bool,
}

/// What a change does to its runs.
#[derive(Clone, Debug)]
pub(super) enum RunEdit {
    Erase,
    /// Erases only the rows with these close times. Version 1 may have a run with two.
    EraseAt(Arc<BTreeSet<i64>>),
    /// Sets the mark of a run that has none, or clears it.
    Mark(Option<DeletionMark>),
}

impl RunEdit {
    fn erases(&self) -> bool {
        !matches!(self, Self::Mark(_))
    }

    fn rewrites(&self, file: &TableFile) -> bool {
        self.erases() || file.table == Table::Workflows
    }
}

/// The run of a row.
#[must_use]
pub fn name_of(table: Table, row: &Row) -> Option<RunName> {
    let workflow_id = row.get(table.position("workflow_id")?)?.as_text()?.to_owned();
    Some(RunName { workflow_id, run_id: table.key(row)?.run_id })
}

/// What the index has about some deleted runs.
#[derive(Debug, Default)]
struct IndexFindings {
    /// The files that were read. A damaged one has no entries.
    files: Vec<(IndexFile, Option<Vec<IndexEntry>>)>,
    /// The close times of each run that was looked up.
    closes: BTreeMap<RunName, Vec<i64>>,
    /// Those of the runs that a damaged file may have.
    doubtful: BTreeSet<RunName>,
}

fn hashes_of(run: &RunName) -> (u64, u32) {
    (IndexEntry::hash_of_workflow(&run.workflow_id), IndexEntry::hash_of_run(run.run_id))
}

/// What one change has done so far.
#[derive(Debug, Default)]
struct ErasureProgress {
    /// The close times that the tables have lost, and those that lie in damaged objects.
    erased: BTreeSet<i64>,
    stuck: BTreeSet<i64>,
    count: usize,
    bytes: u64,
}

/// The runs to edit, and when they closed.
#[derive(Debug)]
struct EditedRuns {
    edit: RunEdit,
    runs: BTreeSet<RunName>,
    closes: BTreeSet<i64>,
}

impl EditedRuns {
    fn may_be_within(&self, closes: MicrosRange) -> bool {
        self.closes.range(closes.first..).next().is_some_and(|close| *close <= closes.last)
    }

    fn has(&self, table: Table, row: &Row) -> bool {
        table.key(row).is_some_and(|key| self.closes.contains(&key.close_micros))
            && name_of(table, row).is_some_and(|run| self.runs.contains(&run))
    }
}

impl ArchiveSession {
    /// Erases as many of the runs as one bounded change can. None is done while [`Self::is_sweeping`] afterwards.
    ///
    /// # Errors
    /// See [`super::WriteError`].
    pub async fn erase(&mut self, runs: &[RunName]) -> Result<ErasedRuns> {
        self.edit_runs(runs, RunEdit::Erase).await
    }

    pub(super) async fn edit_runs(
        &mut self,
        runs: &[RunName],
        edit: RunEdit,
    ) -> Result<ErasedRuns> {
        let mut requested = runs.to_vec();
        requested.retain(|run| !self.damage.stuck.contains(run));
        if requested.is_empty() {
            return Ok(ErasedRuns::default());
        }
        let IndexFindings { mut files, mut closes, doubtful } =
            self.find_in_index(requested).await?;
        match &edit {
            RunEdit::Erase => {}
            RunEdit::EraseAt(only) => {
                closes.values_mut().for_each(|all| all.retain(|c| only.contains(c)))
            }
            RunEdit::Mark(_) => files.clear(),
        }
        let entries = files.iter().filter_map(|(_, entries)| entries.as_deref());
        let _memory = memory::count(entries.map(size_of_val).sum());
        let mut days = BTreeMap::<Day, BTreeSet<i64>>::new();
        for close in closes.values().flatten() {
            days.entry(Day::of_micros(*close)).or_default().insert(*close);
        }
        let (mut change, mut progress) = (self.begin(), ErasureProgress::default());
        let found: BTreeSet<RunName> = closes.keys().cloned().collect();
        for (day, closes) in days {
            if progress.bytes < self.rewritten_bytes_max() {
                let erased = EditedRuns { edit: edit.clone(), runs: found.clone(), closes };
                self.erase_from_day(&mut change, day, erased, &mut progress).await?;
            }
        }
        let hashes: BTreeSet<(u64, u32)> = found.iter().map(hashes_of).collect();
        for (file, entries) in files {
            let mut entries = entries.unwrap_or_default();
            let before = entries.len();
            entries.retain(|e| {
                !(hashes.contains(&(e.workflow_hash, e.run_hash))
                    && progress.erased.contains(&e.close_micros))
            });
            if entries.len() < before {
                self.drop_index(&mut change, &file);
                self.put_index(&mut change, file.level, entries).await?;
            }
        }
        // Also without a change: another writer may have fetched one of the runs, and must not commit it.
        self.commit(change).await?;
        let (is_swept, mut done) = (!self.sweep_some().await?, BTreeSet::new());
        for (run, mut left) in closes {
            left.retain(|close| !progress.erased.contains(close));
            if left.is_empty() && !doubtful.contains(&run) {
                done.extend(is_swept.then_some(run));
            } else if left.iter().all(|close| progress.stuck.contains(close)) {
                self.damage.stuck.insert(run);
            }
        }
        let has_more = runs.iter().any(|r| !done.contains(r) && !self.damage.stuck.contains(r));
        Ok(ErasedRuns { count: progress.count, done, has_more })
    }

    fn rewritten_bytes_max(&self) -> u64 {
        self.merged_bytes_max.saturating_mul(REWRITTEN_FILES)
    }

    /// Looks up runs until the files that it holds are as large as a merged file.
    async fn find_in_index(&mut self, mut runs: Vec<RunName>) -> Result<IndexFindings> {
        // Neighbours share their files.
        runs.sort_by_cached_key(hashes_of);
        let (mut found, mut bytes) = (IndexFindings::default(), 0);
        for run in runs {
            let (workflow, run_hash) = hashes_of(&run);
            let may_have = |file: &IndexFile| !file.pages_of(workflow).is_empty();
            let is_read = |file: &IndexFile| found.files.iter().any(|f| f.0.number == file.number);
            let unread = self.root.index.iter().filter(|file| may_have(file) && !is_read(file));
            let unread: Vec<IndexFile> = unread.cloned().collect();
            if bytes >= self.merged_bytes_max && !unread.is_empty() {
                break;
            }
            for file in unread {
                bytes += file.entries * size_of::<IndexEntry>() as u64;
                let entries = self.read_index(&file).await?;
                found.files.push((file, entries));
            }
            let mut closes = Vec::new();
            for (file, entries) in &found.files {
                let Some(entries) = entries else {
                    found.doubtful.extend(may_have(file).then(|| run.clone()));
                    continue;
                };
                let first = entries.partition_point(|entry| entry.workflow_hash < workflow);
                let same = entries[first..].iter().take_while(|e| e.workflow_hash == workflow);
                closes.extend(same.filter(|e| e.run_hash == run_hash).map(|e| e.close_micros));
            }
            found.closes.insert(run, closes);
        }
        Ok(found)
    }

    /// Erases some of a day's close times. If it meets new damage, it leaves the day as it was.
    async fn erase_from_day(
        &mut self,
        change: &mut RootChange,
        day: Day,
        mut erased: EditedRuns,
        progress: &mut ErasureProgress,
    ) -> Result<()> {
        // Objects that the sweep had to leave may have these histories.
        if erased.edit.erases() && self.damage.has(&sweep::histories_of(&sweep::folder_of(day))) {
            progress.stuck.extend(erased.closes);
            return Ok(());
        }
        let catalogue = match self.catalogue(day).await {
            Ok(catalogue) => catalogue,
            Err(error) => {
                progress.stuck.extend(erased.closes);
                return self.set_aside(sweep::folder_of(day), error).await;
            }
        };
        erased.closes = self.choose_closes(day, &catalogue, &erased, progress);
        if erased.closes.is_empty() {
            return Ok(());
        }
        let mut files = catalogue.files.clone();
        files.retain(|file| erased.edit.rewrites(file) && erased.may_be_within(file.closes));
        let (erased, mut tried, mut count) = (Arc::new(erased), change.clone(), 0);
        let mut edit = self.edit(&mut tried, day, catalogue);
        for file in files {
            match self.erase_from_file(&mut tried, &mut edit, file, &erased).await {
                Ok(rows) => count += if file.table == Table::Workflows { rows } else { 0 },
                Err(error) => {
                    let name = names::table_file(file.table, day, file.number);
                    return self.set_aside(name, error).await;
                }
            }
        }
        self.put_day(&mut tried, edit).await?;
        *change = tried;
        progress.count += count;
        progress.erased.extend(&erased.closes);
        Ok(())
    }

    /// The close times whose objects are whole, and fit into the change.
    fn choose_closes(
        &self,
        day: Day,
        catalogue: &DayCatalogue,
        EditedRuns { edit, closes, .. }: &EditedRuns,
        progress: &mut ErasureProgress,
    ) -> BTreeSet<i64> {
        let (mut chosen, mut counted) = (BTreeSet::new(), BTreeSet::new());
        for close in closes {
            let files =
                catalogue.files.iter().filter(|f| edit.rewrites(f) && f.closes.contains(*close));
            let files = files.map(|f| (names::table_file(f.table, day, f.number), f.bytes));
            let histories =
                catalogue.histories.iter().filter(|o| edit.erases() && o.closes.contains(*close));
            let histories = histories.map(|o| (names::histories(day, o.number), o.bytes));
            let mut new: Vec<(String, u64)> = files.chain(histories).collect();
            new.retain(|(name, _)| !counted.contains(name));
            if new.iter().any(|(name, _)| self.damage.has(name)) {
                progress.stuck.insert(*close);
            } else if new.is_empty() || progress.bytes < self.rewritten_bytes_max() {
                progress.bytes += new.iter().map(|(_, bytes)| bytes + OBJECT_BYTES).sum::<u64>();
                counted.extend(new.into_iter().map(|(name, _)| name));
                chosen.insert(*close);
            }
        }
        chosen
    }

    /// Returns the number of rows that the edit changes.
    async fn erase_from_file(
        &mut self,
        change: &mut RootChange,
        edit: &mut DayEdit,
        file: TableFile,
        erased: &Arc<EditedRuns>,
    ) -> Result<usize> {
        let table = file.table;
        if let RunEdit::Mark(new) = erased.edit {
            let requested = erased.clone();
            let mark = move |row: &Row| {
                let old = DeletionMark::of(row);
                if requested.has(table, row) { new.map(|new| old.unwrap_or(new)) } else { old }
            };
            return self.mark_in_file(change, edit, file, mark).await;
        }
        let whole = self.tables.get(&names::table_file(table, edit.day, file.number)).await?;
        let requested = erased.clone();
        let (rows, found) = offload(move || {
            let rows = FileRows::new(&file, whole)?;
            let found =
                rows.find(|g| requested.may_be_within(g.closes()), |r| requested.has(table, r))?;
            Ok((rows, found))
        })
        .await?;
        if found.is_empty() {
            return Ok(0);
        }
        let mut objects = BTreeMap::<u64, Vec<HistoryLocation>>::new();
        for location in
            found.iter().filter(|_| table == Table::Workflows).filter_map(|r| history_location(r))
        {
            objects.entry(location.object).or_default().push(location);
        }
        let mut relocations = BTreeMap::new();
        for (object, locations) in objects {
            relocations
                .insert(object, self.erase_histories(change, edit, object, locations).await?);
        }
        let (number, erased) = (self.next_number(), erased.clone());
        let keep = move |row: &mut Row| {
            if let Some(old) = history_location(row).filter(|_| table == Table::Workflows)
                && let Some(relocation) = relocations.get(&old.object)
            {
                set_history_location(row, Some(relocation.of(old)));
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
        locations: Vec<HistoryLocation>,
    ) -> Result<Relocation> {
        let old = edit.catalogue.histories.iter().find(|known| known.number == object);
        let old = old.copied().unwrap_or_default();
        let runs = old.runs.saturating_sub(locations.len() as u64);
        edit.drop_histories(change, object);
        if runs == 0 {
            return Ok(Relocation::default());
        }
        let whole = self.histories.get(&names::histories(edit.day, object)).await?;
        let number = self.next_number();
        let (body, relocation) =
            offload(move || rewrite::without_histories(&whole, &locations, number)).await?;
        let new = HistoriesObject { number, runs, bytes: body.len() as u64, ..old };
        self.put_histories(edit, (body, new)).await.map(|()| relocation)
    }
}
