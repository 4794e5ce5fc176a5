//! `everspan cluster`: the command line of the admin service.
//!
//! A single server without cluster settings supports only `status`, `backup`, `restore`, `promote`, `switch-over`,
//! `thaw` and `unshipped`.

mod args;
mod backup;
mod counts;
mod drill;
mod membership;
mod namespace_restore;
mod set_nodes;
mod slot_progress;
mod split_estimate;
mod standby;
mod tables;
mod verify;

use std::{collections::BTreeMap, io::Write, process::ExitCode, time::Duration};

use everspan_admin_api::{
    Cluster, DrainNodeRequest, GetClusterRequest, GetNewNodeRequest, HealthState,
    ListUnshippedRequest, MergeShardsRequest, NO_CLUSTER, RebalanceRequest, RemoveNodeRequest,
    RenewShardRequest, Shard, SplitShardsRequest, TransferLeaderRequest,
};
use everspan_types::SLOTS;
use tonic::{Code, Status};

use crate::{
    backup::lost_work::LostWork,
    confirm::CommandTarget,
    plural::{counted_as, pluralize},
};
pub(crate) use args::ClusterArgs;
use args::ClusterCommand;
use everspan_client::connect::{self, Client};
use everspan_client::output::say;
use slot_progress::SlotProgress;
use tables::{list, nodes, shards, status};

/// How often a waiting command checks the cluster.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Longest delay of a split for its estimate.
const ESTIMATE_WAIT_MAX: Duration = Duration::from_secs(10);
/// How many checks in a row may miss a needed node or leader. The node may only be restarting.
const POLLS_MAX: u32 = 10;

/// Runs the command.
///
/// # Errors
/// The message for the user.
pub(crate) fn run(args: &ClusterArgs) -> Result<ExitCode, String> {
    match args.command {
        ClusterCommand::Status => args.node.run(show_status(args)),
        _ => args.node.run(command(args)).map(|()| ExitCode::SUCCESS),
    }
}

/// Prints the status, and returns the exit code for its health.
async fn show_status(args: &ClusterArgs) -> Result<ExitCode, String> {
    let mut client = args.node.connect(false).await.map_err(|e| e.to_string())?;
    let cluster = client.get_cluster(GetClusterRequest { allow_single_node: true }).await;
    let cluster = cluster.map_err(user_message)?.into_inner();
    args.output.show(&cluster, || status(&cluster))?;
    Ok(match cluster.health.map(|health| HealthState::from_name(&health.state)) {
        None | Some(HealthState::Healthy) => ExitCode::SUCCESS,
        Some(HealthState::Degraded) => ExitCode::from(3),
        Some(HealthState::Unavailable) => ExitCode::from(4),
    })
}

async fn command(args: &ClusterArgs) -> Result<(), String> {
    if let ClusterCommand::Restore(restore) = &args.command {
        return backup::restore(&args.node, restore, args.output).await;
    }
    if let ClusterCommand::SetNodes(flags) = &args.command {
        return set_nodes::run(args, flags).await;
    }
    let is_long = matches!(
        args.command,
        ClusterCommand::Drill(_)
            | ClusterCommand::Promote(_)
            | ClusterCommand::SwitchOver(_)
            | ClusterCommand::Unshipped(_)
    );
    let mut client = args.node.connect(is_long).await.map_err(|e| e.to_string())?;
    match &args.command {
        ClusterCommand::Nodes => {
            let cluster = fetch_cluster(&mut client).await?;
            args.output.show(&cluster.nodes, || nodes(&cluster))
        }
        ClusterCommand::Shards => {
            let cluster = fetch_cluster(&mut client).await?;
            args.output.show(&cluster.shards, || shards(&cluster))
        }
        ClusterCommand::AddNode { peer_address, config } => {
            let request = GetNewNodeRequest { admit: true };
            let new = client.get_new_node(request).await.map_err(user_message)?.into_inner();
            let text = new.configuration(&peer_address.to_string());
            let Some(path) = config else {
                return args.output.show(&new, || text);
            };
            let failed = |e: std::io::Error| format!("{}: {e}", path.display());
            let mut file = std::fs::File::create_new(path).map_err(failed)?;
            let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
            if written.is_err() {
                // An incomplete file would block the next attempt.
                let _ = std::fs::remove_file(path);
            }
            written.map_err(failed)?;
            ProgressLog::of(args).say(format!(
                "start node {} with\n  everspan server --config {}\n",
                new.node,
                path.display()
            ));
            has_its_part(args, &mut client, new.node).await?;
            finish_change(args, &mut client).await
        }
        ClusterCommand::Drain { node, undo, no_wait } => {
            let before =
                fetch_cluster(&mut client).await?.nodes.into_iter().find(|n| n.id == *node);
            let request = DrainNodeRequest { node: *node, undo: *undo };
            client.drain_node(request).await.map_err(user_message)?;
            if !undo && !no_wait {
                await_drain(args, &mut client, *node, &before.unwrap_or_default().address).await?;
            }
            finish_change(args, &mut client).await
        }
        ClusterCommand::RemoveNode { node } => {
            client.remove_node(RemoveNodeRequest { node: *node }).await.map_err(user_message)?;
            finish_change(args, &mut client).await
        }
        ClusterCommand::AllowAnonymous => {
            let target = CommandTarget::cluster(&mut client, &args.node).await;
            target.announce("Allow nodes without authentication");
            let request = everspan_admin_api::AllowAnonymousRequest {};
            client.allow_anonymous(request).await.map_err(user_message)?;
            let text = "Nodes without authentication may now serve. The others still require it\n";
            args.output.show(&serde_json::json!({ "allows_anonymous": true }), || text.into())
        }
        ClusterCommand::Split { shard, no_wait, dry_run } => {
            let cluster = fetch_cluster(&mut client).await?;
            let runs = counts::of_all_namespaces(&args.node, "", ESTIMATE_WAIT_MAX).await;
            let estimate = split_estimate::estimate(&cluster, shard.filter(|id| *id > 0), runs);
            if *dry_run {
                let estimate = estimate?;
                return args.output.show(&estimate, || estimate.describe());
            }
            let unknown = |reason| format!("no estimate: {reason}\n");
            ProgressLog::of(args).say(estimate.map_or_else(unknown, |known| known.describe()));
            let request = SplitShardsRequest { shard: shard.unwrap_or(0) };
            client.split_shards(request).await.map_err(user_message)?;
            if !no_wait {
                slots_moved(args, &mut client).await?;
            }
            finish_change(args, &mut client).await
        }
        ClusterCommand::Merge { shard, no_wait } => {
            let request = MergeShardsRequest { shard: shard.unwrap_or(0) };
            client.merge_shards(request).await.map_err(user_message)?;
            if !no_wait {
                slots_moved(args, &mut client).await?;
            }
            finish_change(args, &mut client).await
        }
        ClusterCommand::Drill(order) => {
            let last = drill::drill(&mut client, order, args.output.is_text()).await?;
            args.output.show(&last, || {
                format!("the drill is over: {}\n", drill::format_progress(&last))
            })?;
            drill::outcome(&last)
        }
        ClusterCommand::Verify { shard } => {
            verify::verify_replicas(args, &mut client, *shard).await
        }
        ClusterCommand::Backup { to } => {
            let manifest = backup::backup(client, to, args.output.is_json()).await?;
            args.output.show(&manifest.info, || backup::format_backup(to, &manifest))
        }
        // They connect by themselves, above.
        ClusterCommand::Status | ClusterCommand::Restore(_) | ClusterCommand::SetNodes(_) => Ok(()),
        ClusterCommand::Thaw => {
            let thawed = client.thaw(everspan_admin_api::ThawRequest {}).await;
            let thawed = thawed.map_err(|status| match status.code() {
                Code::Unimplemented => {
                    "this server's release does not support frozen clusters".to_owned()
                }
                _ => user_message(status),
            })?;
            let was_frozen = thawed.into_inner().was_frozen;
            args.output.show(
                &serde_json::json!({ "was_frozen": was_frozen }),
                || match was_frozen {
                    true => {
                        "the cluster is running: timers, tasks and schedules continue\n".to_owned()
                    }
                    false => "the cluster was not frozen\n".to_owned(),
                },
            )
        }
        ClusterCommand::Promote(flags) => {
            let (cluster, work) = tokio::join!(
                CommandTarget::cluster(&mut client, &args.node),
                standby::open_work(&args.node)
            );
            cluster.announce(&format!("Become the primary for {work}"));
            let report =
                standby::promote(&mut client, &args.node, flags, ProgressLog::of(args)).await?;
            let lost = report.lost.as_ref().map(LostWork::of_backup).unwrap_or_default();
            args.output.show(&report, || lost + &standby::format_promotion(&report.reply))
        }
        ClusterCommand::SwitchOver(flags) => {
            let reply = standby::switch_over(&mut client, flags, ProgressLog::of(args)).await?;
            args.output.show(&reply, || standby::switched_over(&reply))
        }
        ClusterCommand::Unshipped(flags) => {
            let all = standby::fetch_lost_work(&mut client, flags).await?;
            args.output.show(&all, || all.of_fenced())?;
            all.is_complete.then_some(()).ok_or_else(|| "the list is incomplete".into())
        }
        ClusterCommand::Rebalance => {
            run_rebalance(args, &mut client).await?;
            finish_change(args, &mut client).await
        }
        ClusterCommand::Renew { shard, lost, accept_loss } => {
            let request = ListUnshippedRequest { since_nanos: None, shard: Some(*shard) };
            ProgressLog::of(args).say(LostWork::search(&mut client, request).await.of_backup());
            if !accept_loss {
                return Err(format!(
                    "this permanently deletes all data of shard {shard}: workflows with their histories and timers, \
                     schedules, and messages to and from them. If none of its nodes can ever return, `drain` them \
                     and add --accept-loss"
                ));
            }
            let cluster = CommandTarget::cluster(&mut client, &args.node).await;
            // Without a backup, only its slots tell the shard's share of the workflows.
            let shards = fetch_cluster(&mut client).await?.shards;
            let slots = shards.iter().find(|s| s.id == *shard).map_or(0, |s| s.slots);
            cluster.announce(&format!(
                "Empty shard {shard}, with {slots} of the {SLOTS} hash slots of all namespaces,"
            ));
            let request = RenewShardRequest { shard: *shard, lost: lost.clone() };
            client.renew_shard(request).await.map_err(user_message)?;
            finish_change(args, &mut client).await
        }
        ClusterCommand::TransferLeader { shard, node } => {
            let request = TransferLeaderRequest { shard: *shard, node: *node };
            client.transfer_leader(request).await.map_err(user_message)?;
            finish_change(args, &mut client).await
        }
    }
}

/// Progress of a waiting command, each line once. Unless the output is text, it goes to standard error.
struct ProgressLog {
    is_text: bool,
    last_line: String,
}

impl ProgressLog {
    fn of(args: &ClusterArgs) -> Self {
        Self { is_text: args.output.is_text(), last_line: String::new() }
    }

    fn say(&mut self, line: String) {
        if line == self.last_line {
            return;
        }
        if self.is_text {
            say(&line);
        } else {
            eprint!("{line}");
        }
        self.last_line = line;
    }
}

/// For how many checks in a row each shard has had no leader: the command may wait for it in vain.
#[derive(Default)]
struct LeaderlessShards(BTreeMap<u32, u32>);

impl LeaderlessShards {
    /// An error once one of `shards` has had no leader for too many checks.
    fn check<'a>(&mut self, shards: impl IntoIterator<Item = &'a Shard>) -> Result<(), String> {
        let none = shards.into_iter().filter(|shard| shard.leader == 0);
        self.0 = none.map(|s| (s.id, self.0.get(&s.id).map_or(1, |polls| polls + 1))).collect();
        let stuck = self.0.iter().filter(|(_, polls)| **polls > POLLS_MAX);
        let none: Vec<u64> = stuck.map(|(id, _)| u64::from(*id)).collect();
        if none.is_empty() {
            return Ok(());
        }
        Err(format!(
            "shards without a leader: {}. They are waiting for unavailable nodes. Start those nodes, or see \
             `everspan recover` in docs/operations/repair.md",
            list(&none)
        ))
    }
}

/// Ends a command that changed the cluster. With `--json` it prints the new state.
async fn finish_change(args: &ClusterArgs, client: &mut Client) -> Result<(), String> {
    if args.output.is_json() {
        args.output.show(&fetch_cluster(client).await?, String::new)
    } else {
        Ok(())
    }
}

fn user_message(status: Status) -> String {
    match status.code() {
        // A node that injects faults says so here, too.
        Code::Unimplemented if status.message().starts_with(NO_CLUSTER) => status.message().into(),
        Code::Unimplemented => NO_CLUSTER.into(),
        _ => connect::message_of(&status),
    }
}

async fn fetch_cluster(client: &mut Client) -> Result<Cluster, String> {
    let client = &*client;
    let read = || async move { client.clone().get_cluster(GetClusterRequest::default()).await };
    crate::reconnect::retry_if_closed(read)
        .await
        .map(tonic::Response::into_inner)
        .map_err(user_message)
}

/// Waits until a node has joined and nothing moves any more, and shows the progress.
async fn has_its_part(args: &ClusterArgs, client: &mut Client, node: u64) -> Result<(), String> {
    let mut progress = ProgressLog::of(args);
    let mut leaderless = LeaderlessShards::default();
    let (mut polls_at_rest, mut had) = (0, 0);
    loop {
        let cluster = fetch_cluster(client).await?;
        leaderless.check(&cluster.shards)?;
        let found = cluster.nodes.iter().find(|n| n.id == node && n.is_there);
        let moving = cluster.shards.iter().filter(|s| s.leader == 0 || !s.is_settled).count();
        let count = cluster.nodes.iter().filter(|n| n.state == "up" && n.is_there).count();
        let replicas: usize = cluster.shards.iter().map(|s| s.wanted.len()).sum();
        let has = found.map_or(0, |n| n.replicas as usize);
        let is_at_rest = found.is_some() && moving == 0;
        polls_at_rest = if is_at_rest && has == had { polls_at_rest + 1 } else { 0 };
        had = has;
        // A node in a large zone gets less than the average.
        if is_at_rest && (has + 1 >= replicas / count.max(1) || polls_at_rest > POLLS_MAX) {
            progress.say(format!("node {node} has {}\n", pluralize(has, "replica")));
            return Ok(());
        }
        let line = match found {
            None => format!("waiting for node {node}\n"),
            Some(_) => format!(
                "node {node} has {}, {} moving\n",
                pluralize(has, "replica"),
                counted_as(moving, "shard is", "shards are")
            ),
        };
        progress.say(line);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether the meta group has a majority without a node, and whether all of its voters answer.
fn can_spare(cluster: &Cluster, node: u64) -> (bool, bool) {
    let voters = || cluster.nodes.iter().filter(|n| n.is_meta_voter);
    let left = voters().filter(|n| n.is_there && n.id != node).count();
    (left * 2 > voters().count(), voters().all(|n| n.is_there))
}

/// Waits until no shard has a replica on a node, and the meta group does not need its vote, and shows the progress.
/// It also ends if a machine at another `address` replaces the node.
async fn await_drain(
    args: &ClusterArgs,
    client: &mut Client,
    node: u64,
    address: &str,
) -> Result<(), String> {
    let mut progress = ProgressLog::of(args);
    let (mut polls, mut leaderless) = (0, LeaderlessShards::default());
    loop {
        let cluster = fetch_cluster(client).await?;
        leaderless.check(cluster.shards.iter().filter(|s| s.needs(node)))?;
        let desired = cluster.shards.iter().filter(|s| s.needs(node)).count();
        let found = cluster.nodes.iter().find(|n| n.id == node);
        if let Some(new) = found.filter(|n| n.state == "up" && n.address != address) {
            progress.say(format!("the machine at {} has replaced node {node}\n", new.address));
            return Ok(());
        }
        let (replicas, leads) = found.map_or((0, 0), |n| (n.replicas, n.leads));
        if desired == 0 && replicas == 0 {
            let (is_spare, all_answer) = can_spare(&cluster, node);
            if !is_spare {
                polls = if all_answer { 0 } else { polls + 1 };
                if polls > POLLS_MAX {
                    return Err(format!(
                        "node {node} has no replicas, but the metadata Raft group has no majority without it: \
                         start the nodes that do not respond before you stop it"
                    ));
                }
                progress.say(format!(
                    "node {node} has no replicas, but is still a voter in the metadata Raft group\n"
                ));
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            progress.say(format!("node {node} has no replicas: you can stop and remove it\n"));
            return Ok(());
        }
        let spare = || cluster.nodes.iter().filter(|n| n.id != node && n.state == "up");
        let count = cluster.shards.iter().map(|s| s.wanted.len()).max().unwrap_or(0);
        let are_there = spare().filter(|n| n.is_there).count() >= count;
        polls = if are_there { 0 } else { polls + 1 };
        let answers = found.is_some_and(|n| n.is_there);
        if spare().count() < count && answers || polls > POLLS_MAX {
            let other_way = if answers {
                ""
            } else {
                ". Or start a replacement with its node ID and an empty disk"
            };
            return Err(format!(
                "node {node} leads {} and keeps {}: there are too few other \
                 nodes for {} of each shard. Add a node, and the drain continues by \
                 itself{other_way}",
                pluralize(leads, "shard"),
                pluralize(desired, "replica"),
                pluralize(count, "replica")
            ));
        }
        // A node that is lost reports no replicas.
        let left = desired.max(replicas as usize);
        let line = format!(
            "node {node} still has {}, and leads {}\n",
            pluralize(left, "replica"),
            pluralize(leads, "shard")
        );
        progress.say(line);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Spreads replicas and leaders until nothing moves any more, and shows the progress.
async fn run_rebalance(args: &ClusterArgs, client: &mut Client) -> Result<(), String> {
    let mut progress = ProgressLog::of(args);
    let mut leaderless = LeaderlessShards::default();
    loop {
        let begun =
            client.rebalance(RebalanceRequest {}).await.map_err(user_message)?.into_inner().begun;
        let cluster = fetch_cluster(client).await?;
        leaderless.check(&cluster.shards)?;
        let moving = cluster.shards.iter().filter(|s| s.leader == 0 || !s.is_settled).count();
        if begun == 0 && moving == 0 {
            progress.say("replicas and leaders are balanced\n".into());
            return Ok(());
        }
        let line = format!(
            "{} moving, {} started\n",
            counted_as(moving, "shard is", "shards are"),
            pluralize(begun, "move")
        );
        progress.say(line);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until no slots are moving, and shows the progress.
async fn slots_moved(args: &ClusterArgs, client: &mut Client) -> Result<(), String> {
    let mut progress = ProgressLog::of(args);
    let (mut slots, mut leaderless) = (SlotProgress::default(), LeaderlessShards::default());
    loop {
        let cluster = fetch_cluster(client).await?;
        let moves =
            |shard: &&Shard| cluster.moves.iter().any(|m| [m.from, m.to].contains(&shard.id));
        leaderless.check(cluster.shards.iter().filter(moves))?;
        if cluster.moves.is_empty() {
            let holders = cluster.shards.iter().filter(|s| s.slots > 0).count();
            progress.say(format!(
                "all slots have moved; {} slots\n",
                counted_as(holders, "shard has", "shards have")
            ));
            return Ok(());
        }
        progress.say(slots.update(&cluster.moves));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use everspan_admin_api::Node;

    use super::*;

    #[test]
    fn shard_needs_node_while_it_is_desired_replica_or_voter() {
        let shard = |desired: &[u64], voters: &[u64]| Shard {
            wanted: desired.to_vec(),
            voters: voters.to_vec(),
            ..Shard::default()
        };
        assert!(shard(&[1, 2, 3], &[1, 2, 3]).needs(1));
        assert!(shard(&[2, 3, 4], &[1, 2, 3]).needs(1), "the new replica is not complete");
        assert!(!shard(&[2, 3, 4], &[2, 3, 4]).needs(1));
    }

    #[test]
    fn metadata_voter_is_dispensable_only_if_other_voters_form_majority() {
        let node =
            |id, is_meta_voter, is_there| Node { id, is_meta_voter, is_there, ..Node::default() };
        let of =
            |nodes: &[Node]| can_spare(&Cluster { nodes: nodes.to_vec(), ..Cluster::default() }, 1);
        let (one, two) = (node(1, true, true), node(2, true, true));
        assert_eq!(of(&[one.clone(), two.clone()]), (false, true));
        assert_eq!(of(&[node(1, false, true), two.clone()]), (true, true));
        assert_eq!(of(&[one.clone(), two.clone(), node(3, true, true)]), (true, true));
        assert_eq!(of(&[one, two, node(3, true, false)]), (false, false));
    }
}
