//! Keeps the cohorts, indexes and counts of a gate (one key of a concurrency limit) consistent with its permit entries.
//! [`GateChange::set_entry`] writes them all. A *cohort* is a group of permit requests that the same causes hold up.
//!
//! A permit that has yielded still counts against the permits for its own cohort, whose other waiters would only yield
//! too. Such a cohort is blocked, and the gate passes over its waiters without reading them.
//!
//! Under a rate, one yielded permit blocks its cohort. It may have canceled its reservation, and later waiters must not
//! use up the starts before it asks again.

use std::collections::HashMap;

use everspan_execution::gate::PermitId;
use everspan_storage::Table;
use everspan_types::{Result, Time, concurrency::PermitCount};
use serde::de::DeserializeOwned;

use super::{
    change::{GateChange, lost_waiter},
    invariants::recount,
};
use crate::rows::{
    gate::{self, GateKeys, GateMember, GateWaiter, QueuePosition},
    keys,
    permit_index::{Cohort, EntryState, PermitEntry, PermitIndexKey, PermitIndexRow},
};

/// Once this many requests that gave up their permit are queued for it again, no further worker's poll waits for such a
/// request. Waiting polls would keep tasks that have permits from starting, since those are further back in the
/// backlog.
const RESUMING_CROWD: usize = 4;

impl GateChange<'_> {
    /// True if a request that gave up its permit is queued for it again, and a worker's poll should not wait for it:
    /// [`RESUMING_CROWD`] such requests are at the front of the queue, or the start rate is used up.
    pub(super) fn resumes_in_crowd(&self, permit: PermitId) -> Result<bool> {
        let state = |permit| self.entry(permit).map(|entry| entry.map(|e| e.state));
        let Some(EntryState::Resuming(own)) = state(permit)? else { return Ok(false) };
        if !self.rate_admits()? {
            return Ok(true);
        }
        let mut start = PermitIndexRow::Eligible.group(&self.keys, 0);
        start.push(own.priority);
        let end = keys::past(&start);
        for _ in 0..RESUMING_CROWD {
            let Some((key, raw)) = self.first(start, &end)? else { return Ok(false) };
            if !matches!(state(gate::decode(&raw)?)?, Some(EntryState::Resuming(_))) {
                return Ok(false);
            }
            start = [&key[..], &[0]].concat();
        }
        Ok(true)
    }

    pub(super) fn entry(&self, permit: PermitId) -> Result<Option<PermitEntry>> {
        if self.head.permit_index.entries == 0 {
            return Ok(None);
        }
        self.read(&PermitIndexRow::Entry.of(0, permit).to_bytes(&self.keys))
    }

    /// Changes the stored state of a permit, such as waiting or holding. Does nothing if the permit has no index entry.
    pub(super) fn set_state(&mut self, permit: PermitId, state: EntryState) -> Result<()> {
        let Some(entry) = self.entry(permit)? else { return Ok(()) };
        self.set_entry(permit, Some(PermitEntry { state, ..entry }))
    }

    pub(super) fn set_entry(&mut self, permit: PermitId, new: Option<PermitEntry>) -> Result<()> {
        let old = self.entry(permit)?;
        if let Some(old) = old.as_ref().filter(|old| old.state.has_yielded())
            && new.as_ref().is_none_or(|new| !new.state.has_yielded() || new.cohort != old.cohort)
        {
            self.set_standby(old.cohort, permit, false)?;
        }
        if old == new {
            return Ok(());
        }
        let key = PermitIndexRow::Entry.of(0, permit).to_bytes(&self.keys);
        match &new {
            Some(entry) => self.write(key, entry),
            None => self.erase(key),
        }
        let both = [old.as_ref(), new.as_ref()];
        let (states, counts) =
            (both.map(|entry| entry.map(|e| e.state)), &mut self.head.permit_index);
        recount(&mut counts.entries, states.map(|state| state.is_some()))?;
        recount(&mut counts.waiters, states.map(|state| state.is_some_and(EntryState::is_queued)))?;
        recount(&mut counts.idle, states.map(|state| state == Some(EntryState::Idle)))?;
        self.reindex(both.map(|entry| entry.map(|e| e.index(permit)).unwrap_or_default()))?;
        let mut cohorts: Vec<u64> = both.iter().flatten().map(|entry| entry.cohort).collect();
        cohorts.dedup();
        for id in cohorts {
            self.update_cohort(id, both.map(|entry| entry.filter(|e| e.cohort == id)))?;
        }
        Ok(())
    }

    /// Updates a cohort (a group of permit requests that the same causes hold up) after one request changed from
    /// `both[0]` to `both[1]`, and decides whether the cohort's waiters must be passed over.
    fn update_cohort(&mut self, id: u64, both: [Option<&PermitEntry>; 2]) -> Result<()> {
        let old = self.cohort(id)?;
        let (mut new, states) = (old.clone(), both.map(|entry| entry.map(|e| e.state)));
        recount(
            &mut new.admitted,
            states.map(|s| !matches!(s, None | Some(EntryState::Waiting(_)))),
        )?;
        recount(&mut new.yielded, states.map(|s| s.is_some_and(EntryState::has_yielded)))?;
        for (kind, front) in
            [(PermitIndexRow::ByTurn, &mut new.first), (PermitIndexRow::ByTime, &mut new.earliest)]
        {
            if let Some(EntryState::Waiting(left)) = states[0]
                && *front == Some(left)
            {
                *front = self.waiter_after(kind.at(id, left))?;
            }
            if let Some(EntryState::Waiting(came)) = states[1]
                && front.is_none_or(|front| kind.at(id, came) <= kind.at(id, front))
            {
                *front = Some(came);
            }
        }
        if let Some(entry) = both[1] {
            new.ancestors.clone_from(&entry.ancestors);
        }
        new.is_blocked = new.first.is_some()
            && new.yielded > 0
            && (self.has_rate() || !self.permits.admits(new.admitted));
        if new == old {
            return Ok(());
        }
        let key = PermitIndexRow::Cohort.group(&self.keys, id);
        if new.admitted > 0 || new.first.is_some() {
            self.write(key, &new)
        } else {
            self.erase(key)
        }
        recount(&mut self.head.permit_index.blocked_cohorts, [old.is_blocked, new.is_blocked])?;
        self.reindex([old.index(), new.index()])
    }

    fn reindex(&mut self, [old, new]: [Vec<PermitIndexKey>; 2]) -> Result<()> {
        let gone = old.iter().filter(|key| !new.contains(key));
        let added = new.iter().filter(|key| !old.contains(key));
        for key in gone.clone() {
            self.erase(key.to_bytes(&self.keys));
        }
        for key in added.clone() {
            self.write(key.to_bytes(&self.keys), &key.position.permit);
        }
        for key in gone.chain(added) {
            if matches!(key.kind, PermitIndexRow::Lender | PermitIndexRow::Borrower) {
                self.update_due_loan(key.group)?;
            }
        }
        Ok(())
    }

    /// Unblocks at most `most` cohorts (groups of permit requests that the same causes hold up) for which a raised
    /// limit now has permits. Returns true if there may be more.
    pub(super) fn unblock_cohorts(&mut self, most: usize) -> Result<bool> {
        let start = PermitIndexRow::Blocked.prefix(&self.keys);
        let end = PermitIndexRow::Blocked
            .group(&self.keys, self.permits.count().map_or(u64::MAX, u64::from));
        for _ in 0..most {
            if self.head.permit_index.blocked_cohorts == 0 || self.has_rate() {
                return Ok(false);
            }
            let Some((_, raw)) = self.first(start.clone(), &end)? else { return Ok(false) };
            let entry = self.entry(gate::decode(&raw)?)?.ok_or_else(lost_waiter)?;
            self.update_cohort(entry.cohort, [None, None])?;
        }
        Ok(true)
    }

    /// Returns the waiter that gets the permit due at `position`: the earliest one of the same cohort (requests that
    /// the same causes hold up). The two swap their places in the queue, so that a cohort is served in order of time
    /// although its requests arrive in any order.
    pub(super) fn pass_turn_to_earliest(
        &mut self,
        position: QueuePosition,
    ) -> Result<QueuePosition> {
        let Some(id) = self.waiting_cohort(position.permit)? else { return Ok(position) };
        let earliest = self.cohort(id)?.earliest.ok_or_else(lost_waiter)?;
        if earliest != position {
            let moved = self.move_waiter(position, earliest.turn, position.time)?;
            self.set_state(position.permit, EntryState::Waiting(moved))?;
        }
        Ok(earliest)
    }

    pub(super) fn first_unblocked(&self) -> Result<Option<QueuePosition>> {
        self.first_in(PermitIndexRow::Eligible, 0)?
            .map(|permit| self.position_of(permit))
            .transpose()
    }

    pub(super) fn first_away(&self) -> Result<Option<PermitId>> {
        self.first_in(PermitIndexRow::Away, 0)
    }

    /// Takes the permit from an idle holder (one that has yielded it to other work). Its run needs no message, since it
    /// requests the permit again before the work starts.
    pub(super) fn evict_idle_holder(&mut self) -> Result<()> {
        let permit = self.first_in(PermitIndexRow::Idle, 0)?.ok_or_else(lost_waiter)?;
        self.erase_holder(permit)?;
        self.set_state(permit, EntryState::Away)
    }

    pub(super) fn first_in(&self, kind: PermitIndexRow, group: u64) -> Result<Option<PermitId>> {
        self.first_under(kind.group(&self.keys, group))
    }

    pub(super) fn first_under<T: DeserializeOwned>(&self, prefix: Vec<u8>) -> Result<Option<T>> {
        let end = keys::past(&prefix);
        self.first(prefix, &end)?.map(|(_, raw)| gate::decode(&raw)).transpose()
    }

    pub(super) fn position_of(&self, waiter: PermitId) -> Result<QueuePosition> {
        self.position(waiter)?.ok_or_else(lost_waiter)
    }

    fn cohort(&self, id: u64) -> Result<Cohort> {
        Ok(self.read(&PermitIndexRow::Cohort.group(&self.keys, id))?.unwrap_or_default())
    }

    fn waiting_cohort(&self, permit: PermitId) -> Result<Option<u64>> {
        let entry =
            self.entry(permit)?.filter(|entry| matches!(entry.state, EntryState::Waiting(_)));
        Ok(entry.map(|entry| entry.cohort))
    }

    /// The queue position of the waiter that follows `key` within the same group of the permit index.
    fn waiter_after(&self, key: PermitIndexKey) -> Result<Option<QueuePosition>> {
        let start = [&key.to_bytes(&self.keys)[..], &[0]].concat();
        let end = keys::past(&key.kind.group(&self.keys, key.group));
        self.first(start, &end)?.map(|(_, raw)| self.position_of(gate::decode(&raw)?)).transpose()
    }
}

/// Predicts the order in which waiters will get permits, for a report. It simulates
/// [`GateChange::pass_turn_to_earliest`].
pub(super) struct ServiceOrder<'a> {
    gate: GateChange<'a>,
    /// The queue position of the last waiter returned for each cohort (requests that the same causes hold up).
    served: HashMap<u64, QueuePosition>,
}

impl<'a> ServiceOrder<'a> {
    pub(super) fn new(table: &'a Table, keys: &GateKeys) -> Result<Self> {
        let gate = GateChange::open(table, keys.clone(), PermitCount::AtMost(0), Time::ZERO)?;
        Ok(Self { gate, served: HashMap::new() })
    }

    /// Predicts which waiter gets the permit that is due at this waiter's queue position. Call it for each waiter, in
    /// queue order.
    pub(super) fn served_at(&mut self, waiter: GateWaiter) -> Result<GateMember> {
        let cohort = match self.gate.keys.gate.key.as_str() {
            "" => self.gate.waiting_cohort(waiter.member.owner.permit)?,
            _ => None,
        };
        let Some(id) = cohort else { return Ok(waiter.member) };
        let next = match self.served.get(&id) {
            Some(last) => self.gate.waiter_after(PermitIndexRow::ByTime.at(id, *last))?,
            None => self.gate.cohort(id)?.earliest,
        };
        let next = next.ok_or_else(lost_waiter)?;
        self.served.insert(id, next);
        Ok(self.gate.waiter_at(&next)?.member)
    }
}
