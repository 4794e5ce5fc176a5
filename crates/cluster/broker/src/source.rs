//! The shards as the source of tasks: what brokers request from them.

use everspan_types::{Error, Offer, Poller, QueueKey, Result, ShardId, StartedTask};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::backlog::{BacklogCounts, BacklogPage, BacklogRequest};

/// Why a task did not start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartError {
    /// The offer is no longer valid.
    Stale,
    /// The shard did not answer.
    Unavailable(String),
    /// Another shard has the task now.
    Elsewhere(ShardId),
}

/// The shards, as seen by brokers. Callbacks take the results, on any thread.
pub trait TaskSource: Send + Sync + 'static {
    /// Records the start of a task and returns the task.
    fn start(
        &self,
        offer: Offer,
        poller: Poller,
        done: Box<dyn FnOnce(Result<StartedTask, StartError>) + Send>,
    );
    /// Returns again the task that a poll got, if the reply was lost with the broker's node. None if no task
    /// was started for that poll.
    fn recover_started_task(
        &self,
        poller: Poller,
        done: Box<dyn FnOnce(Option<StartedTask>) + Send>,
    );
    /// Reads waiting tasks.
    fn backlog(
        &self,
        shard: ShardId,
        request: BacklogRequest,
        done: Box<dyn FnOnce(Result<BacklogPage, Error>) + Send>,
    );
    /// Counts waiting tasks.
    fn count(
        &self,
        shard: ShardId,
        queue: QueueKey,
        done: Box<dyn FnOnce(Result<BacklogCounts, Error>) + Send>,
    );
    /// Gives a sticky task back to its shard.
    fn sticky_unavailable(&self, offer: Offer);
    /// All shards.
    fn shards(&self) -> Vec<ShardId>;
    /// The node that leads each of them; 0 if it is unknown.
    fn leaders(&self) -> Vec<u64>;
}

/// Counts a queue's tasks in all shards.
pub(crate) async fn count(source: &dyn TaskSource, queue: &QueueKey) -> Result<BacklogCounts> {
    let mut pending = source.shards();
    let mut all = BacklogCounts { is_complete: true, ..BacklogCounts::default() };
    while !pending.is_empty() {
        let requests: Vec<_> = pending
            .drain(..)
            .map(|shard| {
                let (tx, rx) = oneshot::channel();
                let done = Box::new(move |counts| {
                    // The caller may have gone away.
                    let _ = tx.send(counts);
                });
                source.count(shard, queue.clone(), done);
                (shard, rx)
            })
            .collect();
        for (shard, rx) in requests {
            let counts = rx
                .await
                .map_err(|_| Error::unavailable("a shard stopped before it responded"))??;
            if counts.is_complete {
                all.add(&counts);
            } else {
                pending.push(shard);
            }
        }
    }
    Ok(all)
}
