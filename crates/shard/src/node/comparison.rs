//! Compares the replicas of a shard on all nodes: see [`crate::replica::verify`].

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use everspan_types::{Error, Result, ShardId};

use crate::{
    node::{client::Shards, wire::ShardQuestion},
    replica::{message::ShardRequest, verify::RowSum},
};

/// Timeout for committing a mark, and again for applying it on other nodes.
const MARK_MAX: Duration = Duration::from_secs(5);
/// How often to poll a replica that has not applied the mark yet.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Shards {
    /// Checksums some rows, beginning at `from`, on all replicas of a shard. Returns the most common
    /// checksum, or the leader's on a tie, and the checksum of each node that replied.
    ///
    /// # Errors
    /// If the shard has no leader, or its leader cannot read the rows.
    pub async fn verify(
        &self,
        shard: ShardId,
        from: Bytes,
    ) -> Result<(RowSum, BTreeMap<u64, RowSum>)> {
        let routes = self.routes();
        let me = routes.peers().me();
        let send = |node| {
            let from = from.clone();
            async move {
                if node == me {
                    let made = self.request_local(shard, ShardRequest::Mark { from });
                    let late = |_| Err(Error::unavailable("the mark is not committed"));
                    return tokio::time::timeout(MARK_MAX, made).await.unwrap_or_else(late);
                }
                routes.request(node, shard, &ShardQuestion::Mark { shard, from }, MARK_MAX).await
            }
        };
        let until = tokio::time::Instant::now() + MARK_MAX * 2;
        let sum: RowSum = routes.find(shard, until, true, send).await?;
        let others = routes.replicas(shard).into_iter().map(|node| async move {
            let until = std::time::Instant::now() + MARK_MAX;
            loop {
                let index = sum.index;
                let found: Result<RowSum> = if node == me {
                    self.request_local(shard, ShardRequest::Sum { index }).await
                } else {
                    routes
                        .request(node, shard, &ShardQuestion::Sum { shard, index }, MARK_MAX)
                        .await
                };
                match found {
                    Ok(found) => return Some((node, found)),
                    // The replica applies the mark a little later, or was not running.
                    Err(_) if std::time::Instant::now() >= until => return None,
                    Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
        });
        let found = futures::future::join_all(others).await.into_iter().flatten().collect();
        Ok((usual(sum, &found), found))
    }
}

/// The most common checksum, or the leader's on a tie. The leader may lack a row, like any other
/// replica.
fn usual(leaders: RowSum, found: &BTreeMap<u64, RowSum>) -> RowSum {
    let count = |sum: &RowSum| found.values().filter(|other| *other == sum).count();
    let most = found.values().max_by_key(|sum| count(sum));
    most.filter(|most| count(most) > count(&leaders)).cloned().unwrap_or(leaders)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_replicas_are_right_and_else_the_leader() {
        let sum = |rows| RowSum { index: 7, rows, sum: (0, 0), next: None };
        let found = |rows: &[u64]| (1..).zip(rows.iter().map(|rows| sum(*rows))).collect();
        assert_eq!(usual(sum(4), &found(&[5, 5, 4])), sum(5));
        assert_eq!(usual(sum(5), &found(&[5, 5, 4])), sum(5));
        assert_eq!(usual(sum(4), &found(&[5, 4])), sum(4));
        assert_eq!(usual(sum(4), &found(&[])), sum(4));
    }
}
