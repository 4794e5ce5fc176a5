use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    Time,
    splitmix::{GAMMA, mix},
};

/// A namespace's permanent identifier; its name is only a label.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct NamespaceId(pub Uuid);

/// One run of a workflow execution. As a UUIDv7, it places the records of new runs next to each other in the
/// store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct RunId(pub Uuid);

impl RunId {
    /// Sorts before every other run.
    pub const FIRST: RunId = RunId(Uuid::nil());

    /// The `n`th ID that `run` creates, at `now`. It needs no randomness, so replicas that make the same
    /// decision create the same ID.
    #[must_use]
    pub fn derive(now: Time, run: RunId, n: u64) -> Self {
        let (high, low) = run.0.as_u64_pair();
        let a = mix(high ^ mix(low ^ n.wrapping_mul(GAMMA)));
        let b = mix(low ^ mix(a.wrapping_add(n)));
        let mut random = [0; 10];
        random[..8].copy_from_slice(&a.to_be_bytes());
        random[8..].copy_from_slice(&b.to_be_bytes()[..2]);
        let millis = now.as_nanos() / 1_000_000;
        RunId(uuid::Builder::from_unix_timestamp_millis(millis, &random).into_uuid())
    }

    /// The ID of the copy that an import makes from this run's history file.
    #[must_use]
    pub fn copy_id(self, workflow_id: &str) -> Self {
        RunId(Uuid::new_v5(&self.0, workflow_id.as_bytes()))
    }
}

/// A shard: one Raft group that owns a set of slots. Group 0 is the meta group, so shards
/// count from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ShardId(pub u32);

impl fmt::Display for NamespaceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Number of hash slots that shards divide among themselves. Never changes: work moves between shards slot by
/// slot.
pub const SLOTS: u32 = 16_384;

/// The slot of a workflow: CRC-32 of the namespace ID's bytes and the workflow ID. Never changes, because it
/// decides where an execution is stored.
#[must_use]
pub fn slot(namespace: NamespaceId, workflow_id: &str) -> u16 {
    let mut h = crc32fast::Hasher::new();
    h.update(namespace.0.as_bytes());
    h.update(workflow_id.as_bytes());
    // The remainder is below 2^14.
    (h.finalize() % SLOTS) as u16
}

/// The namespace of the task queues that the server itself polls, for requests to outside the cluster.
/// Clients cannot name it.
pub const OWN_NAMESPACE: NamespaceId = NamespaceId(Uuid::nil());
