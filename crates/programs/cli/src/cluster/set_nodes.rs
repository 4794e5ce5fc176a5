//! `everspan cluster set-nodes`. It also works with nodes of the previous release, because it runs before their upgrade.

use std::{collections::BTreeSet, io::ErrorKind, time::Duration};

use everspan_admin_api::{Cluster, DrainNodeRequest, SetNodesRequest};
use everspan_client::connect::Client;
use tokio::time::Instant;

use super::{
    ClusterArgs, POLL_INTERVAL, POLLS_MAX, ProgressLog,
    args::SetNodesArgs,
    fetch_cluster, finish_change,
    membership::{MembershipPlan, plan},
    tables::list,
    user_message,
};

/// The cluster keeps other nodes out for a minute, and a drain may take longer.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

impl SetNodesArgs {
    /// True if the caller is known to stop no node. Its rollout may be what repairs the cluster.
    fn keeps_previous(&self) -> Result<bool, String> {
        let Some(path) = &self.previous else { return Ok(false) };
        let stays =
            |node: &str| node.trim().parse().is_ok_and(|node: u64| self.nodes.contains(&node));
        match std::fs::File::open(path).and_then(crate::local_path::read_text) {
            Ok(text) => Ok(text.split(',').all(stays)),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(true),
            Err(e) => Err(format!("{}: {e}", path.display())),
        }
    }
}

pub(super) async fn run(args: &ClusterArgs, flags: &SetNodesArgs) -> Result<(), String> {
    let desired: BTreeSet<u64> = flags.nodes.iter().copied().collect();
    let mut progress = ProgressLog::of(args);
    let (mut client, cluster) = match connect(args).await {
        Err(reason) if flags.keeps_previous()? => {
            progress.say(format!("no node is being removed, and nothing was changed: {reason}\n"));
            return Ok(());
        }
        connected => connected?,
    };
    plan(&cluster, &desired).map_err(|e| format!("{e}; nothing was changed"))?;
    let mut next = match store(&mut client, &desired).await {
        Err(reason) if flags.keeps_previous()? && !has_others(&mut client, &desired).await => {
            progress.say(format!(
                "no node is being removed, but new ones may wait a minute to join: {reason}\n"
            ));
            return Ok(());
        }
        stored => stored?,
    };
    let (mut failures, mut stored_at) = (0, Instant::now());
    while next != MembershipPlan::default() {
        if !next.awaited.is_empty() {
            let leaving = list(&next.awaited);
            progress.say(format!("waiting for these nodes to drain: {leaving}\n"));
        }
        match step(&mut client, &next, &desired, &mut stored_at).await {
            // Otherwise two commands would undo each other's changes for ever.
            Ok(after) if !after.drain.is_empty() || !after.undrain.is_empty() => {
                return Err("another command changed the nodes meanwhile, or a node joined".into());
            }
            Ok(after) => (next, failures) = (after, 0),
            Err(_) if failures < POLLS_MAX => failures += 1,
            Err(reason) => {
                return Err(format!(
                    "{reason}. Start any node that does not respond. Then repeat the command to continue, or \
                     specify the previous nodes to roll back"
                ));
            }
        }
        if next != MembershipPlan::default() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    progress.say(format!("the cluster now needs only these nodes: {}\n", list(&flags.nodes)));
    // No error: the caller's rollout may be what starts them.
    for node in cluster.nodes.iter().filter(|node| desired.contains(&node.id) && !node.is_there) {
        eprintln!("warning: node {} did not respond at {}", node.id, node.address);
    }
    finish_change(args, &mut client).await
}

async fn connect(args: &ClusterArgs) -> Result<(Client, Cluster), String> {
    let mut client = args.node.connect(false).await.map_err(|e| e.to_string())?;
    let cluster = fetch_led(&mut client).await?;
    Ok((client, cluster))
}

/// A node that reaches no leader may have missed changes.
async fn fetch_led(client: &mut Client) -> Result<Cluster, String> {
    let cluster = fetch_cluster(client).await?;
    let is_led = cluster.nodes.iter().any(|node| node.id == cluster.meta_leader && node.is_there);
    is_led.then_some(cluster).ok_or_else(|| "the metadata Raft group has no leader".into())
}

/// True if the cluster reports a node that has to leave, or is still needed.
async fn has_others(client: &mut Client, desired: &BTreeSet<u64>) -> bool {
    fetch_cluster(client).await.is_ok_and(|cluster| {
        let mut others = cluster.nodes.iter().filter(|node| !desired.contains(&node.id));
        others.any(|node| node.state == "up" || cluster.needs(node))
    })
}

/// Has the cluster keep out all other nodes, and returns what is left to do. It checks again if one has just joined.
async fn store(client: &mut Client, desired: &BTreeSet<u64>) -> Result<MembershipPlan, String> {
    for _ in 0..POLLS_MAX {
        if let Ok(next) = try_store(client, desired).await {
            return Ok(next);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    try_store(client, desired).await
}

async fn try_store(client: &mut Client, desired: &BTreeSet<u64>) -> Result<MembershipPlan, String> {
    let cluster = fetch_led(client).await?;
    plan(&cluster, desired)?;
    let request = SetNodesRequest {
        wanted: desired.iter().copied().collect(),
        known: cluster.nodes.iter().map(|node| node.id).collect(),
    };
    client.set_nodes(request).await.map_err(user_message)?;
    plan(&fetch_led(client).await?, desired)
}

/// Applies a plan, and returns what is left to do.
async fn step(
    client: &mut Client,
    next: &MembershipPlan,
    desired: &BTreeSet<u64>,
    stored_at: &mut Instant,
) -> Result<MembershipPlan, String> {
    for (nodes, undo) in [(&next.undrain, true), (&next.drain, false)] {
        for &node in nodes {
            client.drain_node(DrainNodeRequest { node, undo }).await.map_err(user_message)?;
        }
    }
    let mut after = plan(&fetch_led(client).await?, desired)?;
    if after.drain.is_empty() && after.undrain.is_empty() && stored_at.elapsed() >= RENEWAL_INTERVAL
    {
        after = try_store(client, desired).await?;
        *stored_at = Instant::now();
    }
    Ok(after)
}
