//! The mode of a namespace, and the one table of what each mode permits to jobs, shards and the metadata Raft group.

use everspan_types::NamespaceId;

use super::Snapshot;
use crate::namespace::NamespaceLifecycle;

/// A namespace's current operating mode. It follows from its lifecycle state and its soft-deletion record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamespaceMode {
    Active,
    Deprecated,
    SoftDeleted,
    /// Permanently deleted, or unknown.
    Deleted,
    /// Permanently deleted while it was soft-deleted. Its runs must not resume before their data is removed.
    DeletedWhileSuspended,
}

/// What a namespace mode permits. For API calls, see [`crate::Namespace::check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamespaceRules {
    /// True if the namespace is listed, and can have API keys, limits, rules, endpoints and an archive. Otherwise its
    /// data is removed.
    pub exists: bool,
    /// True if the namespace's timers, tasks and jobs run.
    pub advances: bool,
    /// True if shards delete the namespace's closed runs after their retention.
    pub expires_runs: bool,
}

impl NamespaceMode {
    /// What this mode permits.
    #[must_use]
    pub const fn rules(self) -> NamespaceRules {
        let (exists, advances, expires_runs) = match self {
            Self::Active => (true, true, true),
            Self::Deprecated => (true, true, false),
            Self::SoftDeleted => (true, false, false),
            Self::Deleted => (false, true, false),
            Self::DeletedWhileSuspended => (false, false, false),
        };
        NamespaceRules { exists, advances, expires_runs }
    }
}

impl Snapshot {
    /// The mode of a namespace.
    #[must_use]
    pub fn mode_of(&self, id: NamespaceId) -> NamespaceMode {
        let is_suspended = || self.soft_deletions.get(&id).is_some_and(|known| known.is_suspended);
        match self.by_id.get(&id).map_or(NamespaceLifecycle::Deleted, |known| known.state) {
            NamespaceLifecycle::Registered => NamespaceMode::Active,
            NamespaceLifecycle::Deprecated => NamespaceMode::Deprecated,
            NamespaceLifecycle::SoftDeleted => NamespaceMode::SoftDeleted,
            NamespaceLifecycle::Deleted if is_suspended() => NamespaceMode::DeletedWhileSuspended,
            NamespaceLifecycle::Deleted => NamespaceMode::Deleted,
        }
    }
}
