//! The grace period: deleted runs, expired days and the archives of deleted namespaces stay for a while.
//!
//! The root also keeps the retention, so that a restore of the cluster cannot shorten it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use everspan_archive_format::{
    ColumnSet, Day, DeletedRuns, DeletionMark, Row, StoredSettings, Table, TableFile, names,
};
use everspan_shard::RunName;
use everspan_types::Time;

use super::{
    ArchiveSession, ErasedRuns, Result, WriterClaim,
    commit::{DayEdit, RootChange},
    erase::{RunEdit, name_of},
    offload, sweep,
};
use crate::{
    policy,
    rewrite::{self, FileRows},
};

/// Most runs whose grace period ends in one change.
const PURGED_AT_ONCE: usize = 16 << 10;

/// What the cluster wants of an archive. The default writes version 1, which has no grace period.
#[derive(Clone, Debug, Default)]
pub struct ArchivePolicy {
    /// The namespace's name.
    pub namespace: String,
    pub namespace_id: String,
    pub retention: Option<Duration>,
    pub grace_period: Duration,
    pub now: Time,
}

impl ArchiveSession {
    /// Sets the policy and the time of the next changes.
    pub fn set_policy(&mut self, policy: ArchivePolicy) {
        self.policy = policy;
    }

    /// False until [`Self::set_policy`] names the namespace, unless the store has its settings.
    fn has_settings(&self) -> bool {
        !self.policy.namespace_id.is_empty() || self.root.settings.is_some()
    }

    pub(super) fn now_micros(&self) -> i64 {
        policy::micros_of(self.policy.now)
    }

    pub(super) fn has_grace_period(&self) -> bool {
        self.root.settings.is_some() && !self.policy.grace_period.is_zero()
    }

    /// The grace period is over for what was deleted up to this time.
    pub(super) fn overdue_micros(&self) -> i64 {
        let grace = i64::try_from(self.policy.grace_period.as_micros()).unwrap_or(i64::MAX);
        if self.has_grace_period() { self.now_micros().saturating_sub(grace) } else { i64::MAX }
    }

    /// The store's settings, if their retention is longer than the policy's, and was set after a root.
    #[must_use]
    pub fn longer_retention_after(&self, root: u64) -> Option<&StoredSettings> {
        let own = self.policy.retention?;
        let newer = self.root.settings.as_ref().filter(|stored| stored.retention_root > root);
        newer.filter(|stored| stored.retention().is_none_or(|stored| stored > own))
    }

    /// The settings of the policy, unless the root has them.
    fn new_settings(&self) -> Option<StoredSettings> {
        let stored = self.root.settings.as_ref();
        let same = stored.filter(|stored| stored.retention() == self.policy.retention);
        let new = StoredSettings {
            namespace: self.policy.namespace.clone(),
            namespace_id: self.policy.namespace_id.clone(),
            retention_seconds: self.policy.retention.map(|retention| retention.as_secs()),
            retention_root: same.map_or(self.root.number + 1, |same| same.retention_root),
            delete_micros: None,
        };
        (self.has_settings() && stored != Some(&new)).then_some(new)
    }

    /// True if [`Self::store_settings`] has something to do. It sends no request.
    #[must_use]
    pub fn has_new_settings(&self) -> bool {
        self.new_settings().is_some()
    }

    /// Commits the policy's settings, if the root has others.
    ///
    /// # Errors
    /// See [`super::WriteError`].
    pub async fn store_settings(&mut self) -> Result<()> {
        let Some(settings) = self.new_settings() else { return Ok(()) };
        let mut change = self.begin();
        change.root.settings = Some(settings);
        self.commit(change).await
    }

    /// Records that the namespace is deleted. Returns true once [`Self::remove_some`] may begin.
    ///
    /// # Errors
    /// See [`super::WriteError`].
    pub async fn retire(&mut self, claim: &WriterClaim) -> Result<bool> {
        self.check_removable(claim).await?;
        // A cluster that went back in time does not know that another namespace has attached the archive.
        if self
            .root
            .settings
            .as_ref()
            .is_some_and(|stored| stored.namespace_id != self.policy.namespace_id)
        {
            return Err(super::WriteError::Foreign);
        }
        if !claim.is_begun || !self.has_settings() {
            return Ok(true);
        }
        let stored = self.root.settings.clone().or_else(|| self.new_settings()).unwrap_or_default();
        let deleted = stored.delete_micros.unwrap_or_else(|| self.now_micros());
        if stored.delete_micros.is_none() {
            let mut change = self.begin();
            change.root.settings = Some(StoredSettings { delete_micros: Some(deleted), ..stored });
            self.commit(change).await?;
        }
        let is_over = deleted <= self.overdue_micros();
        if is_over && !(self.root.days.is_empty() && self.root.erasures.is_empty()) {
            // A take-over finds all of the archive, or nothing.
            let mut change = self.begin();
            (change.root.days, change.root.index, change.root.erasures) = Default::default();
            self.commit(change).await?;
        }
        Ok(is_over)
    }

    /// Hides runs for the grace period. It erases those whose erasure is recorded, and all without a grace period.
    ///
    /// # Errors
    /// See [`super::WriteError`].
    pub async fn delete(&mut self, runs: &[RunName]) -> Result<ErasedRuns> {
        if runs.is_empty() || !self.has_grace_period() {
            return self.erase(runs).await;
        }
        self.read_erasures().await?;
        let (erased, hidden): (Vec<_>, Vec<_>) =
            runs.iter().cloned().partition(|run| self.is_erased(run.run_id));
        let mut all = self.erase(&erased).await?;
        let mark = DeletionMark { micros: self.now_micros(), root: self.root.number + 1 };
        let hidden = self.edit_runs(&hidden, RunEdit::Mark(Some(mark))).await?;
        all.done.extend(hidden.done);
        all.count += hidden.count;
        all.has_more |= hidden.has_more;
        Ok(all)
    }

    /// Shows as many of these deleted runs again as one bounded change can.
    ///
    /// # Errors
    /// See [`super::WriteError`].
    pub async fn undelete(&mut self, runs: &[RunName]) -> Result<ErasedRuns> {
        self.edit_runs(runs, RunEdit::Mark(None)).await
    }

    /// Undoes the deletions that were committed after a root. It passes over damaged days.
    ///
    /// # Errors
    /// See [`super::WriteError`].
    pub async fn undelete_after(&mut self, root: u64) -> Result<()> {
        for entry in self.root.days.clone() {
            if entry.deleted.last_root > root
                && let Err(error) = self.undelete_in_day(entry.day, root).await
            {
                self.set_aside(sweep::folder_of(entry.day), error).await?;
            }
        }
        Ok(())
    }

    async fn undelete_in_day(&mut self, day: Day, root: u64) -> Result<()> {
        let (catalogue, mut change) = (self.catalogue(day).await?, self.begin());
        let mut files = catalogue.files.clone();
        files.retain(|file| file.deleted.last_root > root);
        let mut edit = self.edit(&mut change, day, catalogue);
        for file in files {
            let mark = move |row: &Row| DeletionMark::of(row).filter(|mark| mark.root <= root);
            self.mark_in_file(&mut change, &mut edit, file, mark).await?;
        }
        self.put_day(&mut change, edit).await?;
        self.commit(change).await
    }

    /// Rewrites a file of `workflows` with a new mark for each row. Returns how many marks changed.
    pub(super) async fn mark_in_file(
        &mut self,
        change: &mut RootChange,
        edit: &mut DayEdit,
        file: TableFile,
        mark: impl Fn(&Row) -> Option<DeletionMark> + Send + 'static,
    ) -> Result<usize> {
        let whole = self.tables.get(&names::table_file(file.table, edit.day, file.number)).await?;
        let number = self.next_number();
        let (new, count) = offload(move || {
            let mut count = 0;
            let keep = |row: &mut Row| {
                let new = mark(row);
                count += usize::from(new != DeletionMark::of(row));
                DeletionMark::set(row, new);
                true
            };
            let new = rewrite::merge(file.table, vec![FileRows::new(&file, whole)?], number, keep)?;
            Ok((new, count))
        })
        .await?;
        if let Some(new) = new.filter(|_| count > 0) {
            self.put_table(edit, new).await?;
            edit.drop_table(change, &file);
        }
        Ok(count)
    }

    fn has_overdue(&self, deleted: &DeletedRuns) -> bool {
        !deleted.is_empty() && deleted.times.first <= self.overdue_micros()
    }

    /// A day with deleted runs whose grace period is over.
    pub(super) fn day_to_purge(&self) -> Option<Day> {
        let days = self.root.days.iter().filter(|entry| self.has_overdue(&entry.deleted));
        days.map(|entry| entry.day).find(|day| !self.damage.unpurged.contains(day))
    }

    /// Erases some runs whose grace period is over.
    pub(super) async fn purge_some(&mut self) -> Result<()> {
        let Some(day) = self.day_to_purge() else { return Ok(()) };
        let overdue = match self.overdue_in(day).await {
            Ok(overdue) => overdue,
            Err(error) => {
                self.set_aside(sweep::folder_of(day), error).await.map(|()| Vec::new())?
            }
        };
        let (runs, closes): (Vec<_>, BTreeSet<_>) = overdue.into_iter().unzip();
        let purged = self.edit_runs(&runs, RunEdit::EraseAt(Arc::new(closes))).await?;
        if purged.count == 0 && !purged.has_more {
            self.damage.unpurged.insert(day);
        }
        Ok(())
    }

    /// Some runs of a day whose grace period is over, with their close times.
    async fn overdue_in(&self, day: Day) -> Result<Vec<(RunName, i64)>> {
        let (table, until) = (Table::Workflows, self.overdue_micros());
        let overdue = move |row: &Row| {
            DeletionMark::of(row).filter(|mark| mark.micros <= until)?;
            Some((name_of(table, row)?, table.key(row)?.close_micros))
        };
        let mut found = Vec::new();
        for file in self.catalogue(day).await?.files {
            if found.len() < PURGED_AT_ONCE && self.has_overdue(&file.deleted) {
                let columns = ColumnSet::NAME.union(ColumnSet::DELETION);
                found.extend(self.pick_rows(day, file, columns, overdue).await?);
                found.retain(|(run, _)| !self.damage.stuck.contains(run));
            }
        }
        found.truncate(PURGED_AT_ONCE);
        Ok(found)
    }
}
