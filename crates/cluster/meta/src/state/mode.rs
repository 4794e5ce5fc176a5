//! The mode of the cluster, and the one table of what each mode permits. Calls, probes, statuses, jobs and shards all
//! read it.

use everspan_types::{Error, Time};

use super::{Snapshot, claim::StoreName, role::ClusterRole};

/// The cluster's current operating mode. It follows from its role, an unfinished restore, and its ownership of the
/// backup storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterMode {
    Primary,
    /// The cluster has the primary role, but rejects writes because another cluster may also be the primary.
    Blocked,
    Restoring,
    Frozen,
    HandingOver,
    Standby,
    Fenced,
}

/// How the cluster, in a mode such as standby or frozen, treats a call that would write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeRule {
    Serve,
    /// The call fails with an error that clients retry.
    Retry,
    /// The call waits until the mode ends, and then fails with an error that clients retry. Otherwise SDKs would use up
    /// their retries while no cluster is the primary.
    RetryLater,
    /// The call fails permanently, unless it stops a batch operation or pauses a schedule. Workers' polls wait.
    OnlyStops,
}

/// What a cluster mode permits. Reads are allowed in every mode, as far as the cluster has the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModeRules {
    /// The mode's name in the admin service, health probes and metrics.
    pub name: &'static str,
    /// How writes are treated. Timers, retention, jobs and archiving run only with [`ChangeRule::Serve`].
    pub changes: ChangeRule,
    /// True if nodes close their clients' connections, so that those find the primary.
    pub sheds_clients: bool,
}

impl ClusterMode {
    /// All modes.
    pub const ALL: [Self; 7] = [
        Self::Primary,
        Self::Blocked,
        Self::Restoring,
        Self::Frozen,
        Self::HandingOver,
        Self::Standby,
        Self::Fenced,
    ];

    /// What this mode permits.
    #[must_use]
    pub const fn rules(self) -> ModeRules {
        let (name, changes, sheds_clients) = match self {
            Self::Primary => ("primary", ChangeRule::Serve, false),
            Self::Blocked => ("blocked", ChangeRule::Retry, true),
            Self::Restoring => ("restoring", ChangeRule::Retry, false),
            Self::Frozen => ("frozen", ChangeRule::OnlyStops, false),
            Self::HandingOver => ("handing-over", ChangeRule::RetryLater, false),
            Self::Standby => ("standby", ChangeRule::Retry, true),
            Self::Fenced => ("fenced", ChangeRule::Retry, true),
        };
        ModeRules { name, changes, sheds_clients }
    }

    /// The name for the admin service, probes and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.rules().name
    }

    /// True if the cluster accepts writes from clients, and runs its own background changes.
    #[must_use]
    pub fn takes_changes(self) -> bool {
        self.rules().changes == ChangeRule::Serve
    }
}

impl Snapshot {
    /// The cluster's mode according to the committed metadata, without checking whether a lease has expired.
    #[must_use]
    pub fn mode(&self) -> ClusterMode {
        match self.role {
            _ if self.restore.is_some_and(|restore| !restore.is_done) => ClusterMode::Restoring,
            ClusterRole::Primary { .. } if self.block().is_some() => ClusterMode::Blocked,
            _ => self.role.mode(),
        }
    }

    /// The cluster's mode at the time `now`. A primary whose lease has expired is blocked, even if the metadata Raft
    /// group cannot record that.
    #[must_use]
    pub fn mode_at(&self, now: impl FnOnce() -> Time) -> ClusterMode {
        let lease_end = self.claim(&StoreName::Backup).and_then(|claim| claim.lease_end);
        match self.mode() {
            ClusterMode::Primary if lease_end.is_some_and(|end| now() >= end) => {
                ClusterMode::Blocked
            }
            mode => mode,
        }
    }

    /// A message that explains why the cluster rejects writes in `mode`.
    #[must_use]
    pub fn reason(&self, mode: ClusterMode) -> Option<String> {
        match mode {
            ClusterMode::Restoring => Some(
                "this cluster is being restored. If `everspan cluster restore` was interrupted, run it again".into(),
            ),
            // Tenants read this, so it names no store.
            ClusterMode::Blocked => Some(
                "this cluster is blocked, and is read-only, because another cluster may be the primary: see \
                 `everspan backup status`"
                    .into(),
            ),
            _ => self.role.reason(),
        }
    }

    /// The error for a write in `mode`; `None` if writes are allowed.
    #[must_use]
    pub fn refusal_in(&self, mode: ClusterMode) -> Option<Error> {
        match mode.rules().changes {
            ChangeRule::Serve => None,
            ChangeRule::OnlyStops => self.reason(mode).map(Error::FailedPrecondition),
            ChangeRule::Retry | ChangeRule::RetryLater => self.reason(mode).map(Error::Unavailable),
        }
    }

    /// The error for a write in the cluster's committed mode; `None` if writes are allowed.
    #[must_use]
    pub fn refusal(&self) -> Option<Error> {
        self.refusal_in(self.mode())
    }

    /// True if the shards must be frozen, because the cluster is blocked or not the primary. A restore does not count:
    /// a shard makes no progress anyway while its data is restored.
    #[must_use]
    pub fn freezes_shards(&self) -> bool {
        !self.role.is_primary() || self.block().is_some()
    }

    /// A counter that increases whenever the shards must be frozen (stop making progress) or may resume: see
    /// [`Self::freezes_shards`].
    #[must_use]
    pub fn freeze_number(&self) -> u64 {
        self.role_number + self.claims.block_changes
    }
}

impl ClusterRole {
    /// The mode of a cluster with this role that is neither being restored, nor blocked because another cluster may be
    /// the primary.
    pub(super) fn mode(&self) -> ClusterMode {
        match self {
            Self::Primary { .. } => ClusterMode::Primary,
            Self::Frozen => ClusterMode::Frozen,
            Self::HandingOver { .. } => ClusterMode::HandingOver,
            Self::Standby { .. } => ClusterMode::Standby,
            Self::Fenced { .. } => ClusterMode::Fenced,
        }
    }

    /// The role's name, for messages.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.mode().name()
    }
}
