//! The flags of `everspan cluster`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use everspan_client::connect::NodeArgs;
use everspan_listen::Address;

use super::backup::RestoreArgs;
use super::drill::DrillArgs;
use crate::output::OutputFlags;

/// Flags of `everspan cluster`.
#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    /// Which node to ask.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) output: OutputFlags,
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: ClusterCommand,
}

/// The subcommands of `everspan cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the health of a cluster or a single node. The exit code is 3 if degraded, and 4 if unavailable
    Status,
    /// List the nodes
    Nodes,
    /// List the shards, with their leaders and replicas
    Shards,
    /// Print the configuration for a new node, or write it to a file and wait for the node
    AddNode {
        /// Where the new node listens for other nodes: its own IP address or host name, and a port
        #[arg(long, value_name = "HOST:PORT")]
        peer_address: Address,
        /// Write the configuration to this new file, and wait until the node has its share of replicas
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Set the cluster's members: check that these nodes are enough, cancel their drains, drain all other nodes, and
    /// wait
    SetNodes(SetNodesArgs),
    /// Move all replicas off a node, and wait until it has none
    Drain {
        /// Node ID
        node: u64,
        /// Cancel the drain: the node gets its share of replicas again
        #[arg(long)]
        undo: bool,
        /// Return immediately; `everspan cluster nodes` shows the progress
        #[arg(long)]
        no_wait: bool,
    },
    /// Remove a node without replicas from the cluster, permanently
    RemoveNode {
        /// Node ID
        node: u64,
    },
    /// Let nodes without authentication serve. Run it before you remove authentication from the nodes' settings
    AllowAnonymous,
    /// Split each shard by moving half of its hash slots to a new shard, and wait until that is done.
    /// Prints an estimate of the cost first
    Split {
        /// Split only this shard
        #[arg(long)]
        shard: Option<u32>,
        /// Return immediately; `everspan cluster status` shows the progress
        #[arg(long)]
        no_wait: bool,
        /// Print only the estimate, and split nothing
        #[arg(long, conflicts_with = "no_wait")]
        dry_run: bool,
    },
    /// Merge every second shard into a neighbour, and wait until that is done
    Merge {
        /// Merge only this shard
        #[arg(long)]
        shard: Option<u32>,
        /// Return immediately; `everspan cluster status` shows the progress
        #[arg(long)]
        no_wait: bool,
    },
    /// Inject a temporary failure into a node or zone, and report the effect on request latency
    Drill(DrillArgs),
    /// Check that all replicas have identical data, while the cluster stays online
    Verify {
        /// Compare only the replicas of this shard
        #[arg(long)]
        shard: Option<u32>,
    },
    /// Write a consistent full backup while the cluster stays online
    Backup {
        /// Directory to create for the backup
        #[arg(long, value_name = "DIR", value_parser = crate::local_path::parser())]
        to: PathBuf,
    },
    /// Restore a full or continuous backup into a new cluster or a new single node
    Restore(Box<RestoreArgs>),
    /// Start a frozen, restored cluster as a clone. Unlike `promote`, this does not take over the backup and archives
    Thaw,
    /// Fail over: make this standby or restored cluster the primary after the old primary is lost
    Promote(super::standby::PromoteArgs),
    /// Swap the roles of this primary and its standby without data loss
    SwitchOver(super::standby::SwitchOverArgs),
    /// List the executions whose changes on this fenced (replaced) primary never reached the new primary
    Unshipped(super::standby::UnshippedArgs),
    /// Spread replicas and leaders over the nodes now, and wait until that is done
    Rebalance,
    /// Replace a shard that has permanently lost all its replicas with an empty one
    Renew {
        /// Shard number
        shard: u32,
        /// IDs of the permanently lost nodes that held the replicas
        #[arg(long, value_name = "NODE,…", value_delimiter = ',', required = true)]
        lost: Vec<u64>,
        /// Confirm the permanent loss of all executions and histories in the shard. Without this flag, nothing
        /// changes
        #[arg(long)]
        accept_loss: bool,
    },
    /// Make a node the leader of a shard
    TransferLeader {
        /// Shard number
        shard: u32,
        /// Node ID
        node: u64,
    },
}

/// Flags of `everspan cluster set-nodes`.
#[derive(Debug, Args)]
pub(crate) struct SetNodesArgs {
    /// IDs of all nodes that the cluster should have, including those that have not joined yet
    #[arg(value_name = "NODE,…", value_delimiter = ',', required = true)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) nodes: Vec<u64>,
    /// File with the previous list of nodes, if it exists. An unreachable cluster is then an error only if one of
    /// those nodes is being removed
    #[arg(long, value_name = "FILE")]
    pub(super) previous: Option<PathBuf>,
}
