//! Background maintenance of the backup storage: expiry, and integrity checks of the newest restore point's objects.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use everspan_backup_format::{Expiry, Manifest, names};
use everspan_objects::{ObjectStore, StoreError};
use everspan_types::Time;
use tokio::{sync::mpsc, time::Instant};
use tracing::warn;

use super::{
    context::Context,
    metrics::{self, FailedWork},
    retention,
};
use crate::restore_points::{RestorePointError, RestorePointPin, Timeline};

/// Interval between two integrity checks of the backup's objects, as a multiple of `backup.interval_ms`.
const CHECK_ROUNDS: u32 = 12;
/// Minimum and maximum interval between two integrity checks of the backup's objects.
const CHECK_INTERVALS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// Maximum interval between two deletions of expired objects.
const EXPIRY_INTERVAL_MAX: Duration = Duration::from_secs(10 * 60);
/// Number of snapshots for which one integrity check of the backup verifies that all their parts exist.
const CHECKED_SNAPSHOTS: usize = 4;
/// Number of manifests for which one integrity check verifies that their log segments exist. It exceeds the number of
/// manifests written between two checks.
const CHECKED_MANIFESTS: usize = 32;

/// Minimum number of integrity checks between the starts of two full reads of all snapshots: a day by default. Reads
/// across regions cost money.
const READ_BACK_CHECKS: u32 = 1_440;

/// A missing or damaged object that the newest restore point needs.
#[derive(Debug)]
pub(super) enum Loss {
    /// A part of the shard snapshot with this name is missing or damaged.
    ShardSnapshot(String),
    /// The object with this name, which holds the cluster's metadata, is missing or damaged.
    Meta(String),
    /// Manifest `number`, or one of its log segments, is missing or damaged.
    Changes { number: u64, object: String },
    /// A standby has reported damage in some object of the manifest with this number, or of an earlier one.
    UpTo(u64),
}

/// The task that expires and verifies backup objects. It runs while this cluster writes the backup.
pub(super) struct Upkeep {
    context: Arc<Context>,
    store: ObjectStore,
    timeline: Timeline,
    losses: mpsc::Sender<Loss>,
    /// Index of the next snapshot to check. `next_manifest` is the number of the next manifest to check.
    next_snapshot: usize,
    next_manifest: u64,
    /// Number of the oldest restore point that was kept when expired objects were last deleted.
    expired_before: u64,
    /// The IDs of the encryption keys when the oldest snapshot was last verified.
    checked_keys: Vec<String>,
    /// The snapshot parts still to be verified by reading them, as snapshot name and part number. `read_back_pause`
    /// counts down the integrity checks until this list is refilled.
    unread: Vec<(String, u32)>,
    read_back_pause: u32,
}

impl Upkeep {
    pub(super) fn new(
        context: Arc<Context>,
        store: ObjectStore,
        losses: mpsc::Sender<Loss>,
    ) -> Self {
        let timeline = Timeline::new(store.clone());
        Self {
            context,
            store,
            timeline,
            losses,
            next_snapshot: 0,
            next_manifest: 0,
            expired_before: 0,
            checked_keys: Vec::new(),
            unread: Vec::new(),
            read_back_pause: 0,
        }
    }

    pub(super) async fn run(mut self) {
        let options = &self.context.options;
        let pause = (options.interval * CHECK_ROUNDS).clamp(CHECK_INTERVALS.0, CHECK_INTERVALS.1);
        let expiry_interval = (options.keep / 10).min(EXPIRY_INTERVAL_MAX);
        let mut expire_at = Instant::now();
        loop {
            let view = self.context.view.lock().clone();
            // Only a round confirms that the timeline is still this cluster's.
            if let Some(last) =
                view.last.filter(|_| view.is_continued && view.round_error.is_none())
            {
                let mut result = self.check(&last).await;
                if result.is_ok()
                    && (Instant::now() >= expire_at || view.oldest_restore_point.is_none())
                {
                    result = self.expire(&last).await;
                    expire_at =
                        Instant::now() + result.as_ref().map_or(pause, |()| expiry_interval);
                }
                if let Err(error) = &result {
                    metrics::count_failure(FailedWork::Upkeep);
                    if view.upkeep_error.is_none() {
                        warn!(%error, "backup cleanup or verification failed; trying again");
                    }
                }
                self.context.view.lock().upkeep_error = result.err().map(|e| e.to_string());
            }
            // The status should not lack the oldest restore point for long after the first one.
            let until = Instant::now() + pause;
            while Instant::now() < until {
                tokio::time::sleep(self.context.options.interval.min(pause)).await;
                let now = self.context.view.lock();
                if (view.newest_restore_point.is_none() && now.newest_restore_point.is_some())
                    || now.is_continued != view.is_continued
                {
                    break;
                }
            }
        }
    }

    async fn report(&self, loss: Loss) {
        // The coordinator ends this task before it stops to listen.
        let _ = self.losses.send(loss).await;
    }

    async fn check(&mut self, last: &Manifest) -> Result<(), RestorePointError> {
        if self.context.view.lock().can_fence.is_none() {
            let can_fence = self.store.honours_conditions().await?;
            self.context.view.lock().can_fence = Some(can_fence);
        }
        match self.timeline.meta_rows(last).await {
            Err(RestorePointError::Fault(_) | RestorePointError::Store(StoreError::Invalid(_))) => {
                self.report(Loss::Meta(last.meta.clone())).await;
            }
            other => drop(other?),
        }
        self.check_keys(last).await?;
        self.check_snapshots(last).await?;
        self.read_back(last).await?;
        self.check_changes(last).await
    }

    /// Reads an object. Returns false if it is missing, damaged, or encrypted with a key that is gone.
    async fn is_readable(&self, name: &str) -> Result<bool, RestorePointError> {
        match self.store.get(name).await {
            Err(error @ StoreError::Unavailable(_)) => Err(error.into()),
            read => Ok(read.is_ok()),
        }
    }

    /// Verifies one snapshot part by reading it. Successive calls cover all parts.
    async fn read_back(&mut self, last: &Manifest) -> Result<(), RestorePointError> {
        let snapshots: Vec<_> = last.shards.iter().filter_map(|at| at.snapshot.as_ref()).collect();
        self.read_back_pause = self.read_back_pause.saturating_sub(1);
        if self.unread.is_empty() && self.read_back_pause == 0 && last.is_restore_point() {
            for snapshot in &snapshots {
                self.unread.extend((0..snapshot.parts).map(|part| (snapshot.name.clone(), part)));
            }
            // In any order, so that frequent changes of the coordinator skip no part for good.
            self.unread.sort_by_cached_key(|_| uuid::Uuid::new_v4());
            self.read_back_pause = READ_BACK_CHECKS;
        }
        let current: BTreeSet<&String> = snapshots.iter().map(|snapshot| &snapshot.name).collect();
        self.unread.retain(|(snapshot, _)| current.contains(snapshot));
        if let Some((snapshot, part)) = self.unread.last()
            && !self.is_readable(&names::snapshot_part(snapshot, *part)).await?
        {
            self.report(Loss::ShardSnapshot(snapshot.clone())).await;
        }
        self.unread.pop();
        Ok(())
    }

    /// Reports the snapshots whose encryption key was removed from the key file. Keys are removed oldest first, so it
    /// stops at the first readable snapshot. It reads nothing while the keys are unchanged.
    async fn check_keys(&mut self, last: &Manifest) -> Result<(), RestorePointError> {
        let keys = self.store.key_ids().await?;
        if keys == self.checked_keys {
            return Ok(());
        }
        let snapshots = last.shards.iter().filter_map(|at| at.snapshot.as_ref());
        let mut snapshots: Vec<_> = snapshots.filter(|snapshot| snapshot.parts > 0).collect();
        snapshots.sort_by_key(|snapshot| snapshot.began_at);
        for snapshot in snapshots {
            if self.is_readable(&names::snapshot_part(&snapshot.name, 0)).await? {
                break;
            }
            self.report(Loss::ShardSnapshot(snapshot.name.clone())).await;
        }
        self.checked_keys = keys;
        Ok(())
    }

    async fn check_snapshots(&mut self, last: &Manifest) -> Result<(), RestorePointError> {
        let snapshots = last.shards.iter().filter_map(|at| at.snapshot.as_ref());
        let snapshots: Vec<_> = snapshots.filter(|snapshot| snapshot.parts > 0).collect();
        let folders = self.list(names::SNAPSHOTS).await?;
        let first = if self.next_snapshot < snapshots.len() { self.next_snapshot } else { 0 };
        self.next_snapshot = first + CHECKED_SNAPSHOTS;
        let mut has_losses = false;
        for (at, snapshot) in snapshots.iter().enumerate().cycle().skip(first).take(snapshots.len())
        {
            let mut is_whole = folders.contains(&snapshot.name);
            if is_whole && (has_losses || (first..self.next_snapshot).contains(&at)) {
                let parts = self.list(&snapshot.name).await?;
                is_whole = (0..snapshot.parts)
                    .all(|n| parts.contains(&names::snapshot_part(&snapshot.name, n)));
            }
            if !is_whole {
                has_losses = true;
                self.report(Loss::ShardSnapshot(snapshot.name.clone())).await;
            }
        }
        Ok(())
    }

    /// Checks that a range of manifests and their segments exist, going backwards. The next check resumes where this
    /// one ends.
    async fn check_changes(&mut self, last: &Manifest) -> Result<(), RestorePointError> {
        let first = last.first_needed();
        if self.next_manifest < first.max(1) {
            self.next_manifest = last.number;
        }
        let (mut folder, mut segments) = (String::new(), BTreeSet::new());
        let mut passed = Vec::new();
        for _ in 0..CHECKED_MANIFESTS {
            let number = self.next_manifest;
            if number < first.max(1) {
                break;
            }
            let (lost, previous) = match self.timeline.manifest(number).await {
                Err(RestorePointError::Fault(fault)) => (Some(fault.object), 0),
                Err(RestorePointError::Store(StoreError::Invalid(_))) => {
                    (Some(names::manifest(number)), 0)
                }
                Err(error) => return Err(error),
                Ok(_) if number == first => (None, 0),
                Ok(manifest) => {
                    let group = names::group(names::SEGMENTS, number);
                    if group != folder && !manifest.segments.is_empty() {
                        (segments, folder) = (self.list(&group).await?, group);
                    }
                    passed.extend(manifest.segments.iter().map(|name| (number, name.clone())));
                    let lost = manifest.segments.into_iter().find(|name| !segments.contains(name));
                    (lost, manifest.previous)
                }
            };
            self.next_manifest = previous;
            if let Some(object) = lost {
                self.report(Loss::Changes { number, object }).await;
                self.next_manifest = 0;
                return Ok(());
            }
        }
        // A sample is enough, since new snapshots replace all segments within a day.
        if let Some((number, object)) = passed.into_iter().min_by_key(|_| uuid::Uuid::new_v4())
            && !self.is_readable(&object).await?
        {
            self.report(Loss::Changes { number, object }).await;
        }
        Ok(())
    }

    async fn list(&self, folder: &str) -> Result<BTreeSet<String>, RestorePointError> {
        Ok(self.store.list(folder).await?.into_iter().collect())
    }

    async fn expire(&mut self, last: &Manifest) -> Result<(), RestorePointError> {
        let keep =
            retention::settle(&self.store, last.writer.cluster_id, self.context.options.keep)
                .await?;
        self.context.view.lock().keep = Some(keep);
        let now = everspan_clock::now();
        let keep =
            if everspan_clock::expiry::is_allowed(now) { keep } else { now.since(Time::ZERO) };
        let mut found = self.timeline.restore_point_at(now - keep).await;
        // A clock that was behind makes a later restore point look older than the first.
        if found.is_ok() {
            let first = self.timeline.oldest_restore_point().await?;
            if first.manifest.taken_at > now - keep && first.manifest.taken_at <= now {
                found = Ok(first);
            }
        }
        if let Ok(due) = &found
            && let Some(pinned) =
                RestorePointPin::oldest(&self.store).await?.filter(|n| *n < due.manifest.number)
        {
            found = self.timeline.restore_point_up_to(pinned).await;
        }
        let oldest = match found {
            Ok(found) => {
                self.delete_before(&found.manifest, last).await?;
                Ok(found)
            }
            Err(RestorePointError::NoRestorePoint { .. }) => {
                self.timeline.oldest_restore_point().await
            }
            Err(error) => Err(error),
        };
        self.context.view.lock().oldest_restore_point = match oldest {
            Err(RestorePointError::NoRestorePoint { .. }) => None,
            other => Some(other?.manifest.taken_at),
        };
        Ok(())
    }

    async fn delete_before(
        &mut self,
        oldest: &Manifest,
        last: &Manifest,
    ) -> Result<(), RestorePointError> {
        let is_ours = oldest.timeline == last.timeline && oldest.epoch <= last.epoch;
        if !is_ours || oldest.number <= self.expired_before {
            return Ok(());
        }
        let take_overs = self.take_overs(oldest, last).await?;
        let Some(expiry) = Expiry::new(oldest, &take_overs) else { return Ok(()) };
        self.store.put(names::OLDEST, oldest.number.to_string().into()).await?;
        for kind in [names::MANIFESTS, names::SEGMENTS, names::META] {
            for group in self.store.list(kind).await? {
                if names::number(&group).is_some_and(|number| number < expiry.floor()) {
                    let mut objects = self.store.list(&group).await?;
                    objects.retain(|name| expiry.is_expired(name));
                    self.delete(objects).await?;
                }
            }
        }
        for snapshot in self.store.list(names::SNAPSHOTS).await? {
            if expiry.is_expired(&snapshot) {
                self.delete(self.store.list(&snapshot).await?).await?;
            }
        }
        self.expired_before = oldest.number;
        Ok(())
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), RestorePointError> {
        if !names.is_empty() {
            self.store.delete(names).await?;
        }
        Ok(())
    }

    /// Returns the first readable manifest of each epoch after that of `oldest`. Each epoch begins with a takeover of
    /// the backup storage.
    async fn take_overs(
        &self,
        oldest: &Manifest,
        last: &Manifest,
    ) -> Result<Vec<Manifest>, RestorePointError> {
        let (mut found, mut epoch, mut number) = (Vec::new(), oldest.epoch, oldest.number);
        while epoch < last.epoch {
            let is_earlier = |manifest: &Manifest| manifest.epoch <= epoch;
            let (end, _) = self.timeline.last_where(number, last.number, is_earlier).await?;
            let after = end.map_or(number, |end| end.number) + 1;
            let first = self.timeline.first_readable(after, last.number, &mut Vec::new()).await?;
            let first = first.unwrap_or_else(|| last.clone());
            (epoch, number) = (first.epoch, first.number);
            found.push(first);
        }
        Ok(found)
    }
}
