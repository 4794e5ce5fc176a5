//! The role of the cluster: whether it accepts writes, and which timeline of backups it writes or follows.

use std::{collections::BTreeSet, fmt};

use everspan_storage::Batch;
use everspan_types::{Error, Result, Time, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, Snapshot, VERSION};

/// The database key of the cluster's role, such as primary or standby.
pub(crate) const ROLE: u8 = b'j';

/// Identifies a timeline (a continuous backup that successive primaries extend), and the epoch in which one of those
/// primaries writes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineEpoch {
    pub timeline: Uuid,
    pub epoch: u64,
}

/// Another cluster that writes or follows the same continuous backup as this one. The default value stands for one that
/// is not known yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherCluster {
    pub cluster_id: Uuid,
    /// The other cluster's `cluster.name` setting.
    pub name: String,
    /// The address at which clients reach the other cluster.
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

/// The cluster's role in disaster recovery. Only a primary accepts writes; in all other roles the shards are frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterRole {
    Primary {
        /// Identifies the primary's continuous backup and its own period (epoch) as the writer, if it writes one.
        writes: Option<TimelineEpoch>,
    },
    /// The cluster was restored from a backup, and is read-only until `everspan cluster thaw`.
    Frozen,
    /// A switchover is under way: the cluster was the primary, and offers that role to a standby.
    HandingOver {
        writes: TimelineEpoch,
        to: OtherCluster,
        /// When the cluster withdraws its offer of the primary role.
        until: Time,
        /// The number of the backup manifest that carries the offer of the primary role; 0 until one is chosen. It
        /// changes only after a manifest with that number exists.
        offer: u64,
    },
    Standby {
        /// The ID of the continuous backup that the standby follows. `None` before its first restore point.
        timeline: Option<Uuid>,
        /// The number of the last backup manifest that all shards have applied; 0 before the first restore point.
        applied: u64,
        /// The time of the applied manifest's restore point.
        taken_at: Time,
        primary: OtherCluster,
        progress: StandbyProgress,
    },
    /// The cluster was the primary until another one took over its continuous backup. It rejects writes permanently.
    Fenced {
        writes: TimelineEpoch,
        by: OtherCluster,
        /// The number of this cluster's last backup manifest that the new primary has; 0 if unknown.
        last_own: u64,
    },
}

/// A standby's progress in applying its primary's backup, and in its promotion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyProgress {
    /// The number of shards in the backup manifest that the standby has applied.
    pub shards: u32,
    /// The sequence number of the latest task that has begun to apply a manifest of the primary's backup.
    pub follower: u64,
    /// The manifest that is being applied. While this is set, the shards may be at different restore points.
    pub applying: Option<Applying>,
    pub promotion: Option<Promotion>,
    /// Why the standby cannot apply the newest restore point; empty if it can.
    pub problem: String,
}

/// The backup manifest that a standby is applying to its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applying {
    pub manifest: u64,
    /// True if all shards are reloaded from their snapshots, instead of applying only new log segments.
    pub is_refill: bool,
}

/// The state of a standby's promotion to primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// When the promotion is abandoned, unless the standby has begun to write its takeover manifest (`claim`) by then.
    pub until: Time,
    /// True if the standby may take over from an earlier restore point when it cannot apply the newest.
    pub accepts_loss: bool,
    /// How many times another cluster has written a backup manifest under the number that the standby chose for its
    /// takeover.
    pub chases: u32,
    /// The backup manifest that the standby is writing to take over. While this is set, the standby's data does not
    /// change. It is cleared only once a manifest with that number exists.
    pub claim: Option<TakeOverClaim>,
    /// The backup's newest epoch (one primary's period as its writer) when the promotion began. The promotion is
    /// abandoned if another cluster begins a later epoch.
    pub epoch: u64,
}

impl Promotion {
    /// True if the primary's switchover offer started this promotion, and not an operator's command.
    #[must_use]
    pub fn is_offered(&self) -> bool {
        self.until == Time::ZERO
    }
}

/// The number and epoch of the backup manifest that a standby writes to take over as the primary.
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
    /// True if the cluster has the primary role. It may still reject writes: see [`Snapshot::mode`].
    #[must_use]
    pub fn is_primary(&self) -> bool {
        matches!(self, Self::Primary { .. })
    }

    /// True for a standby that may already have written the backup manifest by which it takes over as the primary.
    #[must_use]
    pub fn is_taking_over(&self) -> bool {
        matches!(self, Self::Standby { progress, .. }
            if progress.promotion.is_some_and(|promotion| promotion.claim.is_some()))
    }

    /// Identifies the continuous backup that the cluster writes, and its period (epoch) as the writer. `None` if it
    /// writes none.
    #[must_use]
    pub fn writes(&self) -> Option<TimelineEpoch> {
        match self {
            Self::Primary { writes } => *writes,
            Self::HandingOver { writes, .. } => Some(*writes),
            _ => None,
        }
    }

    /// A message that explains why the cluster rejects writes. `None` for a primary.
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

/// A standby's bookkeeping for copying its primary's metadata. It is stored in the same database record as the
/// cluster's role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FollowedRows {
    /// The sequence number of the latest task that has replaced this standby's metadata from the primary's backup.
    pub(crate) follower: u64,
    /// IDs of the API keys that were issued on this cluster and are in no backup manifest.
    pub(crate) own_keys: BTreeSet<String>,
}

impl Snapshot {
    /// True once the cluster's role has been stored. A new cluster is a primary by default, without a stored role.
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

    /// Applies `change` to a standby's bookkeeping ([`FollowedRows`]), and stores that together with the cluster's
    /// current role.
    pub(crate) fn put_role(&mut self, batch: &mut Batch, change: impl FnOnce(&mut FollowedRows)) {
        let Snapshot { role, role_number, following, .. } = &mut self.snapshot;
        let following = following.get_or_insert_default();
        change(following);
        batch.put(vec![ROLE], encode(VERSION, &(role, role_number, following)));
    }

    /// Returns the cluster's new role after a shard is recreated empty, or `None` if it stays. A standby loses its
    /// restore point, and reloads all shards. Fails during a switchover or a promotion.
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

    /// Changes the cluster's role. The call is idempotent.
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
