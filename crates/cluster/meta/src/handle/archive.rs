//! Changes of namespaces' archives, and of the cluster's record of erased runs.

use everspan_types::{NamespaceId, Result};

use super::MetaHandle;
use crate::{
    change::Change,
    state::{
        archive::{ArchiveChange, NamespaceArchive},
        erasures::ErasureChange,
    },
};

impl MetaHandle {
    /// Waits until the writer of a namespace's archive has carried out the request ([`crate::ArchiveOrder`]) with this
    /// ID, such as an erasure of runs.
    pub async fn await_archive_order(&self, namespace: NamespaceId, id: uuid::Uuid) {
        loop {
            let changed = self.changed();
            let waiting = self.snapshot().archive_orders.get(&namespace).cloned();
            if waiting.is_none_or(|orders| orders.iter().all(|order| order.id != id)) {
                return;
            }
            changed.await;
        }
    }

    /// Changes the archive of a namespace.
    ///
    /// # Errors
    /// See [`crate::Meta::change_archive`].
    pub async fn change_archive(&self, id: NamespaceId, change: ArchiveChange) -> Result<()> {
        self.change(Change::Archive(id, change)).await
    }

    /// Changes the record of a namespace's erased runs.
    ///
    /// # Errors
    /// `UNAVAILABLE` without a quorum.
    pub async fn change_erasures(&self, id: NamespaceId, change: ErasureChange) -> Result<()> {
        self.change(Change::Erasures(id, change)).await
    }

    /// Records the number of the latest root object (one version of the archive's state) that the archive's writer has
    /// committed to the storage. It does not wait until other nodes see the change.
    ///
    /// # Errors
    /// `UNAVAILABLE` without a quorum, or if the archive has a new generation.
    pub async fn promise_archive_root(&self, archive: &NamespaceArchive, root: u64) -> Result<()> {
        let change = ArchiveChange::CommittedIn(archive.generation, root);
        self.decide(Change::Archive(archive.namespace, change)).await.map(drop)
    }
}
