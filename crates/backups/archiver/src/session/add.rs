//! Adds closed runs to an archive, each once.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use everspan_archive_format::{
    ColumnSet, Day, DeletionMark, Footer, IndexEntry, MicrosRange, Row, RunKey, Table, TableFile,
    history_location, names, set_history_location,
};
use everspan_shard::RunName;
use everspan_types::RunId;

use super::{
    ArchiveSession, Result, WriteError,
    commit::{DayEdit, RootChange},
    offload, sweep,
};
use crate::{
    policy,
    rewrite::{self, ClosedRun, FileRows},
};

type Runs = BTreeMap<RunKey, Box<ClosedRun>>;

/// The columns of `workflows` that say where a history is.
const LOCATION_COLUMNS: [&str; 4] =
    ["history_object", "history_offset", "history_block_bytes", "history_item"];

/// A run whose row the archive has already.
struct KnownRun {
    key: RunKey,
    run: Box<ClosedRun>,
    /// The object that the row names.
    histories_object: Option<u64>,
    is_deleted: bool,
}

/// The result of [`ArchiveSession::add`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AddedRuns {
    /// How many runs were new to the archive.
    pub count: usize,
    /// Runs whose day is damaged, or whose earlier rows had to go first. The caller may acknowledge all others.
    pub refused: BTreeSet<RunId>,
}

impl ArchiveSession {
    /// Commits the runs and the histories that the archive lacks. Runs that closed before `first_day` have expired, and
    /// are left out unless there is a grace period.
    ///
    /// # Errors
    /// See [`super::WriteError`].
    pub async fn add(
        &mut self,
        runs: impl IntoIterator<Item = Box<ClosedRun>> + Send,
        keeps_histories: bool,
        first_day: Day,
    ) -> Result<AddedRuns> {
        let first_day = if self.has_grace_period() { Day(i32::MIN) } else { first_day };
        let mut days = BTreeMap::<Day, Runs>::new();
        for run in runs {
            if let Some(key) = RunKey::of(&run.record).filter(|key| key.day() >= first_day) {
                days.entry(key.day()).or_default().insert(key, run);
            }
        }
        let (mut change, mut entries, mut refused) = (self.begin(), Vec::new(), BTreeSet::new());
        let mut replaced = Vec::new();
        for (day, runs) in days {
            let ids: Vec<RunId> = runs.keys().map(|key| key.run_id).collect();
            let mut tried = change.clone();
            match self.add_to_day(&mut tried, day, runs, keeps_histories, &mut replaced).await {
                Ok(new) => {
                    entries.extend(new);
                    change = tried;
                }
                Err(error) => {
                    self.set_aside(sweep::folder_of(day), error).await?;
                    refused.extend(ids);
                }
            }
        }
        let count = entries.len();
        self.put_index(&mut change, 0, entries).await?;
        self.commit(change).await?;
        // Their shards keep these runs, and a later call adds them.
        self.erase(&replaced).await?;
        refused.extend(replaced.iter().map(|run| run.run_id));
        Ok(AddedRuns { count, refused })
    }

    /// Returns the index entries of the new runs. Those with a deleted row or another close time go to `replaced`.
    async fn add_to_day(
        &mut self,
        change: &mut RootChange,
        day: Day,
        mut runs: Runs,
        keeps_histories: bool,
        replaced: &mut Vec<RunName>,
    ) -> Result<Vec<IndexEntry>> {
        let (catalogue, mut incomplete) = (self.catalogue(day).await?, Vec::new());
        let mut known = Vec::new();
        for file in catalogue.files_of(Table::Workflows) {
            let mut found = self.take_known(day, file, &mut runs).await?;
            replaced.extend(
                found.extract_if(.., |known| known.is_deleted).map(|known| known.run.name()),
            );
            known.push((*file, found));
        }
        for key in self.closed_again(&runs).await? {
            replaced.extend(runs.remove(&key).map(|run| run.name()));
        }
        known.retain(|(_, runs)| keeps_histories && !runs.is_empty());
        if !known.is_empty() {
            // A shard may have the last copy of a history that the store has lost.
            let folder = format!("histories/{}", sweep::folder_of(day));
            let stored: BTreeSet<_> = self.histories.list(&folder).await?.into_iter().collect();
            let is_stored = |object| stored.contains(&names::histories(day, object));
            for (file, mut runs) in known {
                runs.retain(|run| !run.histories_object.is_some_and(is_stored));
                let runs: Runs = runs.into_iter().map(|known| (known.key, known.run)).collect();
                incomplete.extend((!runs.is_empty()).then_some((file, runs)));
            }
        }
        if runs.is_empty() && incomplete.is_empty() {
            return Ok(Vec::new());
        }
        let mut edit = self.edit(change, day, catalogue);
        for (file, runs) in incomplete {
            self.add_histories(change, &mut edit, file, runs).await?;
        }
        let entries = runs.iter().map(|(key, run)| IndexEntry::new(&run.record.workflow_id, *key));
        let entries: Vec<IndexEntry> = entries.collect();
        if !runs.is_empty() {
            let number = self.next_number();
            let new = offload(move || rewrite::files_of(runs, number, keeps_histories)).await?;
            for run_id in &new.undecoded {
                tracing::warn!(%run_id, "cannot decode a run's history, so the archive's SQL tables omit its \
                     activities, children and timers");
            }
            if let Some(histories) = new.histories {
                self.put_histories(&mut edit, histories).await?;
            }
            for table in new.tables {
                self.put_table(&mut edit, table).await?;
            }
        }
        self.put_day(change, edit).await?;
        self.unmerged.insert(day);
        Ok(entries)
    }

    /// The runs that the index has with another close time: a restore has opened them again.
    async fn closed_again(&mut self, runs: &Runs) -> Result<Vec<RunKey>> {
        let Some(taken_over) = self.root.take_over_micros else { return Ok(Vec::new()) };
        let mut pages = BTreeMap::<(usize, usize), Vec<(RunKey, IndexEntry)>>::new();
        for (key, run) in runs {
            if policy::micros_of(run.record.start_time) > taken_over {
                continue;
            }
            let entry = IndexEntry::new(&run.record.workflow_id, *key);
            for (at, file) in self.root.index.iter().enumerate() {
                for page in file.pages_of(entry.workflow_hash) {
                    pages.entry((at, page)).or_default().push((*key, entry));
                }
            }
        }
        let mut found = Vec::new();
        for ((at, page), lookups) in pages {
            let (file, page) = (&self.root.index[at], Range { start: page, end: page + 1 });
            let name = names::index(file.number);
            let read = self.tables.get_range(&name, file.range(page.clone())).await;
            let entries = match read
                .map_err(WriteError::from)
                .and_then(|bytes| Ok(file.decode_pages(page, &bytes)?))
            {
                Ok(entries) => entries,
                Err(error) => self.set_aside(name, error).await.map(|()| Vec::new())?,
            };
            for (key, new) in lookups {
                let is_other = |old: &IndexEntry| {
                    *old != new && IndexEntry { close_micros: new.close_micros, ..*old } == new
                };
                found.extend(entries.iter().any(is_other).then_some(key));
            }
        }
        Ok(found)
    }

    /// Takes out the runs that a file has already: an acknowledgement was lost, or a new generation has begun.
    async fn take_known(
        &self,
        day: Day,
        file: &TableFile,
        runs: &mut Runs,
    ) -> Result<Vec<KnownRun>> {
        let columns = ColumnSet::of(Table::Workflows, LOCATION_COLUMNS).unwrap_or(ColumnSet::ALL);
        let columns = columns.union(ColumnSet::DELETION);
        let has_close = |runs: &Runs, closes: MicrosRange| {
            runs.keys().any(|key| closes.contains(key.close_micros))
        };
        let mut known = Vec::new();
        if !has_close(runs, file.closes) {
            return Ok(known);
        }
        let name = names::table_file(file.table, day, file.number);
        let footer = self.tables.get_range(&name, file.footer_range()).await?;
        let footer = Arc::new(Footer::decode(file, footer)?);
        for (at, group) in footer.groups().iter().enumerate() {
            if !has_close(runs, group.closes()) {
                continue;
            }
            let bytes = self.tables.get_range(&name, footer.range(at, columns)).await?;
            let footer = footer.clone();
            for row in offload(move || footer.decode_group(at, columns, bytes)).await? {
                let found = Table::Workflows.key(&row).and_then(|key| runs.remove_entry(&key));
                let histories_object = history_location(&row).map(|location| location.object);
                let is_deleted = DeletionMark::of(&row).is_some();
                known.extend(found.map(|(key, run)| KnownRun {
                    key,
                    run,
                    histories_object,
                    is_deleted,
                }));
            }
        }
        Ok(known)
    }

    /// Writes the histories of runs that a file has without them or whose objects are lost, and rewrites the file.
    async fn add_histories(
        &mut self,
        change: &mut RootChange,
        edit: &mut DayEdit,
        file: TableFile,
        runs: Runs,
    ) -> Result<()> {
        let whole = self.tables.get(&names::table_file(file.table, edit.day, file.number)).await?;
        let number = self.next_number();
        let (histories, table, lost) = offload(move || {
            let (histories, locations) = rewrite::histories_of(&runs, number)?;
            let locations: BTreeMap<_, _> = runs.into_keys().zip(locations).collect();
            let mut lost = Vec::new();
            let keep = |row: &mut Row| {
                if let Some(location) = file.table.key(row).and_then(|key| locations.get(&key)) {
                    lost.extend(history_location(row).map(|old| old.object));
                    set_history_location(row, Some(*location));
                }
                true
            };
            let rows = vec![FileRows::new(&file, whole)?];
            let table = rewrite::merge(file.table, rows, number, keep)?;
            Ok((histories, table, lost))
        })
        .await?;
        lost.into_iter().for_each(|object| edit.release_history(change, object));
        self.put_histories(edit, histories).await?;
        if let Some(table) = table {
            self.put_table(edit, table).await?;
        }
        edit.drop_table(change, &file);
        Ok(())
    }
}
