//! The values with which a cluster was created. Settings decide them only for a cluster that does not exist yet.

use std::time::Duration;

use everspan_config::Config;
use everspan_peers::Peers;
use tracing::warn;

use crate::{DataDir, data_dir};

/// Interval between a new node's attempts to find an existing cluster.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The text by which the nodes of a cluster recognise each other, in every release.
pub(crate) fn describe(name: &str, shards: u32, initial_members: &[u64]) -> String {
    let initial_members: Vec<String> = initial_members.iter().map(ToString::to_string).collect();
    format!("{name} with {shards} shards on nodes {}", initial_members.join(","))
}

/// The shards and the initial members in a description, if its cluster has this name.
pub(crate) fn parse(description: &str, name: &str) -> Option<(u32, Vec<u64>)> {
    let rest = description.strip_prefix(name)?.strip_prefix(" with ")?;
    let (shards, initial_members) = rest.split_once(" shards on nodes ")?;
    let initial_members: Option<Vec<u64>> =
        initial_members.split(',').map(|id| id.parse().ok()).collect();
    Some((shards.parse().ok()?, initial_members?))
}

/// Replaces `shards.count` and the initial members of a cluster's node with those in its data directory.
#[must_use]
pub fn with_stored_founding(mut config: Config) -> Config {
    // Opening the directory reports what is wrong with it.
    let Some(identity) = data_dir::stored_identity(&config.node.data_dir) else { return config };
    let Some(stored) = identity.membership.filter(|stored| stored.node == config.cluster.node_id)
    else {
        return config;
    };
    let has_other_shards = config.chosen_shards().is_some_and(|count| count != identity.shards);
    let has_other_members = config.cluster.node_ids() != stored.nodes;
    if has_other_shards || has_other_members {
        warn!(
            shards = identity.shards,
            founders = ?stored.nodes,
            "ignoring shards.count and cluster.nodes: the cluster was created with other values"
        );
    }
    if has_other_shards {
        config.shards.count = identity.shards;
    }
    if has_other_members {
        config.cluster.set_initial_members(&stored.nodes);
    }
    config
}

/// Returns once a node that has never joined has found its cluster with other values, and has stored those.
pub(crate) async fn adopt(
    peers: &Peers,
    data: &DataDir,
    name: &str,
) -> Result<(), data_dir::Error> {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let others = peers.other_clusters().await;
        // Between two clusters of one name, the node would restart for ever.
        let is_accepted = peers.statuses().values().any(|status| !status.founded.is_empty());
        let is_clear = !is_accepted && others.windows(2).all(|pair| pair[0] == pair[1]);
        if let Some((shards, initial_members)) = others.first().and_then(|other| parse(other, name))
            && is_clear
            && !data.has_joined()
        {
            return data.store_founding(shards, initial_members);
        }
    }
}
