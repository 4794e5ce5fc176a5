//! Changes of the archives of namespaces.

use everspan_types::{Error, NamespaceId, Result, wire};

use super::MetaHandle;
use crate::{change::Change, state::archive::ArchiveChange};

impl MetaHandle {
    /// Changes the archive of a namespace. Requires that all nodes speak [`wire::ARCHIVES`].
    ///
    /// # Errors
    /// See [`crate::Meta::change_archive`]; `FAILED_PRECONDITION` while a node does not know archives.
    pub async fn change_archive(&self, id: NamespaceId, change: ArchiveChange) -> Result<()> {
        if self.protocol() < wire::ARCHIVES {
            let what = "a node of this cluster may be of a release without archives: wait until all nodes run this \
                        release";
            return Err(Error::FailedPrecondition(what.into()));
        }
        self.change(Change::Archive(id, change)).await
    }

    /// Records a root that the writer has committed. It does not wait for other nodes to see that.
    ///
    /// # Errors
    /// `UNAVAILABLE` without a quorum.
    pub async fn promise_archive_root(&self, id: NamespaceId, root: u64) -> Result<()> {
        let change = ArchiveChange::Committed(root);
        self.decide(Change::Archive(id, change)).await.map(drop)
    }
}
