//! Deletes garbage, and whole archives. Other tools read all files in the folders, and would count garbage twice.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use everspan_archive_format::{Day, DayCatalogue, Table, names};
use everspan_objects::StoreError;
use futures::future::try_join_all;

use super::{ArchiveSession, Result, WriteError, WriterClaim};
use crate::{folder::Folder, policy};

/// The folder of the index.
pub(super) const INDEX: &str = "index";
/// Days that one step sweeps.
const DAYS_AT_ONCE: usize = 16;
/// Objects that one request deletes when an archive is removed.
const DELETED_AT_ONCE: usize = 1_000;

/// The last part of the names of a day's folders.
pub(super) fn folder_of(day: Day) -> String {
    format!("day={day}")
}

/// What the names of all objects of histories begin with.
pub(super) const HISTORIES: &str = "histories/";

/// The folder with the histories of a day, by the last part of its name.
pub(super) fn histories_of(folder: &str) -> String {
    format!("{HISTORIES}{folder}")
}

/// Copies an object to the folder of orphans.
async fn keep_orphan(store: &dyn Folder, name: &str) -> Result<()> {
    let body = match store.get(name).await {
        Err(StoreError::Missing { .. }) => return Ok(()),
        found => found?,
    };
    let object = format!("{}/{}", names::ORPHANS, name.replace('/', "-"));
    store.put(&object, body).await?;
    tracing::info!(
        object,
        "moved an object written by the archive's previous owner to the orphans folder"
    );
    Ok(())
}

impl ArchiveSession {
    /// The folders that have a folder for each day.
    fn by_day(&self) -> impl Iterator<Item = (&dyn Folder, &'static str)> + Send {
        let tables = Table::ALL.map(Table::name).into_iter().chain(["catalogue"]);
        let tables = tables.map(|name| (self.tables.as_ref(), name));
        tables.chain([(self.histories.as_ref(), "histories")])
    }

    /// Makes the next steps of upkeep sweep all folders. A request that timed out may have written its object late.
    pub fn sweep_again(&mut self) {
        self.needs_listing = true;
    }

    /// Makes the next steps of upkeep sweep the folders that changed since the call before the last.
    ///
    /// The store's client repeats a write that fails, so a writer may see no failure. The first attempt can still
    /// arrive after a merge or an erasure has deleted the object.
    pub fn sweep_changed(&mut self) {
        self.unswept.extend(self.changed.iter().flatten().cloned());
        self.changed = [BTreeSet::new(), std::mem::take(&mut self.changed[0])];
    }

    /// True while a folder may have garbage.
    #[must_use]
    pub fn is_sweeping(&self) -> bool {
        self.needs_listing || !self.unswept.is_empty()
    }

    async fn list_folders(&mut self) -> Result<()> {
        let listings: Vec<_> = self.by_day().map(|(store, name)| store.list(name)).collect();
        let days = try_join_all(listings).await?.into_iter().flatten();
        let days = days.filter_map(|name| Some(name.rsplit_once('/')?.1.to_owned()));
        self.unswept.extend(days.filter(|name| name.starts_with("day=")));
        self.unswept.extend([INDEX, names::ERASURES].map(str::to_owned));
        self.needs_listing = false;
        Ok(())
    }

    /// The name of an object of the index or of a day, if there is one.
    pub(super) async fn any_object(&mut self) -> Result<Option<String>> {
        self.list_folders().await?;
        for folder in &self.unswept {
            let objects = self.objects_in(folder).await?;
            if let Some(name) = objects.into_iter().find_map(|(_, mut names)| names.pop()) {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// The objects in the folders of a day or of the index, by store.
    async fn objects_in(&self, folder: &str) -> Result<Vec<(&dyn Folder, Vec<String>)>> {
        let folders: Vec<(&dyn Folder, String)> = match folder {
            names::ORPHANS => [&self.tables, &self.histories]
                .map(|store| (store.as_ref(), folder.to_owned()))
                .into(),
            INDEX | names::ERASURES => vec![(self.tables.as_ref(), folder.to_owned())],
            day => self.by_day().map(|(store, name)| (store, format!("{name}/{day}"))).collect(),
        };
        let listings: Vec<_> = folders.iter().map(|(store, name)| store.list(name)).collect();
        let names = try_join_all(listings).await?;
        Ok(folders.into_iter().map(|(store, _)| store).zip(names).collect())
    }

    /// Sweeps some folders, newest first. Returns true if more are left.
    pub(super) async fn sweep_some(&mut self) -> Result<bool> {
        if self.needs_listing {
            self.list_folders().await?;
        }
        for _ in 0..DAYS_AT_ONCE {
            let Some(folder) = self.unswept.last().cloned() else { break };
            let named = match self.named_in(&folder).await {
                Ok(named) => named,
                Err(error) => {
                    self.set_aside(folder.clone(), error).await?;
                    self.unswept.remove(&folder);
                    continue;
                }
            };
            if let Some(mismatch) = self.delete_garbage(&folder, &named).await? {
                self.set_aside(histories_of(&folder), mismatch).await?;
            }
            self.unswept.remove(&folder);
        }
        Ok(!self.unswept.is_empty())
    }

    /// Deletes what the root does not name in a folder. If the histories do not match, they stay.
    async fn delete_garbage(
        &self,
        folder: &str,
        named: &BTreeSet<String>,
    ) -> Result<Option<WriteError>> {
        let objects = self.objects_in(folder).await?;
        let stored: Vec<String> = objects.iter().flat_map(|(_, names)| names).cloned().collect();
        let mismatch = Self::mismatch(named, &stored);
        for (store, mut names) in objects {
            names.retain(|n| policy::is_settled(n, self.root.number) && !named.contains(n));
            names.retain(|n| mismatch.is_none() || !n.starts_with(HISTORIES));
            for name in &names {
                if policy::is_orphan(name, &self.root) {
                    self.are_orphans_checked.store(false, Ordering::Relaxed);
                    keep_orphan(store, name).await?;
                }
            }
            if !names.is_empty() {
                store.delete(names).await?;
            }
        }
        Ok(mismatch)
    }

    /// Finds an object of histories that is missing in a day with one that no table names. That one may be an earlier
    /// or a later form of it, and the only copy of its histories.
    pub(super) fn mismatch(named: &BTreeSet<String>, stored: &[String]) -> Option<WriteError> {
        let is_histories = |name: &&String| name.starts_with(HISTORIES);
        let unnamed = stored.iter().filter(is_histories).find(|name| !named.contains(*name))?;
        let missing = named.iter().filter(is_histories).find(|name| !stored.contains(name))?;
        Some(WriteError::Mismatched { missing: missing.clone(), unnamed: unnamed.clone() })
    }

    /// Deletes the objects that were written for one root.
    pub(super) async fn delete_objects_of(&self, root: u64) -> Result<()> {
        for folder in &self.unswept {
            for (store, mut names) in self.objects_in(folder).await? {
                names.retain(|n| policy::is_settled(n, root) && !policy::is_settled(n, root - 1));
                if !names.is_empty() {
                    store.delete(names).await?;
                }
            }
        }
        Ok(())
    }

    /// The objects that the root names in a folder.
    async fn named_in(&mut self, folder: &str) -> Result<BTreeSet<String>> {
        if folder == INDEX {
            return Ok(self.root.index.iter().map(|file| names::index(file.number)).collect());
        }
        if folder == names::ERASURES {
            return Ok(self
                .root
                .erasures
                .iter()
                .map(|file| names::erasures(file.number))
                .collect());
        }
        let entry = self.root.days.iter().rev().find(|entry| folder_of(entry.day) == folder);
        let Some((day, number)) = entry.map(|entry| (entry.day, entry.number)) else {
            return Ok(BTreeSet::new());
        };
        let catalogue = self.catalogue(day).await?;
        if policy::files_to_merge(&catalogue, true, self.merged_bytes_max).is_some() {
            self.unmerged.insert(day);
        }
        let DayCatalogue { files, histories } = catalogue;
        let files = files.iter().map(|file| names::table_file(file.table, day, file.number));
        let histories = histories.iter().map(|object| names::histories(day, object.number));
        Ok(files.chain(histories).chain([names::day_catalogue(day, number)]).collect())
    }

    /// Deletes the objects of this writer's change after another writer overtook it. It commits nothing.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn withdraw(&mut self) -> Result<()> {
        self.read_root().await?;
        // The other writer sweeps the rest.
        let needs_listing = std::mem::take(&mut self.needs_listing);
        let swept = self.sweep_some().await;
        self.needs_listing = needs_listing;
        swept.map(drop)
    }

    pub(super) async fn check_removable(&mut self, claim: &WriterClaim) -> Result<()> {
        self.read_root().await?;
        self.check_owner(claim)?;
        let is_lost =
            claim.is_begun && (self.root.number == 0 || !self.has_histories_store().await?);
        if is_lost { Err(WriteError::Lost) } else { Ok(()) }
    }

    /// Deletes some objects of the archive. Returns true if more are left.
    ///
    /// The roots go last, and only once the claim no longer `is_begun`. So an empty folder is never taken for a removed
    /// archive.
    ///
    /// # Errors
    /// [`WriteError::Foreign`], [`WriteError::Lost`], or a failure.
    pub async fn remove_some(&mut self, claim: &WriterClaim) -> Result<bool> {
        self.check_removable(claim).await?;
        if !self.is_removing {
            self.list_folders().await?;
            self.unswept.insert(names::ORPHANS.to_owned());
            self.is_removing = true;
        }
        for _ in 0..DAYS_AT_ONCE {
            let Some(folder) = self.unswept.last().cloned() else { break };
            for (store, names) in self.objects_in(&folder).await? {
                for names in names.chunks(DELETED_AT_ONCE) {
                    store.delete(names.to_vec()).await?;
                }
            }
            self.unswept.remove(&folder);
        }
        if !self.unswept.is_empty() {
            return Ok(true);
        }
        if !claim.is_begun {
            self.histories.delete(vec![names::HISTORIES_MARKER.to_owned()]).await?;
            self.tables.delete(self.tables.list(names::ROOTS).await?).await?;
        }
        Ok(false)
    }
}
