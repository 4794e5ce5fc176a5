//! The record of erased runs. It has only their run IDs, and outlives restores of the cluster.

use std::collections::BTreeSet;

use everspan_archive_format::{ColumnSet, Day, ErasuresFile, Row, Table, names};
use everspan_shard::RunName;
use everspan_types::RunId;

use super::{ArchiveSession, Result, WriteError, name_of, sweep};
use crate::{memory, policy};

/// The last file takes more runs until it has so many.
const FILE_RUNS: usize = 16 << 10;

impl ArchiveSession {
    /// Reads the files of the record that this writer lacks. It passes over damaged ones.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn read_erasures(&mut self) -> Result<()> {
        let files = self.root.erasures.clone();
        self.erasures.retain(|number, _| files.iter().any(|file| file.number == *number));
        for file in files {
            let name = names::erasures(file.number);
            if self.erasures.contains_key(&file.number) || self.damage.has(&name) {
                continue;
            }
            let whole = self.tables.get(&name).await.map_err(WriteError::from);
            match whole.and_then(|whole| Ok(file.decode(&whole)?)) {
                Ok(runs) => {
                    let memory = memory::count(size_of_val(&runs[..]));
                    self.erasures.insert(file.number, (runs, memory));
                }
                Err(error) => self.set_aside(name, error).await?,
            }
        }
        Ok(())
    }

    /// True if the record had the run at the last [`Self::read_erasures`].
    #[must_use]
    pub fn is_erased(&self, run: RunId) -> bool {
        self.erasures.values().any(|(runs, _)| runs.binary_search(&run).is_ok())
    }

    /// True if an erasure was recorded after a root.
    #[must_use]
    pub fn has_erasures_after(&self, root: u64) -> bool {
        self.root
            .erasures
            .iter()
            .any(|file| !policy::is_settled(&names::erasures(file.number), root))
    }

    /// Searches all days for runs, since the index needs their workflow IDs. The flag is false if it passed over a
    /// damaged day.
    pub(crate) async fn find_runs(
        &mut self,
        requested: &BTreeSet<RunId>,
    ) -> Result<(Vec<RunName>, bool)> {
        let (mut found, mut is_whole) = (Vec::new(), true);
        for entry in self.root.days.clone() {
            if let Err(error) = self.find_in_day(entry.day, requested, &mut found).await {
                self.set_aside(sweep::folder_of(entry.day), error).await?;
                is_whole = false;
            }
        }
        Ok((found, is_whole))
    }

    async fn find_in_day(
        &self,
        day: Day,
        requested: &BTreeSet<RunId>,
        found: &mut Vec<RunName>,
    ) -> Result<()> {
        for file in self.catalogue(day).await?.files {
            if file.table == Table::Workflows {
                let name = |row: &Row| name_of(Table::Workflows, row);
                let all = self.pick_rows(day, file, ColumnSet::NAME, name).await?;
                found.extend(all.into_iter().filter(|run| requested.contains(&run.run_id)));
            }
        }
        Ok(())
    }

    /// Adds runs to the record. Their deletions then have no grace period.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn record_erasures(&mut self, mut runs: Vec<RunId>) -> Result<()> {
        self.read_erasures().await?;
        runs.retain(|run| !self.is_erased(*run));
        if runs.is_empty() {
            return Ok(());
        }
        let mut change = self.begin();
        self.touch(&mut change, names::ERASURES.to_owned());
        if let Some(last) = self.root.erasures.last()
            && let Some((earlier, _)) = self.erasures.get(&last.number)
            && earlier.len() < FILE_RUNS
        {
            runs.extend(earlier);
            change.root.erasures.pop();
            change.replaced.push(names::erasures(last.number));
        }
        let (body, file) = ErasuresFile::encode(self.next_number(), runs);
        self.tables.put(&names::erasures(file.number), body).await?;
        change.root.erasures.push(file);
        self.commit(change).await
    }
}
