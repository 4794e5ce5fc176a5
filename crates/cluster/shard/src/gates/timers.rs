//! Wakes the gates (one per key) of concurrency limits with start rates, when their recorded starts expire. Each limit
//! has its own index of timers, and due limits are served in rotation. The leader keeps two times in memory for a limit
//! that has timers, and nothing for a key.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_execution::gate::GateId;
use everspan_storage::Batch;
use everspan_types::{Result, Time};

use super::{
    GRANTS_MAX, GateLimit, Gates,
    change::{GateChange, GateResult},
    invariants::refuse,
};
use crate::{
    alarm::InvariantAlarm,
    messages::MessageState,
    outcome::Outcome,
    rows::{
        ReadRows,
        gate::{self, GateKeys, GateRow, LimitId},
        keys,
    },
    scans::ScanStep,
    store::ShardStore,
};

/// How long to postpone the timers of a concurrency limit that is unknown, or whose rows cannot be read.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
struct TimerCursor {
    /// The limit has no timer before this.
    first: Time,
    /// When the limit's timers are read next.
    turn: Time,
}

/// The concurrency limits that may have timers for their start rates, and when to read each one's timers next.
#[derive(Debug, Default)]
pub(super) struct GateTimers {
    cursors: BTreeMap<LimitId, TimerCursor>,
    turns: BTreeSet<(Time, LimitId)>,
}

impl GateTimers {
    /// Records that a limit has a timer at this time.
    pub(super) fn add(&mut self, id: LimitId, at: Time) {
        let old = self.cursors.get(&id).copied().unwrap_or(TimerCursor { first: at, turn: at });
        self.set(id, Some(TimerCursor { first: old.first.min(at), turn: old.turn.min(at) }));
    }

    fn set(&mut self, id: LimitId, cursor: Option<TimerCursor>) {
        if let Some(old) = self.cursors.remove(&id) {
            self.turns.remove(&(old.turn, id));
        }
        if let Some(cursor) = cursor {
            self.cursors.insert(id, cursor);
            self.turns.insert((cursor.turn, id));
        }
    }

    /// The next limit with due timers, and the time from which to read them.
    fn next_due_limit(&self, now: Time) -> Option<(LimitId, Time)> {
        let (_, id) = self.turns.first().filter(|(turn, _)| *turn <= now)?;
        Some((*id, self.cursors.get(id)?.first))
    }
}

/// The changes to make for a batch of one concurrency limit's due timers.
#[derive(Default)]
struct TimerPlan {
    results: Vec<GateResult>,
    /// Deletes the timer rows that no key of the limit on this shard uses any more.
    stale: Batch,
    /// A lower bound for the time of the remaining timers. None if none remains.
    next: Option<Time>,
}

impl Gates {
    /// When to call [`Self::fire_timers`]. [`Time::MAX`] if no concurrency limit has a timer.
    #[must_use]
    pub fn next_wake(&self) -> Time {
        self.timers.turns.first().map_or(Time::MAX, |(turn, _)| *turn)
    }

    /// Fires the next due timers of one concurrency limit: drops the starts that its rates no longer count, and grants
    /// permits. Returns none if no timer is due.
    ///
    /// # Errors
    /// If rows cannot be read. The other limits are then served before this one is retried.
    pub fn fire_timers(
        &mut self,
        store: &ShardStore,
        messages: &mut MessageState,
        alarm: &mut InvariantAlarm,
        now: Time,
    ) -> Result<Option<ScanStep>> {
        let Some((id, first)) = self.timers.next_due_limit(now) else { return Ok(None) };
        let limit = self.gate_limit(id);
        self.timers.set(id, Some(TimerCursor { first, turn: now + RETRY_DELAY }));
        if matches!(limit, GateLimit::Unknown) {
            return Ok(Some(ScanStep::READ));
        }
        let plan = self.plan_timers(store, now, id, &limit, first);
        let plan = plan.map_err(|error| refuse(alarm, &format!("limit {}", id.1), error))?;
        // A limit with more due timers goes behind the others.
        self.timers.set(id, plan.next.map(|first| TimerCursor { first, turn: first.max(now) }));
        let mut outcome = Outcome { batch: plan.stale, ..Outcome::default() };
        let swept = self.totals.get(&id).and_then(|totals| totals.swept);
        for result in plan.results {
            self.record_gate_result(store, messages, now, result, swept, &mut outcome);
        }
        if limit.revision().is_none() {
            self.sweep_again(id, &mut outcome.batch);
        }
        Ok(Some(if outcome.batch.is_empty() { ScanStep::READ } else { ScanStep::write(outcome) }))
    }

    fn plan_timers(
        &self,
        store: &ShardStore,
        now: Time,
        id: LimitId,
        limit: &GateLimit,
        first: Time,
    ) -> Result<TimerPlan> {
        let (start, end) = (gate::timers_from(id, first), keys::past(&GateRow::Timer.of_limit(id)));
        let (mut plan, mut left) = (TimerPlan::default(), GRANTS_MAX);
        for (index, (key, raw)) in
            store.table.rows(&start, &end, GRANTS_MAX + 1)?.into_iter().enumerate()
        {
            let at = gate::parse_timer(&key)?;
            if at > now || left == 0 || index == GRANTS_MAX {
                plan.next = Some(at);
                break;
            }
            let keys = GateKeys::new(id.0, GateId { limit: id.1, key: gate::decode(&raw)? });
            // A gate between two shards may lack rows. The sweep after its arrival sets its timer.
            let is_owned = store.slot_record().slots.has(keys.slot);
            let change = is_owned.then(|| GateChange::under(&store.table, keys, limit, now));
            let Some(mut change) =
                change.transpose()?.filter(|gate| gate.head.window.wake_at == Some(at))
            else {
                plan.stale.delete(key);
                continue;
            };
            change.grant_free_permits(left)?;
            let result = change.finish()?;
            let expired = (result.old.window.starts - result.new.window.starts) as usize;
            left = left.saturating_sub(result.granted.len().max(expired));
            plan.results.push(result);
        }
        self.check_totals(id, plan.results.iter().map(|result| &result.old))?;
        Ok(plan)
    }
}
