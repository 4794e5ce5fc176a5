//! Compares the replicas of a shard on all nodes: see [`crate::replica::verify`].

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use everspan_types::{Error, Result, ShardId};

use crate::{
    node::client::Shards,
    replica::{
        message::{ShardRequest, requests},
        request_types::RowChecksum,
    },
};

/// Timeout for committing the log entry that starts a comparison, and again for applying it on other nodes.
const MARK_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to poll a replica that has not applied the comparison's log entry yet.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Shards {
    /// Checksums a range of a shard's rows, beginning at `from`, on all replicas. Returns three things: the most common
    /// checksum (the leader's on a tie), the checksum of each node that sent one, and the nodes with damaged rows. When
    /// checking the next range, pass the nodes that did not answer as `skipped`, or each call waits for them.
    ///
    /// # Errors
    /// If the shard has no leader, or its leader cannot read the rows.
    pub async fn verify(
        &self,
        shard: ShardId,
        from: Bytes,
        skipped: &[u64],
    ) -> Result<(RowChecksum, BTreeMap<u64, RowChecksum>, Vec<u64>)> {
        let routes = self.routes();
        let me = routes.peers().me();
        let send = |node| {
            let from = from.clone();
            async move {
                if node == me {
                    let made = self.request_local(shard, ShardRequest::Mark { from });
                    let late = |_| {
                        Err(Error::unavailable(
                            "the log entry that starts the replica comparison was not committed in time",
                        ))
                    };
                    return tokio::time::timeout(MARK_TIMEOUT, made).await.unwrap_or_else(late);
                }
                self.request_on(node, shard, &requests::mark(from), MARK_TIMEOUT).await
            }
        };
        let until = tokio::time::Instant::now() + MARK_TIMEOUT * 2;
        let sum: RowChecksum = routes.find(shard, until, true, send).await?;
        let index = sum.index;
        let poll = move |node: u64| async move {
            loop {
                match self.request_on(node, shard, &requests::sum(index), MARK_TIMEOUT).await {
                    Ok(found) => return (node, Some(found)),
                    Err(Error::Damaged(_)) => return (node, None),
                    // The replica applies the mark a little later, or was not running.
                    Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
        };
        let mut others = Vec::new();
        for node in routes.replicas(shard) {
            if !skipped.contains(&node) {
                others.push(tokio::time::timeout(MARK_TIMEOUT, poll(node)));
            }
        }
        let (mut found, mut damaged) = (BTreeMap::new(), Vec::new());
        for (node, answer) in futures::future::join_all(others).await.into_iter().flatten() {
            if let Some(answer) = answer {
                found.insert(node, answer);
            } else {
                damaged.push(node);
            }
        }
        Ok((usual(sum, &found), found, damaged))
    }

    /// Makes this node's replica of a shard, if any, replace its rows with those of another replica, as after a
    /// checksum mismatch.
    pub async fn repair(&self, shard: ShardId, reason: &'static str) {
        let repair =
            self.request_local::<()>(shard, ShardRequest::Repair { reason: reason.into() });
        let _ = tokio::time::timeout(MARK_TIMEOUT, repair).await;
    }

    /// Fault injection: makes all replicas on this node repair their rows, as in [`Self::repair`].
    pub async fn distrust_rows(&self) {
        let shards: Vec<ShardId> = self.routes().shards().collect();
        for shard in shards {
            self.repair(shard, "all records are treated as damaged by fault injection").await;
        }
    }
}

/// The most common checksum, or the leader's on a tie. The leader may lack a row, like any other
/// replica.
fn usual(leaders: RowChecksum, found: &BTreeMap<u64, RowChecksum>) -> RowChecksum {
    let count = |sum: &RowChecksum| found.values().filter(|other| *other == sum).count();
    let most = found.values().max_by_key(|sum| count(sum));
    most.filter(|most| count(most) > count(&leaders)).cloned().unwrap_or(leaders)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_common_checksum_wins_and_leader_breaks_ties() {
        let sum = |rows| RowChecksum { index: 7, rows, sum: (0, 0), next: None };
        let found = |rows: &[u64]| (1..).zip(rows.iter().map(|rows| sum(*rows))).collect();
        assert_eq!(usual(sum(4), &found(&[5, 5, 4])), sum(5));
        assert_eq!(usual(sum(5), &found(&[5, 5, 4])), sum(5));
        assert_eq!(usual(sum(4), &found(&[5, 4])), sum(4));
        assert_eq!(usual(sum(4), &found(&[])), sum(4));
    }
}
