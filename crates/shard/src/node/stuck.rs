//! Asks all shards what waits in them: stuck runs, and tasks by queue.

use std::time::Duration;

use everspan_types::{
    Error, NamespaceId, Result, ShardId,
    wire::{QUEUE_LISTS, STUCK_REPORTS},
};
use futures::future::try_join_all;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::{
    node::{client::Shards, questions::ANSWER_MAX, wire::ShardQuestion},
    replica::message::{Ask, FromAnswer},
    shard::{backlog::QueueBacklog, stuck::StuckReport},
};

/// How long to look for the leader of a shard. Readers want to know that it has none.
const UNLED_MAX: Duration = Duration::from_secs(1);

impl Shards {
    /// The stuck runs of a namespace, or of all, by shard. None stands for a shard whose leader does not answer.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` while nodes of earlier releases are there. `INTERNAL` if a shard cannot read its rows.
    pub async fn stuck(
        &self,
        namespace: Option<NamespaceId>,
    ) -> Result<Vec<(ShardId, Option<StuckReport>)>> {
        self.check_protocol(STUCK_REPORTS, "does not know what is stuck")?;
        let question = |shard| ShardQuestion::Stuck { shard, namespace };
        self.ask_leaders(&Ask::Stuck(namespace), question).await
    }

    /// The queues of a namespace in which tasks wait, by shard. None stands for a shard whose leader does not answer.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` while nodes of earlier releases are there. `INTERNAL` if a shard cannot read its rows.
    pub async fn backlogs(
        &self,
        namespace: NamespaceId,
    ) -> Result<Vec<(ShardId, Option<Vec<QueueBacklog>>)>> {
        self.check_protocol(QUEUE_LISTS, "cannot list task queues")?;
        let question = |shard| ShardQuestion::Backlogs { shard, namespace };
        self.ask_leaders(&Ask::Backlogs(namespace), question).await
    }

    /// Refuses a question that nodes of earlier releases do not know.
    fn check_protocol(&self, since: u8, what: &str) -> Result<()> {
        let peers = self.routes().peers();
        if !peers.is_alone() && peers.protocol() < since {
            let reason = format!("some nodes are of an earlier release, which {what}");
            return Err(Error::FailedPrecondition(reason));
        }
        Ok(())
    }

    async fn ask_leaders<T: FromAnswer + DeserializeOwned>(
        &self,
        here: &Ask,
        question: impl Fn(ShardId) -> ShardQuestion,
    ) -> Result<Vec<(ShardId, Option<T>)>> {
        let (routes, question) = (self.routes(), &question);
        let me = routes.peers().me();
        let asked = routes.shards().map(|shard| async move {
            let ask = move |node| async move {
                if node == me {
                    return self.here::<T>(shard, here.clone()).await;
                }
                routes.ask(node, shard, &question(shard), ANSWER_MAX).await
            };
            let until = Instant::now() + ANSWER_MAX;
            match routes.find_within(UNLED_MAX, shard, until, true, ask).await {
                Ok(answer) => Ok((shard, Some(answer))),
                Err(Error::Unavailable(_)) => Ok((shard, None)),
                Err(error) => Err(error),
            }
        });
        try_join_all(asked).await
    }
}
