//! Changes of subscriptions.

use everspan_types::Result;

use super::MetaHandle;
use crate::{change::Change, state::subscriptions::SubscriptionChange};

impl MetaHandle {
    /// Adds, removes or takes over subscriptions to notifications about runs (`everspan notify`).
    ///
    /// # Errors
    /// See [`crate::Meta::change_subscriptions`].
    pub async fn change_subscriptions(&self, change: SubscriptionChange) -> Result<()> {
        self.change(Change::Subscriptions(change)).await
    }
}
