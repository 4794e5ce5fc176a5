//! Reserves a waiting poll for a task that its shard has not committed yet.

use everspan_types::{Offer, Poller, Time};

use super::{Queue, QueueAction};
use crate::waiting::WaitingTask;

impl Queue {
    /// Takes a poll for a task that would start at once if it were offered. Otherwise the queue stays as it is.
    ///
    /// Returns the ID of the match and the worker. The shard starts the task, and [`Queue::started`] gets the result.
    pub fn reserve(&mut self, now: Time, offer: &Offer) -> Option<(u64, Poller)> {
        let is_next = self.waiting.count() == 0 && self.unread.is_empty();
        let ready = self.limits.ready().max(self.limits.key_ready(&offer.priority.fairness_key));
        if !self.pollers.is_waiting() || !is_next || ready > now {
            return None;
        }
        self.rates(now, offer.priority.key).added.count(now);
        // The task uses a turn of its fairness key, like any other.
        self.waiting.insert(WaitingTask { offer: offer.clone(), since: now });
        let (next, mut actions) = (self.waiting.next(|_| true)?, Vec::new());
        self.start(now, &next, &mut actions);
        let Some(QueueAction::Start { match_id, poller, .. }) = actions.pop() else { return None };
        let start = self.starting.get_mut(&match_id)?;
        start.is_sync = true;
        Some((match_id, poller))
    }
}
