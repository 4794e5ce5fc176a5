//! `everspan recover`: the last resort when a cluster has permanently lost most replicas of some shards.
//!
//! The command sees only one node's log, so a replica that became a voter in the discarded entries stops as diverged.
//! It detects supposedly lost nodes only if they respond at their configured addresses, or still write the backup.

mod running;

use std::collections::BTreeSet;

use everspan_backup::Loss;
use everspan_meta::GROUP as META_GROUP;
use everspan_replication::{Config as LogConfig, OrphanedGroup, RaftNode as Log};
use everspan_types::ShardId;
use uuid::Uuid;

use crate::{DataDir, cluster, data_dir::standby_mark};
use everspan_config::Config;

/// The user reads this before and after the change.
const WARNING: &str = "\
The lost nodes must never return with their data: destroy it. Otherwise two halves of one cluster
would both take calls. The last acknowledged changes before the loss may be gone: starts, signals,
results of activities. Workers may get tasks again although their results were acknowledged. Stop all
remaining nodes, and run this command on each of them with the same list. Only then start them again.";

/// Why `everspan recover` cannot do its work.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error(
        "--left names node {0}, which this node does not know. If that node joined only after this one \
         stopped, leave it out here"
    )]
    UnknownNode(u64),
    #[error("--left must include this node, {0}, which must be part of a cluster")]
    NotLeft(u64),
    #[error("this node never took part in its cluster: there is nothing to recover")]
    NeverJoined,
    #[error(
        "this node belongs to a standby, which would miss changes permanently. Start the standby again with empty \
         data directories. If the primary is gone, restore its backup"
    )]
    Standby,
    #[error(
        "this node's cluster still writes its backup, so it has a majority, which a recovery would damage. Nothing \
         was changed. Start this node as usual, or stop all nodes first"
    )]
    Alive,
    #[error(
        "nodes outside --left still run with their data: {0}. A recovery would damage their replicas. Nothing was \
         changed. Start this node as usual, or stop all nodes first"
    )]
    Running(String),
    #[error(
        "{0}. Leave this node out of --left, and recover the others. Name it only if no other node is left"
    )]
    Amnesia(String),
    #[error(transparent)]
    DataDir(#[from] crate::data_dir::Error),
    #[error(transparent)]
    Log(#[from] everspan_replication::Error),
}

/// Finds the shards without a majority among the remaining nodes. If the user accepts the loss, it lets
/// these shards continue with the remaining replicas. `describe_loss` gets the cluster's ID, and adds to the report.
/// `is_alive` gets it too, and tells whether that cluster still runs.
///
/// # Errors
/// What is wrong with the arguments or the data directory.
pub fn recover(
    config: &Config,
    left: &[u64],
    accept_loss: bool,
    describe_loss: &dyn Fn(Uuid, Loss) -> String,
    is_alive: &dyn Fn(Uuid) -> bool,
) -> Result<String, RecoverError> {
    let left: BTreeSet<u64> = left.iter().copied().collect();
    let me = config.cluster.node_id;
    if !config.cluster.is_set() || !left.contains(&me) {
        return Err(RecoverError::NotLeft(me));
    }
    let configured = config.chosen_shards();
    let mut data = DataDir::open(&config.node.data_dir, configured)?;
    data.take(cluster::membership(config).as_ref())?;
    if !data.has_joined() {
        return Err(RecoverError::NeverJoined);
    }
    if standby_mark::exists(data.path()) {
        return Err(RecoverError::Standby);
    }
    // Beside other nodes, it would vote again in groups that rely on its lost votes and entries.
    if let Some(reason) = data.amnesia().reason().filter(|_| left.len() > 1) {
        return Err(RecoverError::Amnesia(reason));
    }
    let log = LogConfig {
        node_id: data.identity().replica_id(),
        file_bytes: config.storage.log_file_bytes,
        purge_bytes: config.storage.log_purge_bytes,
        ..LogConfig::new(data.log_path())
    };
    let mut log = Log::open(&log)?;
    let found = log.recover(&left, META_GROUP, false)?;
    if found.is_empty() {
        return Ok(
            "every replica here has a majority among these nodes: there is nothing to do. If a node has \
             served from an older copy, see docs/operations/repair.md#replicas-have-diverged".into()
        );
    }
    let known = log.known_nodes()?;
    if let Some(unknown) = left.difference(&known).next() {
        return Err(RecoverError::UnknownNode(*unknown));
    }
    let groups = found.iter().map(|orphaned| orphaned.group).filter(|group| *group != META_GROUP);
    let shards: Vec<_> = groups.filter_map(|group| group.try_into().ok().map(ShardId)).collect();
    let cluster_id = data.cluster_id().and_then(|id| id.parse().ok()).unwrap_or_default();
    let has_meta = found.iter().any(|orphaned| orphaned.group == META_GROUP);
    let list =
        |nodes: &BTreeSet<u64>| nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let lost = found.iter().flat_map(|orphaned| orphaned.voters.difference(&left)).copied();
    let running = running::among(config, &data, &lost.collect());
    let blocker = match running.is_empty() {
        true => (has_meta && is_alive(cluster_id)).then_some(RecoverError::Alive),
        false => Some(RecoverError::Running(list(&running))),
    };
    if accept_loss {
        if let Some(blocker) = blocker {
            return Err(blocker);
        }
        data.record_recovery(has_meta)?;
        data.record_rewind(&shards, everspan_clock::now())?;
        log.recover(&left, META_GROUP, true)?;
        data.end_amnesia()?;
    }
    let line = |orphaned: &OrphanedGroup| {
        let OrphanedGroup { group, voters, left, last, committed } = orphaned;
        let what = match group {
            0 => "the metadata Raft group".to_owned(),
            id => format!("shard {}", ShardId(u32::try_from(*id).unwrap_or(u32::MAX))),
        };
        format!(
            "{what}: nodes {} vote, {} remain; its log here ends at entry {last}, and entries up to \
             {committed} are known to be committed\n",
            list(voters),
            list(left)
        )
    };
    let mut lines = format!(
        "Shards of the cluster {} on node {me} that may lose changes, in all namespaces: {}\n",
        config.cluster.name.as_str(),
        shards.len()
    );
    lines.extend(found.iter().map(line));
    let end =
        |orphaned: &OrphanedGroup| Some((ShardId(orphaned.group.try_into().ok()?), orphaned.last));
    lines += &describe_loss(cluster_id, Loss::Entries(found.iter().filter_map(end).collect()));
    Ok(if accept_loss {
        format!(
            "{lines}\nThese groups now continue with the remaining nodes. With a standby, the cluster accepts \
             no changes until `everspan cluster promote`. Until then, you can still promote a standby or \
             restore the backup instead. Without one, or during an upgrade from 0.4.0, it accepts changes at \
             once.\n\n{WARNING}"
        )
    } else if let Some(blocker) = blocker {
        format!("{lines}\nDo not recover this node: {blocker}.")
    } else {
        format!(
            "{lines}\nNothing was changed. With --accept-loss, these groups continue with the remaining nodes, and \
             lose all changes that those nodes do not have. To keep work that only the backup has, promote a \
             standby or restore the backup instead.\n\n{WARNING}"
        )
    })
}
