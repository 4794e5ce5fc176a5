//! Gates: each holds the state of one concurrency limit for one key, such as its permit holders and its queue. A gate
//! exists only as database rows: see [`crate::rows::gate`]. The leader keeps in memory a few numbers for each limit,
//! and nothing for a gate.

mod audit;
mod change;
mod cohorts;
mod debounce;
mod declare;
pub(crate) mod invariants;
mod loans;
mod marks;
pub(crate) mod moves;
mod orphans;
pub(crate) mod rates;
pub(crate) mod reports;
mod review;
mod standby;
mod sweep;
mod timers;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_execution::{
    gate::{GateCall, GateId, LenderSearch, PermitOwner},
    message::{Body, Message},
};
use everspan_storage::{Batch, Table};
use everspan_types::{
    Error, NamespaceId, Result, Time,
    concurrency::{ConcurrencyLimit, ConcurrencyLookup, KnownLimits, LimitStatus, PermitCount},
};

use self::{
    audit::GateAudit,
    change::{GateChange, GateResult},
    invariants::refuse,
    review::RunReview,
    sweep::GateSweep,
    timers::GateTimers,
};
use crate::{
    alarm::InvariantAlarm,
    messages::MessageState,
    metrics::{self, PermitCounts},
    outcome::{Effect, Outcome},
    rows::{
        ReadRows,
        gate::{self, GateHead, GateKeys, GateRow, LimitId, LimitMarks, LimitTotals},
        keys,
    },
    scans::ScanStep,
    store::ShardStore,
};

/// Most concurrency permits that one change grants. A background pass over the limit's keys (a sweep) grants the rest.
const GRANTS_MAX: usize = 64;
/// Number of messages that the background passes for a changed concurrency limit send before they wait for the outbox
/// to drain. A shard handles incoming messages one at a time, and most of these load a run. So at each hop, another
/// namespace's message waits for the bursts of all shards.
const BURST: usize = 16;
/// Longest time that the background passes for a changed concurrency limit wait for one burst of their messages to be
/// delivered. A receiving shard without a leader must not stop the grants for other shards.
const BURST_WAIT_MAX: Duration = Duration::from_secs(1);

/// The leader's in-memory state of the shard's gates (one per concurrency limit and key). It includes changes that are
/// proposed but not committed.
#[derive(Debug, Default)]
pub struct Gates {
    /// The concurrency limits, as far as this node knows them.
    concurrency: ConcurrencyLookup,
    totals: BTreeMap<LimitId, LimitTotals>,
    marks: BTreeMap<NamespaceId, LimitMarks>,
    sweeps: BTreeMap<LimitId, GateSweep>,
    reviews: BTreeMap<NamespaceId, RunReview>,
    audit: Option<GateAudit>,
    timers: GateTimers,
    /// The key at which the search for expired attempts of deleted runs continues. None if the shard has no such
    /// attempts.
    next_orphan: Option<Bytes>,
    /// The number of messages that the background passes for changed limits have sent since they last waited for
    /// delivery.
    posted: usize,
    /// The background passes send no more messages until all up to this sequence number are delivered, or until this
    /// time. Those include the requests that the previous burst caused, which would otherwise pile up in front of a
    /// slow shard.
    burst_end: Option<(u64, Time)>,
    /// Counts the steps of background work, to rotate among the limits and namespaces that have some due.
    steps: usize,
    /// The number of steps of background work since the last one that made progress.
    idle_steps: usize,
    /// True if background work for a changed concurrency limit may be due: a pass over its keys, or over the open runs.
    has_work: bool,
}

impl Gates {
    pub(crate) fn with_concurrency(mut self, concurrency: ConcurrencyLookup) -> Self {
        self.concurrency = concurrency;
        self
    }

    /// Drops all in-memory state about concurrency limits that the leader has loaded or proposed.
    pub(crate) fn clear(&mut self) {
        *self = Self::default().with_concurrency(self.concurrency.clone());
    }

    /// Replaces a concurrency limit's totals (its numbers of keys, holders and waiters on this shard) in memory and in
    /// the metrics.
    fn set_totals(&mut self, limit: LimitId, totals: LimitTotals) {
        let old = match totals.gates {
            0 => self.totals.remove(&limit),
            _ => self.totals.insert(limit, totals),
        };
        metrics::replace_permits(limit.0, old.unwrap_or_default().permits(), totals.permits());
    }

    /// Changes a concurrency limit's totals (its numbers of keys, holders and waiters on this shard), and adds them to
    /// `batch`.
    fn change_totals(
        &mut self,
        limit: LimitId,
        batch: &mut Batch,
        change: impl FnOnce(&mut LimitTotals),
    ) {
        let old = self.totals.get(&limit).copied().unwrap_or_default();
        let mut totals = old;
        change(&mut totals);
        if totals != old && (totals.gates > 0 || old.gates > 0) {
            batch.set(
                gate::totals_key(limit),
                (totals.gates > 0).then(|| gate::encode(&totals).into()),
            );
            self.set_totals(limit, totals);
        }
    }

    /// Restarts, from the first key, the background pass that grants the free permits of a concurrency limit.
    fn sweep_again(&mut self, limit: LimitId, batch: &mut Batch) {
        self.change_totals(limit, batch, |totals| totals.swept = None);
        if let Some(sweep) = self.sweeps.get_mut(&limit) {
            sweep.revision = None;
        }
        self.has_work = true;
    }

    /// Loads each concurrency limit's numbers of keys, holders and waiters, and the revision of each namespace's limits
    /// that the shard has seen.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn load(&mut self, table: &Table) -> Result<()> {
        let mut gates = Self::default().with_concurrency(self.concurrency.clone());
        for (key, raw) in table.rows_under(gate::TOTALS, usize::MAX)? {
            let id = gate::parse_limit(&key)?;
            gates.set_totals(id, gate::decode(&raw)?);
            let timers = GateRow::Timer.of_limit(id);
            if !matches!(table.next_key(&timers, &keys::past(&timers)), Ok(None)) {
                gates.timers.add(id, Time::ZERO);
            }
        }
        for (key, raw) in table.rows_under(gate::MARKS, usize::MAX)? {
            gates.marks.insert(marks::namespace_of(&key)?, gate::decode(&raw)?);
        }
        if !matches!(table.next_key(gate::ORPHANS, &keys::past(gate::ORPHANS)), Ok(None)) {
            gates.expect_orphans();
        }
        *self = gates;
        self.request_audit();
        self.on_concurrency_changed();
        Ok(())
    }

    /// Schedules the background work that applies changed concurrency limits. Call it when the node's copy of the
    /// limits has changed.
    pub(crate) fn on_concurrency_changed(&mut self) {
        self.has_work = !self.totals.is_empty() || !self.marks.is_empty() || self.knows_limits();
    }

    /// True if any namespace has or had a concurrency limit.
    pub(crate) fn knows_limits(&self) -> bool {
        !self.concurrency.all().is_empty()
    }

    /// True while background work that applies changed concurrency limits may be pending.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.has_work
    }

    fn gate_limit(&self, (namespace, number): LimitId) -> GateLimit {
        let KnownLimits::Some(limits) = self.limits(namespace) else {
            return GateLimit::Unknown;
        };
        match (limits.limits.get(&number), limits.status(number)) {
            (Some(limit), _) if limits.is_held() => GateLimit::Held(limit.clone()),
            (Some(limit), _) => GateLimit::Exists(limit.clone()),
            (None, LimitStatus::Removed) => GateLimit::Removed,
            (None, _) => GateLimit::Unknown,
        }
    }

    /// Returns a copy of a permit request, with the weight that its task queue configures for its fairness key. None if
    /// the request needs no change.
    fn with_queue_weight(
        &self,
        namespace: NamespaceId,
        limit: &GateLimit,
        call: &GateCall,
    ) -> Option<GateCall> {
        let (GateLimit::Exists(limit) | GateLimit::Held(limit)) = limit else { return None };
        let queue = limit.scope.task_queue().filter(|_| !limit.scope.is_by_key())?;
        let mut call = call.clone();
        let priority = match &mut call {
            GateCall::Request(request) => &mut request.priority,
            GateCall::Declare(declared) => &mut declared.request.priority,
            _ => return None,
        };
        priority.fairness_weight =
            self.concurrency.fairness_weight(namespace, queue, &priority.fairness_key)?;
        Some(call)
    }

    /// Handles a run's message to a gate (the state of one concurrency limit for one key), and then grants the permits
    /// that are free.
    ///
    /// # Errors
    /// If rows cannot be read. Nothing changes then.
    pub fn receive(
        &mut self,
        store: &ShardStore,
        messages: &mut MessageState,
        alarm: &mut InvariantAlarm,
        now: Time,
        namespace: NamespaceId,
        gate: &GateId,
        call: &GateCall,
    ) -> Result<Outcome> {
        let keys = GateKeys::new(namespace, gate.clone());
        let (id, limit) = (keys.limit(), self.gate_limit(keys.limit()));
        let swept = self.totals.get(&id).map_or(limit.revision(), |totals| totals.swept);
        // An earlier leader may have swept for a revision that this one has not seen yet.
        let swept = swept.filter(|swept| limit.revision() == Some(*swept));
        // The permits that a changed limit frees are left to its sweep, which is paced. Each grant causes more messages
        // to gates, so granting them here would empty all queues into the outbox at once.
        let most = match (&limit, swept) {
            (GateLimit::Removed, _) => 0,
            (_, None) => 1,
            (_, Some(_)) => GRANTS_MAX,
        };
        let decide = || -> Result<_> {
            let mut change = GateChange::under(&store.table, keys, &limit, now)?;
            self.check_totals(id, [&change.head])?;
            change
                .apply(self.with_queue_weight(namespace, &limit, call).as_ref().unwrap_or(call))?;
            // Under a rate, the timer grants the rest.
            let has_more = change.grant_free_permits(most)? && !change.has_rate();
            let queued = match call {
                GateCall::Declare(declared)
                    if declared.wants_notice
                        || change.resumes_in_crowd(declared.request.owner.permit)? =>
                {
                    let owner = &declared.request.owner;
                    change.position(owner.permit)?.map(|_| owner)
                }
                _ => None,
            };
            let searcher = match call {
                GateCall::Declare(declared) if declared.may_lack_lenders() => {
                    let owner = &declared.request.owner;
                    change.position(owner.permit)?.map(|_| (owner, declared.cohort))
                }
                _ => None,
            };
            Ok((change.finish()?, has_more, queued, searcher))
        };
        let (result, has_more, queued, searcher) =
            decide().map_err(|error| refuse(alarm, &format!("gate {}", gate.address()), error))?;

        let mut out = Outcome::default();
        self.record_gate_result(store, messages, now, result, swept, &mut out);
        if let Some(owner) = queued {
            let grant = Message::grant(namespace, &owner.workflow_id, gate.clone(), owner.permit);
            let body = Body::Queued { gate: gate.clone(), number: owner.permit.number };
            messages.post(store, &Message { body, ..grant }, &mut out);
        }
        if let Some((owner, cohort)) = searcher {
            let grant = Message::grant(namespace, &owner.workflow_id, gate.clone(), owner.permit);
            let body = Body::LenderSearch(LenderSearch::Due { gate: gate.clone(), cohort });
            messages.post(store, &Message { body, ..grant }, &mut out);
        }
        if has_more || limit.revision().is_none() {
            self.sweep_again(id, &mut out.batch);
        }
        Ok(out)
    }

    /// Adds the result of a change to a gate (one key of a concurrency limit) to `out`: the rows to write, and the
    /// messages that grant permits.
    fn record_gate_result(
        &mut self,
        store: &ShardStore,
        messages: &mut MessageState,
        now: Time,
        result: GateResult,
        swept: Option<u64>,
        out: &mut Outcome,
    ) {
        let GateResult { keys, has_rate, old, new, batch, hurried, relay, granted, replacements } =
            result;
        out.batch.merge(batch);
        self.change_totals(keys.limit(), &mut out.batch, |totals| {
            totals.replace(&old, &new);
            totals.swept = swept;
        });
        // These precede the grants, so that a replaced run does not begin.
        replacements.iter().for_each(|message| messages.post(store, message, out));
        if let Some(at) = new.window.wake_at {
            self.timers.add(keys.limit(), at);
        }
        for waiter in granted {
            metrics::record_permit_wait(now.since(waiter.since));
            let (owner, gate) = (&waiter.owner, keys.gate.clone());
            let mut grant = Message::grant(keys.namespace, &owner.workflow_id, gate, owner.permit);
            if has_rate {
                grant.body =
                    Body::RatedGrant { gate: keys.gate.clone(), number: owner.permit.number };
            }
            messages.post(store, &grant, out);
        }
        for PermitOwner { workflow_id, permit, .. } in hurried {
            let grant = Message::grant(keys.namespace, &workflow_id, keys.gate.clone(), permit);
            let body = Body::Hurry { gate: keys.gate.clone(), number: permit.number };
            messages.post(store, &Message { body, ..grant }, out);
        }
        if let Some(next) =
            relay.and_then(|relay| Message::relay(keys.namespace, &keys.gate, relay))
        {
            messages.post(store, &next, out);
        }
    }

    /// Does the next step of applying changed concurrency limits: granting the permits that became free, or counting
    /// open runs under a new limit. Returns none if nothing is left.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn step(
        &mut self,
        store: &ShardStore,
        messages: &mut MessageState,
        alarm: &mut InvariantAlarm,
        now: Time,
        is_alone: bool,
    ) -> Result<Option<ScanStep>> {
        let mut outcome = Outcome::default();
        self.update_marks(&mut outcome.batch);
        if !outcome.batch.is_empty() {
            return Ok(Some(ScanStep::write(outcome)));
        }
        let (sweeps, reviews) = (self.due_sweeps(), self.due_reviews());
        let count = sweeps.len() + reviews.len();
        self.has_work = count > 0;
        if count == 0 {
            (self.posted, self.burst_end) = (0, None);
            return Ok(None);
        }
        if let Some((end, until)) = self.burst_end
            && now < until
            && store.has_shard_messages_up_to(end)?
        {
            return Ok(Some(ScanStep { outcome: Some(outcome), has_advanced: false }));
        }
        self.steps = self.steps.wrapping_add(1);
        let turn = self.steps % count;
        let mut step = match (sweeps.get(turn), reviews.get(turn.wrapping_sub(sweeps.len()))) {
            (Some(limit), _) => self.continue_sweep(store, messages, alarm, now, *limit)?,
            (None, Some(limits)) => review::step(self, store, messages, now, limits, is_alone)?,
            (None, None) => return Err(Error::internal("no concurrency limit has pending work")),
        };
        let effects = step.outcome.iter().flat_map(|outcome| &outcome.effects);
        self.posted += effects.filter(|effect| matches!(effect, Effect::Deliver(..))).count();
        self.burst_end = None;
        if self.posted >= BURST {
            (self.posted, self.burst_end) =
                (0, Some((messages.last_sent_sequence(), now + BURST_WAIT_MAX)));
        }
        // One that waits must not slow the others.
        self.idle_steps = if step.has_advanced { 0 } else { self.idle_steps + 1 };
        step.has_advanced = self.idle_steps < count;
        Ok(Some(step))
    }

    /// Does the next step of the pass over a changed concurrency limit's keys, which grants their free permits.
    fn continue_sweep(
        &mut self,
        store: &ShardStore,
        messages: &mut MessageState,
        alarm: &mut InvariantAlarm,
        now: Time,
        id: LimitId,
    ) -> Result<ScanStep> {
        let plan = self.plan_sweep(&store.table, store.slot_record().slots, now, id);
        let mut plan = plan.map_err(|error| refuse(alarm, &format!("limit {}", id.1), error))?;
        let (mut outcome, has_more) = (Outcome::default(), plan.next.is_some());
        for result in plan.results.drain(..) {
            self.record_gate_result(store, messages, now, result, None, &mut outcome);
        }
        self.advance_sweep(id, plan, &mut outcome.batch);
        Ok(ScanStep { has_advanced: has_more || !outcome.batch.is_empty(), outcome: Some(outcome) })
    }
}

impl Drop for Gates {
    fn drop(&mut self) {
        for ((namespace, _), totals) in &self.totals {
            metrics::replace_permits(*namespace, totals.permits(), PermitCounts::default());
        }
    }
}

impl LimitTotals {
    fn permits(&self) -> PermitCounts {
        PermitCounts { holders: self.holders, waiters: self.waiters }
    }

    /// Updates a concurrency limit's totals for one key whose counts changed from `old` to `new`. `old` must have
    /// passed [`Gates::check_totals`].
    fn replace(&mut self, old: &GateHead, new: &GateHead) {
        let totals = [&mut self.gates, &mut self.holders, &mut self.waiters];
        for (sum, (old, new)) in totals.into_iter().zip(old.counts().into_iter().zip(new.counts()))
        {
            *sum = *sum - old + new;
        }
    }
}

/// The concurrency limit to which a gate (the state for one key) belongs, as far as the shard knows it.
#[derive(Debug)]
enum GateLimit {
    Exists(Arc<ConcurrencyLimit>),
    /// The limit is on hold during an import. It grants no permits until the import has ended, and then grants those
    /// that are free.
    Held(Arc<ConcurrencyLimit>),
    Removed,
    Unknown,
}

impl GateLimit {
    /// How many permits the limit allows at a time for this key.
    fn permits(&self, key: &str) -> PermitCount {
        match self {
            Self::Exists(limit) if limit.admits(key, 0) => limit.permits_of(key),
            Self::Exists(_) | Self::Held(_) | Self::Unknown => PermitCount::AtMost(0),
            Self::Removed => PermitCount::Unlimited,
        }
    }

    fn revision(&self) -> Option<u64> {
        match self {
            Self::Exists(limit) => Some(limit.revision),
            Self::Removed | Self::Held(_) | Self::Unknown => None,
        }
    }
}
