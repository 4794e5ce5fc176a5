//! Drops queues when the node is short of memory. Their tasks stay in the shards, and the next poll finds them.
//!
//! `DescribeTaskQueue` may lose the pollers and rates of a task queue that was evicted from memory.

use std::hash::BuildHasher;

use super::{Broker, Slot, message::BrokerContext};

/// Approximate memory of a queue, and of each task in it, in bytes.
const QUEUE_BYTES: usize = 14 << 10;
const TASK_BYTES: usize = 1 << 10;

impl Slot {
    pub(super) fn memory_bytes(&self) -> usize {
        QUEUE_BYTES + self.partition.queue.in_memory() * TASK_BYTES
    }
}

impl<C, S: BuildHasher + Default> Broker<C, S> {
    /// Approximate memory of all queues, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Recounts the memory of all queues. If the node is short of memory, first drops the least recently used half
    /// of the queues that it can drop.
    pub(super) fn evict_if_short(&mut self, at: BrokerContext<'_>) {
        if at.driver.is_short_of_memory() {
            let can_go = |slot: &Slot| {
                let partition = &slot.partition;
                partition.of() == 1 && !slot.is_leaving && partition.queue.can_be_dropped(at.now)
            };
            let unused = self.slots.iter().filter(|(_, slot)| can_go(slot));
            let mut unused: Vec<_> = unused.map(|(key, slot)| (slot.used, key.clone())).collect();
            unused.sort_unstable();
            unused.truncate(unused.len().div_ceil(2));
            for (_, key) in unused {
                self.slots.remove(&key);
            }
            self.slots.shrink_to(2 * self.slots.len());
        }
        self.bytes = self.slots.values().map(Slot::memory_bytes).sum();
        self.counted_bytes = self.bytes;
    }
}
