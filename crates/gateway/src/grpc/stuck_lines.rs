//! Collects the facts for [`crate::stuck::lines`] from the gates and their holders.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use everspan_clock::now;
use everspan_execution::{RunDependency, gate::GateId};
use everspan_shard::{GateQuery, ObstaclesCall};
use everspan_types::{NamespaceId, concurrency::GateName, stuck::StuckGroup};
use futures::future::join_all;

use super::Frontend;
use crate::stuck::lines::{self, StandingLine};

/// Most lines of a namespace that are looked at: the longest ones.
const LINES_MAX: u32 = 100;
/// Most holders, and most waiters, that are read of a line.
const MEMBERS_MAX: u32 = 200;
/// Most workflows that the search for circles reads.
const RUNS_MAX: usize = 1_000;
const RUNS_AT_ONCE: usize = 32;

impl Frontend {
    /// The verdicts on the lines of a namespace's concurrency limits. What a shard does not answer counts as moving.
    pub(super) async fn judge_lines(&self, namespace: NamespaceId) -> Vec<StuckGroup> {
        let standing = self.standing_lines(namespace).await;
        let mut next: Vec<String> =
            standing.iter().rev().flat_map(StandingLine::workflows).cloned().collect();
        let (mut seen, mut waits) = (BTreeSet::new(), BTreeMap::new());
        while !next.is_empty() && seen.len() < RUNS_MAX {
            let mut ids = next.split_off(next.len().saturating_sub(RUNS_AT_ONCE));
            ids.retain(|id| seen.insert(id.clone()));
            let ask = |workflow_id: String| {
                self.shards().dependency(ObstaclesCall { namespace, workflow_id, run_id: None })
            };
            let answers = join_all(ids.clone().into_iter().map(ask)).await;
            for (id, answer) in ids.into_iter().zip(answers) {
                let Ok(Some(dependency)) = answer else { continue };
                if let RunDependency::Children(children) = &dependency {
                    next.extend_from_slice(children);
                }
                waits.insert(id, dependency);
            }
        }
        lines::judge(&standing, waits, now(), self.limits().line_stall_max)
    }

    async fn standing_lines(&self, namespace: NamespaceId) -> Vec<StandingLine> {
        let snapshot = self.meta().snapshot();
        let limits: Vec<_> = snapshot.concurrency_limits_of(namespace).cloned().collect();
        // An import stops loans too, so each family would look like a deadlock.
        if limits.iter().any(|limit| limit.is_hold()) {
            return Vec::new();
        }
        let mut gates = Vec::new();
        for rule in limits {
            let limit = rule.number;
            // Each further limit would wait for the same shard.
            let Ok(sums) = self.shards().busiest_gates(namespace, limit, 0).await else { break };
            if sums.waiter_count > 0
                && let Ok(busiest) = self.shards().busiest_gates(namespace, limit, LINES_MAX).await
            {
                let loads = busiest.gates.into_iter().filter(|load| load.waiter_count > 0);
                // A line without places stands on purpose.
                let loads = loads.filter(|load| rule.places_of(&load.key).admits(0));
                gates.extend(
                    loads.map(|load| (Reverse(load.waiter_count), GateId { limit, key: load.key })),
                );
            }
        }
        gates.sort_unstable();
        gates.truncate(LINES_MAX as usize);
        let reads = gates.into_iter().map(|(_, gate)| self.standing_line(namespace, gate));
        join_all(reads).await.into_iter().flatten().collect()
    }

    async fn standing_line(&self, namespace: NamespaceId, id: GateId) -> Option<StandingLine> {
        let gate = GateName { namespace, limit: id.limit, key: id.key.clone() };
        let report = self
            .shards()
            .gate(GateQuery { gate, rows: MEMBERS_MAX, position_of: None })
            .await
            .ok()?;
        StandingLine::of(id, report, MEMBERS_MAX, now(), self.limits().unpolled_task_wait_max)
    }
}
