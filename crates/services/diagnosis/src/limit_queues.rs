//! Diagnoses stalled queues of concurrency limits, and detects deadlocks among them.
//!
//! Only cycles through child workflows in one namespace are detected as deadlocks, because the server cannot know who
//! will send a signal or complete an activity. Other cycles are reported after `limits.line_stall_ms_max`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_execution::{RunDependency, gate::GateId, standalone::StandaloneKind, state::permits};
use everspan_shard::GateReport;
use everspan_types::{
    Time,
    concurrency::StartRates,
    filter::quote,
    stuck::{StuckCause, StuckGroup},
};

use super::problems::of_running;

/// Most holders that a verdict names.
const NAMED_MAX: usize = 5;

/// A gate whose first waiter has seen no grant for long.
#[derive(Debug)]
pub(crate) struct StalledQueue {
    gate: GateId,
    since: Time,
    waiters: u64,
    /// IDs of workflows or activities.
    holders: Vec<String>,
    /// True if `holders` are workflows, and there are no others.
    may_deadlock: bool,
}

impl StalledQueue {
    /// None if the queue has moved within `wait`, or has no holders. `rows` is the bound of the report.
    pub(crate) fn of(
        gate: GateId,
        report: GateReport,
        rows: u32,
        now: Time,
        wait: Duration,
    ) -> Option<Self> {
        let granted = report.holders.iter().map(|holder| holder.since).max()?;
        let since = report.waiters.iter().map(|waiter| waiter.since).min()?.max(granted);
        let may_deadlock = report.holders.len() < rows as usize
            && report.holders.iter().all(|holder| holder.owner.activity_id.is_none());
        let holders = report.holders.into_iter().map(|holder| match holder.owner.activity_id {
            Some(id) if StandaloneKind::of(&holder.owner.workflow_id).is_some() => {
                format!("activity {id}")
            }
            Some(id) => format!("activity {id} of {}", holder.owner.workflow_id),
            None => holder.owner.workflow_id,
        });
        let (holders, waiters) = (holders.collect(), report.waiter_count);
        (now.since(since) >= wait).then_some(Self { gate, since, waiters, holders, may_deadlock })
    }

    /// The workflows from which the search for a circle starts.
    pub(crate) fn workflows(&self) -> &[String] {
        if self.may_deadlock { &self.holders } else { &[] }
    }
}

/// The workflows that wait for a permit, and their relatives in `waits`.
fn families_of_waiters(waits: &BTreeMap<String, RunDependency>) -> BTreeSet<&String> {
    let (mut relatives, mut next) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for (id, dependency) in waits {
        match dependency {
            RunDependency::Permit(_) => next.push(id),
            RunDependency::Children(children) => {
                relatives.entry(id).or_default().extend(children);
                children.iter().for_each(|child| relatives.entry(child).or_default().push(id));
            }
        }
    }
    let mut found = BTreeSet::new();
    while let Some(id) = next.pop() {
        found.insert(id);
        next.extend(relatives.remove(id).unwrap_or_default());
    }
    found
}

/// The verdict on each queue. `waits` has the workflows that cannot go on by themselves.
pub(crate) fn judge(
    queues: &[StalledQueue],
    mut waits: BTreeMap<String, RunDependency>,
    now: Time,
    stall_max: Duration,
) -> Vec<StuckGroup> {
    // Drops what waits for something that can go on, until only circles and their victims are left.
    let deadlocked = loop {
        let all_wait =
            |ids: &[String]| !ids.is_empty() && ids.iter().all(|id| waits.contains_key(id));
        let gates =
            queues.iter().filter(|queue| all_wait(queue.workflows())).map(|queue| &queue.gate);
        let gates: BTreeSet<&GateId> = gates.collect();
        let related = families_of_waiters(&waits);
        let free = waits.iter().filter(|(id, dependency)| match dependency {
            RunDependency::Permit(gate) => !gates.contains(gate),
            // Its parent may signal it once another child has run.
            RunDependency::Children(ids) if ids.is_empty() => !related.contains(id),
            RunDependency::Children(ids) => !all_wait(ids),
        });
        let free: BTreeSet<String> = free.map(|(id, _)| id.clone()).collect();
        if free.is_empty() {
            break gates;
        }
        waits.retain(|id, _| !free.contains(id));
    };
    let verdict = |queue: &StalledQueue| {
        let named = queue.holders.len().min(NAMED_MAX);
        let others = if named < queue.holders.len() { " and others" } else { "" };
        StuckGroup {
            cause: if deadlocked.contains(&queue.gate) {
                StuckCause::Deadlock
            } else if now.since(queue.since) >= stall_max {
                StuckCause::QueueStalled
            } else {
                StuckCause::PermitsHeld
            },
            detail: queue.holders[..named].join(", ") + others,
            count: queue.waiters,
            since: queue.since,
            ..group_of(&queue.gate)
        }
    };
    queues.iter().map(verdict).collect()
}

/// The delay of a gate's waiters from the report's position on. The first of them can start at `start`.
pub(crate) fn rate_delay(
    gate: &GateId,
    report: &GateReport,
    rates: &StartRates,
    start: Time,
) -> Option<StuckGroup> {
    let ahead = report.position.map_or(0, |position| position as usize - 1);
    Some(StuckGroup {
        cause: StuckCause::RateLimited,
        detail: rates.in_words(),
        count: report.waiter_count,
        since: report.waiters.get(ahead).or(report.waiters.last())?.since,
        deadline: Some(start),
        ..group_of(gate)
    })
}

/// The subject of the verdicts on a gate.
pub(crate) fn subject(gate: &GateId) -> String {
    if gate.key.is_empty() { gate.limit.to_string() } else { gate.address() }
}

fn group_of(gate: &GateId) -> StuckGroup {
    let filter = of_running(&format!("{} = {}", permits::ATTRIBUTE, quote(&gate.address())));
    StuckGroup { subject: subject(gate), filter, ..StuckGroup::default() }
}
