//! Keeps decoded parts of archives in memory. Objects never change, so nothing here becomes stale.

use std::{any::Any, hash::RandomState, sync::Arc};

use everspan_memory::{Reservation, budget};
use everspan_types::NamespaceId;
use hashlink::LinkedHashMap;
use parking_lot::{Mutex, MutexGuard};

use crate::memory;

/// Least and most bytes of the cache.
const BYTES: (usize, usize) = (4 << 20, 64 << 20);
/// The cache takes one part in this many of the node's budget.
const BUDGET_PARTS: usize = 32;
/// Memory of an entry without its name and value.
const ENTRY_BYTES: usize = 256;

type CacheKey = (NamespaceId, String);

/// Values by namespace and name. The one that was used longest ago leaves first.
#[derive(Debug, Default)]
pub(super) struct PartCache(Mutex<CachedParts>);

#[derive(Debug, Default)]
struct CachedParts {
    /// The least recently used comes first.
    entries: LinkedHashMap<CacheKey, CachedPart, RandomState>,
    bytes: usize,
}

#[derive(Debug)]
struct CachedPart {
    value: Arc<dyn Any + Send + Sync>,
    memory: Reservation,
}

/// The most that the cache holds, in bytes.
pub(super) fn capacity() -> usize {
    (budget().limit() / BUDGET_PARTS).clamp(BYTES.0, BYTES.1)
}

impl PartCache {
    fn lock(&self) -> MutexGuard<'_, CachedParts> {
        self.0.lock()
    }

    pub(super) fn get<T: Any + Send + Sync>(&self, of: NamespaceId, name: &str) -> Option<Arc<T>> {
        let (parts, key) = (&mut *self.lock(), (of, name.to_owned()));
        let entry = parts.entries.to_back(&key)?;
        entry.value.clone().downcast().ok()
    }

    /// Stores a value of about `bytes`, unless it would displace most others.
    pub(super) fn put<T: Any + Send + Sync>(
        &self,
        (of, name): (NamespaceId, &str),
        value: T,
        bytes: usize,
    ) -> Arc<T> {
        let (value, key) = (Arc::new(value), (of, name.to_owned()));
        let bytes = bytes + 2 * name.len() + ENTRY_BYTES;
        let parts = &mut *self.lock();
        parts.remove(&key);
        if bytes > capacity() / 2 {
            return value;
        }
        let room = capacity() / if memory::is_short() { 2 } else { 1 };
        while parts.bytes + bytes > room
            && let Some((_, oldest)) = parts.entries.pop_front()
        {
            parts.bytes -= oldest.memory.bytes();
        }
        parts.bytes += bytes;
        parts
            .entries
            .insert(key, CachedPart { value: value.clone(), memory: memory::count(bytes) });
        value
    }

    /// Drops the values of a namespace.
    pub(super) fn clear(&self, of: NamespaceId) {
        let parts = &mut *self.lock();
        let keys: Vec<_> = parts.entries.keys().filter(|key| key.0 == of).cloned().collect();
        keys.iter().for_each(|key| parts.remove(key));
    }
}

impl CachedParts {
    fn remove(&mut self, key: &CacheKey) {
        if let Some(entry) = self.entries.remove(key) {
            self.bytes -= entry.memory.bytes();
        }
    }
}
