//! Rebuilds a day's damaged catalogue from its Parquet files.
//!
//! The result counts only if its runs and bytes are those that the root records. So it has no garbage, and lacks nothing.

use std::collections::BTreeMap;

use everspan_archive_format::{
    ColumnSet, DayCatalogue, DayEntry, HistoriesObject, MicrosRange, Row, Table, history_location,
    recover_table_file,
};

use super::{ArchiveSession, Result, offload, sweep};
use crate::{policy, rewrite::FileRows};

impl ArchiveSession {
    /// A damaged day whose catalogue this writer has not tried to rebuild.
    pub(super) fn catalogue_to_rebuild(&self) -> Option<DayEntry> {
        let days = if self.damage.is_empty() { &[] } else { &self.root.days[..] };
        let mut untried =
            days.iter().filter(|entry| !self.damage.rebuilds_tried.contains(&entry.day));
        untried.find(|entry| self.damage.has(&sweep::folder_of(entry.day))).copied()
    }

    pub(super) async fn rebuild_catalogue(&mut self, entry: DayEntry) -> Result<()> {
        let (day, folder) = (entry.day, sweep::folder_of(entry.day));
        self.damage.rebuilds_tried.insert(day);
        let Err(error) = self.catalogue(day).await else { return Ok(()) };
        self.set_aside(folder.clone(), error).await?;
        let catalogue = match self.catalogue_from_files(&entry).await {
            Ok(catalogue) => catalogue,
            Err(error) => return self.set_aside(folder, error).await,
        };
        let (_, found) = catalogue.encode(day, entry.number);
        if entry != (DayEntry { checksum: entry.checksum, ..found }) {
            return Ok(());
        }
        let mut change = self.begin();
        let edit = self.edit(&mut change, day, catalogue);
        self.put_day(&mut change, edit).await?;
        self.commit(change).await?;
        tracing::info!(%day, "a damaged catalogue of an archive was rebuilt");
        self.damage.forget(&folder);
        self.unswept.insert(folder);
        Ok(())
    }

    async fn catalogue_from_files(&self, entry: &DayEntry) -> Result<DayCatalogue> {
        let (mut files, mut histories) = (Vec::new(), BTreeMap::<u64, HistoriesObject>::new());
        for table in Table::ALL {
            let folder = format!("{}/{}", table.name(), sweep::folder_of(entry.day));
            for name in self.tables.list(&folder).await? {
                let Some(number) = policy::number_up_to(&name, entry.number) else { continue };
                let whole = self.tables.get(&name).await?;
                let (file, locations) = offload(move || {
                    let file = recover_table_file(table, number, &whole)?;
                    let location = |row: &Row| history_location(row).zip(table.key(row));
                    let locations = match table {
                        Table::Workflows => {
                            FileRows::new(&file, whole)?.pick(ColumnSet::RECORD, location)?
                        }
                        _ => Vec::new(),
                    };
                    Ok((file, locations))
                })
                .await?;
                files.push(file);
                for (location, key) in locations {
                    let object = histories.entry(location.object).or_default();
                    *object = HistoriesObject {
                        number: location.object,
                        runs: object.runs + 1,
                        bytes: object.bytes.max(location.offset.saturating_add(location.length)),
                        closes: object.closes.union(MicrosRange::at(key.close_micros)),
                    };
                }
            }
        }
        Ok(DayCatalogue { files, histories: histories.into_values().collect() })
    }
}
