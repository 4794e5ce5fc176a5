//! Adds closed runs to an archive, each once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use everspan_archive::{
    ColumnSet, Day, Footer, IndexEntry, MicrosRange, Row, RunKey, Table, TableFile, history_place,
    names, set_history_place,
};
use everspan_types::RunId;

use super::{
    ArchiveSession, Result,
    commit::{DayEdit, RootChange},
    offload, sweep,
};
use crate::rewrite::{self, ClosedRun, FileRows};

type Runs = BTreeMap<RunKey, Box<ClosedRun>>;

/// The columns of `workflows` that say where a history is.
const PLACE: [&str; 4] =
    ["history_object", "history_offset", "history_block_bytes", "history_item"];

/// The result of [`ArchiveSession::add`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AddedRuns {
    /// How many runs were new to the archive.
    pub count: usize,
    /// Runs whose day is damaged. The caller may acknowledge all others.
    pub refused: BTreeSet<RunId>,
}

impl ArchiveSession {
    /// Commits the runs and the histories that the archive lacks. Runs that closed before `first_day` have expired, and
    /// are left out.
    ///
    /// # Errors
    /// See [`super::WriteError`].
    pub async fn add(
        &mut self,
        runs: impl IntoIterator<Item = Box<ClosedRun>> + Send,
        keeps_histories: bool,
        first_day: Day,
    ) -> Result<AddedRuns> {
        let mut days = BTreeMap::<Day, Runs>::new();
        for run in runs {
            if let Some(key) = RunKey::of(&run.record).filter(|key| key.day() >= first_day) {
                days.entry(key.day()).or_default().insert(key, run);
            }
        }
        let (mut change, mut entries, mut refused) = (self.begin(), Vec::new(), BTreeSet::new());
        for (day, runs) in days {
            let ids: Vec<RunId> = runs.keys().map(|key| key.run_id).collect();
            let mut tried = change.clone();
            match self.add_to_day(&mut tried, day, runs, keeps_histories).await {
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
        self.commit(change).await.map(|()| AddedRuns { count, refused })
    }

    /// Returns the index entries of the new runs.
    async fn add_to_day(
        &mut self,
        change: &mut RootChange,
        day: Day,
        mut runs: Runs,
        keeps_histories: bool,
    ) -> Result<Vec<IndexEntry>> {
        let (catalogue, mut incomplete) = (self.catalogue(day).await?, Vec::new());
        for file in catalogue.files_of(Table::Workflows) {
            let without_history = self.take_known(day, file, &mut runs).await?;
            if keeps_histories && !without_history.is_empty() {
                incomplete.push((*file, without_history));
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
                tracing::warn!(%run_id, "the archive lacks steps of a run whose history does not decode");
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

    /// Takes out the runs that a file has already: an acknowledgement was lost, or a new generation has begun. Returns
    /// those of them whose rows name no history.
    async fn take_known(&self, day: Day, file: &TableFile, runs: &mut Runs) -> Result<Runs> {
        let columns = ColumnSet::of(Table::Workflows, PLACE).unwrap_or(ColumnSet::ALL);
        let has_close = |runs: &Runs, closes: MicrosRange| {
            runs.keys().any(|key| closes.contains(key.close_micros))
        };
        let mut without_history = Runs::new();
        if !has_close(runs, file.closes) {
            return Ok(without_history);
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
                let known = Table::Workflows.key(&row).and_then(|key| runs.remove_entry(&key));
                without_history.extend(known.filter(|_| history_place(&row).is_none()));
            }
        }
        Ok(without_history)
    }

    /// Writes the histories of runs that a file has without them, and rewrites the file.
    async fn add_histories(
        &mut self,
        change: &mut RootChange,
        edit: &mut DayEdit,
        file: TableFile,
        runs: Runs,
    ) -> Result<()> {
        let whole = self.tables.get(&names::table_file(file.table, edit.day, file.number)).await?;
        let number = self.next_number();
        let (histories, table) = offload(move || {
            let (histories, places) = rewrite::histories_of(&runs, number)?;
            let places: BTreeMap<_, _> = runs.into_keys().zip(places).collect();
            let keep = |row: &mut Row| {
                if let Some(place) = file.table.key(row).and_then(|key| places.get(&key)) {
                    set_history_place(row, Some(*place));
                }
                true
            };
            let rows = vec![FileRows::new(&file, whole)?];
            Ok((histories, rewrite::merge(file.table, rows, number, keep)?))
        })
        .await?;
        self.put_histories(edit, histories).await?;
        if let Some(table) = table {
            self.put_table(edit, table).await?;
        }
        edit.drop_table(change, &file);
        Ok(())
    }
}
