//! The health verdict: healthy, degraded or unavailable, with the causes and the next steps. Pure.
//!
//! `everspan cluster status`, the web UI, the metric, the log and the shedding of connections all use this one result.

mod copies;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_admin_api::{
    ClusterHealth, HealthFinding,
    HealthState::{self, Degraded, Healthy, Unavailable},
};
use everspan_meta::{ClusterMode, MemberState};
use everspan_peers::{NodeProblem, PeerStatus, View};
use everspan_placement::leaders;
use everspan_replication::Votes;
use everspan_shard::ReplicaStatus;
use everspan_types::ShardId;

/// Log entries that a replica may lack without counting as behind.
const LAG_MAX: u64 = 1_000;
pub(crate) const FIX_CLOCK: &str = "correct the clock, and check NTP";

/// The delay of timers from which a node is degraded.
const TIMER_DELAY_MAX: Duration = Duration::from_secs(60);

/// What one node knows about its cluster.
#[derive(Debug)]
pub(crate) struct HealthFacts {
    pub(crate) members: BTreeMap<u64, MemberState>,
    /// The nodes that take work.
    pub(crate) view: View,
    /// The heartbeats of the nodes that answer, even if they start or stop.
    pub(crate) reports: BTreeMap<u64, PeerStatus>,
    pub(crate) replicas: BTreeMap<u64, Vec<ReplicaStatus>>,
    /// The nodes that should have each shard with slots.
    pub(crate) desired: BTreeMap<ShardId, Vec<u64>>,
    pub(crate) meta_votes: Votes,
    pub(crate) has_meta_leader: bool,
    pub(crate) rejects_starts: bool,
    /// The overloaded nodes, each with the name of the namespace that overloads it.
    pub(crate) overloads: BTreeMap<u64, String>,
    pub(crate) mode: ClusterMode,
}

/// Makes a finding. `node` is 0 if it concerns no single node.
pub(crate) fn finding(
    state: HealthState,
    cause: &str,
    node: u64,
    summary: impl Into<String>,
    next_step: &str,
) -> HealthFinding {
    let (state, cause) = (state.name().into(), cause.into());
    HealthFinding { state, cause, node, summary: summary.into(), next_step: next_step.into() }
}

/// The verdict for these findings.
pub(crate) fn verdict(findings: Vec<HealthFinding>, serves_nothing: bool) -> ClusterHealth {
    let worst = findings.iter().map(|found| HealthState::from_name(&found.state)).max();
    ClusterHealth {
        state: worst.unwrap_or(Healthy).name().into(),
        findings,
        serves_nothing,
        warnings: Vec::new(),
    }
}

/// The cause, the summary after the node's name, and the next step.
fn describe(
    problem: NodeProblem,
    free_space: &'static str,
) -> (&'static str, &'static str, &'static str) {
    match problem {
        NodeProblem::WrongClock => (
            "clock",
            "has a clock that differs from the majority's, so it leads no shards",
            FIX_CLOCK,
        ),
        NodeProblem::DisputedClock => {
            ("clock", "finds that the clocks disagree, and that none has a majority", FIX_CLOCK)
        }
        NodeProblem::TimeAhead => (
            "clock",
            "runs its timers at half speed, because its clock jumped back",
            "correct the clock; if it is right now, restart the node",
        ),
        NodeProblem::CrashLoop => (
            "crash_loop",
            "keeps crashing",
            "read its log, and check its memory; this clears after five minutes without a crash",
        ),
        NodeProblem::Diverged => (
            "diverged",
            "has a replica that contradicts the others",
            "see \"Replicas have diverged\" in docs/operations/repair.md",
        ),
        NodeProblem::Stalled => (
            "stalled",
            "has a shard thread that does not respond",
            "check its disk and its log; if this lasts, restart it",
        ),
        NodeProblem::DiskLow => ("disk_low", "is running out of disk space", free_space),
        NodeProblem::DiskFull => {
            ("disk_full", "has less free disk space than its reserve", free_space)
        }
    }
}

impl HealthFacts {
    pub(crate) fn assess(&self) -> ClusterHealth {
        let stopped = self.stopped_shards();
        let has_majority = self.meta_votes.has_quorum(|node| self.view.has(node));
        let mut findings = self.outages(stopped, has_majority);
        let behind = self.nodes_behind();
        for (&node, &state) in &self.members {
            let own = self.of_node(node, state, has_majority);
            if own.is_empty() && self.view.has(node) && behind.contains(&node) {
                let what = copies::describe_lag(node, &self.replicas);
                let next = "wait while it copies data, and stop no other node; otherwise check its disk and its \
                    network";
                findings.push(finding(Degraded, "replica_lags", node, what, next));
            }
            findings.extend(own);
        }
        verdict(findings, stopped > 0 && stopped == self.desired.len())
    }

    fn replicas_of(&self, node: u64) -> &[ReplicaStatus] {
        self.replicas.get(&node).map_or(&[], Vec::as_slice)
    }

    fn cannot_write(&self, node: u64) -> bool {
        self.replicas_of(node).iter().any(|replica| !replica.can_write)
    }

    fn is_needed(&self, node: u64) -> bool {
        self.meta_votes.has(node) || self.desired.values().any(|nodes| nodes.contains(&node))
    }

    /// The number of shards that accept no changes. A sleeping leader does not notice that it has lost its majority.
    fn stopped_shards(&self) -> usize {
        let leaders = leaders(&self.replicas);
        let writers: BTreeSet<u64> =
            self.view.nodes().filter(|node| !self.cannot_write(*node)).collect();
        let works = |(_, leader): &(u64, &ReplicaStatus)| {
            leader.voters.intersection(&writers).count() * 2 > leader.voters.len()
        };
        self.desired.keys().filter(|shard| !leaders.get(shard).is_some_and(works)).count()
    }

    /// The nodes because of which a shard has too few replicas. A planned move lacks none.
    fn nodes_behind(&self) -> BTreeSet<u64> {
        let mut behind = BTreeSet::new();
        for (shard, (_, leader)) in leaders(&self.replicas) {
            let Some(desired) = self.desired.get(&shard) else { continue };
            // A leader forgets once a second which replicas have caught up.
            let follows = |own: &ReplicaStatus| {
                // Until it hears from the leader, a replica does not know whether it needs a copy.
                let lag_max = if own.leader == 0 { 0 } else { LAG_MAX };
                own.shard == shard
                    && own.committed > 0
                    && own.committed + lag_max >= leader.committed
            };
            // Entries can be large, so a replica that lacks few may still need a copy, or much of the retained log.
            let copies = |own: &ReplicaStatus| own.shard == shard && own.details.is_copying;
            let counts = |node: &&u64| {
                leader.voters.contains(node)
                    && !self.replicas_of(**node).iter().any(copies)
                    && !leader.details.missing_bytes.contains_key(node)
                    && (leader.caught_up.contains(node)
                        || self.replicas_of(**node).iter().any(follows))
            };
            if leader.voters.iter().filter(counts).count() < desired.len() {
                behind.extend(desired.iter().filter(|node| !counts(node)));
            }
        }
        behind
    }

    /// A deletion is a change too, so it needs shards that can write.
    fn space_advice(&self) -> &'static str {
        match self.stopped_shards() {
            0 => "enlarge the disk, delete workflows, or shorten their retention",
            _ => "enlarge the disk, or delete files outside the data directory",
        }
    }

    /// What to do about a group without a leader. `recover` loses data, so it is named only if nothing else explains it.
    fn outage_advice(&self) -> &'static str {
        let has = |problem| self.reports.values().any(|report| report.problems.has(problem));
        if has(NodeProblem::DiskFull) || self.view.nodes().any(|node| self.cannot_write(node)) {
            "free some space on the disks, or repair them; the cluster then continues by itself"
        } else if has(NodeProblem::DisputedClock) {
            "correct the clocks, or start the nodes that are down"
        } else if self.members.keys().all(|node| self.view.has(*node) || !self.is_needed(*node)) {
            "an election takes seconds; if this lasts, read the logs, and check that all nodes can connect to each other"
        } else {
            "start the nodes that are down; if they run, check their status, and check the network; only if \
             most have lost their data, see `everspan recover --help`"
        }
    }

    fn outages(&self, stopped: usize, has_majority: bool) -> Vec<HealthFinding> {
        let mut found = Vec::new();
        let mut add =
            |cause, what: &str, next| found.push(finding(Unavailable, cause, 0, what, next));
        if !has_majority {
            add(
                "no_majority",
                "this node cannot reach a majority of the nodes",
                self.outage_advice(),
            );
        } else if stopped > 0 {
            let what = format!("{stopped} of {} shards accept no changes", self.desired.len());
            add("shards_stopped", &what, self.outage_advice());
        } else if !self.has_meta_leader {
            add("no_meta_leader", "the metadata Raft group has no leader", self.outage_advice());
        }
        if self.rejects_starts && self.mode.takes_changes() {
            add(
                "starts_rejected",
                "new starts are rejected, because disk space is short",
                self.space_advice(),
            );
        }
        if matches!(
            self.mode,
            ClusterMode::Blocked | ClusterMode::Fenced | ClusterMode::HandingOver
        ) {
            let what = format!("the cluster accepts no changes: its role is {}", self.mode.name());
            add("role", &what, "see `everspan backup status`");
        }
        found
    }

    fn of_node(&self, node: u64, state: MemberState, has_majority: bool) -> Vec<HealthFinding> {
        let mut found = Vec::new();
        if state != MemberState::Up && !self.is_needed(node) {
            return found;
        }
        let mut add = |(cause, what, next): (&str, &str, &str)| {
            found.push(finding(Degraded, cause, node, format!("node {node} {what}"), next));
        };
        let report = self.reports.get(&node);
        // Without a majority, the others may be well, and this node cut off.
        let is_stalled = report.is_some_and(|report| report.problems.has(NodeProblem::Stalled));
        if has_majority && !self.view.has(node) && !is_stalled {
            add(match report {
                Some(_) => ("node_down", "is starting or stopping", "if this lasts, read its log"),
                None => (
                    "node_down",
                    "does not respond",
                    "start it, check its network, or replace it; stop no other node meanwhile",
                ),
            });
        }
        let Some(report) = report else { return found };
        report
            .problems
            .iter()
            .map(|problem| describe(problem, self.space_advice()))
            .for_each(&mut add);
        for failure in report.setup.iter().flat_map(|setup| &setup.certificate_failures) {
            add(("certificate", failure, "replace the certificate's files; no restart is needed"));
        }
        if self.cannot_write(node) {
            add((
                "disk_fails",
                "cannot write its log or its checkpoints",
                "free some space, or replace its disk",
            ));
        }
        if self.replicas_of(node).iter().any(|replica| replica.is_damaged) {
            add((
                "damaged_rows",
                "has damaged records",
                "replace its disk; without other replicas, restore a backup",
            ));
        }
        if let Some(namespace) = self.overloads.get(&node) {
            let what = format!(
                "is overloaded by the namespace {namespace}, whose new work waits or is rejected"
            );
            add((
                "overloaded",
                &what,
                "find the source with `everspan top`; limit it, or add nodes",
            ));
        }
        let timer_delay =
            self.replicas_of(node).first().map_or(0, |one| one.details.timer_delay_seconds);
        let timer_delay = Duration::from_secs(timer_delay);
        if timer_delay >= TIMER_DELAY_MAX {
            let what =
                format!("fires timers {} late", everspan_types::duration::rough(timer_delay));
            add(("late_timers", &what, "wait while it catches up; if the delay grows, add nodes"));
        }
        if let Some(part) = report.health.and_then(|health| health.slow()) {
            let what = format!("has a slow {}: other nodes do its work", part.name());
            add(("slow", &what, &format!("repair its {}", part.name())));
        }
        if !report.relayed.is_empty() {
            let others: Vec<_> = report.relayed.iter().map(u64::to_string).collect();
            let what = format!("needs a relay to reach these nodes: {}", others.join(","));
            add(("relayed", &what, "repair that link before you stop any node"));
        }
        let staying = self.members.values().filter(|state| **state == MemberState::Up).count();
        if state == MemberState::Draining && self.desired.values().any(|all| all.len() > staying) {
            let next = format!("add a node, or run `everspan cluster drain {node} --undo`");
            add(("draining", "is draining, but too few other nodes can take its replicas", &next));
        }
        found
    }
}
