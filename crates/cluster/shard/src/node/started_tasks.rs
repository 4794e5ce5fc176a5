//! Remembers tasks that were started for polls through brokers on other nodes. If such a broker's node fails,
//! its reply is lost. The node with the poll then looks the task up here and starts it again, which returns
//! the same task. If the broker is on the leader's own node, followers remember the start: see `Replica::start_note`.

use std::{collections::VecDeque, time::Duration};

use everspan_types::{Offer, Time};
use foldhash::HashMap;

/// How long a node remembers a task that it started for another node's poll. Nodes detect a failed node sooner than
/// that.
const RETENTION: Duration = Duration::from_secs(15);
/// Most task starts that a node remembers for other nodes' polls, over all shards that it leads.
const TAKEN_MAX: usize = 50_000;

/// Recent task starts by the request IDs of their polls.
#[derive(Debug, Default)]
pub(crate) struct StartedTasks {
    by_poll: HashMap<String, (Time, Offer)>,
    /// The time and the poll's request ID of each start, oldest first.
    order: VecDeque<(Time, String)>,
}

impl StartedTasks {
    /// Records a task that is about to be started for a poll.
    pub(crate) fn add(&mut self, now: Time, poll: String, offer: Offer) {
        let is_old = |(at, _): &(Time, String)| now.since(*at) >= RETENTION;
        while self.order.len() >= TAKEN_MAX || self.order.front().is_some_and(is_old) {
            let Some((at, poll)) = self.order.pop_front() else { break };
            // The poll may have a newer entry.
            if self.by_poll.get(&poll).is_some_and(|(recorded, _)| *recorded == at) {
                self.by_poll.remove(&poll);
            }
        }
        self.by_poll.insert(poll.clone(), (now, offer));
        self.order.push_back((now, poll));
    }

    /// Removes a task that was not started.
    pub(crate) fn forget(&mut self, poll: &str) {
        self.by_poll.remove(poll);
    }

    /// The last task that the poll with this request ID took, and how long ago. Starting that task may have failed. The
    /// poll has then taken another task, perhaps from a shard of another node.
    pub(crate) fn get(&self, now: Time, poll: &str) -> Option<(Duration, Offer)> {
        self.by_poll.get(poll).map(|(at, offer)| (now.since(*at), offer.clone()))
    }
}
