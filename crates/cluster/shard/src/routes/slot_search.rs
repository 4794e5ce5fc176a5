//! Follows a workflow when its hash slot moves to another shard. Pure.

use std::{ops::Add, time::Duration};

use everspan_types::{Error, Result, ShardId, Slots};

use crate::slots::ShardMap;

/// Delay before a call is retried while its hash slot is moving between shards.
pub(crate) const SLOT_MOVE_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Finds the shard that has a call's workflow. `T` is the time of any clock.
#[derive(Clone, Copy, Debug)]
pub struct SlotSearch<T> {
    until: T,
    was_moved: bool,
}

impl<T: Copy + PartialOrd + Add<Duration, Output = T>> SlotSearch<T> {
    /// A search for a call whose caller waits until `until`.
    #[must_use]
    pub fn new(until: T) -> Self {
        Self { until, was_moved: false }
    }

    /// Handles [`Error::Elsewhere`]: the shard `target` reports that another one has the hash slots. Returns the delay
    /// before the retry there.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the caller stops waiting before that.
    pub fn handle_redirect(
        &mut self,
        now: T,
        map: &ShardMap,
        target: ShardId,
        (slots, owner): (Slots, ShardId),
    ) -> Result<Duration> {
        if owner != target {
            map.learn(slots, owner);
        }
        if !std::mem::replace(&mut self.was_moved, true) {
            return Ok(Duration::ZERO);
        }
        if now + SLOT_MOVE_RETRY_DELAY >= self.until {
            return Err(Error::unavailable("the workflow is moving to another shard"));
        }
        Ok(SLOT_MOVE_RETRY_DELAY)
    }
}
