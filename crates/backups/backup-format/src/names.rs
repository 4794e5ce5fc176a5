//! The names of a timeline's objects. Each begins with the number of the manifest for which it was written, so expiry
//! also finds those that no manifest names. Folders hold a thousand numbers each, which keeps listings short.

use everspan_base::ShardId;
use uuid::Uuid;

/// Folder of the manifests.
pub const MANIFESTS: &str = "manifests";
/// Folder of the segments.
pub const SEGMENTS: &str = "segments";
/// Folder of the meta group's rows.
pub const META: &str = "meta";
/// Folder of the snapshots.
pub const SNAPSHOTS: &str = "bases";
/// The object with the number of the oldest manifest that can be restored, in decimal digits. Expiry writes it before
/// it deletes. Earlier manifests stay only as long as their segments are needed.
pub const OLDEST: &str = "oldest";
/// The object that says how long restore points stay.
pub const RETENTION: &str = "retention";
/// Folder of the pins with which restores keep their restore points from expiry.
pub const PINS: &str = "pins";
/// Folder with an empty object for each manifest whose time is before that of the previous one.
pub const CLOCK_RESETS: &str = "clock-resets";
/// Numbers in one folder.
pub const GROUP: u64 = 1_000;

/// The folder below `kind` with the objects of a manifest.
#[must_use]
pub fn group(kind: &str, number: u64) -> String {
    format!("{kind}/{:012}", number / GROUP * GROUP)
}

/// The name of a manifest.
#[must_use]
pub fn manifest(number: u64) -> String {
    format!("{}/{number:012}", group(MANIFESTS, number))
}

/// The name of a manifest's object in [`CLOCK_RESETS`].
#[must_use]
pub fn clock_reset(number: u64) -> String {
    format!("{CLOCK_RESETS}/{number:012}")
}

/// The name of a new segment.
#[must_use]
pub fn segment(number: u64, id: Uuid) -> String {
    format!("{}/{number:012}-{}", group(SEGMENTS, number), id.simple())
}

/// The name of a new object with the meta group's rows.
#[must_use]
pub fn meta(number: u64, id: Uuid) -> String {
    format!("{}/{number:012}-{}", group(META, number), id.simple())
}

/// The folder of a new snapshot.
#[must_use]
pub fn snapshot(number: u64, shard: ShardId, id: Uuid) -> String {
    format!("{SNAPSHOTS}/{number:012}-{}-{}", shard.0, id.simple())
}

/// The name of a part of a snapshot, counted from 0.
#[must_use]
pub fn snapshot_part(snapshot: &str, part: u32) -> String {
    format!("{snapshot}/{part:08}")
}

/// The number with which the last part of a name begins.
#[must_use]
pub fn number(name: &str) -> Option<u64> {
    name.rsplit('/').next()?.split('-').next()?.parse().ok()
}
