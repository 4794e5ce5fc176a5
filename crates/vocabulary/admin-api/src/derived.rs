//! Values that both the commands and the web UI derive from the responses.

use std::collections::BTreeMap;

use crate::{Cluster, NewNode, Node, Shard};

impl Cluster {
    /// The nodes, except those that are removed, or drained and stopped.
    pub fn members(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| match node.state.as_str() {
            "removed" => false,
            "draining" => node.is_there || self.needs(node),
            _ => true,
        })
    }

    /// True if the meta group's votes move to nodes of which no majority answers.
    #[must_use]
    pub fn lacks_next_meta_voters(&self) -> bool {
        let next = &self.next_meta_voters;
        let there = self.nodes.iter().filter(|node| node.is_there && next.contains(&node.id));
        !next.is_empty() && there.count() * 2 <= next.len()
    }

    /// True if the meta group or a shard counts on a node.
    #[must_use]
    pub fn needs(&self, node: &Node) -> bool {
        node.is_meta_voter || self.shards.iter().any(|shard| shard.needs(node.id))
    }
}

impl Shard {
    /// True if it should have a replica on a node, or still needs the vote of the one that it has there. A lost node
    /// does not report its replicas, so only the shard's leader knows.
    #[must_use]
    pub fn needs(&self, node: u64) -> bool {
        self.wanted.contains(&node) || self.voters.contains(&node)
    }
}

impl Node {
    /// The used part of the disk, in percent. `None` if the node does not report it.
    #[must_use]
    pub fn disk_used_percent(&self) -> Option<u64> {
        let (all, free) = (self.disk_bytes?, self.disk_free_bytes?);
        (all > 0).then(|| 100 - free.min(all).saturating_mul(100).div_ceil(all))
    }
}

impl NewNode {
    /// The configuration file of the node. `address` is the `HOST:PORT` at which the other nodes will reach it.
    #[must_use]
    pub fn configuration(&self, address: &str) -> String {
        let list =
            |all: &[String]| all.iter().map(|n| format!("{n:?}")).collect::<Vec<_>>().join(", ");
        let tls = match self.tls.as_str() {
            "" => "#tls = \"\"".to_owned(),
            dir => format!(
                "# Put this node's certificate and key, and the cluster's CA, into this directory:\ntls = \
                 {dir:?}\ntls_optional = {}",
                self.tls_optional
            ),
        };
        let mut shared: BTreeMap<&str, String> = BTreeMap::new();
        for (section, line) in self.shared_settings.iter().filter_map(|one| one.split_once('.')) {
            shared.entry(section).or_default().extend([line, "\n"]);
        }
        let [of_shards, of_cluster] =
            ["shards", "cluster"].map(|section| shared.remove(section).unwrap_or_default());
        let others: String =
            shared.iter().map(|(section, lines)| format!("[{section}]\n{lines}")).collect();
        let secrets = match self.secret_settings.join(", ").as_str() {
            "" => String::new(),
            names => format!("# Copy these secret settings from another node: {names}.\n"),
        };
        format!(
            "# `everspan config` prints all settings with their defaults.\n\
             # Copy the files that the settings below name, such as keys and certificates, to the new machine.\n\
             {secrets}\
             [node]\n\
             data_dir = \"everspan-data-{node}\"\n\
             {others}\
             [shards]\n\
             count = {shards}\n\
             {of_shards}\
             [cluster]\n\
             node_id = {node}\n\
             name = {name:?}\n\
             address = \"{address}\"\n\
             nodes = [{founders}]\n\
             seeds = [{seeds}]\n\
             {of_cluster}\
             # As on the other nodes, if they set them:\n\
             #zone = \"\"\n\
             {tls}\n",
            node = self.node,
            shards = self.shards,
            name = self.name,
            founders = list(&self.founders),
            seeds = list(&self.seeds),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_used_percent_handles_unknown_and_inconsistent_sizes() {
        let of = |all, free| {
            let (disk_bytes, disk_free_bytes) = (Some(all), Some(free));
            Node { disk_bytes, disk_free_bytes, ..Node::default() }.disk_used_percent()
        };
        assert_eq!((of(500, 85), of(3, 3), of(3, 9)), (Some(83), Some(0), Some(0)));
        assert_eq!((of(0, 0), Node::default().disk_used_percent()), (None, None));
    }
}
