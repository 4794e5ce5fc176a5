//! Soft deletions of namespaces, and their restores.

use everspan_types::{Error, NamespaceId, Result, Time, wire};
use uuid::Uuid;

use super::MetaHandle;
use crate::change::Change;

impl MetaHandle {
    fn check_soft_deletions(&self) -> Result<()> {
        if self.protocol() < wire::SOFT_DELETIONS {
            let what = "a node of this cluster runs a release without soft deletion of namespaces";
            return Err(Error::Unimplemented(what.into()));
        }
        Ok(())
    }

    /// Soft-deletes a namespace. All nodes must support the protocol version [`wire::SOFT_DELETIONS`].
    ///
    /// # Errors
    /// See [`crate::Meta::soft_delete`]; `UNIMPLEMENTED` while a node does not support it.
    pub async fn soft_delete(&self, id: NamespaceId, now: Time) -> Result<()> {
        self.check_soft_deletions()?;
        self.check_unprotected(id)?;
        self.change(Change::SoftDelete(id, now)).await
    }

    /// Restores a soft-deleted namespace.
    ///
    /// # Errors
    /// See [`crate::Meta::restore_namespace`]; `UNIMPLEMENTED` while a node does not support it.
    pub async fn restore_namespace(&self, id: NamespaceId, now: Time) -> Result<()> {
        self.check_soft_deletions()?;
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
