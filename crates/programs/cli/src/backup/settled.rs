//! Finds a restore point at which no split or merge was moving workflows. Only the rows tell that, so each attempt
//! reads them all.

use std::sync::Arc;

use everspan_backup::{
    TransitScan,
    restore_points::{RestorePointError, Timeline},
};
use everspan_backup_format::Manifest;
use futures::TryStreamExt;

/// Such a restore point near `number`, and earlier if possible. The distance doubles with each try.
pub(super) async fn restore_point_near(
    timeline: &Timeline,
    number: u64,
) -> Result<Option<Manifest>, RestorePointError> {
    let oldest = timeline.oldest_restore_point().await?.manifest.number;
    let newest = timeline.newest_restore_point().await?.manifest.number;
    let distances = || (0..u64::BITS).map(|power| 1_u64 << power);
    let earlier = distances().map(|d| number.saturating_sub(d)).take_while(|n| *n > oldest);
    let later = distances().map(|d| number.saturating_add(d)).take_while(|n| *n < newest);
    for near in earlier.chain([oldest]).chain(later).chain([newest]).filter(|n| *n != number) {
        match settled_restore_point(timeline, near).await {
            Ok(None)
            | Err(RestorePointError::Fault(_) | RestorePointError::NoRestorePoint { .. }) => {}
            found => return found,
        }
    }
    Ok(None)
}

async fn settled_restore_point(
    timeline: &Timeline,
    number: u64,
) -> Result<Option<Manifest>, RestorePointError> {
    let restore_point = timeline.restore_point_up_to(number).await?.manifest;
    timeline.meta_rows(&restore_point).await?;
    let plan = Arc::new(timeline.plan(restore_point.clone(), None).await?);
    let (mut parts, mut scan) = (std::pin::pin!(timeline.rows(plan)), TransitScan::default());
    while let Some(part) = parts.try_next().await? {
        if scan.record(part.shard.0, &part.batch.encode()).is_err() {
            return Ok(None);
        }
    }
    Ok(scan.finish().is_ok_and(|transit| !transit.has_moving_runs).then_some(restore_point))
}
