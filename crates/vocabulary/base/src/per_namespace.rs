//! State that the calls of a namespace share, such as a semaphore.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

use crate::NamespaceId;

/// One value for each namespace. It lives only while somebody holds it, so idle namespaces need no clean-up.
#[derive(Debug)]
pub struct PerNamespace<T> {
    create: fn() -> T,
    values: Mutex<BTreeMap<NamespaceId, Weak<T>>>,
}

impl<T> PerNamespace<T> {
    /// `create` makes the value of a namespace that has none.
    #[must_use]
    pub const fn new(create: fn() -> T) -> Self {
        Self { create, values: Mutex::new(BTreeMap::new()) }
    }

    /// The value of a namespace.
    pub fn of(&self, namespace: NamespaceId) -> Arc<T> {
        let mut values = self.values.lock();
        values.get(&namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            values.retain(|_, value| value.strong_count() > 0);
            let value = Arc::new((self.create)());
            values.insert(namespace, Arc::downgrade(&value));
            value
        })
    }
}
