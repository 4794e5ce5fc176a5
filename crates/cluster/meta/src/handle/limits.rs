//! Changes of per-namespace limits.

use everspan_types::{NamespaceId, Result};

use super::MetaHandle;
use crate::{change::Change, state::limits::LimitChanges};

impl MetaHandle {
    /// Changes the limits of a namespace.
    ///
    /// # Errors
    /// See [`crate::Meta::set_limits`].
    pub async fn set_limits(&self, namespace: NamespaceId, changes: LimitChanges) -> Result<()> {
        self.change(Change::SetLimits(namespace, changes)).await
    }
}
