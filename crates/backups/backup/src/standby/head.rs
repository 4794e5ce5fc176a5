//! Reads the end of a timeline, and finds the takeover that ended an epoch.

use std::time::Duration;

use everspan_backup_format::{Manifest, ManifestKind};
use tokio::time::Instant;

use super::decide::Succession;
use crate::{
    restore_points::{RestorePointError, Timeline},
    store_head::{StoreHead, list_head},
};

/// Interval at which a `HeadReader` lists the manifests, instead of only probing for the next number. A missing next
/// manifest marks the end of the backup only if it cannot have expired or been deleted.
const LISTING_INTERVAL: Duration = Duration::from_secs(60);
/// A `HeadReader` lists the manifests again, instead of probing for the next number, if its last refresh was longer ago
/// than this.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Maximum number of new manifests that are read one by one to find the newest. Beyond that, a listing is cheaper.
const READS_MAX: usize = 4;

/// The newest restore point up to the backup's newest readable manifest, which `head` holds. `None` if there is none.
pub(super) async fn newest_restore_point(
    timeline: &Timeline,
    head: &StoreHead,
) -> Result<Option<Manifest>, RestorePointError> {
    if head.newest.is_restore_point() {
        return Ok(Some(head.newest.clone()));
    }
    match timeline.restore_point_up_to(head.newest.number).await {
        Err(RestorePointError::NoRestorePoint { .. }) => Ok(None),
        found => Ok(Some(found?.manifest)),
    }
}

/// Reads a manifest. Returns `None` if it is missing or damaged.
pub(super) async fn readable_manifest(
    timeline: &Timeline,
    number: u64,
) -> Result<Option<Manifest>, RestorePointError> {
    match timeline.manifest(number).await {
        Err(RestorePointError::Fault(_)) => Ok(None),
        read => read.map(Some),
    }
}

/// Finds the takeover that ended `epoch`. The newest manifest must be of a later epoch.
pub(super) async fn succession(
    timeline: &Timeline,
    head: &StoreHead,
    epoch: u64,
) -> Result<Succession, RestorePointError> {
    let (mut first, mut low) = (head.newest.clone(), 1);
    while low < first.number {
        let middle = low.midpoint(first.number);
        match readable_manifest(timeline, middle).await? {
            Some(later) if later.epoch > epoch => first = later,
            _ => low = middle + 1,
        }
    }
    if first.kind != ManifestKind::TakeOver {
        return Ok(Succession::default());
    }
    // If it builds on a later epoch, then the take-over in question has expired.
    match readable_manifest(timeline, first.previous).await? {
        Some(previous) if previous.epoch <= epoch => {
            Ok(Succession { take_over: Some(first), previous: Some(previous) })
        }
        _ => Ok(Succession::default()),
    }
}

/// Tracks the newest manifest in the backup storage. A refresh costs one request while there is no new manifest.
#[derive(Debug, Default)]
pub(super) struct HeadReader {
    pub(super) head: Option<StoreHead>,
    /// The newest restore point.
    pub(super) restore_point: Option<Manifest>,
    /// Two deadlines: until when a missing next manifest proves that the known one is the newest, and when the next
    /// full listing is due. `None` forces a listing.
    trusted: Option<(Instant, Instant)>,
}

impl HeadReader {
    /// Makes the next refresh list the manifests, instead of only probing for the next manifest number.
    pub(super) fn distrust(&mut self) {
        self.trusted = None;
    }

    /// Finds the backup's current newest manifest and restore point. An error clears the reader's state.
    pub(super) async fn refresh(&mut self, timeline: &Timeline) -> Result<(), RestorePointError> {
        let now = Instant::now();
        let Self { mut head, mut restore_point, trusted } = std::mem::take(self);
        if let Some((_, listing_at)) = trusted.filter(|(until, due)| now < *until.min(due))
            && let Some(known) = &mut head
        {
            for _ in 0..READS_MAX {
                match timeline.try_manifest(known.number + 1).await {
                    Ok(Some(newest)) => {
                        restore_point =
                            newest.is_restore_point().then(|| newest.clone()).or(restore_point);
                        *known = StoreHead { number: newest.number, newest, fault: String::new() };
                    }
                    Ok(None) => {
                        *self = Self {
                            head,
                            restore_point,
                            trusted: Some((now + PAUSE_MAX, listing_at)),
                        };
                        return Ok(());
                    }
                    Err(RestorePointError::Fault(_)) => break,
                    Err(error) => return Err(error),
                }
            }
        }
        let Some(head) = list_head(timeline).await? else { return Ok(()) };
        let restore_point = newest_restore_point(timeline, &head).await?;
        let trusted = Some((now + PAUSE_MAX, now + LISTING_INTERVAL));
        *self = Self { head: Some(head), restore_point, trusted };
        Ok(())
    }
}
