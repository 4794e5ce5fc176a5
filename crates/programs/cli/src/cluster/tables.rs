//! The tables of `everspan cluster status`, `nodes` and `shards`.

use everspan_admin_api::{AutomaticSplits, Cluster, Node, Shard};

use everspan_client::output::{cells, table};
use everspan_types::amount::rough_size;

use crate::plural::pluralize;

/// Formats numbers of nodes.
pub(super) fn list(nodes: &[u64]) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

/// "node 1" or "nodes 1,2".
fn node_names(nodes: &[u64]) -> String {
    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, list(nodes))
}

pub(super) fn status(cluster: &Cluster) -> String {
    let count = |what: &dyn Fn(&Shard) -> bool| cluster.shards.iter().filter(|s| what(s)).count();
    let members = || cluster.members();
    let there = members().filter(|n| n.is_there).count();
    let led = count(&|s| s.leader != 0);
    let moving = count(&|s| s.leader != 0 && !s.is_settled);
    // If only the leader has the latest entries, the shard does not survive its loss.
    let answers = |id: &u64| members().any(|n| n.id == *id && n.is_there);
    let weak = count(&|s| match s.leader {
        0 => !s.wanted.iter().all(answers),
        _ => s.close.len() < s.wanted.len(),
    });
    let of = cluster.shards.len();
    let holders = count(&|s| s.slots > 0);
    let mut rows = vec![
        cells(["cluster", &format!("{} ({})", cluster.name, cluster.id)]),
        cells(["nodes", &format!("{there} of {} respond", members().count())]),
        cells([
            "shards",
            &format!("{led} of {of} have a leader, {moving} are moving, {weak} lack a replica"),
        ]),
        cells([
            "slots",
            &match cluster.moves.iter().map(|m| m.left).sum() {
                0_u32 => format!("in {}", pluralize(holders, "shard")),
                left => format!("{left} are moving"),
            },
        ]),
        cells([
            "metadata Raft group",
            &match cluster.meta_leader {
                _ if cluster.lacks_next_meta_voters() => {
                    "no majority: start the nodes that are becoming voters".to_owned()
                }
                0 => "no leader".to_owned(),
                leader => format!("led by node {leader}"),
            },
        ]),
        cells(["protocol", &protocol(cluster)]),
    ];
    match (cluster.role.as_str(), cluster.role_detail.as_str()) {
        ("", _) => {}
        (role, "") => rows.insert(1, cells(["role", role])),
        (role, detail) => rows.insert(1, cells(["role", &format!("{role}: {detail}")])),
    }
    if let Some(splits) = &cluster.automatic_splits {
        rows.push(cells(["splits", &next_split(splits)]));
        if !splits.last.is_empty() {
            rows.push(cells(["last split", &format!("{}, at {}", splits.last, splits.last_at)]));
        }
    }
    if cluster.is_single_node {
        rows.retain(|row| row[0] == "role");
        rows.insert(0, cells(["cluster", &format!("a single node ({})", cluster.id)]));
    }
    rows.splice(0..0, health(cluster));
    for deletion in &cluster.namespace_deletions {
        let left = deletion.runs_left.map(|runs| format!(": {} left", pluralize(runs, "run")));
        rows.push(cells([
            "deleting",
            &format!("namespace {}{}", deletion.namespace, left.unwrap_or_default()),
        ]));
    }
    if !cluster.faults.is_empty() {
        rows.push(cells(["faults", &cluster.faults]));
    }
    let open = cluster.nodes.iter().filter(|node| node.is_open && node.is_there);
    let open: Vec<u64> = open.map(|node| node.id).collect();
    if !open.is_empty() {
        let what = format!(
            "other machines have full access, because authentication is off on {}",
            node_names(&open)
        );
        rows.push(cells(["warning", &what]));
    }
    let breakable = cluster.nodes.iter().filter(|node| node.is_breakable);
    let breakable: Vec<u64> = breakable.map(|node| node.id).collect();
    if !breakable.is_empty() {
        let what = format!("fault injection is enabled on {}", node_names(&breakable));
        rows.push(cells(["faults", &what]));
    }
    if let Some(drill) = cluster.drill.as_ref().filter(|drill| drill.seconds_left > 0) {
        let what = format!("on {}, {} s left", node_names(&drill.nodes), drill.seconds_left);
        rows.push(cells(["drill", &what]));
    }
    table(&rows)
}

/// The rows of the verdict. Findings with the same next step share its row.
fn health(cluster: &Cluster) -> Vec<Vec<String>> {
    let Some(health) = &cluster.health else {
        return vec![cells(["health", "unknown: this node's release does not compute it"])];
    };
    let mut rows = vec![cells(["health", &health.state])];
    for (label, all) in [("cause", &health.findings), ("warning", &health.warnings)] {
        for findings in all.chunk_by(|a, b| a.next_step == b.next_step) {
            rows.extend(findings.iter().map(|found| cells([label, &found.summary])));
            rows.push(cells(["next step", &findings[0].next_step]));
        }
    }
    rows
}

/// Describes what the cluster splits next by itself, or why it does not.
fn next_split(splits: &AutomaticSplits) -> String {
    match splits {
        AutomaticSplits { is_on: false, .. } => "manual only: shards.auto_split is off".into(),
        AutomaticSplits { obstacle, .. } if !obstacle.is_empty() => {
            format!("automatic, but {obstacle}")
        }
        AutomaticSplits { next, .. } if !next.is_empty() => format!("automatic; next is {next}"),
        _ => "automatic; none is due".into(),
    }
}

/// Describes the protocol in use, and the nodes that do not support a newer one yet.
fn protocol(cluster: &Cluster) -> String {
    let now = cluster.protocol;
    let members = || cluster.nodes.iter().filter(|n| n.state != "removed");
    let newest = members().map(|n| n.protocol).max().unwrap_or(0);
    if newest <= now {
        return now.to_string();
    }
    let older: Vec<u64> = members().filter(|n| n.protocol < newest).map(|n| n.id).collect();
    match older.is_empty() {
        true => format!("{now}, and soon {newest}"),
        false => {
            format!("{now}, until protocol {newest} is also supported by {}", node_names(&older))
        }
    }
}

/// Formats a figure that may be unknown.
fn or_dash<T>(figure: Option<T>, shown: impl FnOnce(T) -> String) -> String {
    figure.map_or_else(|| "-".to_owned(), shown)
}

/// What the operator has set, unless the facts say more.
fn state<'a>(cluster: &Cluster, node: &'a Node) -> &'a str {
    match node.state.as_str() {
        "up" if !node.is_there => "down",
        "draining" if !cluster.needs(node) => "drained",
        set => set,
    }
}

pub(super) fn nodes(cluster: &Cluster) -> String {
    let mut rows = vec![cells([
        "NODE", "ADDRESS", "ZONE", "STATE", "RESPONDS", "REPLICAS", "LEADS", "META", "RELEASE",
        "DISK", "CPU", "CORES", "COPYSET",
    ])];
    rows.extend(cluster.nodes.iter().map(|n| {
        cells([
            &n.id.to_string(),
            &n.address,
            if n.zone.is_empty() { "-" } else { &n.zone },
            state(cluster, n),
            if n.is_there { "yes" } else { "no" },
            &n.replicas.to_string(),
            &n.leads.to_string(),
            match n.id {
                id if id == cluster.meta_leader => "leads",
                _ if n.is_meta_voter => "votes",
                id if cluster.next_meta_voters.contains(&id) => "becoming a voter",
                _ => "follows",
            },
            if n.release.is_empty() { "-" } else { &n.release },
            &or_dash(n.disk_used_percent(), |used| format!("{used}%")),
            &or_dash(n.processor_percent, |used| format!("{used}%")),
            &or_dash(n.cores, |cores| cores.to_string()),
            &or_dash(Some(n.copyset).filter(|set| *set > 0), |set| set.to_string()),
        ])
    }));
    table(&rows)
}

pub(super) fn shards(cluster: &Cluster) -> String {
    let mut rows = vec![cells([
        "SHARD",
        "SLOTS",
        "LEADER",
        "PLACED ON",
        "VOTE",
        "LEARN",
        "CLOSE",
        "TERM",
        "COMMITTED",
        "MOVES",
        "CALLS/S",
        "OPEN",
        "HISTORY",
    ])];
    rows.extend(cluster.shards.iter().map(|s| {
        cells([
            &s.id.to_string(),
            &match s.slots {
                0 => "none".to_owned(),
                count => format!("{}-{}", s.first_slot, s.first_slot + count - 1),
            },
            &if s.leader == 0 { "none".to_owned() } else { s.leader.to_string() },
            &list(&s.wanted),
            &list(&s.voters),
            &list(&s.learners),
            &list(&s.close),
            &s.term.to_string(),
            &s.committed.to_string(),
            match (s.leader, s.is_settled) {
                (0, _) => "-",
                (_, true) => "no",
                (_, false) => "yes",
            },
            &or_dash(s.calls_per_second, |calls| format!("{calls:.1}")),
            &or_dash(s.open_executions, |open| open.to_string()),
            &or_dash(s.history_bytes, rough_size),
        ])
    }));
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_counts_leaderless_shard_on_unresponsive_nodes_as_lacking_replica() {
        let node = |id, is_there| Node { id, state: "up".into(), is_there, ..Node::default() };
        let shard = |desired: &[u64]| Shard { wanted: desired.into(), ..Shard::default() };
        let cluster = Cluster {
            nodes: vec![node(1, true), node(2, false), node(3, false)],
            shards: vec![shard(&[1, 2, 3]), shard(&[1])],
            ..Cluster::default()
        };
        assert!(status(&cluster).contains("0 of 2 have a leader, 0 are moving, 1 lack a replica"));
    }

    #[test]
    fn cluster_tables_align_columns_and_show_shard_and_node_state() {
        let shard = |id| Shard { id, leader: 2, wanted: vec![1, 2, 3], ..Shard::default() };
        let cluster = Cluster {
            nodes: vec![Node { id: 1, state: "up".into(), is_there: true, ..Node::default() }],
            shards: vec![shard(1), shard(10)],
            ..Cluster::default()
        };
        let text = shards(&cluster);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 3);
        let at = |line: &str| line.find('2').unwrap_or(0);
        assert_eq!(at(lines[1]), at(lines[2]));
        assert!(status(&cluster).contains("2 of 2 have a leader, 2 are moving, 2 lack a replica"));
        assert!(nodes(&cluster).contains("follows"));
        let disk = Node { disk_bytes: Some(500), disk_free_bytes: Some(85), ..Node::default() };
        assert!(nodes(&Cluster { nodes: vec![disk], ..Cluster::default() }).contains("83%"));
    }
}
