//! Changes of workflow rules.

use std::sync::Arc;

use everspan_types::{Error, NamespaceId, Result, Time, wire};

use super::MetaHandle;
use crate::{change::Change, state::rules::Rule};

impl MetaHandle {
    /// Adds a workflow rule. All nodes must support the protocol version [`wire::WORKFLOW_RULES`].
    ///
    /// # Errors
    /// See [`crate::Meta::create_rule`]; `UNIMPLEMENTED` while a node does not support rules.
    pub async fn create_rule(&self, now: Time, rule: Rule) -> Result<Arc<Rule>> {
        if self.protocol() < wire::WORKFLOW_RULES {
            let what = "a node of this cluster runs a release without workflow rules";
            return Err(Error::Unimplemented(what.into()));
        }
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
