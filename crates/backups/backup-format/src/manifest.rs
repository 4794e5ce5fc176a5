//! The manifest, which lists the objects of one restore point.

use std::time::Duration;

use everspan_base::{EnvelopeError, ShardId, Time, decode, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const VERSION: u8 = 1;
/// The bits of a restore point's ID that hold its number. The others are those of the timeline's ID.
pub const NUMBER_MASK: u128 = (1 << 48) - 1;
/// Largest difference between the clocks of two writers.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// True if a recorded time is so far in the future that a wrong clock must have caused it.
#[must_use]
pub fn is_in_future(time: Time, now: Time) -> bool {
    time.since(now) > CLOCK_SKEW_MAX
}

/// The state of a whole cluster at one cut. Its writer creates it only if no manifest has its number, and only after
/// all objects that it names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Identifies the timeline. Its first manifest chooses it.
    pub timeline: Uuid,
    /// Counts from 1, without gaps.
    pub number: u64,
    /// The manifest whose rows the segments change; 0 for the first. A take-over may skip manifests.
    pub previous: u64,
    /// Counts the writers of the timeline, from 1.
    pub epoch: u64,
    pub writer: Writer,
    pub kind: ManifestKind,
    /// The cut has everything that was acknowledged before this time. It decreases along the numbers only after a
    /// wrong clock: see [`crate::names::CLOCK_RESETS`].
    pub taken_at: Time,
    /// The protocol of the cluster, which decides the versions of its rows.
    pub protocol: u8,
    /// A shard whose rows name no slots has those of a cluster that was founded with this many shards.
    pub founded_shards: u32,
    /// Name of the object with the meta group's rows, as an encoded batch. Manifests share it while the rows stay.
    pub meta: String,
    /// All shards, in order from 1.
    pub shards: Vec<ShardPosition>,
    /// Names of the segments with the changes since `previous`. The parts of each shard are in the order of its log.
    pub segments: Vec<String>,
}

/// The cluster that wrote a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    pub cluster_id: Uuid,
    /// Its `cluster.name`.
    pub name: String,
    /// Where clients reach it.
    pub address: String,
    /// Its release.
    pub version: String,
}

/// Why a manifest was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ManifestKind {
    /// The writer serves.
    Cut,
    /// The writer is frozen at this cut, and offers the timeline to the standby with this cluster ID. After `until`,
    /// an operator may have let the writer go on without the store.
    HandOver { to: Uuid, until: Time },
    /// The first manifest of an epoch after the first. It fences all earlier writers.
    TakeOver,
}

/// One shard at a cut.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPosition {
    pub shard: ShardId,
    /// Index of the last entry of the cut, in the writer's log.
    pub index: u64,
    /// Identifies that entry, so that the writer notices a log that went back in time; 0 if it is unknown.
    pub fingerprint: u64,
    /// The segments of all later manifests have every change of the shard. A follower at an earlier one needs the
    /// snapshot.
    pub continuous_since: u64,
    /// None until a snapshot is whole, at the start and after a gap.
    pub snapshot: Option<ShardSnapshot>,
    /// Bytes of changes that a restore applies to the snapshot.
    pub changed_bytes: u64,
}

/// The rows of a shard, copied while they changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSnapshot {
    /// The folder of its parts. Each part is an encoded batch.
    pub name: String,
    /// The number of parts. A shard that began empty has none.
    pub parts: u32,
    /// Bytes of its rows.
    pub bytes: u64,
    /// When the copy began.
    pub began_at: Time,
    /// The rows need the shard's changes of all manifests after this one. It advances while the shard has none.
    pub after: u64,
}

impl Manifest {
    /// True if a cluster can be restored to this manifest.
    #[must_use]
    pub fn is_restore_point(&self) -> bool {
        self.shards.iter().all(|shard| shard.snapshot.is_some())
    }

    /// The ID by which a restore names this restore point.
    #[must_use]
    pub fn restore_point_id(&self) -> Uuid {
        Uuid::from_u128((self.timeline.as_u128() & !NUMBER_MASK) | u128::from(self.number))
    }

    /// True if an ID names a restore point of this manifest's timeline.
    #[must_use]
    pub fn has_restore_point(&self, id: Uuid) -> bool {
        id.as_u128() ^ self.timeline.as_u128() <= NUMBER_MASK
    }

    /// The stored form.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// If it is damaged, or of a newer release.
    pub fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }
}
