//! Changes of per-namespace limits.

use everspan_types::{Error, NamespaceId, Result, wire};

use super::MetaHandle;
use crate::{change::Change, state::limits::LimitChanges};

impl MetaHandle {
    /// Changes the limits of a namespace. All nodes must support the protocol version [`wire::NAMESPACE_LIMITS`].
    ///
    /// # Errors
    /// See [`crate::Meta::set_limits`]; `UNIMPLEMENTED` while a node does not support such limits.
    pub async fn set_limits(
        &self,
        namespace: NamespaceId,
        mut changes: LimitChanges,
    ) -> Result<()> {
        if self.protocol() < wire::NAMESPACE_LIMITS {
            let what = "a node of this cluster runs a release without per-namespace limits";
            return Err(Error::Unimplemented(what.into()));
        }
        if self.protocol() < wire::NAMESPACE_SIZES {
            if changes.iter().any(|(kind, limit)| kind.is_size() && limit.is_some()) {
                let what =
                    "a node of this cluster runs a release without per-namespace size limits";
                return Err(Error::Unimplemented(what.into()));
            }
            // No namespace has one to reset.
            changes.retain(|(kind, _)| !kind.is_size());
        }
        self.change(Change::SetLimits(namespace, changes)).await
    }
}
