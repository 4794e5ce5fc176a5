//! Finds manifests and restore points. The number of requests grows with the logarithm of the number of manifests.

use everspan_backup_format::{Manifest, names};
use everspan_types::Time;

use super::{
    error::{Fault, RestorePointError},
    timeline::Timeline,
};

/// Maximum number of unreadable manifests that a search skips.
const FAULTS_MAX: usize = 2_000;

/// A manifest that a search found, and the unreadable ones that it skipped.
#[derive(Clone, Debug)]
pub struct FoundManifest {
    pub manifest: Manifest,
    /// The missing or damaged manifests that the search skipped. Any of them might have been a better result than
    /// `manifest`.
    pub unreadable: Vec<Fault>,
}

fn search_result(
    manifest: Option<Manifest>,
    unreadable: Vec<Fault>,
) -> Result<FoundManifest, RestorePointError> {
    match manifest {
        Some(manifest) => Ok(FoundManifest { manifest, unreadable }),
        None => Err(RestorePointError::NoRestorePoint { unreadable }),
    }
}

impl Timeline {
    /// The highest manifest number in the storage, or `None` if there are no manifests.
    ///
    /// # Errors
    /// [`RestorePointError::Store`].
    pub async fn newest_number(&self) -> Result<Option<u64>, RestorePointError> {
        self.listed_up_to(u64::MAX).await
    }

    /// The highest existing manifest number that is at most `number`.
    async fn listed_up_to(&self, number: u64) -> Result<Option<u64>, RestorePointError> {
        let groups = self.numbers(names::MANIFESTS).await?;
        for group in groups.into_iter().rev().filter(|group| *group <= number) {
            let numbers = self.numbers(&names::group(names::MANIFESTS, group)).await?;
            if let Some(found) = numbers.into_iter().rfind(|found| *found <= number) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The lowest existing manifest number that is at least `number`.
    async fn listed_from(&self, number: u64) -> Result<Option<u64>, RestorePointError> {
        let groups = self.numbers(names::MANIFESTS).await?;
        for group in groups.into_iter().filter(|group| group + names::GROUP > number) {
            let numbers = self.numbers(&names::group(names::MANIFESTS, group)).await?;
            if let Some(found) = numbers.into_iter().find(|found| *found >= number) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The lowest and the highest number of the unexpired manifests.
    pub(super) async fn kept_range(&self) -> Result<(u64, u64), RestorePointError> {
        let newest = self.newest_number().await?.ok_or(RestorePointError::Empty)?;
        let oldest = match self.kept_from().await? {
            0 => self.listed_from(1).await?.unwrap_or(newest),
            kept => kept,
        };
        Ok((oldest.min(newest), newest))
    }

    /// The readable manifest with the highest number in `low..=high`.
    pub(super) async fn last_readable(
        &self,
        low: u64,
        mut high: u64,
        faults: &mut Vec<Fault>,
    ) -> Result<Option<Manifest>, RestorePointError> {
        let low = low.max(1);
        while high >= low {
            let mut fault = match self.manifest(high).await {
                Err(RestorePointError::Fault(fault)) if faults.len() < FAULTS_MAX => fault,
                other => return other.map(Some),
            };
            if fault.damage.is_none() {
                let below = self.listed_up_to(high - 1).await?.unwrap_or(0).max(low - 1);
                fault.more = high - below - 1;
            }
            high -= fault.more + 1;
            faults.push(fault);
        }
        Ok(None)
    }

    /// The readable manifest with the lowest number in `low..=high`.
    pub(crate) async fn first_readable(
        &self,
        mut low: u64,
        high: u64,
        faults: &mut Vec<Fault>,
    ) -> Result<Option<Manifest>, RestorePointError> {
        while low <= high {
            let mut fault = match self.manifest(low).await {
                Err(RestorePointError::Fault(fault)) if faults.len() < FAULTS_MAX => fault,
                other => return other.map(Some),
            };
            if fault.damage.is_none() {
                let above = self.listed_from(low + 1).await?.unwrap_or(u64::MAX).min(high + 1);
                fault =
                    Fault { more: above - low - 1, ..Fault::missing(names::manifest(above - 1)) };
            }
            low += fault.more + 1;
            faults.push(fault);
        }
        Ok(None)
    }

    /// Finds the last readable manifest in `low..=high` for which `holds` is true. `holds` must be true up to some
    /// number, and false after it. The search starts at `high`, so a recent result needs only a few recent objects.
    pub(crate) async fn last_where(
        &self,
        mut low: u64,
        mut high: u64,
        holds: impl Fn(&Manifest) -> bool,
    ) -> Result<(Option<Manifest>, Vec<Fault>), RestorePointError> {
        let (mut best, mut faults, mut stride) = (None, Vec::new(), 0);
        while low <= high {
            let probe = high - stride.min((high - low) / 2);
            stride = stride.saturating_mul(4).saturating_add(1);
            match self.last_readable(low, probe, &mut faults).await? {
                Some(manifest) if !holds(&manifest) => high = manifest.number - 1,
                manifest => (best, low) = (manifest.or(best), probe + 1),
            }
        }
        let number = best.as_ref().map_or(0, |best| best.number);
        faults.retain(|fault| (number..=high).contains(&fault.number()));
        Ok((best, faults))
    }

    /// The newest readable manifest, which need not be a restore point.
    ///
    /// # Errors
    /// [`RestorePointError::Empty`], [`RestorePointError::NoRestorePoint`] if none is readable,
    /// [`RestorePointError::Store`].
    pub async fn newest_manifest(&self) -> Result<FoundManifest, RestorePointError> {
        let newest = self.newest_number().await?.ok_or(RestorePointError::Empty)?;
        let mut faults = Vec::new();
        search_result(self.last_readable(1, newest, &mut faults).await?, faults)
    }

    /// The newest restore point.
    ///
    /// # Errors
    /// [`RestorePointError::Empty`], [`RestorePointError::NoRestorePoint`], [`RestorePointError::Store`].
    pub async fn newest_restore_point(&self) -> Result<FoundManifest, RestorePointError> {
        self.restore_point_up_to(u64::MAX).await
    }

    /// The newest restore point whose number is at most `number`.
    ///
    /// # Errors
    /// [`RestorePointError::Empty`], [`RestorePointError::NoRestorePoint`], [`RestorePointError::Store`].
    pub async fn restore_point_up_to(
        &self,
        number: u64,
    ) -> Result<FoundManifest, RestorePointError> {
        let (oldest, newest) = self.kept_range().await?;
        let mut faults = Vec::new();
        let last = self.last_readable(oldest, number.min(newest), &mut faults).await?;
        self.back_to_restore_point(oldest, last, faults).await
    }

    /// The newest restore point that was taken at or before `time`.
    ///
    /// # Errors
    /// [`RestorePointError::Empty`], [`RestorePointError::NoRestorePoint`], [`RestorePointError::Store`].
    pub async fn restore_point_at(&self, time: Time) -> Result<FoundManifest, RestorePointError> {
        let (oldest, newest) = self.kept_range().await?;
        let mut resets = self.numbers(names::CLOCK_RESETS).await?;
        resets.retain(|number| (oldest + 1..=newest).contains(number));
        // Times are in order only between two resets of the clock.
        let (mut low, mut last, mut faults) = (oldest, None, Vec::new());
        for end in resets.into_iter().chain([newest + 1]) {
            let (found, unreadable) = self.last_where(low, end - 1, |m| m.taken_at <= time).await?;
            last = last.into_iter().chain(found).max_by_key(|m| m.taken_at);
            faults.extend(unreadable);
            low = end;
        }
        self.back_to_restore_point(oldest, last, faults).await
    }

    async fn back_to_restore_point(
        &self,
        oldest: u64,
        mut last: Option<Manifest>,
        mut faults: Vec<Fault>,
    ) -> Result<FoundManifest, RestorePointError> {
        while let Some(manifest) = &last
            && let Some(at) = manifest.shards.iter().position(|shard| shard.snapshot.is_none())
        {
            // The shard has had no snapshot since its gap, unless the store lost a later one.
            let low = manifest.shards[at].continuous_since.clamp(1, manifest.number).max(oldest);
            let has_snapshot =
                |m: &Manifest| m.shards.get(at).is_none_or(|shard| shard.snapshot.is_some());
            let (with_snapshot, passed) =
                self.last_where(low, manifest.number - 1, has_snapshot).await?;
            faults.extend(passed);
            last = match with_snapshot {
                None => self.last_readable(oldest, low - 1, &mut faults).await?,
                found => found,
            };
        }
        search_result(last, faults)
    }

    /// The oldest unexpired restore point.
    ///
    /// # Errors
    /// [`RestorePointError::Empty`], [`RestorePointError::NoRestorePoint`], [`RestorePointError::Store`].
    pub async fn oldest_restore_point(&self) -> Result<FoundManifest, RestorePointError> {
        let (mut low, newest) = self.kept_range().await?;
        let mut faults = Vec::new();
        while let Some(first) = self.first_readable(low, newest, &mut faults).await? {
            if first.is_restore_point() {
                return search_result(Some(first), faults);
            }
            let is_same_gap = |later: &Manifest| shares_a_gap(&first, later);
            let (last, _) = self.last_where(first.number + 1, newest, is_same_gap).await?;
            low = last.map_or(first.number, |last| last.number) + 1;
        }
        search_result(None, faults)
    }
}

/// True if some shard lacks a snapshot in both manifests and in all between them, so that none of them is a restore
/// point.
pub(super) fn shares_a_gap(first: &Manifest, later: &Manifest) -> bool {
    first.shards.iter().zip(&later.shards).any(|(was, is)| {
        was.snapshot.is_none() && is.snapshot.is_none() && is.continuous_since <= first.number
    })
}
