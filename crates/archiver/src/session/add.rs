//! Adds closed runs to an archive, each once.

use std::collections::BTreeMap;

use everspan_archive::{
    ColumnSet, Day, DayCatalogue, Footer, IndexEntry, MicrosRange, RunKey, Table, names,
};

use super::{ArchiveSession, Result, offload};
use crate::rewrite::{self, ClosedRun};

type Runs = BTreeMap<RunKey, Box<ClosedRun>>;

impl ArchiveSession {
    /// Commits the runs that the archive lacks, and returns their number. The others are safe already, so the caller
    /// may acknowledge all. Runs that closed before `first_day` have expired, and are left out.
    ///
    /// # Errors
    /// See [`super::WriteError`].
    pub async fn add(
        &mut self,
        runs: impl IntoIterator<Item = Box<ClosedRun>> + Send,
        keeps_histories: bool,
        first_day: Day,
    ) -> Result<usize> {
        let mut days = BTreeMap::<Day, Runs>::new();
        for run in runs {
            if let Some(key) = RunKey::of(&run.record).filter(|key| key.day() >= first_day) {
                days.entry(key.day()).or_default().insert(key, run);
            }
        }
        let (mut change, mut entries) = (self.begin(), Vec::new());
        for (day, mut runs) in days {
            let catalogue = self.catalogue(day).await?;
            self.drop_known(day, &catalogue, &mut runs).await?;
            if runs.is_empty() {
                continue;
            }
            let entry =
                |(key, run): (&RunKey, &ClosedRun)| IndexEntry::new(&run.record.workflow_id, *key);
            entries.extend(runs.iter().map(|(key, run)| entry((key, run))));
            let number = self.next_number();
            let new = offload(move || rewrite::files_of(runs, number, keeps_histories)).await?;
            for run_id in &new.undecoded {
                tracing::warn!(%run_id, "the archive lacks steps of a run whose history does not decode");
            }
            let mut edit = self.edit(&mut change, day, catalogue);
            if let Some(histories) = new.histories {
                self.put_histories(&mut edit, histories).await?;
            }
            for table in new.tables {
                self.put_table(&mut edit, table).await?;
            }
            self.put_day(&mut change, edit).await?;
            self.unmerged.insert(day);
        }
        let added = entries.len();
        self.put_index(&mut change, 0, entries).await?;
        self.commit(change).await.map(|()| added)
    }

    /// Drops the runs that a day has already: an acknowledgement was lost, or the cluster was restored.
    async fn drop_known(&self, day: Day, catalogue: &DayCatalogue, runs: &mut Runs) -> Result<()> {
        let keys_only = ColumnSet::of(Table::Workflows, []).unwrap_or(ColumnSet::ALL);
        let has_close = |runs: &Runs, closes: MicrosRange| {
            runs.keys().any(|key| closes.contains(key.close_micros))
        };
        for file in catalogue.files_of(Table::Workflows) {
            if !has_close(runs, file.closes) {
                continue;
            }
            let name = names::table_file(file.table, day, file.number);
            let footer =
                Footer::decode(file, self.tables.get_range(&name, file.footer_range()).await?)?;
            let footer = std::sync::Arc::new(footer);
            for (at, group) in footer.groups().iter().enumerate() {
                if !has_close(runs, group.closes()) {
                    continue;
                }
                let bytes = self.tables.get_range(&name, footer.range(at, keys_only)).await?;
                let footer = footer.clone();
                for row in offload(move || footer.decode_group(at, keys_only, bytes)).await? {
                    Table::Workflows.key(&row).and_then(|key| runs.remove(&key));
                }
            }
        }
        Ok(())
    }
}
