//! The record of erased runs. It has only their run IDs, and outlives restores of the cluster.

use everspan_archive_format::{ErasuresFile, names};
use everspan_types::RunId;

use super::{ArchiveSession, Result, WriteError};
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
