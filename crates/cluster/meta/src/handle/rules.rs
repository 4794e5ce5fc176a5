//! Changes of workflow rules.

use std::sync::Arc;

use everspan_types::{NamespaceId, Result, Time};

use super::MetaHandle;
use crate::{change::Change, state::rules::Rule};

impl MetaHandle {
    /// Adds a workflow rule.
    ///
    /// # Errors
    /// See [`crate::Meta::create_rule`].
    pub async fn create_rule(&self, now: Time, rule: Rule) -> Result<Arc<Rule>> {
        let (namespace, id) = (rule.namespace, rule.id().to_owned());
        self.change(Change::CreateRule(now, rule)).await?;
        self.snapshot().rule(namespace, &id).cloned()
    }

    /// Removes a workflow rule.
    ///
    /// # Errors
    /// See [`crate::Meta::delete_rule`].
    pub async fn delete_rule(&self, namespace: NamespaceId, id: String) -> Result<()> {
        self.change(Change::DeleteRule(namespace, id)).await
    }
}
