//! Sends this node's counts to the shards that store statistics, and reads them back.

use std::time::Duration;

use everspan_types::{NamespaceId, Result, Time, statistics::Resolution, wire::Tagged};
use futures::future::join_all;
use tracing::debug;

use crate::{
    node::client::Shards,
    replica::message::requests,
    rows::statistics::{
        IntervalTotals, STATISTICS_ID, StatisticsBatch, StatisticsChange, StatisticsQuery,
        interval_key,
    },
};

/// How often a node sends its counts. A crash loses those of at most this long. Each time costs a commit for every
/// active namespace.
const SEND_INTERVAL: Duration = Duration::from_secs(10);
/// How long a round waits for a shard. An unacknowledged batch is sent again in the next round.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

impl Shards {
    /// Keeps sending this node's counts, and drops those of namespaces for which `exists` is false. Never returns.
    pub async fn keep_statistics(self, exists: impl Fn(NamespaceId) -> bool) {
        loop {
            tokio::time::sleep(SEND_INTERVAL).await;
            let namespaces = self.unsent_statistics().lock().namespaces();
            for namespace in namespaces.into_iter().filter(|namespace| !exists(*namespace)) {
                self.unsent_statistics().lock().forget(namespace);
            }
            self.send_all_statistics().await;
        }
    }

    /// Sends all of this node's counts. Takes at most a second, and keeps what was not stored by then.
    pub async fn send_all_statistics(&self) {
        let namespaces = self.unsent_statistics().lock().namespaces();
        join_all(namespaces.into_iter().map(|namespace| self.send_statistics(namespace))).await;
    }

    async fn send_statistics(&self, namespace: NamespaceId) {
        let unsent = self.unsent_statistics();
        let batches = unsent.lock().batches(namespace);
        let send = async {
            for _ in 0..batches {
                let Some(batch) = unsent.lock().next_batch(namespace) else { break };
                let sequence = batch.sequence;
                self.change_statistics(namespace, Some(batch)).await?;
                unsent.lock().acknowledge(namespace, sequence);
            }
            Result::<()>::Ok(())
        };
        if let Ok(Err(error)) = tokio::time::timeout(SEND_TIMEOUT, send).await {
            debug!(%namespace, %error, "the statistics of a namespace cannot be stored now");
        }
    }

    async fn change_statistics(
        &self,
        namespace: NamespaceId,
        batch: Option<StatisticsBatch>,
    ) -> Result<u64> {
        let change = StatisticsChange { namespace, batch, extensions: Tagged(()) };
        self.request_from_owner(namespace, STATISTICS_ID, requests::change_statistics(change)).await
    }

    /// Deletes the statistics of a namespace.
    ///
    /// # Errors
    /// `UNAVAILABLE` if their shard has no leader.
    pub async fn delete_statistics(&self, namespace: NamespaceId) -> Result<()> {
        self.unsent_statistics().lock().forget(namespace);
        while self.change_statistics(namespace, None).await? > 0 {}
        Ok(())
    }

    /// Passes a namespace's totals from `from` on to `add`, the oldest first. They include all that this node has
    /// counted. Returns since when the namespace is counted, if it is.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the shard has no leader.
    pub async fn read_statistics(
        &self,
        namespace: NamespaceId,
        (resolution, from): (Resolution, Time),
        mut add: impl FnMut(IntervalTotals),
    ) -> Result<Option<Time>> {
        self.send_statistics(namespace).await;
        let mut from = interval_key(namespace, resolution, from).into();
        loop {
            let query = StatisticsQuery { namespace, resolution, from, extensions: Tagged(()) };
            let page = self
                .request_from_owner(namespace, STATISTICS_ID, requests::statistics(query))
                .await?;
            page.rows.into_iter().for_each(&mut add);
            let Some(next) = page.next else { return Ok(page.since) };
            from = next;
        }
    }
}
