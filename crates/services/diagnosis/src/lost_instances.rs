//! Decides which worker processes are lost. Retries rely on this, so any doubt counts for the worker.
//!
//! A process is lost if it sends heartbeats, has missed two, and has no open poll on any node. Only the time counts
//! in which all nodes were reachable, running and not overloaded.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use everspan_shard::InstanceRuns;
use everspan_types::Time;

use crate::instances::{INTERVAL_DEFAULT, InstanceReport, InstanceSighting};

/// Least time by which the second heartbeat must be overdue.
const MARGIN_MIN: Duration = Duration::from_secs(5);
/// Time that a heartbeat may take to reach all nodes. A task that starts meanwhile is not in it.
const HEARTBEAT_DELAY: Duration = Duration::from_secs(2);

/// The last sign of life of each lost process, by its [`everspan_types::worker_instance::WorkerInstance`].
pub(crate) type LostInstances = BTreeMap<u64, Time>;

/// The lost ones among the processes that have `attempts`. `nodes` has the report of every node.
///
/// Some SDKs send their first heartbeat only after a whole interval. A process from which none are expected is judged
/// too if its identity is in `beating`, the identities under which other processes have sent some. Retries must
/// pass none.
pub(crate) fn judge(
    now: Time,
    attempts: &[InstanceRuns],
    nodes: &[InstanceReport],
    beating: &BTreeSet<&str>,
) -> LostInstances {
    let undisturbed = nodes.iter().map(|node| node.undisturbed_ms).min().unwrap_or(0);
    let mut all: HashMap<u64, InstanceSighting> = HashMap::new();
    for seen in nodes.iter().flat_map(|node| &node.instances) {
        let sum = all.entry(seen.instance).or_insert(*seen);
        sum.is_polling |= seen.is_polling;
        sum.has_drained |= seen.has_drained;
        sum.silent_ms = sum.silent_ms.min(seen.silent_ms);
        sum.interval_ms = sum.interval_ms.max(seen.interval_ms);
    }
    for group in attempts.iter().filter(|group| beating.contains(group.worker.as_str())) {
        let sum = group.instance.and_then(|instance| all.get_mut(&instance));
        if let Some(sum) = sum.filter(|sum| sum.interval_ms == 0) {
            sum.interval_ms = INTERVAL_DEFAULT.as_secs() * 1_000;
        }
    }
    all.retain(|_, sum| sum.interval_ms > 0 && !sum.is_polling && !sum.has_drained);
    let mut signs: LostInstances = all
        .values()
        .map(|sum| (sum.instance, now - Duration::from_millis(sum.silent_ms)))
        .collect();
    for group in attempts {
        if let Some(sign) = group.instance.and_then(|instance| signs.get_mut(&instance)) {
            *sign = Time::from_nanos(group.last_sign_nanos).max(*sign);
        }
    }
    signs.retain(|instance, sign| {
        let interval = Duration::from_millis(all[instance].interval_ms);
        let silence = now.since(*sign).min(Duration::from_millis(undisturbed));
        silence >= interval * 2 + MARGIN_MIN.max(interval / 4)
    });
    signs
}

/// For each process that has reported running no activity: the time before which its attempts had returned. They wait
/// for an asynchronous completion, and do not need the process.
pub(crate) fn returned_before(now: Time, nodes: &[InstanceReport]) -> BTreeMap<u64, Time> {
    let mut all = BTreeMap::new();
    for seen in nodes.iter().flat_map(|node| &node.instances) {
        let idle_at = seen.idle_ms.map(|ms| now - Duration::from_millis(ms) - HEARTBEAT_DELAY);
        if let Some(at) = if seen.has_drained { Some(Time::MAX) } else { idle_at } {
            let latest = all.entry(seen.instance).or_insert(at);
            *latest = at.max(*latest);
        }
    }
    all
}

/// The same by identity. A time counts only if it holds for every process of the identity that has attempts.
pub(crate) fn returned_by_identity(
    attempts: &[InstanceRuns],
    returned: &BTreeMap<u64, Time>,
) -> HashMap<String, Time> {
    let mut all: HashMap<String, Time> = HashMap::new();
    for group in attempts {
        let own = group.instance.and_then(|one| returned.get(&one)).copied().unwrap_or(Time::ZERO);
        // A process whose attempts have all returned says nothing about those of the others.
        let own = if group.started_before(own) { Time::MAX } else { own };
        let earliest = all.entry(group.worker.clone()).or_insert(own);
        *earliest = own.min(*earliest);
    }
    all
}

/// The lost processes of one identity.
#[derive(Clone, Debug, PartialEq)]
pub struct LostWorker {
    pub(crate) last_sign: Time,
    pub(crate) runs: u64,
}

/// Sums up lost processes by identity, which is all that descriptions of runs show. An identity is omitted unless its
/// other attempts began after the last sign of the lost processes, so that this time tells the attempts apart.
pub(crate) fn by_identity(
    attempts: &[InstanceRuns],
    lost: &LostInstances,
) -> HashMap<String, LostWorker> {
    let last_sign = |group: &InstanceRuns| lost.get(&group.instance?).copied();
    let mut workers: HashMap<String, LostWorker> = HashMap::new();
    for (group, last_sign) in attempts.iter().filter_map(|one| Some((one, last_sign(one)?))) {
        let sum = workers.entry(group.worker.clone()).or_insert(LostWorker { last_sign, runs: 0 });
        *sum = LostWorker { last_sign: last_sign.max(sum.last_sign), runs: sum.runs + group.runs };
    }
    for other in attempts.iter().filter(|group| last_sign(group).is_none()) {
        let start = Time::from_nanos(other.first_start_nanos);
        if workers.get(&other.worker).is_some_and(|worker| start <= worker.last_sign) {
            workers.remove(&other.worker);
        }
    }
    workers
}
