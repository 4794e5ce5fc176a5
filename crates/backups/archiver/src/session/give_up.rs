//! Discards the damaged parts of an archived day, and keeps each row group and history block that is still readable.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use everspan_archive_format::{
    ColumnSet, Day, DayCatalogue, HistoriesObject, HistoryLocation, Row, RunKey, Table, TableFile,
    history_location, names, set_history_location,
};
use everspan_objects::StoreError;

use super::{ArchiveSession, Result, WriteError, commit::DayEdit, offload};
use crate::{
    folder::Folder,
    rewrite::{self, FileRows},
};

/// Attempts to read a day that keeps changing.
const INSPECTIONS_MAX: usize = 8;

/// What is damaged in a day, and what is lost with it.
#[derive(Debug, Default)]
pub struct DayDamage {
    /// The damaged and the missing objects.
    pub objects: BTreeSet<String>,
    pub runs: u64,
    /// Histories of runs that stay.
    pub histories: u64,
    /// Rows of the other tables.
    pub steps: u64,
    kept_runs: HashSet<RunKey>,
    /// Where the kept runs have their histories, by object.
    locations: BTreeMap<u64, Vec<HistoryLocation>>,
}

impl DayDamage {
    /// Runs, histories and steps together.
    #[must_use]
    pub fn losses(&self) -> u64 {
        self.runs + self.histories + self.steps
    }
}

/// A missing object counts as empty.
async fn remains(store: &dyn Folder, name: &str) -> Result<Bytes> {
    match store.get(name).await {
        Err(StoreError::Missing { .. } | StoreError::Damaged { .. }) => Ok(Bytes::new()),
        found => Ok(found?),
    }
}

impl ArchiveSession {
    /// Reads all objects of a day. It changes nothing.
    ///
    /// # Errors
    /// If the store fails, the day's catalogue is damaged, or the day changes meanwhile.
    pub async fn inspect_damage(&mut self, day: Day) -> Result<DayDamage> {
        for _ in 0..INSPECTIONS_MAX {
            self.read_root().await?;
            let entry = self.root.day(day).copied();
            let found = async { self.damage_in(day, &self.catalogue(day).await?).await }.await;
            self.read_root().await?;
            // The writer deletes the objects that it replaces.
            if found.as_ref().is_ok_and(|damage| damage.objects.is_empty())
                || self.root.day(day) == entry.as_ref()
            {
                return found;
            }
        }
        Err(WriteError::Overtaken)
    }

    async fn readable_rows(&self, day: Day, file: TableFile) -> Result<Option<FileRows>> {
        let name = names::table_file(file.table, day, file.number);
        let whole = remains(self.tables.as_ref(), &name).await?;
        offload(move || FileRows::without_damage(&file, whole)).await
    }

    async fn damage_in(&self, day: Day, catalogue: &DayCatalogue) -> Result<DayDamage> {
        if let Some(entry) = self.root.day(day)
            && let Some(mismatch) = self.mismatch_in(entry).await?
        {
            return Err(mismatch);
        }
        let mut damage = DayDamage::default();
        for file in &catalogue.files {
            let (table, has_runs) = (file.table, file.table == Table::Workflows);
            let pick = move |row: &Row| {
                Some((table.key(row)?, if has_runs { history_location(row) } else { None }))
            };
            let found = match self.readable_rows(day, *file).await? {
                Some(rows) => offload(move || rows.pick(ColumnSet::ALL, pick)).await?,
                None => Vec::new(),
            };
            let lost = file.rows.saturating_sub(found.len() as u64);
            damage.objects.extend((lost > 0).then(|| names::table_file(table, day, file.number)));
            if !has_runs {
                damage.steps += lost;
                continue;
            }
            damage.runs += lost;
            for (key, location) in found {
                damage.kept_runs.insert(key);
                if let Some(location) = location {
                    damage.locations.entry(location.object).or_default().push(location);
                }
            }
        }
        for (number, locations) in &damage.locations {
            let (name, locations) = (names::histories(day, *number), locations.clone());
            let whole = remains(self.histories.as_ref(), &name).await?;
            let count = move || {
                Ok(locations.len() - rewrite::readable_histories(&whole, &locations).count())
            };
            let lost = offload(count).await?;
            damage.histories += lost as u64;
            damage.objects.extend((lost > 0).then_some(name));
        }
        Ok(damage)
    }

    /// Rewrites a day without its damaged parts, unless that loses more than the operator has accepted.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn give_up(&mut self, day: Day, losses_max: u64) -> Result<()> {
        let inspection = async {
            let catalogue = self.catalogue(day).await?;
            Ok((self.damage_in(day, &catalogue).await?, catalogue))
        };
        let (mut damage, catalogue) = match inspection.await {
            Ok(found) => found,
            Err(error) => return self.set_aside(super::sweep::folder_of(day), error).await,
        };
        if damage.objects.is_empty() || damage.losses() > losses_max {
            return Ok(());
        }
        let mut change = self.begin();
        let (mut edit, mut moves) =
            (self.edit(&mut change, day, catalogue.clone()), HashMap::new());
        for old in catalogue.histories {
            let locations = damage.locations.remove(&old.number).unwrap_or_default();
            // No erasure would find the history of a lost run.
            let has_lost_runs = (locations.len() as u64) < old.runs;
            if has_lost_runs || damage.objects.contains(&names::histories(day, old.number)) {
                moves.extend(locations.iter().map(|location| (*location, None)));
                edit.drop_histories(&mut change, old.number);
                let kept = self.keep_histories(&mut edit, old, locations).await?;
                moves.extend(kept.into_iter().map(|(old, new)| (old, Some(new))));
            }
        }
        let kept = std::sync::Arc::new((std::mem::take(&mut damage.kept_runs), moves));
        for file in catalogue.files {
            edit.drop_table(&mut change, &file);
            let Some(rows) = self.readable_rows(day, file).await? else { continue };
            let (table, number, kept) = (file.table, self.next_number(), kept.clone());
            let keep = move |row: &mut Row| {
                let (runs, moves) = &*kept;
                if table == Table::Workflows
                    && let Some(new) = history_location(row).and_then(|old| moves.get(&old))
                {
                    set_history_location(row, *new);
                }
                table.key(row).is_some_and(|key| runs.contains(&key))
            };
            let new = offload(move || rewrite::merge(table, vec![rows], number, keep)).await?;
            if let Some(new) = new {
                self.put_table(&mut edit, new).await?;
            }
        }
        self.put_day(&mut change, edit).await?;
        self.commit(change).await?;
        let DayDamage { runs, histories, steps, .. } = damage;
        tracing::info!(%day, runs, histories, steps, "discarded damaged parts of an archive");
        self.retry_damaged();
        Ok(())
    }

    /// Copies the readable ones of these histories to a new object. Returns their old and new locations.
    async fn keep_histories(
        &mut self,
        edit: &mut DayEdit,
        old: HistoriesObject,
        locations: Vec<HistoryLocation>,
    ) -> Result<Vec<(HistoryLocation, HistoryLocation)>> {
        let name = names::histories(edit.day, old.number);
        let (whole, number) = (remains(self.histories.as_ref(), &name).await?, self.next_number());
        let (body, moves) =
            offload(move || rewrite::with_histories(&whole, &locations, number)).await?;
        if !moves.is_empty() {
            let (runs, bytes) = (moves.len() as u64, body.len() as u64);
            self.put_histories(edit, (body, HistoriesObject { number, runs, bytes, ..old }))
                .await?;
        }
        Ok(moves)
    }
}
