//! Archive maintenance: expires days, merges files and deletes unreferenced objects.

use bytes::Bytes;
use everspan_archive_format::{
    Day, DayCatalogue, DayExpiry, FormatError, IndexEntry, IndexFile, Row, Table, TableFile,
    decode_index, names, verify_blocks,
};

use super::{ArchiveSession, Result, offload, sweep};
use crate::{
    memory, policy,
    rewrite::{self, FileRows, Joining},
};

impl ArchiveSession {
    /// True if [`Self::do_upkeep`] may have something to do. It sends no request.
    #[must_use]
    pub fn needs_upkeep(&self, today: Day, first_day: Day) -> bool {
        self.is_unsettled
            || self.is_sweeping()
            || !self.unmerged.is_empty()
            || self.resting.first().is_some_and(|day| *day < today)
            || self.new_expiries(first_day).is_some()
            || self.day_to_purge().is_some()
            || self.needs_index_rebuild()
            || self.catalogue_to_rebuild().is_some()
            || self.index_to_merge().is_some()
    }

    /// Does one bounded step of each kind of upkeep. Days before `first_day` expire.
    ///
    /// # Errors
    /// See [`super::WriteError`].
    pub async fn do_upkeep(&mut self, today: Day, first_day: Day) -> Result<()> {
        self.expire(first_day).await?;
        self.sweep_some().await?;
        if let Some(entry) = self.catalogue_to_rebuild() {
            self.rebuild_catalogue(entry).await?;
        }
        if let Some((files, level)) = self.index_to_merge() {
            self.merge_index(files, level).await?;
        } else if self.needs_index_rebuild() {
            self.rebuild_index().await?;
        }
        self.purge_some().await?;
        self.unmerged.extend(self.resting.iter().filter(|day| **day < today));
        self.resting.retain(|day| *day >= today);
        let Some(day) = self.unmerged.last().copied() else { return Ok(()) };
        let folder = sweep::folder_of(day);
        if self.damage.has(&folder) {
            self.unmerged.remove(&day);
        } else if let Err(error) = self.merge_day(day, today).await {
            self.set_aside(folder, error).await?;
            self.unmerged.remove(&day);
            // What the merge has written becomes garbage.
            let change = self.begin();
            self.commit(change).await?;
        }
        Ok(())
    }

    async fn merge_day(&mut self, day: Day, today: Day) -> Result<()> {
        let catalogue = self.catalogue(day).await?;
        if let Some(files) = policy::files_to_merge(&catalogue, day < today, self.merged_bytes_max)
        {
            return self.merge_files(day, catalogue, files).await;
        }
        self.unmerged.remove(&day);
        self.resting.extend((day >= today).then_some(day));
        Ok(())
    }

    fn index_to_merge(&self) -> Option<(Vec<IndexFile>, u8)> {
        let mut files = self.root.index.clone();
        files.retain(|file| !self.damage.has(&names::index(file.number)));
        policy::index_to_merge(&files)
    }

    /// The entries of a file of the index. None if it is damaged.
    pub(super) async fn read_index(&mut self, file: &IndexFile) -> Result<Option<Vec<IndexEntry>>> {
        let (name, file) = (names::index(file.number), file.clone());
        if self.damage.has(&name) {
            return Ok(None);
        }
        let read = match self.tables.get(&name).await {
            Ok(whole) => offload(move || decode_index(&file, &whole)).await,
            Err(error) => Err(error.into()),
        };
        match read {
            Ok(entries) => Ok(Some(entries)),
            Err(error) => self.set_aside(name, error).await.map(|()| None),
        }
    }

    /// See [`policy::expiries`]. None if nothing changes.
    fn new_expiries(&self, first_day: Day) -> Option<(Vec<DayExpiry>, usize)> {
        let new = policy::expiries(&self.root, first_day, self.now_micros(), self.overdue_micros());
        Some(new).filter(|(expiries, dropped)| *dropped > 0 || *expiries != self.root.expiries)
    }

    async fn expire(&mut self, first_day: Day) -> Result<()> {
        let Some((expiries, expired)) = self.new_expiries(first_day) else { return Ok(()) };
        let mut change = self.begin();
        change.root.expiries = expiries;
        self.unswept.extend(change.root.days.drain(..expired).map(|e| sweep::folder_of(e.day)));
        if change.root.last_histories.is_some_and(|(day, _)| change.root.day(day).is_none()) {
            change.root.last_histories = None;
        }
        if change.root.days.is_empty() {
            self.root.index.clone().iter().for_each(|file| self.drop_index(&mut change, file));
        }
        self.commit(change).await
    }

    async fn merge_index(&mut self, files: Vec<IndexFile>, level: u8) -> Result<()> {
        let count = files.iter().map(|file| file.entries as usize).sum::<usize>();
        // The sort needs a second buffer.
        let _memory = memory::count(2 * count * size_of::<IndexEntry>());
        let mut entries = Vec::with_capacity(count);
        for file in &files {
            let Some(mut more) = self.read_index(file).await? else { return Ok(()) };
            entries.append(&mut more);
        }
        let mut change = self.begin();
        for file in &files {
            self.drop_index(&mut change, file);
        }
        let kept_from = self.root.days.first().map_or(i64::MAX, |entry| entry.day.first_micros());
        let entries = offload(move || {
            entries.retain(|entry| entry.close_micros >= kept_from);
            // This sort merges sorted stretches.
            entries.sort();
            Ok(entries)
        })
        .await?;
        let count = entries.len().div_ceil(policy::index_file_entries(level)).max(1);
        for part in entries.chunks(entries.len().div_ceil(count).max(1)) {
            self.put_index(&mut change, level, part.to_vec()).await?;
        }
        self.commit(change).await
    }

    async fn merge_files(
        &mut self,
        day: Day,
        of: DayCatalogue,
        files: Vec<TableFile>,
    ) -> Result<()> {
        let Some(table) = files.first().map(|file| file.table) else { return Ok(()) };
        let (mut change, mut read) = (self.begin(), Vec::new());
        let mut edit = self.edit(&mut change, day, of);
        for file in &files {
            edit.drop_table(&mut change, file);
            let whole = self.tables.get(&names::table_file(table, day, file.number)).await?;
            read.push(FileRows::new(file, whole)?);
        }
        let number = self.next_number();
        let mut joining = Joining::new(&edit.catalogue.histories, number, self.merged_bytes_max);
        let (merged, joining) = offload(move || {
            let keep = |row: &mut Row| {
                if table == Table::Workflows {
                    joining.relocate(row);
                }
                true
            };
            Ok((rewrite::merge(table, read, number, keep)?, joining))
        })
        .await?;
        let mut joined = Vec::new();
        for part in &joining.parts {
            let body = self.histories.get(&names::histories(day, part.number)).await?;
            if body.len() as u64 != part.bytes {
                let reason = "wrong length".into();
                return Err(FormatError::Damaged { part: "a history file", reason }.into());
            }
            // No copy of the joined object would exist from which to repair it.
            let body = offload(move || verify_blocks(&body).map(|()| body)).await?;
            joined.extend_from_slice(&body);
            edit.drop_histories(&mut change, part.number);
        }
        if !joined.is_empty() {
            self.put_histories(&mut edit, (Bytes::from(joined), joining.joined)).await?;
        }
        if let Some(merged) = merged {
            self.put_table(&mut edit, merged).await?;
        }
        self.put_day(&mut change, edit).await?;
        self.commit(change).await
    }
}
