//! `everspan cluster verify`: compares the replicas of each shard.

use std::collections::BTreeSet;

use everspan_admin_api::VerifyRowsRequest;
use everspan_client::{connect::Client, output::say};
use futures::{StreamExt, TryStreamExt, stream};

use super::{ClusterArgs, fetch_cluster, tables::list, user_message};
use crate::{plural::pluralize, reconnect::retry_if_closed};

/// Shards that are compared at a time. Each page mostly waits for the followers to apply a commit.
const CONCURRENT_SHARDS: usize = 12;

/// The result of comparing a shard's replicas.
#[derive(Default, serde::Serialize)]
struct ReplicaComparison {
    shard: u32,
    rows: u64,
    /// Nodes whose rows are all the same.
    same: BTreeSet<u64>,
    /// Nodes with different rows.
    differ: BTreeSet<u64>,
    /// Nodes that did not answer for some rows.
    silent: BTreeSet<u64>,
}

/// Compares the rows of replicas; an error if some differ.
pub(super) async fn verify_replicas(
    args: &ClusterArgs,
    client: &mut Client,
    only: Option<u32>,
) -> Result<(), String> {
    let cluster = fetch_cluster(client).await?;
    let shards = cluster.shards.iter().map(|s| s.id).filter(|id| only.is_none_or(|o| o == *id));
    let shards: Vec<u32> = shards.collect();
    if shards.is_empty() {
        return Err(format!("there is no shard {}", only.unwrap_or_default()));
    }
    let mut all = Vec::new();
    let mut comparisons = stream::iter(shards)
        .map(|shard| compare(client.clone(), shard))
        .buffered(CONCURRENT_SHARDS);
    while let Some(compared) = comparisons.try_next().await? {
        if args.output.is_text() {
            let nodes = |nodes: &BTreeSet<u64>| list(&nodes.iter().copied().collect::<Vec<_>>());
            let mut line = format!("shard {}: {}", compared.shard, pluralize(compared.rows, "row"));
            for (what, nodes) in [
                ("the same on", nodes(&compared.same)),
                ("OTHERS ON", nodes(&compared.differ)),
                ("not compared on", nodes(&compared.silent)),
            ] {
                if !nodes.is_empty() {
                    line += &format!(", {what} {nodes}");
                }
            }
            say(&(line + "\n"));
        }
        all.push(compared);
    }
    args.output.show(&all, String::new)?;
    match all.iter().filter(|compared| !compared.differ.is_empty()).count() {
        0 => Ok(()),
        count => Err(format!("replicas of {} differ", pluralize(count, "shard"))),
    }
}

async fn compare(client: Client, shard: u32) -> Result<ReplicaComparison, String> {
    let mut compared = ReplicaComparison { shard, ..ReplicaComparison::default() };
    let mut from = Vec::new();
    loop {
        let skipped = compared.silent.iter().copied().collect();
        let request = VerifyRowsRequest { shard, from, skipped };
        let read = || async { client.clone().verify_rows(request.clone()).await };
        let page = retry_if_closed(read).await.map_err(user_message)?.into_inner();
        compared.rows += page.rows;
        compared.same.extend(page.same);
        compared.differ.extend(page.differ);
        compared.silent.extend(page.silent);
        if page.next.is_empty() {
            break;
        }
        from = page.next;
    }
    compared.same.retain(|n| !compared.differ.contains(n) && !compared.silent.contains(n));
    Ok(compared)
}
