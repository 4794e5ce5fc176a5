//! Checks that nothing starts beyond a concurrency limit. It follows the runs through the committed entries of all
//! shards, and counts without gates. A workflow with a running descendant has lent its permit, and does not count.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use bytes::Bytes;
use everspan_execution::{State, gate::GateId};
use everspan_storage::Batch;
use everspan_types::{
    RunId, Time,
    concurrency::{
        ConcurrencyLimit, ConcurrencyLimits, ConcurrencyState, LimitStatus, PermitCount,
    },
};
use uuid::Uuid;

use super::{attempts::AttemptLedger, keys::KeyHistory, rates::RateLedger};
use crate::setup::WORKFLOW_TYPE;

/// A workflow (event 0), or an attempt of an activity: the scheduled event, and the attempt.
type WorkId = (i64, i32);

/// A workflow, or an attempt of an activity.
#[derive(Clone, Debug)]
struct LimitedWork {
    /// None for a workflow.
    task_queue: Option<String>,
    activity_type: Option<String>,
    /// When a worker took it, by its node's clock. None for a later run of a chain, which may keep an earlier permit.
    rated_start: Option<Time>,
    keys: KeyHistory,
    /// The first run of a workflow's chain. None for an activity.
    chain: Option<RunId>,
    /// The first runs of its pending children.
    children: Vec<String>,
    /// When an entry first had it. It got its permits later, unless it inherits them.
    seen: Time,
    is_running: bool,
    /// The time and the stamp of an attempt's start. A reset changes the number of a running attempt, but not these.
    start: Option<(Time, u32)>,
    /// True if it may have the permit of an ancestor, of the previous run, or of its own earlier task.
    may_inherit: bool,
}

/// The runs of one workflow.
#[derive(Clone, Debug, Default)]
struct WorkflowChain {
    ancestors: BTreeSet<RunId>,
    /// When an entry first had it or an ancestor.
    origin: Time,
}

/// What runs, and which limits the nodes have shown.
#[derive(Debug, Default)]
pub(crate) struct PermitLedger {
    applied: BTreeMap<u32, u64>,
    rows: BTreeMap<(u32, RunId), BTreeMap<Bytes, Bytes>>,
    /// A run stays here while its slot moves, and after its deletion. It only counts while it has rows.
    work: BTreeMap<RunId, BTreeMap<WorkId, LimitedWork>>,
    chains: BTreeMap<RunId, WorkflowChain>,
    /// The chain of each run, and the latest chain of each workflow ID.
    chain_of: BTreeMap<RunId, RunId>,
    latest_chains: BTreeMap<String, RunId>,
    /// When a node first showed each limit as active, and how many workflows were open then.
    activated: BTreeMap<u64, (Time, usize)>,
    /// From when a node first showed each limit, until none showed it as counting.
    counting: BTreeMap<u64, RangeInclusive<Time>>,
    /// The keys of open runs that were reset, by the new run.
    passed_keys: BTreeMap<RunId, KeyHistory>,
    /// The closed runs whose attempts hold permits, with their shards.
    pub(crate) lingering: BTreeSet<(u32, RunId)>,
    pub(crate) attempts: AttemptLedger,
    pub(crate) rates: RateLedger,
    /// The runs whose first task has started. A retry of that task is no new start.
    begun: BTreeSet<RunId>,
    shown: BTreeMap<u64, Arc<ConcurrencyLimits>>,
    /// What nodes showed earlier, and until when.
    replaced: Vec<(Time, Arc<ConcurrencyLimits>)>,
    /// Starts that took the last permit of a limit.
    pub(crate) last_permits: u64,
}

impl PermitLedger {
    /// A node shows these limits from now on.
    pub(crate) fn record_shown(&mut self, now: Time, node: u64, limits: Arc<ConcurrencyLimits>) {
        let revision = limits.revision;
        for limit in limits.limits.values().filter(|limit| limit.state == ConcurrencyState::Active)
        {
            self.activated.entry(limit.number).or_insert((now, self.work.len()));
        }
        for number in limits.limits.keys() {
            self.counting.entry(*number).or_insert(now..=now);
        }
        self.extend_counting(now);
        let old = self.shown.insert(node, limits).filter(|old| old.revision != revision);
        self.replaced.extend(old.map(|old| (now, old)));
    }

    fn extend_counting(&mut self, now: Time) {
        let shown = self.shown.values().flat_map(|limits| limits.limits.values());
        for limit in shown.filter(|limit| limit.state == ConcurrencyState::Counting) {
            self.counting.entry(limit.number).and_modify(|span| *span = *span.start()..=now);
        }
    }

    /// The key of the gate at which a limit counts this work, if it does.
    fn key<'a>(&self, work: &'a LimitedWork, limit: &ConcurrencyLimit) -> Option<&'a str> {
        let is_in_scope = match limit.scope.activity_type() {
            Some(name) => work.activity_type.as_deref() == Some(name),
            None => limit.scope.task_queue() == work.task_queue.as_deref(),
        };
        if !is_in_scope {
            return None;
        }
        if !limit.scope.is_by_key() {
            return Some("");
        }
        let key = work.keys.under(limit.number, self.counting.get(&limit.number)?);
        (!key.is_empty()).then_some(key)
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
        // A run passes its keys on before its successor takes them.
        changed.sort_by_key(|run| !self.work.contains_key(run));
        self.extend_counting(now);
        self.rows.retain(|_, rows| !rows.is_empty());
        let started: Vec<_> =
            changed.into_iter().flat_map(|run| self.follow(now, shard, run)).collect();
        started.iter().for_each(|(run, id, work)| self.record_rated_start(*run, id.0, work));
        started.iter().flat_map(|(run, id, work)| self.check_start(*run, *id, work)).collect()
    }

    /// Counts a start under the rates of the limits that were active before its work existed.
    fn record_rated_start(&mut self, run: RunId, event: i64, work: &LimitedWork) {
        let is_new = event != 0 || self.begun.insert(run);
        let Some(time) = work.rated_start.filter(|_| is_new) else { return };
        let all = self.replaced.iter().map(|(_, limits)| limits).chain(self.shown.values());
        let Some(latest) = all.max_by_key(|limits| limits.revision).cloned() else { return };
        for limit in latest.limits.values() {
            if let Some(&rate) = limit.rates.first()
                && self.activated.get(&limit.number).is_some_and(|(at, _)| *at < work.seen)
                && let Some(key) = self.key(work, limit)
            {
                self.rates.record(
                    GateId { limit: limit.number, key: key.to_owned() },
                    rate,
                    (time, run, event),
                );
            }
        }
    }

    /// Updates the work of a run, and returns what has started.
    fn follow(&mut self, now: Time, shard: u32, run: RunId) -> Vec<(RunId, WorkId, LimitedWork)> {
        let rows =
            self.rows.get(&(shard, run)).map(|rows| rows.iter().map(|(k, v)| (&k[..], &v[..])));
        self.lingering.remove(&(shard, run));
        let Some(Ok(state)) = rows.map(State::from_rows) else { return Vec::new() };
        if !state.is_running() && state.permit_deadline().is_some() {
            self.lingering.insert((shard, run));
        }
        self.record_chain(now, &state);
        self.attempts.record_state(now, &state);
        let (before, mut after) = (self.work.remove(&run).unwrap_or_default(), BTreeMap::new());
        if let Some((to, old)) = state.info.reset_to.as_ref().zip(before.get(&(0, 0))) {
            // A reset within the open run keeps its permits and keys.
            self.passed_keys.insert(to.run_id, old.keys.clone());
        }
        let (passed, mut started) = (self.passed_keys.remove(&run), Vec::new());
        for (id, mut work) in work_of(&state, now) {
            let renumbered = || {
                let (_, old) = before.range((id.0, i32::MIN)..=(id.0, i32::MAX)).next()?;
                (work.start.is_some() && old.start == work.start).then_some(old)
            };
            let old = before.get(&id).or_else(renumbered);
            work.seen = old.map_or(now, |old| old.seen);
            let was_running = old.is_some_and(|old| old.is_running);
            work.may_inherit |= was_running || old.is_some_and(|old| old.may_inherit);
            let has_run = id.0 == 0 && state.info.previous_started_event_id > 0;
            work.is_running |= was_running && has_run;
            let earlier = old.map(|old| &old.keys).or(passed.as_ref().filter(|_| has_run));
            if let Some(earlier) = earlier.filter(|_| work.is_running || has_run) {
                work.keys.continue_from(earlier, now);
            }
            if work.is_running {
                work.keys.fix();
            }
            if work.is_running && !was_running {
                started.push((run, id, work.clone()));
            }
            after.insert(id, work);
        }
        if !after.is_empty() {
            self.work.insert(run, after);
        }
        started
    }

    fn record_chain(&mut self, now: Time, state: &State) {
        let (info, id) = (&state.info, state.info.first_run_id);
        if self.chain_of.insert(info.run_id, id).is_some() {
            return;
        }
        let parent =
            info.parent.as_ref().and_then(|parent| self.chain_of.get(&parent.run_id)).copied();
        // A reset to another chain takes over the permits of the latest run, with their loans.
        let replaced = self.latest_chains.insert(info.workflow_id.clone(), id);
        let replaced = replaced.filter(|other| *other != id && info.original_start_time.is_some());
        let mut chain = WorkflowChain { ancestors: parent.into_iter().collect(), origin: now };
        for related in
            [Some(id), parent, replaced].iter().flatten().filter_map(|id| self.chains.get(id))
        {
            chain.ancestors.extend(&related.ancestors);
            chain.origin = chain.origin.min(related.origin);
        }
        for other in self.chains.values_mut() {
            if replaced.is_some_and(|replaced| other.ancestors.contains(&replaced)) {
                other.ancestors.insert(id);
            }
        }
        chain.ancestors.remove(&id);
        self.chains.insert(id, chain);
    }

    fn chain(&self, work: &LimitedWork) -> Option<&WorkflowChain> {
        self.chains.get(&work.chain?)
    }

    fn descends(&self, work: &LimitedWork, ancestor: &LimitedWork) -> bool {
        self.chain(work)
            .zip(ancestor.chain)
            .is_some_and(|(chain, id)| chain.ancestors.contains(&id))
    }

    /// How many run at a gate, and those of them that have lent to none of the others.
    fn running_at_gate(&self, limit: &ConcurrencyLimit, key: &str) -> (usize, Vec<&LimitedWork>) {
        let here =
            self.rows.keys().filter_map(|(_, run)| self.work.get(run)).flat_map(BTreeMap::values);
        let all: Vec<_> =
            here.filter(|work| work.is_running && self.key(work, limit) == Some(key)).collect();
        let working =
            all.iter().copied().filter(|work| !all.iter().any(|other| self.descends(other, work)));
        (all.len(), working.collect())
    }

    /// How many attempts of closed or deleted runs still run at a gate. Those from before the limit or the upgrade do not
    /// count.
    fn running_without_run(&self, limit: &ConcurrencyLimit, key: &str) -> usize {
        let Some((activated, _)) = self.activated.get(&limit.number) else { return 0 };
        let is_open = |run: RunId| {
            self.work.contains_key(&run) && self.rows.keys().any(|(_, other)| *other == run)
        };
        let counted = self.attempts.unfinished_attempts().filter(|attempt| {
            attempt.seen > *activated
                && (limit.scope.task_queue() == Some(attempt.task_queue.as_str())
                    || limit.scope.activity_type() == Some(attempt.activity_type.as_str()))
                && (key.is_empty() || key == attempt.fairness_key)
                && !is_open(attempt.run)
        });
        counted.count()
    }

    /// True if running workflows have all permits that this one could get or borrow under a limit.
    pub(crate) fn holds_back(&self, limit: &ConcurrencyLimit, run: RunId) -> bool {
        let work =
            self.work.get(&run).and_then(|all| all.get(&(0, 0))).filter(|work| !work.is_running);
        let Some((work, key)) = work.and_then(|work| Some((work, self.key(work, limit)?))) else {
            return false;
        };
        let (count, working) = self.running_at_gate(limit, key);
        // An orphan may never have learned of its ancestors.
        let id = work.chain.map(|id| id.to_string()).unwrap_or_default();
        let has_lender = working.iter().any(|other| other.children.contains(&id));
        !has_lender && !limit.permits_of(key).admits(count as u64)
    }

    fn check_start(&mut self, run: RunId, id: WorkId, work: &LimitedWork) -> Vec<String> {
        let latest = self.shown.values().max_by_key(|limits| limits.revision).cloned();
        let limits = latest.iter().flat_map(|latest| latest.limits.values());
        let mut faults = Vec::new();
        for limit in limits.filter(|limit| limit.state == ConcurrencyState::Active) {
            let Some(key) = self.key(work, limit) else { continue };
            let origin = self.chain(work).filter(|_| work.may_inherit).map(|chain| chain.origin);
            let PermitCount::AtMost(permits) =
                self.most_permits(limit.number, key, origin.unwrap_or(work.seen))
            else {
                continue;
            };
            let count =
                self.running_at_gate(limit, key).1.len() + self.running_without_run(limit, key);
            self.last_permits += u64::from(count == permits as usize);
            // What ran before a limit has claimed its permit, even beyond the limit, and passes it on.
            let activation = self
                .activated
                .get(&limit.number)
                .filter(|(at, _)| origin.is_some_and(|origin| origin <= *at));
            let claimed = activation.map_or(0, |(_, workflows)| *workflows);
            if count > claimed.max(permits as usize) {
                faults.push(format!(
                    "{count} run at a time, but limit {} ({}) has {permits} places for {key:?}: {id:?} of run {run} started",
                    limit.number, limit.scope
                ));
            }
        }
        faults
    }

    /// The most permits that any node has shown for a gate since a time.
    fn most_permits(&self, number: u64, key: &str, since: Time) -> PermitCount {
        let earlier = self.replaced.iter().filter(|(until, _)| *until >= since);
        let all = earlier.map(|(_, limits)| limits).chain(self.shown.values());
        let permits = all.filter_map(|limits| match limits.status(number) {
            LimitStatus::Exists(limit) => Some(limit.permits_of(key)),
            LimitStatus::Removed => Some(PermitCount::Unlimited),
            LimitStatus::NotYetKnown => None,
        });
        permits.max().unwrap_or(PermitCount::Unlimited)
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
            activity_type: Some(activity.activity_type.clone()),
            rated_start: activity.started.as_ref().map(|started| state.wall_clock(started.time)),
            keys: KeyHistory::of(state, *id),
            seen,
            is_running: activity.started.is_some(),
            start: activity.started.as_ref().map(|started| (started.time, started.stamp)),
            chain: None,
            children: Vec::new(),
            may_inherit: false,
        };
        ((*id, activity.attempt), work)
    });
    // No entry has the start of a speculative task, only its completion.
    let (has_run, is_reset) =
        (info.previous_started_event_id > 0, info.original_start_time.is_some());
    let first_task = state
        .started_workflow_task()
        .filter(|_| info.first_run_id == info.run_id && !has_run && !is_reset);
    let workflow = (info.workflow_type == WORKFLOW_TYPE).then(|| LimitedWork {
        task_queue: None,
        activity_type: None,
        rated_start: first_task.and_then(|task| task.started_time).map(|at| state.wall_clock(at)),
        keys: KeyHistory::of(state, 0),
        seen,
        is_running: state.started_workflow_task().is_some() || (has_run && !is_reset),
        start: None,
        chain: Some(info.first_run_id),
        children: state.children.values().map(|child| child.run_id.clone()).collect(),
        may_inherit: info.parent.is_some() || info.first_run_id != info.run_id || has_run,
    });
    activities.chain(workflow.map(|work| ((0, 0), work))).collect()
}
