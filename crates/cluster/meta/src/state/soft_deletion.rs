//! Deletes a namespace so that it can be restored, and restores it.

use std::time::Duration;

use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, Time, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, Snapshot, VERSION};
use crate::namespace::{Namespace, NamespaceLifecycle};

/// Prefix of the database keys under which namespaces' soft deletions are stored.
pub(crate) const SOFT_DELETION: &[u8] = b"zs";
/// Maximum time after a namespace's restore during which none of its runs expire.
const GRACE_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The record of a namespace that is or was soft-deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoftDeletion {
    /// True from the soft deletion until a restore. It stays true if the namespace is deleted permanently.
    pub is_suspended: bool,
    /// The namespace's most recent restore from a soft deletion.
    pub restore: Option<NamespaceRestore>,
}

/// A restore of a soft-deleted namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceRestore {
    pub id: Uuid,
    pub start_time: Time,
    /// When the restore ended. `None` while it runs.
    pub close_time: Option<Time>,
    /// The total number of executions that the shards reported. `None` while the restore runs, and if it failed.
    pub executions: Option<u64>,
}

fn row(namespace: NamespaceId) -> Vec<u8> {
    [SOFT_DELETION, namespace.0.as_bytes()].concat()
}

impl Snapshot {
    /// True for a day after a namespace's restore, or for its retention if that is shorter. No runs expire in that
    /// time, so that the owner can read those whose retention ended meanwhile, or extend the retention.
    #[must_use]
    pub fn is_just_restored(&self, id: NamespaceId, now: Time) -> bool {
        let restore = self.soft_deletions.get(&id).and_then(|known| known.restore);
        restore.is_some_and(|restore| {
            self.kept_for(id)
                .is_some_and(|kept| now < restore.start_time + kept.closed.min(GRACE_MAX))
        })
    }
}

impl Meta {
    pub(crate) fn load_soft_deletion(&mut self, (namespace, record): (NamespaceId, SoftDeletion)) {
        self.snapshot.soft_deletions.insert(namespace, record);
    }

    fn put_soft_deletion(
        &mut self,
        namespace: NamespaceId,
        record: SoftDeletion,
        batch: &mut Batch,
    ) {
        batch.put(row(namespace), encode(VERSION, &(namespace, &record)));
        self.load_soft_deletion((namespace, record));
    }

    fn with_id(&self, id: NamespaceId) -> Result<Namespace> {
        let known = self.snapshot.by_id.get(&id).map(|known| (**known).clone());
        known.ok_or_else(|| Error::NamespaceNotFound(id.to_string()))
    }

    /// Soft-deletes a namespace. If a restore of it is running, that restore fails. The call is idempotent.
    ///
    /// # Errors
    /// `NOT_FOUND`, `FAILED_PRECONDITION` for a deleted one.
    pub fn soft_delete(&mut self, id: NamespaceId, now: Time) -> Result<Batch> {
        let (namespace, mut batch) = (self.with_id(id)?, Batch::default());
        if namespace.state == NamespaceLifecycle::SoftDeleted {
            return Ok(batch);
        }
        namespace.check(false)?;
        let mut restore = self.snapshot.soft_deletions.get(&id).and_then(|known| known.restore);
        if let Some(restore) = &mut restore {
            restore.close_time.get_or_insert(now.max(restore.start_time));
        }
        self.put_soft_deletion(id, SoftDeletion { is_suspended: true, restore }, &mut batch);
        self.store(Namespace { state: NamespaceLifecycle::SoftDeleted, ..namespace }, &mut batch);
        Ok(batch)
    }

    /// Registers a soft-deleted namespace again, and begins the restore `restore_id`. The call is idempotent.
    ///
    /// # Errors
    /// `NOT_FOUND`, `FAILED_PRECONDITION` for a deprecated or deleted one.
    pub fn restore_namespace(
        &mut self,
        id: NamespaceId,
        restore_id: Uuid,
        now: Time,
    ) -> Result<Batch> {
        let (namespace, mut batch) = (self.with_id(id)?, Batch::default());
        if namespace.state != NamespaceLifecycle::SoftDeleted {
            return namespace.check(true).map(|()| batch);
        }
        let restore = Some(NamespaceRestore {
            id: restore_id,
            start_time: now,
            close_time: None,
            executions: None,
        });
        self.put_soft_deletion(id, SoftDeletion { is_suspended: false, restore }, &mut batch);
        self.store(Namespace { state: NamespaceLifecycle::Registered, ..namespace }, &mut batch);
        Ok(batch)
    }

    /// Completes the restore of a soft-deleted namespace. Does nothing if that restore has already ended, or if another
    /// one has begun.
    pub fn complete_restore(
        &mut self,
        id: NamespaceId,
        restore_id: Uuid,
        now: Time,
        executions: u64,
    ) -> Batch {
        let mut batch = Batch::default();
        let known = self.snapshot.soft_deletions.get(&id).and_then(|known| known.restore);
        if let Some(known) = known.filter(|r| r.id == restore_id && r.close_time.is_none()) {
            let (close_time, executions) = (Some(now.max(known.start_time)), Some(executions));
            let restore = Some(NamespaceRestore { close_time, executions, ..known });
            self.put_soft_deletion(id, SoftDeletion { is_suspended: false, restore }, &mut batch);
        }
        batch
    }

    /// Removes the soft-deletion record of a namespace.
    pub(crate) fn forget_soft_deletion(&mut self, namespace: NamespaceId, batch: &mut Batch) {
        if self.snapshot.soft_deletions.remove(&namespace).is_some() {
            batch.delete(row(namespace));
        }
    }
}
