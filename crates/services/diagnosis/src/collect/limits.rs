//! Collects the facts for [`crate::limit_queues`] from the gates and their holders.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use everspan_clock::now;
use everspan_execution::{RunDependency, gate::GateId};
use everspan_rpcs::LimitVerdicts;
use everspan_shard::{BlockersCall, GateQuery, RateQuery};
use everspan_types::{NamespaceId, Result, RunId, concurrency::GateName, stuck::StuckGroup};
use futures::future::join_all;

use super::Diagnosis;
use crate::limit_queues::{self, StalledQueue};

/// Most queues of a namespace that are looked at: the longest ones.
const QUEUES_MAX: u32 = 100;
/// Most holders, and most waiters, that are read of a queue.
const MEMBERS_MAX: u32 = 200;
/// Most workflows that the search for circles reads.
const RUNS_MAX: usize = 1_000;
const RUNS_AT_ONCE: usize = 32;

/// Why the queue of a gate is not moving.
pub(super) enum LimitQueueState {
    Standing(StalledQueue),
    RateLimited(StuckGroup),
}

impl Diagnosis {
    /// Like [`Self::judge_limits`], by name. The queues of a soft-deleted namespace wait on purpose.
    pub async fn limit_verdicts(&self, namespace: &str) -> LimitVerdicts {
        let id = self.meta.snapshot().namespace(namespace).map(|found| found.id);
        match id {
            Ok(id) if !self.is_suspended(namespace) => self.judge_limits(id).await,
            _ => LimitVerdicts::default(),
        }
    }

    /// The verdicts on the queues of a namespace's concurrency limits. What a shard does not answer counts as moving.
    pub async fn judge_limits(&self, namespace: NamespaceId) -> LimitVerdicts {
        let (states, mut is_partial) = self.stalled_queues(namespace).await;
        let (mut standing, mut delays) = (Vec::new(), Vec::new());
        for state in states {
            match state {
                LimitQueueState::Standing(queue) => standing.push(queue),
                LimitQueueState::RateLimited(delay) => delays.push(delay),
            }
        }
        let mut next: Vec<String> =
            standing.iter().rev().flat_map(StalledQueue::workflows).cloned().collect();
        let (mut seen, mut waits) = (BTreeSet::new(), BTreeMap::new());
        while !next.is_empty() && seen.len() < RUNS_MAX {
            let mut ids = next.split_off(next.len().saturating_sub(RUNS_AT_ONCE));
            ids.retain(|id| seen.insert(id.clone()));
            let ask = |workflow_id: String| {
                self.shards.dependency(BlockersCall { namespace, workflow_id, run_id: None })
            };
            let answers = join_all(ids.clone().into_iter().map(ask)).await;
            for (id, answer) in ids.into_iter().zip(answers) {
                is_partial |= answer.is_err();
                let Ok(Some(dependency)) = answer else { continue };
                if let RunDependency::Children(children) = &dependency {
                    next.extend_from_slice(children);
                }
                waits.insert(id, dependency);
            }
        }
        let mut groups = limit_queues::judge(&standing, waits, now(), self.limits.queue_stall_max);
        groups.extend(delays);
        LimitVerdicts { groups, is_partial }
    }

    /// The queues that are stalled, and whether an error hides others.
    async fn stalled_queues(&self, namespace: NamespaceId) -> (Vec<LimitQueueState>, bool) {
        let snapshot = self.meta.snapshot();
        let limits: Vec<_> = snapshot.concurrency_limits_of(namespace).cloned().collect();
        // An import stops loans too, so each family would look like a deadlock.
        if limits.iter().any(|limit| limit.is_hold()) {
            return (Vec::new(), false);
        }
        let (mut gates, mut is_partial) = (Vec::new(), false);
        for rule in limits {
            let limit = rule.number;
            // Each further limit would wait for the same shard.
            let Ok(totals) = self.shards.busiest_gates(namespace, limit, 0).await else {
                is_partial = true;
                break;
            };
            if totals.waiter_count > 0 {
                let Ok(busiest) = self.shards.busiest_gates(namespace, limit, QUEUES_MAX).await
                else {
                    is_partial = true;
                    continue;
                };
                let loads = busiest.gates.into_iter().filter(|load| load.waiter_count > 0);
                // A queue without permits waits on purpose.
                let loads = loads.filter(|load| rule.permits_of(&load.key).admits(0));
                gates.extend(loads.map(|load| {
                    // Queues that wait only for their rate must not crowd out stalled ones.
                    let is_paced = !rule.rates_of(&load.key).is_empty()
                        && rule.admits(&load.key, load.holder_count);
                    (is_paced, Reverse(load.waiter_count), GateId { limit, key: load.key })
                }));
            }
        }
        gates.sort_unstable();
        gates.truncate(QUEUES_MAX as usize);
        let reads = gates.into_iter().map(|(.., gate)| self.limit_state(namespace, gate, None));
        let queues = join_all(reads).await;
        is_partial |= queues.iter().any(Result::is_err);
        (queues.into_iter().flatten().flatten().collect(), is_partial)
    }

    /// None if the queue is moving. A delay is that of the waiter `position_of`, if there is one.
    pub(super) async fn limit_state(
        &self,
        namespace: NamespaceId,
        id: GateId,
        position_of: Option<(RunId, Option<String>)>,
    ) -> Result<Option<LimitQueueState>> {
        let snapshot = self.meta.snapshot();
        let rates = snapshot
            .concurrency_limits_of(namespace)
            .find(|limit| limit.number == id.limit)
            .map(|limit| limit.rates_of(&id.key));
        let gate = GateName { namespace, limit: id.limit, key: id.key.clone() };
        let is_for_waiter = position_of.is_some();
        let report = self
            .shards
            .gate(GateQuery { gate: gate.clone(), rows: MEMBERS_MAX, position_of })
            .await?;
        if let Some(rates) = rates.filter(|rates| !rates.is_empty()) {
            // A waiter too far back to be found counts as the last.
            let position = is_for_waiter.then(|| report.position.unwrap_or(report.waiter_count));
            let found = self.shards.gate_rate(RateQuery { gate, position }).await?;
            // The holders are not what it waits for, however long they run.
            if found.has_free_permit {
                let start = found.start.or(found.next_start);
                return Ok(start
                    .and_then(|at| limit_queues::rate_delay(&id, &report, &rates, at))
                    .map(LimitQueueState::RateLimited));
            }
        }
        let wait = self.limits.unpolled_task_wait_max;
        Ok(StalledQueue::of(id, report, MEMBERS_MAX, now(), wait).map(LimitQueueState::Standing))
    }
}
