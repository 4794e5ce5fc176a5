//! The format of continuous backups, and the decisions on it.
//!
//! ```text
//!  manifests   … ── 41 ── 42 ── 43 ── 44 ── 45      one for each cut, written last
//!  segments              ▪▪▪   ▪▪▪   ▪▪    ▪▪▪      the changes since the manifest before
//!  snapshots       shard 1 ▭▭▭▭▭▭                   a shard's rows, copied while they change
//! ```
//!
//! A *timeline* is all objects below one URL. A shard's rows at a manifest are its snapshot, followed by its part of
//! each later segment. A manifest at which all shards have a snapshot is a *restore point*: a cluster can be restored
//! to it.
//!
//! What lives here: manifests, segments, the names of objects, and which objects a restore point needs. What may not:
//! I/O, clocks, and what rows mean.

mod expiry;
mod manifest;
pub mod names;
mod plan;
mod progress;
mod segment;

pub use expiry::Expiry;
pub use manifest::{
    Manifest, ManifestKind, NUMBER_MASK, ShardPosition, ShardSnapshot, Writer, is_in_future,
};
pub use plan::{PlanError, PlanStep, Planner, RangeCheck, RestorePlan};
pub use progress::{
    CopiedSnapshot, CutSummary, LogPosition, Progress, ShippedRange, SnapshotOrder,
};
pub use segment::{Segment, SegmentPart};
