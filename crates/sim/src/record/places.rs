//! Checks that nothing starts beyond a concurrency limit. It follows the runs through the committed entries of all
//! shards, and reads neither gates nor permits.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use everspan_execution::State;
use everspan_storage::Batch;
use everspan_types::{
    Priority, RunId, Time,
    concurrency::{ConcurrencyLimit, ConcurrencyLimits, ConcurrencyState, LimitStatus, Places},
};
use uuid::Uuid;

use crate::setup::WORKFLOW_TYPE;

/// A workflow (event 0), or an attempt of an activity: the scheduled event, and the attempt.
type WorkId = (i64, i32);

/// A workflow without a parent, or an attempt of an activity.
#[derive(Clone, Debug)]
struct LimitedWork {
    /// None for a workflow.
    task_queue: Option<String>,
    /// Empty once it has changed after the start.
    fairness_key: String,
    /// When an entry first had it. It got its places later.
    seen: Time,
    is_running: bool,
    /// False once it has started, and for a later run of a chain. Both may have a place that was claimed beyond the limit.
    needs_grant: bool,
}

impl LimitedWork {
    /// The key of the gate at which a limit counts it, if it does.
    fn key(&self, limit: &ConcurrencyLimit) -> Option<&str> {
        let key = if limit.scope.is_by_key() { self.fairness_key.as_str() } else { "" };
        let is_counted = limit.scope.task_queue() == self.task_queue.as_deref();
        (is_counted && key.is_empty() != limit.scope.is_by_key()).then_some(key)
    }
}

/// What runs, and which limits the nodes have shown.
#[derive(Debug, Default)]
pub(crate) struct PlaceLedger {
    applied: BTreeMap<u32, u64>,
    rows: BTreeMap<(u32, RunId), BTreeMap<Bytes, Bytes>>,
    /// A run stays here while its slot moves, and after its deletion. It only counts while it has rows.
    work: BTreeMap<RunId, BTreeMap<WorkId, LimitedWork>>,
    shown: BTreeMap<u64, Arc<ConcurrencyLimits>>,
    /// What nodes showed earlier, and until when.
    replaced: Vec<(Time, Arc<ConcurrencyLimits>)>,
    /// Starts that took the last place of a limit.
    pub(crate) last_places: u64,
}

impl PlaceLedger {
    /// A node shows these limits from now on.
    pub(crate) fn record_shown(&mut self, now: Time, node: u64, limits: Arc<ConcurrencyLimits>) {
        let revision = limits.revision;
        let old = self.shown.insert(node, limits).filter(|old| old.revision != revision);
        self.replaced.extend(old.map(|old| (now, old)));
    }

    pub(crate) fn has_limits(&self) -> bool {
        !self.shown.is_empty()
    }

    /// When a node last changed the limits that it shows.
    pub(crate) fn changed_at(&self) -> Time {
        self.replaced.last().map_or(Time::ZERO, |(until, _)| *until)
    }

    /// Takes a committed entry, and returns a sentence for each start in it that exceeds a limit.
    pub(crate) fn record_commit(
        &mut self,
        now: Time,
        shard: u32,
        index: u64,
        batch: &Batch,
    ) -> Vec<String> {
        let applied = self.applied.entry(shard).or_default();
        if index <= *applied {
            return Vec::new();
        }
        *applied = index;
        let mut changed = Vec::new();
        for (key, value) in batch.ops.iter().filter(|(key, _)| key.starts_with(b"r")) {
            let Some(run) = key.get(1..17).and_then(|id| Uuid::from_slice(id).ok()) else {
                continue;
            };
            let rows = self.rows.entry((shard, RunId(run))).or_default();
            match value {
                Some(value) => rows.insert(key.slice(17..), value.clone()),
                None => rows.remove(&key[17..]),
            };
            changed.push(RunId(run));
        }
        changed.sort_unstable();
        changed.dedup();
        self.rows.retain(|_, rows| !rows.is_empty());
        let started: Vec<_> =
            changed.into_iter().flat_map(|run| self.follow(now, shard, run)).collect();
        started.iter().flat_map(|(run, id, work)| self.check_start(*run, *id, work)).collect()
    }

    /// Updates the work of a run, and returns what has started.
    fn follow(&mut self, now: Time, shard: u32, run: RunId) -> Vec<(RunId, WorkId, LimitedWork)> {
        let rows =
            self.rows.get(&(shard, run)).map(|rows| rows.iter().map(|(k, v)| (&k[..], &v[..])));
        let Some(Ok(state)) = rows.map(State::from_rows) else { return Vec::new() };
        let (before, mut after) = (self.work.remove(&run).unwrap_or_default(), BTreeMap::new());
        let mut started = Vec::new();
        for (id, mut work) in work_of(&state, now) {
            let old = before.get(&id);
            work.seen = old.map_or(now, |old| old.seen);
            work.needs_grant &= old.is_none_or(|old| old.needs_grant);
            if let Some(old) = old.filter(|old| old.is_running) {
                work.is_running |= id.0 == 0 && state.info.previous_started_event_id > 0;
                if old.fairness_key != work.fairness_key {
                    work.fairness_key.clear();
                }
            }
            if work.is_running && std::mem::take(&mut work.needs_grant) {
                started.push((run, id, work.clone()));
            }
            after.insert(id, work);
        }
        if !after.is_empty() {
            self.work.insert(run, after);
        }
        started
    }

    fn check_start(&mut self, run: RunId, id: WorkId, work: &LimitedWork) -> Vec<String> {
        let latest = self.shown.values().max_by_key(|limits| limits.revision).cloned();
        let limits = latest.iter().flat_map(|latest| latest.limits.values());
        let mut faults = Vec::new();
        for limit in limits.filter(|limit| limit.state == ConcurrencyState::Active) {
            let Some(key) = work.key(limit) else { continue };
            let Places::AtMost(places) = self.most_places(limit.number, key, work.seen) else {
                continue;
            };
            let here = self.rows.keys().filter_map(|(_, run)| self.work.get(run));
            let running = here.flat_map(BTreeMap::values).filter(|other| other.is_running);
            let count = running.filter(|other| other.key(limit) == Some(key)).count();
            self.last_places += u64::from(count == places as usize);
            if count > places as usize {
                faults.push(format!(
                    "{count} run at a time, but limit {} ({}) has {places} places for {key:?}: {id:?} of run {run} started",
                    limit.number, limit.scope
                ));
            }
        }
        faults
    }

    /// The most places that any node has shown for a gate since a time.
    fn most_places(&self, number: u64, key: &str, since: Time) -> Places {
        let earlier = self.replaced.iter().filter(|(until, _)| *until >= since);
        let all = earlier.map(|(_, limits)| limits).chain(self.shown.values());
        let places = all.filter_map(|limits| match limits.status(number) {
            LimitStatus::Exists(limit) => Some(limit.places_of(key)),
            LimitStatus::Removed => Some(Places::Unlimited),
            LimitStatus::NotYetKnown => None,
        });
        places.max().unwrap_or(Places::Unlimited)
    }
}

/// The workflow and the attempts of an open run. A workflow begins to run when a worker has its task.
fn work_of(state: &State, seen: Time) -> Vec<(WorkId, LimitedWork)> {
    let info = &state.info;
    if !state.is_running() {
        return Vec::new();
    }
    let activities = state.activities.iter().map(|(id, activity)| {
        let work = LimitedWork {
            task_queue: Some(activity.task_queue.clone()),
            fairness_key: Priority::of(activity.priority.as_ref(), info.priority.as_ref())
                .fairness_key,
            seen,
            is_running: activity.started.is_some(),
            needs_grant: true,
        };
        ((*id, activity.attempt), work)
    });
    // No entry has the start of a speculative task, only its completion.
    let (has_run, is_reset) =
        (info.previous_started_event_id > 0, info.original_start_time.is_some());
    // A child may run within its parent's place.
    let workflow =
        (info.parent.is_none() && info.workflow_type == WORKFLOW_TYPE).then(|| LimitedWork {
            task_queue: None,
            fairness_key: Priority::of(None, info.priority.as_ref()).fairness_key,
            seen,
            is_running: state.started_workflow_task().is_some() || (has_run && !is_reset),
            needs_grant: info.first_run_id == info.run_id && !is_reset && !has_run,
        });
    activities.chain(workflow.map(|work| ((0, 0), work))).collect()
}
