//! Lists the cluster's problems that need an operator, and the changes that proceed automatically.

use std::time::Duration;

use everspan_admin_api::{BackupStatus, Cluster, HealthFinding, Node, Shard};

use super::{
    backup::{BackupFinding, of_backup, of_standby},
    drill, members, needs,
    replica::{incomplete, node_names},
};
use crate::pieces::{
    line::{Sentence, names},
    mark::Mark,
    text, time,
};

/// Disk usage, in percent, from which a node is reported as filling up.
const DISK_USED_MAX: u64 = 90;
/// Most shards that are listed individually for the same problem. More are summarized in one line.
const LINES_MAX: usize = 3;

/// The action or section that the web UI links to beside a [`ClusterReason`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// Links to the form for replacing the node with this ID.
    Replace(u64),
    /// Links to the form for removing the node with this ID.
    Remove(u64),
    AddNode,
    EndDrill,
    /// Links to the shard table of the cluster page.
    Shards,
    /// Links to the backup section of the cluster page.
    Backup,
}

/// A cluster problem or a change in progress, shown as one line of the cluster page.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ClusterReason {
    pub(crate) mark: Mark,
    pub(crate) line: Sentence,
    /// A percentage, such as disk usage or progress; may be empty.
    pub(crate) much: String,
    /// How long the problem or change has lasted, or how much of it remains; may be empty.
    pub(crate) time: String,
    pub(crate) next: Option<NextStep>,
}

impl ClusterReason {
    fn new(mark: Mark, line: Sentence) -> Self {
        Self { mark, line, much: String::new(), time: String::new(), next: None }
    }

    fn next(self, next: NextStep) -> Self {
        Self { next: Some(next), ..self }
    }
}

/// The summary sentence above the list of cluster problems.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterHeadline {
    /// The part of the headline that says what works, such as "Every shard has a leader". Empty if a shard has no
    /// leader.
    pub(crate) calm: String,
    /// The part of the headline that names the problems that need an operator; may be empty.
    pub(crate) waits: String,
}

/// Lists the cluster's problems and changes in progress, the most severe first.
pub(crate) fn reasons(cluster: &Cluster, backup: Option<&BackupStatus>) -> Vec<ClusterReason> {
    let find = [
        drills,
        leaderless_shards,
        silent_nodes,
        full_disks,
        other_findings,
        open_nodes,
        drains,
        slot_moves,
        lagging_nodes,
        copied_shards,
        namespace_deletions,
        older_releases,
    ];
    let mut reasons: Vec<_> = find.iter().flat_map(|find| find(cluster)).collect();
    let (urgent, calm): (Vec<_>, Vec<_>) =
        backup.into_iter().flat_map(backups).partition(|reason| reason.mark == Mark::Stuck);
    let after_urgent = reasons.iter().rposition(|reason| reason.mark == Mark::Stuck);
    let at = after_urgent.map_or(0, |last| last + 1);
    reasons.splice(at..at, urgent);
    reasons.extend(calm);
    reasons
}

fn backups(status: &BackupStatus) -> impl Iterator<Item = ClusterReason> {
    let findings = [of_backup(status)].into_iter().chain(status.standbys.iter().map(of_standby));
    findings.filter_map(|found| {
        Some(ClusterReason::new(found.mark?, found.line).next(NextStep::Backup))
    })
}

/// The number of problems that need an operator.
pub(crate) fn urgent(cluster: &Cluster, backup: Option<&BackupStatus>) -> usize {
    reasons(cluster, backup).iter().filter(|reason| reason.mark == Mark::Stuck).count()
}

/// Summarizes the cluster's problems and changes in progress; `None` if there are none.
pub(crate) fn headline(
    cluster: &Cluster,
    backup: Option<&BackupStatus>,
) -> Option<ClusterHeadline> {
    let reasons = reasons(cluster, backup);
    if reasons.is_empty() {
        return None;
    }
    let word = |n: usize, one: &str, many: &str| match n {
        0 => None,
        1 => Some(format!("one {one}")),
        n => Some(format!("{} {many}", text::word(n))),
    };
    let count = |is_meant: fn(&Node) -> bool| members(cluster).filter(|n| is_meant(n)).count();
    let undrainable = drains(cluster).iter().filter(|drain| drain.mark == Mark::Stuck).count();
    let (all, unled) = (cluster.shards.len(), leaderless(cluster).count());
    let verb = if unled == 1 { "has" } else { "have" };
    let unled =
        (unled > 0).then(|| format!("{unled} of {} {verb} no leader", text::many(all, "shard")));
    let calm = match (&unled, all) {
        (Some(_), _) => "",
        (None, 1) => "The shard has a leader",
        (None, _) => "Every shard has a leader",
    };
    let is_urgent = |found: &BackupFinding| found.mark == Some(Mark::Stuck);
    let standbys = backup.iter().flat_map(|status| &status.standbys).map(of_standby);
    let backup = backup.filter(|status| is_urgent(&of_backup(status))).map(|status| {
        match status.role.as_str() {
            role @ ("frozen" | "fenced" | "blocked" | "restoring") => {
                format!("the cluster is {role}")
            }
            _ => "the backup needs attention".into(),
        }
    });
    let waits: Vec<String> = [
        unled,
        word(silent(cluster).count(), "node is not responding", "nodes are not responding"),
        word(count(is_full), "disk is filling up", "disks are filling up"),
        word(
            count(|node| node.is_open),
            "node requires no authentication",
            "nodes require no authentication",
        ),
        word(undrainable, "drain needs more nodes", "drains need more nodes"),
        word(other_findings(cluster).len(), "problem needs attention", "problems need attention"),
        backup,
        word(
            standbys.filter(is_urgent).count(),
            "standby is not replicating",
            "standbys are not replicating",
        ),
    ]
    .into_iter()
    .flatten()
    .collect();
    let is_moving = reasons.iter().any(|reason| reason.mark == Mark::Works);
    let more = match drill::current(cluster) {
        _ if !waits.is_empty() || !is_moving => "",
        Some(_) => ", and a drill is running",
        None => ", and a change is in progress",
    };
    Some(ClusterHeadline {
        calm: format!("{calm}{more}"),
        waits: join_clauses(&waits, !calm.is_empty()),
    })
}

/// Joins clauses as "a, b, and c". `goes_on` is true if they continue a sentence, so that even one clause gets "and".
fn join_clauses(clauses: &[String], goes_on: bool) -> String {
    match clauses {
        [first @ .., last] if goes_on || !first.is_empty() => {
            let first: String = first.iter().map(|clause| format!("{clause}, ")).collect();
            format!("{first}and {last}")
        }
        all => all.concat(),
    }
}

/// The shards that own slots (hash values of workflow IDs) but have no leader. A new shard has no executions until it
/// gets slots, so it does not count.
fn leaderless(cluster: &Cluster) -> impl Iterator<Item = &Shard> {
    cluster.shards.iter().filter(|shard| shard.leader == 0 && shard.slots > 0)
}

/// The nodes that do not respond, except those that a drill (a deliberate test outage) has taken down.
fn silent(cluster: &Cluster) -> impl Iterator<Item = &Node> {
    members(cluster).filter(|node| !node.is_there && !drill::silences(cluster, node.id))
}

fn drills(cluster: &Cluster) -> Vec<ClusterReason> {
    let Some(drill) = drill::current(cluster) else { return Vec::new() };
    let reason = ClusterReason::new(Mark::Works, drill::line(drill));
    if drill.seconds_left == 0 {
        return vec![reason];
    }
    let time = format!("{} left", time::about(Duration::from_secs(drill.seconds_left)));
    vec![ClusterReason { time, ..reason.next(NextStep::EndDrill) }]
}

/// True if the node's disk usage has reached [`DISK_USED_MAX`].
pub(crate) fn is_full(node: &Node) -> bool {
    node.disk_used_percent().is_some_and(|used| used >= DISK_USED_MAX)
}

fn silent_nodes(cluster: &Cluster) -> Vec<ClusterReason> {
    let line = |node: &Node| {
        let shards = cluster.shards.iter().filter(|shard| needs(shard, node.id)).count();
        let name = Sentence::default().strong(format!("Node {}", node.id));
        let is_draining = node.state == "draining";
        let (mark, line, next) = match (shards, is_draining) {
            (0, true) => (
                Mark::Waits,
                name.plain(" is gone, and nothing needs it"),
                NextStep::Remove(node.id),
            ),
            (0, false) => (
                Mark::Stuck,
                name.plain(" is not responding. It has no replicas"),
                NextStep::Replace(node.id),
            ),
            (n, _) => {
                let line =
                    format!(" is not responding. It has replicas of {}", text::many(n, "shard"));
                let more = if is_draining { ", which other nodes are copying" } else { "" };
                (Mark::Stuck, name.plain(line).plain(more), NextStep::Replace(node.id))
            }
        };
        let time = node
            .silent_seconds
            .map(|seconds| format!("for {}", time::about(Duration::from_secs(seconds))));
        ClusterReason {
            time: time.unwrap_or_default(),
            ..ClusterReason::new(mark, line).next(next)
        }
    };
    silent(cluster).map(line).collect()
}

fn leaderless_shards(cluster: &Cluster) -> Vec<ClusterReason> {
    let unled: Vec<&Shard> = leaderless(cluster).collect();
    if unled.len() > LINES_MAX {
        let shards = Sentence::default().strong(text::many(unled.len(), "shard"));
        let line = shards.plain(" have no leader. Their executions wait");
        return vec![ClusterReason::new(Mark::Stuck, line).next(NextStep::Shards)];
    }
    let line = |shard: &Shard| {
        let (_, silent) = incomplete(cluster, shard);
        let all = shard.wanted.len();
        let there = format!(
            " has {} of {} replicas, and no leader. Its executions wait",
            text::word(all.saturating_sub(silent.len())),
            text::word(all)
        );
        let line = Sentence::default().strong(format!("Shard {}", shard.id)).plain(there);
        ClusterReason::new(Mark::Stuck, line).next(NextStep::Shards)
    };
    unled.into_iter().map(line).collect()
}

fn full_disks(cluster: &Cluster) -> Vec<ClusterReason> {
    let line = |node: &Node| {
        let left = text::size(node.disk_free_bytes.unwrap_or(0));
        let line = Sentence::default()
            .strong(format!("Node {}", node.id))
            .plain(format!(" has {left} left on its disk. A full disk accepts no writes"));
        let much = format!("{} %", node.disk_used_percent().unwrap_or(0));
        ClusterReason { much, ..ClusterReason::new(Mark::Stuck, line).next(NextStep::AddNode) }
    };
    members(cluster).filter(|node| is_full(node)).map(line).collect()
}

/// Lists the findings of the cluster health check that the cluster page does not already report in a more specific
/// line.
fn other_findings(cluster: &Cluster) -> Vec<ClusterReason> {
    let has_line = |found: &&HealthFinding| match found.cause.as_str() {
        "node_down" | "draining" | "role" | "replica_lags" => true,
        "disk_low" | "disk_full" => {
            members(cluster).any(|node| node.id == found.node && is_full(node))
        }
        "no_majority" | "shards_stopped" => leaderless(cluster).next().is_some(),
        // A drill causes these on purpose.
        "slow" | "relayed" => drill::current(cluster).is_some(),
        _ => false,
    };
    let line = |found: &HealthFinding| {
        let line = Sentence::default().strong(text::capital(&found.summary));
        ClusterReason::new(
            Mark::Stuck,
            line.plain(format!(". {}", text::capital(&found.next_step))),
        )
    };
    let findings = cluster.health.iter().flat_map(|health| &health.findings);
    findings.filter(|found| !has_line(found)).map(line).collect()
}

fn open_nodes(cluster: &Cluster) -> Vec<ClusterReason> {
    let open: Vec<u64> = members(cluster).filter(|node| node.is_open).map(|node| node.id).collect();
    if open.is_empty() {
        return Vec::new();
    }
    let verb = if open.len() == 1 { "asks" } else { "ask" };
    let line = Sentence::new("Anyone on the network has full access to ")
        .strong(node_names(&open))
        .plain(format!(", which {verb} for no credentials"));
    vec![ClusterReason::new(Mark::Stuck, line)]
}

fn drains(cluster: &Cluster) -> Vec<ClusterReason> {
    let draining = members(cluster).filter(|node| node.state == "draining" && node.is_there);
    let line = |node: &Node| {
        let needed = cluster.shards.iter().filter(|shard| needs(shard, node.id)).count();
        let left = needed.max(node.replicas as usize);
        let name = Sentence::default().strong(format!("Node {}", node.id));
        if left == 0 {
            let line = name.plain(" has no replicas left. Stop it, then remove it");
            return ClusterReason::new(Mark::Waits, line).next(NextStep::Remove(node.id));
        }
        let others = members(cluster).filter(|other| other.id != node.id && other.state == "up");
        let copies = cluster.shards.iter().map(|shard| shard.wanted.len()).max().unwrap_or(0);
        if others.count() < copies {
            let line = name.plain(format!(
                " cannot be drained: the {} of each shard need {} other nodes",
                text::many(copies, "replica"),
                text::word(copies)
            ));
            return ClusterReason::new(Mark::Stuck, line).next(NextStep::AddNode);
        }
        let line = name.plain(" is being drained");
        let time = format!("{} left", text::number(left as u64));
        ClusterReason { time, ..ClusterReason::new(Mark::Works, line).next(NextStep::Shards) }
    };
    draining.map(line).collect()
}

fn slot_moves(cluster: &Cluster) -> Vec<ClusterReason> {
    let percent = |left: u32, all: u32| format!("{} %", (all - left.min(all)) * 100 / all.max(1));
    if cluster.moves.len() > LINES_MAX {
        let sum = |of: fn(&everspan_admin_api::SlotMove) -> u32| cluster.moves.iter().map(of).sum();
        let line = Sentence::default()
            .strong(text::many(cluster.moves.len(), "shard"))
            .plain(" are moving slots to other shards");
        let much = percent(sum(|slots| slots.left), sum(|slots| slots.count));
        return vec![ClusterReason {
            much,
            ..ClusterReason::new(Mark::Works, line).next(NextStep::Shards)
        }];
    }
    let line = |slots: &everspan_admin_api::SlotMove| {
        let line = Sentence::default()
            .strong(format!("Shard {}", slots.from))
            .plain(format!(" is moving {} to ", text::many(slots.count, "slot")))
            .strong(format!("shard {}", slots.to));
        let much = percent(slots.left, slots.count);
        ClusterReason { much, ..ClusterReason::new(Mark::Works, line).next(NextStep::Shards) }
    };
    cluster.moves.iter().map(line).collect()
}

fn lagging_nodes(cluster: &Cluster) -> Vec<ClusterReason> {
    let findings = cluster.health.iter().flat_map(|health| &health.findings);
    let line = |found: &HealthFinding| {
        ClusterReason::new(Mark::Works, Sentence::new(text::capital(&found.summary)))
            .next(NextStep::Shards)
    };
    findings.filter(|found| found.cause == "replica_lags").map(line).collect()
}

fn namespace_deletions(cluster: &Cluster) -> Vec<ClusterReason> {
    let lines = cluster.namespace_deletions.iter().map(|deletion| {
        let line = Sentence::new("Namespace ")
            .strong(deletion.namespace.clone())
            .plain(" is being deleted");
        let left = deletion.runs_left.map(|runs| format!("{} left", text::many(runs, "run")));
        ClusterReason { time: left.unwrap_or_default(), ..ClusterReason::new(Mark::Works, line) }
    });
    lines.collect()
}

/// Reports shards whose replicas are being copied or changed while all their nodes respond.
fn copied_shards(cluster: &Cluster) -> Vec<ClusterReason> {
    let is_copied = |shard: &&Shard| {
        let (copying, silent) = incomplete(cluster, shard);
        shard.leader != 0 && silent.is_empty() && (!copying.is_empty() || !shard.is_settled)
    };
    let copied: Vec<&Shard> = cluster.shards.iter().filter(is_copied).collect();
    if copied.len() > LINES_MAX {
        let line = Sentence::new("Replicas of ")
            .strong(text::many(copied.len(), "shard"))
            .plain(" are being copied");
        return vec![ClusterReason::new(Mark::Works, line).next(NextStep::Shards)];
    }
    let line = |shard: &Shard| {
        let name = Sentence::default().strong(format!("Shard {}", shard.id));
        let (copying, _) = incomplete(cluster, shard);
        let line = match copying.as_slice() {
            [] => name.plain(" is changing its replicas"),
            nodes => name
                .plain(format!(
                    " has {} of {} replicas. ",
                    text::word(shard.wanted.len().saturating_sub(nodes.len())),
                    text::word(shard.wanted.len())
                ))
                .plain(text::capital(&node_names(nodes)))
                .plain(if nodes.len() == 1 { " is copying it" } else { " are copying it" }),
        };
        ClusterReason::new(Mark::Works, line).next(NextStep::Shards)
    };
    copied.into_iter().map(line).collect()
}

fn older_releases(cluster: &Cluster) -> Vec<ClusterReason> {
    let newest = members(cluster).map(|node| node.protocol).max().unwrap_or(0);
    let older = members(cluster).filter(|node| node.is_there && node.protocol < newest);
    let older: Vec<String> = older.map(|node| format!("node {}", node.id)).collect();
    if older.is_empty() || newest <= cluster.protocol {
        return Vec::new();
    }
    let line = Sentence::new("The upgrade is not complete: ").and(names(&older));
    let line =
        line.plain(if older.len() == 1 { " runs" } else { " run" }).plain(" an older release");
    vec![ClusterReason::new(Mark::Waits, line)]
}

#[cfg(test)]
mod tests {
    use everspan_admin_api::SlotMove;

    use super::*;
    use crate::cluster::samples::{cluster, node};

    fn headings(cluster: &Cluster) -> Vec<(Mark, String)> {
        reasons(cluster, None).into_iter().map(|reason| (reason.mark, reason.line.text())).collect()
    }

    fn headline_texts(cluster: &Cluster) -> (String, String) {
        let ClusterHeadline { calm, waits } = headline(cluster, None).unwrap_or_default();
        (calm, waits)
    }

    #[test]
    fn healthy_cluster_has_no_problems_or_headline() {
        assert_eq!((headings(&cluster(4)), headline(&cluster(4), None)), (vec![], None));
        assert_eq!(urgent(&cluster(4), None), 0);
    }

    #[test]
    fn unresponsive_node_is_reported_with_its_replica_count() {
        let mut one = cluster(4);
        one.nodes[2] = Node { is_there: false, silent_seconds: Some(130), ..node(3) };
        let reason = reasons(&one, None).remove(0);
        assert_eq!(reason.line.text(), "Node 3 is not responding. It has replicas of 4 shards");
        assert_eq!(
            (reason.time.as_str(), reason.next),
            ("for 2 min 10 s", Some(NextStep::Replace(3)))
        );
        let headline = ("Every shard has a leader".into(), "and one node is not responding".into());
        assert_eq!(headline_texts(&one), headline);
        one.nodes[2].state = "draining".into();
        one.shards.clear();
        assert_eq!(headings(&one), [(Mark::Waits, "Node 3 is gone, and nothing needs it".into())]);
    }

    #[test]
    fn leaderless_shards_are_listed_before_unresponsive_nodes() {
        let mut one = cluster(2);
        (one.nodes[1].is_there, one.nodes[2].is_there) = (false, false);
        one.shards[1].leader = 0;
        let expected = "Shard 2 has one of three replicas, and no leader. Its executions wait";
        assert_eq!(headings(&one)[0], (Mark::Stuck, expected.into()));
        let waits = "1 of 2 shards has no leader, and two nodes are not responding";
        assert_eq!(headline_texts(&one), (String::new(), waits.into()));
        assert_eq!(urgent(&one, None), 3);
        one.shards[1].slots = 0;
        assert!(!headline_texts(&one).1.contains("leader"), "a new shard has nothing to serve");
        let mut many = cluster(9);
        many.shards.iter_mut().for_each(|shard| shard.leader = 0);
        let expected = "9 shards have no leader. Their executions wait";
        assert_eq!(headings(&many), [(Mark::Stuck, expected.into())]);
    }

    #[test]
    fn lagging_backup_is_reported_as_needing_attention() {
        let (role, state) = ("primary".into(), "behind".into());
        let backup = BackupStatus { role, state, age_ms: Some(120_000), ..BackupStatus::default() };
        let reason = reasons(&cluster(1), Some(&backup)).remove(0);
        let expected = "The backup is behind: a restore would lose the last 2 min";
        assert_eq!((reason.line.text().as_str(), reason.next), (expected, Some(NextStep::Backup)));
        let waits = headline(&cluster(1), Some(&backup)).unwrap_or_default().waits;
        assert_eq!(waits, "and the backup needs attention");
    }

    #[test]
    fn disk_is_reported_once_90_percent_full() {
        let mut one = cluster(1);
        let disk = |free| Node { disk_bytes: Some(500), disk_free_bytes: Some(free), ..node(3) };
        one.nodes[2] = disk(51);
        assert_eq!(headings(&one), []);
        one.nodes[2] = disk(40);
        assert_eq!(reasons(&one, None)[0].much, "92 %");
        assert_eq!(headline_texts(&one).1, "and one disk is filling up");
        one.nodes[1].is_there = false;
        assert_eq!(
            headline_texts(&one).1,
            "one node is not responding, and one disk is filling up"
        );
    }

    #[test]
    fn drain_status_reports_missing_nodes_progress_and_completion() {
        let mut one = cluster(4);
        one.nodes[0].state = "draining".into();
        let expected =
            "Node 1 cannot be drained: the 3 replicas of each shard need three other nodes";
        assert_eq!(headings(&one), [(Mark::Stuck, expected.into())]);
        assert_eq!(headline_texts(&one).1, "and one drain needs more nodes");
        one.nodes.push(node(4));
        assert_eq!(headings(&one), [(Mark::Works, "Node 1 is being drained".into())]);
        one.shards.iter_mut().for_each(|shard| {
            (shard.leader, shard.wanted) = (2, vec![2, 3, 4]);
            (shard.voters, shard.close) = (vec![2, 3, 4], vec![2, 3, 4]);
        });
        let expected = "Node 1 has no replicas left. Stop it, then remove it";
        assert_eq!(headings(&one), [(Mark::Waits, expected.into())]);
    }

    #[test]
    fn slot_moves_and_replica_copies_report_progress() {
        let mut one = cluster(5);
        let slots = |from| SlotMove { from, to: from + 9, count: 512, left: 194, first: 0 };
        one.moves = vec![slots(5)];
        let reason = reasons(&one, None).remove(0);
        assert_eq!(reason.line.text(), "Shard 5 is moving 512 slots to shard 14");
        assert_eq!((reason.much.as_str(), reason.mark), ("62 %", Mark::Works));
        assert_eq!(headline_texts(&one).0, "Every shard has a leader, and a change is in progress");
        one.moves = (1..=5).map(slots).collect();
        assert_eq!(
            headings(&one),
            [(Mark::Works, "5 shards are moving slots to other shards".into())]
        );
        one.moves.clear();
        one.shards[0].close = vec![1, 2];
        let expected = "Shard 1 has two of three replicas. Node 3 is copying it";
        assert_eq!(headings(&one), [(Mark::Works, expected.into())]);
    }

    #[test]
    fn upgrade_is_reported_incomplete_while_nodes_run_older_release() {
        let mut one = cluster(1);
        one.nodes[1].protocol = 9;
        let expected = "The upgrade is not complete: node 1 and node 3 run an older release";
        assert_eq!(headings(&one), [(Mark::Waits, expected.into())]);
    }
}
