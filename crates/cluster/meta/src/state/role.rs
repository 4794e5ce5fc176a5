//! The role of the cluster: whether it accepts writes, and which timeline of backups it writes or follows.

use std::{collections::BTreeSet, fmt};

use everspan_storage::Batch;
use everspan_types::{Error, Result, Time, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, Snapshot, VERSION};

/// The key of the row. Since `wire::CLUSTER_ROLES`.
pub(crate) const ROLE: u8 = b'j';

/// A writer's position in a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineEpoch {
    pub timeline: Uuid,
    pub epoch: u64,
}

/// Another cluster of the same timeline. The default is one that is not known yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherCluster {
    pub cluster_id: Uuid,
    /// Its `cluster.name`.
    pub name: String,
    /// Where clients reach it.
    pub address: String,
}

impl fmt::Display for OtherCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, address) = (self.name.escape_debug(), self.address.escape_debug());
        match (self.name.is_empty(), self.address.is_empty()) {
            (true, true) => f.write_str("another cluster"),
            (true, false) => write!(f, "the cluster at {address}"),
            (false, true) => write!(f, "cluster {name}"),
            (false, false) => write!(f, "cluster {name} at {address}"),
        }
    }
}

/// What the cluster is for. Only a primary takes changes; the shards of all others are frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterRole {
    Primary {
        /// The timeline of its continuous backup.
        writes: Option<TimelineEpoch>,
    },
    /// It was restored, and waits for `everspan cluster thaw`.
    Frozen,
    /// It was the primary, and offers its timeline to a standby.
    HandingOver {
        writes: TimelineEpoch,
        to: OtherCluster,
        /// When it withdraws the offer.
        until: Time,
        /// The number of the manifest with the offer; 0 until it is chosen. It changes only once a manifest has it.
        offer: u64,
    },
    Standby {
        /// None before the first restore point.
        timeline: Option<Uuid>,
        /// The last manifest that all shards have; 0 before the first restore point.
        applied: u64,
        /// The time of that manifest.
        taken_at: Time,
        primary: OtherCluster,
        progress: StandbyProgress,
    },
    /// It was the primary until another cluster took its timeline over. This is final.
    Fenced {
        writes: TimelineEpoch,
        by: OtherCluster,
        /// The last of its manifests that the other cluster has; 0 if that is not known.
        last_own: u64,
    },
}

/// What a standby is doing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyProgress {
    /// The number of shards in the applied manifest.
    pub shards: u32,
    /// The latest follower that has begun to apply a manifest.
    pub follower: u64,
    /// While this is set, the shards may be at different restore points.
    pub applying: Option<Applying>,
    pub promotion: Option<Promotion>,
    /// Why it cannot apply the newest restore point; empty if it can.
    pub problem: String,
}

/// The manifest to which a standby brings its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applying {
    pub manifest: u64,
    /// True if all shards begin again with their bases.
    pub is_refill: bool,
}

/// A standby's way to becoming the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// When it gives up, unless it has a claim.
    pub until: Time,
    /// Whether it may go on from an earlier restore point if it cannot apply the newest.
    pub accepts_loss: bool,
    /// How many claims it has lost to another writer.
    pub chases: u32,
    /// While this is set, no row changes. It ends only once a manifest has its number.
    pub claim: Option<TakeOverClaim>,
    /// The newest epoch when it began. It gives up if another cluster begins a later one.
    pub epoch: u64,
}

impl Promotion {
    /// True if the primary's offer has caused it, and no operator's command.
    #[must_use]
    pub fn is_offered(&self) -> bool {
        self.until == Time::ZERO
    }
}

/// The manifest by which a standby takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeOverClaim {
    pub number: u64,
    pub epoch: u64,
}

impl Default for ClusterRole {
    fn default() -> Self {
        Self::Primary { writes: None }
    }
}

impl ClusterRole {
    /// True for a primary. [`Snapshot::mode`] says whether it takes changes.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        matches!(self, Self::Primary { .. })
    }

    /// True if a standby may have written its take-over.
    #[must_use]
    pub fn is_taking_over(&self) -> bool {
        matches!(self, Self::Standby { progress, .. }
            if progress.promotion.is_some_and(|promotion| promotion.claim.is_some()))
    }

    /// The epoch that the cluster writes.
    #[must_use]
    pub fn writes(&self) -> Option<TimelineEpoch> {
        match self {
            Self::Primary { writes } => *writes,
            Self::HandingOver { writes, .. } => Some(*writes),
            _ => None,
        }
    }

    /// Why the cluster takes no changes, in words. None for a primary.
    #[must_use]
    pub fn reason(&self) -> Option<String> {
        Some(match self {
            Self::Primary { .. } => return None,
            Self::Frozen => {
                "this cluster is frozen, and is read-only: `everspan cluster promote` makes it the primary, and \
                 `everspan cluster thaw` runs it as a separate clone"
                    .into()
            }
            Self::HandingOver { to, .. } => {
                format!("this cluster is handing over to {to}, which is about to be the primary")
            }
            Self::Standby { primary, .. } => {
                format!("this cluster is a standby, and is read-only: the primary is {primary}")
            }
            Self::Fenced { by, .. } => {
                format!("this cluster is fenced, and is read-only: the primary is {by}")
            }
        })
    }
}

/// What the row has beside the role and its number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FollowedRows {
    /// The latest follower that has replaced rows.
    pub(crate) follower: u64,
    /// IDs of the API keys that no manifest has had.
    pub(crate) own_keys: BTreeSet<String>,
}

impl Snapshot {
    /// False until the first change of the role.
    #[must_use]
    pub fn has_stored_role(&self) -> bool {
        self.following.is_some()
    }
}

impl Meta {
    pub(crate) fn load_role(
        &mut self,
        (role, number, following): (ClusterRole, u64, FollowedRows),
    ) {
        let snapshot = &mut self.snapshot;
        (snapshot.role, snapshot.role_number, snapshot.following) = (role, number, Some(following));
    }

    /// Writes the row, after a change of the role or by `change`.
    pub(crate) fn put_role(&mut self, batch: &mut Batch, change: impl FnOnce(&mut FollowedRows)) {
        let Snapshot { role, role_number, following, .. } = &mut self.snapshot;
        let following = following.get_or_insert_default();
        change(following);
        batch.put(vec![ROLE], encode(VERSION, &(role, role_number, following)));
    }

    /// The role once a shard is recreated empty, if that changes it. A standby then has no restore point, and fills
    /// again.
    pub(crate) fn role_after_renewal(&self) -> Result<Option<ClusterRole>> {
        let changes_role = || {
            let what = "the cluster is changing its role, and the next primary would lack the shard's records";
            Err(Error::FailedPrecondition(what.into()))
        };
        match &self.snapshot.role {
            ClusterRole::HandingOver { .. } => changes_role(),
            ClusterRole::Standby { progress, .. } if progress.promotion.is_some() => changes_role(),
            ClusterRole::Standby { timeline, primary, progress, .. } => {
                Ok(Some(ClusterRole::Standby {
                    timeline: *timeline,
                    applied: 0,
                    taken_at: Time::ZERO,
                    primary: primary.clone(),
                    progress: StandbyProgress { applying: None, ..progress.clone() },
                }))
            }
            _ => Ok(None),
        }
    }

    /// Changes the role. A repetition changes nothing.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the role differs from `before`, or if a frozen restore is unfinished.
    pub fn set_role(&mut self, before: &ClusterRole, after: ClusterRole) -> Result<Batch> {
        let (mut batch, snapshot) = (Batch::default(), &mut self.snapshot);
        if snapshot.role == after && snapshot.has_stored_role() {
            return Ok(batch);
        }
        if snapshot.role != *before {
            return Err(Error::FailedPrecondition(format!(
                "the cluster's role has changed meanwhile: it is {} now",
                snapshot.role.name()
            )));
        }
        if *before == ClusterRole::Frozen
            && let Some(restore) = snapshot.restore.filter(|restore| !restore.is_done)
        {
            return Err(Error::FailedPrecondition(format!(
                "the restore of backup {} has not finished: wait for it, or run it again",
                restore.backup
            )));
        }
        if let (ClusterRole::HandingOver { .. }, Some(block)) = (&after, snapshot.block()) {
            return Err(Error::FailedPrecondition(format!(
                "this cluster is blocked: {}",
                block.reason
            )));
        }
        // The keys of a primary are in its manifests, so the next primary decides on them.
        let own_keys = match before {
            ClusterRole::Primary { writes: None } if !after.is_primary() => {
                Some(snapshot.api_keys.values().map(|key| key.id.clone()).collect())
            }
            _ => after.is_primary().then(BTreeSet::new),
        };
        snapshot.role_number += u64::from(before.is_primary() != after.is_primary());
        let is_primary = after.is_primary();
        snapshot.role = after;
        self.adapt_claim(&mut batch);
        if is_primary && let ClusterRole::Standby { primary, .. } = before {
            self.inherit_archives(primary.cluster_id, &mut batch);
        }
        self.put_role(&mut batch, |following| {
            if let Some(own_keys) = own_keys {
                following.own_keys = own_keys;
            }
        });
        Ok(batch)
    }
}
