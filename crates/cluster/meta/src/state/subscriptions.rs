//! The subscriptions of `everspan notify`.

use std::sync::Arc;

use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, encode, notification::Subscription};
use serde::{Deserialize, Serialize};

use super::{Meta, Snapshot, VERSION};

/// Prefix of the database keys under which subscriptions to notifications are stored.
pub(crate) const SUBSCRIPTION: &[u8] = b"zn";
/// Maximum number of subscriptions to notifications in a namespace. All of them are checked whenever a run closes.
const SUBSCRIPTIONS_MAX: usize = 10;

/// A change of the subscriptions to notifications about runs (`everspan notify`).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SubscriptionChange {
    Add(Box<Subscription>),
    Remove(NamespaceId, String),
    /// Makes a restored cluster send the notifications of the subscriptions that came with its backup.
    TakeOver,
}

fn row(namespace: NamespaceId, name: &str) -> Vec<u8> {
    [SUBSCRIPTION, namespace.0.as_bytes(), name.as_bytes()].concat()
}

impl Snapshot {
    /// The subscriptions of a namespace, by name.
    pub fn subscriptions_of(&self, id: NamespaceId) -> impl Iterator<Item = &Arc<Subscription>> {
        let from = self.subscriptions.range((id, String::new())..).map(|(_, found)| found);
        from.take_while(move |found| found.namespace == id)
    }

    /// A subscription by its name.
    ///
    /// # Errors
    /// `NOT_FOUND` if there is none.
    pub fn subscription(&self, namespace: NamespaceId, name: &str) -> Result<Arc<Subscription>> {
        let found = self.subscriptions.get(&(namespace, name.to_owned())).cloned();
        found.ok_or_else(|| Error::not_found(format!("there is no subscription {name}")))
    }

    /// True if a subscription came from a restored backup, so the original cluster may still send its notifications.
    #[must_use]
    pub fn is_restored_copy(&self, subscription: &Subscription) -> bool {
        // After a switch-over and back, the rows are no longer those of the restore.
        let has_followed = self.following.as_ref().is_some_and(|rows| rows.follower > 0);
        self.restore.is_some() && !has_followed && subscription.cluster_id != self.cluster_id
    }
}

impl Meta {
    pub(crate) fn load_subscription(&mut self, new: Subscription) {
        self.snapshot.subscriptions.insert((new.namespace, new.name.clone()), Arc::new(new));
    }

    fn put_subscription(&mut self, new: Subscription, batch: &mut Batch) {
        batch.put(row(new.namespace, &new.name), encode(VERSION, &new));
        self.load_subscription(new);
    }

    /// Adds, removes or takes over subscriptions to notifications about runs (`everspan notify`).
    ///
    /// # Errors
    /// `NOT_FOUND`, `ALREADY_EXISTS` if a name is taken, or `FAILED_PRECONDITION` at the limit of their number.
    pub fn change_subscriptions(&mut self, change: SubscriptionChange) -> Result<Batch> {
        let mut batch = Batch::default();
        match change {
            SubscriptionChange::Add(new) => {
                self.check_subscription(&new)?;
                self.put_subscription(*new, &mut batch);
            }
            SubscriptionChange::Remove(namespace, name) => {
                self.snapshot.subscription(namespace, &name)?;
                batch.delete(row(namespace, &name));
                self.snapshot.subscriptions.remove(&(namespace, name));
            }
            SubscriptionChange::TakeOver => {
                let cluster_id = self.snapshot.cluster_id;
                for old in self.snapshot.subscriptions.clone().values() {
                    self.put_subscription(
                        Subscription { cluster_id, ..(**old).clone() },
                        &mut batch,
                    );
                }
            }
        }
        Ok(batch)
    }

    fn check_subscription(&self, new: &Subscription) -> Result<()> {
        if !self.snapshot.mode_of(new.namespace).rules().exists {
            return Err(Error::NamespaceNotFound(new.namespace.to_string()));
        }
        let others =
            || self.snapshot.subscriptions_of(new.namespace).filter(|old| old.id != new.id);
        if others().any(|old| old.name == new.name) {
            let what = format!("the subscription {} exists: choose another name", new.name);
            return Err(Error::AlreadyExists(what));
        }
        if others().count() >= SUBSCRIPTIONS_MAX {
            let what = format!("a namespace can have at most {SUBSCRIPTIONS_MAX} subscriptions");
            return Err(Error::FailedPrecondition(what));
        }
        Ok(())
    }

    pub(crate) fn forget_subscriptions(&mut self, id: NamespaceId, batch: &mut Batch) {
        self.snapshot.subscriptions_of(id).for_each(|old| batch.delete(row(id, &old.name)));
        self.snapshot.subscriptions.retain(|(namespace, _), _| *namespace != id);
    }
}
