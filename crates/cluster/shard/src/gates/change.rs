//! One change to a gate (the state of one concurrency limit for one key): updates its holders and waiters, and picks
//! the next waiter.
//!
//! Where fairness keys take turns, each waiter gets a turn: that of its key's previous waiter or of the last grant,
//! whichever is later, plus the inverse of its weight (self-clocked fair queuing). So a key earns nothing while it
//! has no waiters, and keys with one waiter at a time cannot starve the others.
//!
//! A new limit and a restore send their requests in any order, while the gate has no permits. Waiters without a
//! fairness key then share one turn as long as no other key waits, so that their times decide.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use everspan_execution::{
    gate::{GateCall, PermitId, PermitOwner, PermitPart, PermitRequest, ReleaseRelay},
    message::Message,
};
use everspan_storage::{Batch, Table};
use everspan_types::{
    Error, Result, Time,
    concurrency::{PermitCount, StartRates},
};
use serde::{Serialize, de::DeserializeOwned};

use super::invariants::{check_head, count_down, invariant_error};
use crate::rows::{
    ReadRows,
    gate::{
        self, GateHead, GateKeys, GateMember, GateRow, GateWaiter, KeyTurns, QueuePosition,
        WaiterQueue,
    },
    keys,
    permit_index::{EntryState, LoanLinks},
};

/// In the fair queuing of waiters, the virtual time between two grants to a fairness key with the lowest weight.
const TURN_MAX: u64 = 1 << 32;

/// A change in progress to a gate (the state of one concurrency limit for one key). Reads see the change's own writes,
/// and the shard stays unchanged until the result is recorded.
pub(super) struct GateChange<'a> {
    table: &'a Table,
    pub(super) keys: GateKeys,
    pub(super) permits: PermitCount,
    pub(super) rates: StartRates,
    /// How long a start stays recorded for rate limiting: zero without a rate, and none while the limit is unknown.
    pub(super) period: Option<Duration>,
    /// True if the change stopped granting permits because it reached its maximum, although more could be granted.
    pub(super) has_more_grants: bool,
    pub(super) now: Time,
    old: GateHead,
    pub(super) head: GateHead,
    written: BTreeMap<Vec<u8>, Option<Bytes>>,
    pub(super) granted: Vec<GateMember>,
    pub(super) replacements: Vec<Message>,
    /// A holder that confirmed its permit again in this change. Its tasks may now go to another worker version, since a
    /// version ramp changed while it waited.
    pub(super) redeclared: Option<PermitOwner>,
    relay: Option<Box<ReleaseRelay>>,
}

/// The result of a change to a gate (one key of a concurrency limit): the rows to write, and the runs to notify.
pub(super) struct GateResult {
    pub(super) keys: GateKeys,
    pub(super) old: GateHead,
    pub(super) new: GateHead,
    /// True if the limit has a start rate, so the new holders of permits must report when they start.
    pub(super) has_rate: bool,
    pub(super) batch: Batch,
    pub(super) hurried: Vec<PermitOwner>,
    /// The messages that tell runs that a newer run replaces them, under a limit that keeps only the newest.
    pub(super) replacements: Vec<Message>,
    /// A message that releases a run's permits under several limits in turn. It goes on to the next limit after this
    /// change's grants are sent.
    pub(super) relay: Option<Box<ReleaseRelay>>,
    /// The waiters that this change granted permits, with their data from the queue.
    pub(super) granted: Vec<GateMember>,
}

pub(super) fn lost_waiter() -> Error {
    invariant_error("each permit that a gate counts has its rows")
}

impl<'a> GateChange<'a> {
    pub(super) fn open(
        table: &'a Table,
        keys: GateKeys,
        permits: PermitCount,
        now: Time,
    ) -> Result<Self> {
        let head = gate_head(table, &keys)?;
        let (written, granted) = (BTreeMap::new(), Vec::new());
        Ok(Self {
            table,
            keys,
            permits,
            rates: StartRates::default(),
            period: None,
            has_more_grants: false,
            now,
            old: head.clone(),
            head,
            written,
            granted,
            replacements: Vec::new(),
            redeclared: None,
            relay: None,
        })
    }

    pub(super) fn apply(&mut self, call: &GateCall) -> Result<()> {
        match call {
            GateCall::Request(request) => self.request(request),
            GateCall::Declare(declaration) => self.declare(declaration),
            GateCall::Claim { owner, replaces } => self.claim(owner, *replaces),
            GateCall::Started(permit) => self.record_start(*permit),
            GateCall::Release(permit) => self.release(*permit),
            GateCall::ReleasePart(part) => self.release_part(*part),
            GateCall::Relay(relay) => self.take_relay(relay.clone()),
            GateCall::Announce(_) | GateCall::Withdraw(_) => Ok(()),
        }?;
        self.debounce(call)
    }

    fn request(&mut self, request: &PermitRequest) -> Result<()> {
        let permit = request.owner.permit;
        if self.holds(permit)? || self.position(permit)?.is_some() {
            return Ok(());
        }
        if self.head.queues.is_empty() && self.head.has_room(self.permits) && self.rate_admits()? {
            return self.grant(member_of(request), None);
        }
        self.enqueue_waiter(request).map(drop)
    }

    /// Adds a permit request to the limit's queue, behind the other waiters with the same fairness key.
    pub(super) fn enqueue_waiter(&mut self, request: &PermitRequest) -> Result<QueuePosition> {
        let (PermitRequest { priority, takes_turns, .. }, member) = (request, member_of(request));
        let at = self.head.queues.binary_search_by_key(&priority.key, |queue| queue.front.priority);
        let mut waiter = GateWaiter { member, turn: 0, fairness_key: None };
        if *takes_turns {
            let key = self.keys.turns(priority.key, &priority.fairness_key);
            let turns: KeyTurns = self.read(&key)?.unwrap_or_default();
            let served = at.map_or(0, |at| self.head.queues[at].turn);
            let distance = TURN_MAX / u64::from(priority.fairness_weight.max(1));
            let shares_turn = !self.permits.admits(0)
                && priority.fairness_key.is_empty()
                && at.is_ok_and(|at| self.head.queues[at].waiters == turns.waiters);
            let next = turns.last.max(served).saturating_add(distance);
            waiter.turn = if shares_turn { turns.last } else { next };
            waiter.fairness_key = Some(priority.fairness_key.clone());
            self.write(key, &KeyTurns { waiters: turns.waiters + 1, last: waiter.turn });
        }
        Ok(self.add_waiter(&waiter))
    }

    pub(super) fn add_waiter(&mut self, waiter: &GateWaiter) -> QueuePosition {
        let position = waiter.position();
        match self
            .head
            .queues
            .binary_search_by_key(&position.priority, |queue| queue.front.priority)
        {
            Ok(at) => {
                let queue = &mut self.head.queues[at];
                (queue.waiters, queue.front) = (queue.waiters + 1, queue.front.min(position));
            }
            Err(at) => {
                self.head.queues.insert(at, WaiterQueue { waiters: 1, front: position, turn: 0 })
            }
        }
        self.write(self.keys.waiter(&position), waiter);
        self.write(self.keys.of_permit(GateRow::Position, position.permit), &position);
        position
    }

    /// Moves a waiter within the limit's queue, to the position given by `turn` (its virtual time in fair queuing) and
    /// `time`.
    pub(super) fn move_waiter(
        &mut self,
        from: QueuePosition,
        turn: u64,
        time: Time,
    ) -> Result<QueuePosition> {
        let mut waiter = self.waiter_at(&from)?;
        (waiter.turn, waiter.member.since) = (turn, time);
        self.erase(self.keys.waiter(&from));
        let position = self.add_waiter(&waiter);
        self.shorten_queue(from.priority)?;
        Ok(position)
    }

    fn claim(&mut self, owner: &PermitOwner, replaces: Option<PermitId>) -> Result<()> {
        if let Some(replaced) = replaces
            && !self.hand_over(replaced, owner)?
        {
            self.release(replaced)?;
        }
        if !self.holds(owner.permit)? {
            self.release(owner.permit)?;
            self.write_holder(owner.clone(), 0);
            self.take_permit()?;
        }
        Ok(())
    }

    pub(super) fn release(&mut self, permit: PermitId) -> Result<()> {
        self.end_reservation(permit)?;
        if self.holds(permit)? {
            self.erase_holder(permit)?;
            if !self.leave_loans(permit)? {
                count_down(&mut self.head.holders)?;
            }
        } else if let Some(position) = self.position(permit)? {
            self.remove_waiter(&self.waiter_at(&position)?)?;
        }
        self.set_entry(permit, None)
    }

    fn release_part(&mut self, PermitPart { permit, size }: PermitPart) -> Result<()> {
        if !self.holds(permit)? {
            return Ok(());
        }
        let key = self.keys.of_permit(GateRow::Released, permit);
        match self.read::<u64>(&key)?.unwrap_or(0).saturating_add(size) {
            PermitPart::WHOLE => self.release(permit)?,
            sum => self.write(key, &sum),
        }
        Ok(())
    }

    fn take_relay(&mut self, mut relay: Box<ReleaseRelay>) -> Result<()> {
        let Some(&(_, number)) = relay.stops.first() else { return Ok(()) };
        let permit = number.map(|number| PermitId { run_id: relay.run_id, number });
        let may_be_early = match permit.filter(|_| !relay.is_from_owner) {
            Some(permit) => self.get(&self.keys.of_permit(GateRow::Released, permit))?.is_none(),
            None => false,
        };
        if !may_be_early {
            relay.stops.remove(0);
            permit.map_or(Ok(()), |permit| self.release(permit))?;
        }
        relay.is_from_owner = may_be_early;
        self.relay = Some(relay);
        Ok(())
    }

    /// Grants at most `most` permits to waiters. Returns true if more could be granted.
    pub(super) fn grant_free_permits(&mut self, most: usize) -> Result<bool> {
        if self.unblock_cohorts(super::GRANTS_MAX)? {
            return Ok(true);
        }
        while self.permits.admits(0) && self.rate_admits()? {
            let Some((position, lender)) = self.next_grant()? else { break };
            if self.granted.len() >= most {
                self.has_more_grants = true;
                return Ok(true);
            }
            let queue =
                self.head.queues.iter_mut().find(|queue| queue.front.priority == position.priority);
            if let Some(queue) = queue.filter(|_| lender.is_none()) {
                queue.turn = queue.turn.max(position.turn);
            }
            let earliest = self.pass_turn_to_earliest(position)?;
            let waiter = self.waiter_at(&earliest)?;
            self.remove_waiter(&waiter)?;
            self.grant(waiter.member, lender)?;
            if self.has_rate()
                && lender.is_none()
                && let Some(entry) = self.entry(earliest.permit)?
            {
                self.join_relatives(earliest.permit, &entry)?;
            }
        }
        Ok(false)
    }

    /// The queue position of the next waiter to get a permit, and the holder that lends it one, if any. Waiters that
    /// can borrow from an ancestor workflow come first, unless the limit has a start rate: then they keep their queue
    /// position.
    fn next_grant(&mut self) -> Result<Option<(QueuePosition, Option<PermitId>)>> {
        let loan = self.next_loan()?.map(|(position, lender)| (position, Some(lender)));
        if loan.is_some() && !self.has_rate() {
            return Ok(loan);
        }
        Ok(self.next_waiter()?.map(|position| (position, None)).or(loan))
    }

    /// The queue position of the next waiter to get a permit. None if no permit is free, or nobody can take one.
    fn next_waiter(&mut self) -> Result<Option<QueuePosition>> {
        let queue = self.head.queues.first().filter(|_| self.head.has_room(self.permits));
        let Some(front) = queue.map(|queue| queue.front) else { return Ok(None) };
        // Waiters of the previous protocol have no cohort. Nobody is passed over until they are served.
        if self.head.permit_index.blocked_cohorts > 0
            && self.head.permit_index.waiters == self.head.waiters()
        {
            return self.first_unblocked();
        }
        let end = keys::past(&self.keys.queue(front.priority));
        let (_, raw) = self.first(self.keys.waiter(&front), &end)?.ok_or_else(lost_waiter)?;
        self.head.queues[0].front = gate::decode::<GateWaiter>(&raw)?.position();
        Ok(Some(self.head.queues[0].front))
    }

    /// Releases at most `most` of this key's permits, after the limit was removed and has no waiters. Returns true if
    /// more are left.
    pub(super) fn forget_holders(&mut self, most: usize) -> Result<bool> {
        self.forget_candidates()?;
        let mut start = self.keys.prefix(GateRow::Holder);
        let end = keys::past(&start);
        for _ in 0..most {
            let permit = match self.first(start.clone(), &end)? {
                Some((key, raw)) => {
                    start = key;
                    Some(gate::decode::<GateMember>(&raw)?.owner.permit)
                }
                None => self.first_away()?,
            };
            let Some(permit) = permit else { return Ok(false) };
            self.release(permit)?;
        }
        Ok(!self.head.is_empty())
    }

    pub(super) fn finish(mut self) -> Result<GateResult> {
        self.set_timer()?;
        check_head(&self.head)?;
        let has_rate = self.has_rate();
        let hurried = self.holders_to_hurry()?;
        if self.head != self.old {
            let head = (!self.head.is_empty()).then(|| self.head.to_bytes().into());
            self.written.insert(self.keys.prefix(GateRow::Head), head);
        }
        let ops = self.written.into_iter().map(|(key, value)| (key.into(), value)).collect();
        let Self { keys, old, head, granted, mut relay, replacements, .. } = self;
        if let Some((relay, first)) = relay.as_mut().zip(granted.first()) {
            relay.recipient = Some(first.owner.workflow_id.clone());
        }
        Ok(GateResult {
            keys,
            old,
            new: head,
            has_rate,
            batch: Batch { ops },
            hurried,
            relay,
            granted,
            replacements,
        })
    }

    /// Grants a waiter a free permit, or lends it the permit of `lender`.
    pub(super) fn grant(&mut self, waiter: GateMember, lender: Option<PermitId>) -> Result<()> {
        let permit = waiter.owner.permit;
        self.write_holder(waiter.owner.clone(), waiter.priority);
        self.reserve_start(permit);
        self.granted.push(waiter);
        self.set_state(permit, EntryState::Holding(LoanLinks::default()))?;
        match lender {
            Some(_) => self.link(lender, Some(permit)),
            None => self.take_permit(),
        }
    }

    /// Counts one more permit as in use. If none is free, takes one from an idle holder (one that has yielded its
    /// permit to other work).
    pub(super) fn take_permit(&mut self) -> Result<()> {
        if !self.permits.admits(self.head.holders) && self.head.permit_index.idle > 0 {
            return self.evict_idle_holder();
        }
        self.head.holders += 1;
        Ok(())
    }

    pub(super) fn write_holder(&mut self, owner: PermitOwner, priority: u8) {
        let key = self.keys.of_permit(GateRow::Holder, owner.permit);
        self.write(key, &GateMember { owner, since: self.now, priority });
    }

    pub(super) fn erase_holder(&mut self, permit: PermitId) -> Result<()> {
        let released = self.keys.of_permit(GateRow::Released, permit);
        if self.get(&released)?.is_some() {
            self.erase(released);
        }
        self.erase(self.keys.of_permit(GateRow::Holder, permit));
        Ok(())
    }

    fn remove_waiter(&mut self, waiter: &GateWaiter) -> Result<()> {
        let position = waiter.position();
        if let Some(fairness_key) = &waiter.fairness_key {
            let key = self.keys.turns(position.priority, fairness_key);
            match self.read::<KeyTurns>(&key)?.filter(|turns| turns.waiters > 1) {
                Some(turns) => self.write(key, &KeyTurns { waiters: turns.waiters - 1, ..turns }),
                None => drop(self.written.insert(key, None)),
            }
        }
        self.written.insert(self.keys.waiter(&position), None);
        self.written.insert(self.keys.of_permit(GateRow::Position, position.permit), None);
        self.shorten_queue(position.priority)
    }

    fn shorten_queue(&mut self, priority: u8) -> Result<()> {
        let queue = self.head.queues.iter_mut().find(|queue| queue.front.priority == priority);
        count_down(&mut queue.ok_or_else(lost_waiter)?.waiters)?;
        self.head.queues.retain(|queue| queue.waiters > 0);
        Ok(())
    }

    pub(super) fn waiter_at(&self, position: &QueuePosition) -> Result<GateWaiter> {
        self.read(&self.keys.waiter(position))?.ok_or_else(lost_waiter)
    }

    pub(super) fn erase(&mut self, key: Vec<u8>) {
        self.written.insert(key, None);
    }

    pub(super) fn holds(&self, permit: PermitId) -> Result<bool> {
        let key = self.keys.of_permit(GateRow::Holder, permit);
        Ok(self.head.holders > 0 && self.get(&key)?.is_some())
    }

    /// The queue position of a permit request. None if it is not waiting.
    pub(super) fn position(&self, permit: PermitId) -> Result<Option<QueuePosition>> {
        if self.head.queues.is_empty() {
            return Ok(None);
        }
        self.read(&self.keys.of_permit(GateRow::Position, permit))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.written.get(key).map_or_else(|| self.table.row(key), |value| Ok(value.clone()))
    }

    pub(super) fn read<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>> {
        self.get(key)?.map(|raw| gate::decode(&raw)).transpose()
    }

    pub(super) fn write(&mut self, key: Vec<u8>, record: &impl Serialize) {
        self.written.insert(key, Some(gate::encode(record).into()));
    }

    /// The first row with a key in `start..end`, taking this change's own writes and deletions into account.
    pub(super) fn first(&self, mut start: Vec<u8>, end: &[u8]) -> Result<Option<(Vec<u8>, Bytes)>> {
        let mut own = self.written.range(start.clone()..end.to_vec());
        let own = own.find_map(|(key, value)| Some((key.clone(), value.clone()?)));
        let end = own.as_ref().map_or(end, |(key, _)| key);
        while let Some((key, value)) = self.table.rows(&start, end, 1)?.pop() {
            if !self.written.contains_key(key.as_ref()) {
                return Ok(Some((key.to_vec(), value)));
            }
            start = [&key[..], &[0]].concat();
        }
        Ok(own)
    }
}

pub(super) fn member_of(request: &PermitRequest) -> GateMember {
    GateMember { owner: request.owner.clone(), since: request.time, priority: request.priority.key }
}

/// Reads the main row, with the counts, of a gate (one key of a concurrency limit). A gate without rows has an empty
/// one.
pub(super) fn gate_head(table: &Table, keys: &GateKeys) -> Result<GateHead> {
    let raw = table.row(&keys.prefix(GateRow::Head))?;
    Ok(raw.map(|raw| GateHead::from_bytes(&raw)).transpose()?.unwrap_or_default())
}
