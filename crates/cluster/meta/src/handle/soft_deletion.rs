//! Soft deletions of namespaces, and their restores.

use everspan_types::{NamespaceId, Result, Time};
use uuid::Uuid;

use super::MetaHandle;
use crate::change::Change;

impl MetaHandle {
    /// Soft-deletes a namespace.
    ///
    /// # Errors
    /// See [`crate::Meta::soft_delete`].
    pub async fn soft_delete(&self, id: NamespaceId, now: Time) -> Result<()> {
        self.check_unprotected(id)?;
        self.change(Change::SoftDelete(id, now)).await
    }

    /// Restores a soft-deleted namespace.
    ///
    /// # Errors
    /// See [`crate::Meta::restore_namespace`].
    pub async fn restore_namespace(&self, id: NamespaceId, now: Time) -> Result<()> {
        self.change(Change::RestoreNamespace(id, Uuid::new_v4(), now)).await
    }

    /// Completes the restore of a soft-deleted namespace: see [`crate::Meta::complete_restore`].
    ///
    /// # Errors
    /// `UNAVAILABLE` if the group has no leader.
    pub async fn complete_restore(
        &self,
        id: NamespaceId,
        restore_id: Uuid,
        now: Time,
        executions: u64,
    ) -> Result<()> {
        self.change(Change::CompleteRestore(id, restore_id, now, executions)).await
    }
}
