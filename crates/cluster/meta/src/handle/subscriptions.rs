//! Changes of subscriptions.

use everspan_types::{Error, Result, wire};

use super::MetaHandle;
use crate::{change::Change, state::subscriptions::SubscriptionChange};

impl MetaHandle {
    /// True if all nodes support notifications ([`wire::NOTIFICATIONS`]).
    #[must_use]
    pub fn knows_notifications(&self) -> bool {
        self.protocol() >= wire::NOTIFICATIONS
    }

    /// Adds, removes or takes over subscriptions to notifications about runs (`everspan notify`).
    ///
    /// # Errors
    /// See [`crate::Meta::change_subscriptions`]; `FAILED_PRECONDITION` while a node does not support them.
    pub async fn change_subscriptions(&self, change: SubscriptionChange) -> Result<()> {
        if !self.knows_notifications() {
            return Err(Error::FailedPrecondition(format!(
                "notifications need protocol {}: upgrade all nodes, and remove cluster.protocol_max",
                wire::NOTIFICATIONS
            )));
        }
        self.change(Change::Subscriptions(change)).await
    }
}
