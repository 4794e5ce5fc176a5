//! One change of one gate: who holds, who waits, and who is next.
//!
//! Where fairness keys take turns, each waiter gets a turn: that of its key's previous waiter or of the last grant,
//! whichever is later, plus the inverse of its weight (self-clocked fair queuing). So a key earns nothing while it
//! has no waiters, and keys with one waiter at a time cannot starve the others.
//!
//! A new limit and a restore send their requests in any order, while the gate has no places. Waiters without a fairness
//! key then share one turn as long as no other key waits, so that their times decide.

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_execution::gate::{GateCall, PermitId, PermitOwner, PlacePart, PlaceRequest};
use everspan_storage::{Batch, Table};
use everspan_types::{Error, Result, Time, concurrency::Places};
use serde::{Serialize, de::DeserializeOwned};

use crate::rows::{
    ReadRows,
    gate::{
        self, GateHead, GateKeys, GateMember, GateRow, GateWaiter, KeyTurns, LinePosition,
        WaiterLine,
    },
    keys,
};

/// The distance between two turns of a key with the lowest weight.
const TURN_MAX: u64 = 1 << 32;

/// A change in progress. It reads the shard's rows through its own writes, and changes nothing in the shard.
pub(super) struct GateChange<'a> {
    table: &'a Table,
    keys: GateKeys,
    places: Places,
    now: Time,
    old: GateHead,
    head: GateHead,
    written: BTreeMap<Vec<u8>, Option<Bytes>>,
    granted: Vec<GateMember>,
}

/// A finished change.
pub(super) struct GateResult {
    pub(super) keys: GateKeys,
    pub(super) old: GateHead,
    pub(super) new: GateHead,
    pub(super) batch: Batch,
    /// The new holders, as they waited.
    pub(super) granted: Vec<GateMember>,
}

fn lost_waiter() -> Error {
    Error::internal("a gate counts a waiter that has no row")
}

impl<'a> GateChange<'a> {
    pub(super) fn open(
        table: &'a Table,
        keys: GateKeys,
        places: Places,
        now: Time,
    ) -> Result<Self> {
        let head = gate_head(table, &keys)?;
        let (written, granted) = (BTreeMap::new(), Vec::new());
        Ok(Self { table, keys, places, now, old: head.clone(), head, written, granted })
    }

    pub(super) fn apply(&mut self, call: &GateCall) -> Result<()> {
        match call {
            GateCall::Request(request) => self.request(request),
            GateCall::Claim { owner, replaces } => self.claim(owner, *replaces),
            GateCall::Release(permit) => self.release(*permit),
            GateCall::ReleasePart(part) => self.release_part(*part),
        }
    }

    fn request(&mut self, request: &PlaceRequest) -> Result<()> {
        let PlaceRequest { owner, priority, time, takes_turns } = request;
        if self.holds(owner.permit)? || self.position(owner.permit)?.is_some() {
            return Ok(());
        }
        let member = GateMember { owner: owner.clone(), since: *time, priority: priority.key };
        if self.head.lines.is_empty() && self.places.admits(self.head.holders) {
            self.grant(member);
            return Ok(());
        }
        let at = self.head.lines.binary_search_by_key(&priority.key, |line| line.front.priority);
        let mut waiter = GateWaiter { member, turn: 0, fairness_key: None };
        if *takes_turns {
            let key = self.keys.turns(priority.key, &priority.fairness_key);
            let turns: KeyTurns = self.read(&key)?.unwrap_or_default();
            let served = at.map_or(0, |at| self.head.lines[at].turn);
            let distance = TURN_MAX / u64::from(priority.fairness_weight.max(1));
            let shares_turn = !self.places.admits(0)
                && priority.fairness_key.is_empty()
                && at.is_ok_and(|at| self.head.lines[at].waiters == turns.waiters);
            let next = turns.last.max(served).saturating_add(distance);
            waiter.turn = if shares_turn { turns.last } else { next };
            waiter.fairness_key = Some(priority.fairness_key.clone());
            self.write(key, &KeyTurns { waiters: turns.waiters + 1, last: waiter.turn });
        }
        let position = waiter.position();
        match at {
            Ok(at) => {
                let line = &mut self.head.lines[at];
                (line.waiters, line.front) = (line.waiters + 1, line.front.min(position));
            }
            Err(at) => {
                self.head.lines.insert(at, WaiterLine { waiters: 1, front: position, turn: 0 })
            }
        }
        self.write(self.keys.waiter(&position), &waiter);
        self.write(self.keys.of_permit(GateRow::Position, owner.permit), &position);
        Ok(())
    }

    fn claim(&mut self, owner: &PermitOwner, replaces: Option<PermitId>) -> Result<()> {
        if let Some(replaced) = replaces {
            self.release(replaced)?;
        }
        if !self.holds(owner.permit)? {
            self.release(owner.permit)?;
            self.add_holder(owner.clone(), 0);
        }
        Ok(())
    }

    fn release(&mut self, permit: PermitId) -> Result<()> {
        if self.holds(permit)? {
            self.remove_holder(self.keys.of_permit(GateRow::Holder, permit))?;
        } else if let Some(position) = self.position(permit)? {
            let waiter = self.read(&self.keys.waiter(&position))?.ok_or_else(lost_waiter)?;
            self.remove_waiter(&waiter)?;
        }
        Ok(())
    }

    fn release_part(&mut self, PlacePart { permit, size }: PlacePart) -> Result<()> {
        if !self.holds(permit)? {
            return Ok(());
        }
        let key = self.keys.of_permit(GateRow::Released, permit);
        match self.read::<u64>(&key)?.unwrap_or(0).saturating_add(size) {
            PlacePart::WHOLE => self.release(permit)?,
            sum => self.write(key, &sum),
        }
        Ok(())
    }

    /// Grants at most `most` places. Returns true if more are free and wanted.
    pub(super) fn grant_free_places(&mut self, most: usize) -> Result<bool> {
        while let Some(line) = self.head.lines.first()
            && self.places.admits(self.head.holders)
        {
            if self.granted.len() >= most {
                return Ok(true);
            }
            let end = keys::past(&self.keys.line(line.front.priority));
            let (_, raw) =
                self.first(self.keys.waiter(&line.front), &end)?.ok_or_else(lost_waiter)?;
            let waiter: GateWaiter = gate::decode(&raw)?;
            let line = &mut self.head.lines[0];
            (line.front, line.turn) = (waiter.position(), waiter.turn);
            self.remove_waiter(&waiter)?;
            self.grant(waiter.member);
        }
        Ok(false)
    }

    /// Removes at most `most` holders of a limit that is gone. Returns true if more are left.
    pub(super) fn forget_holders(&mut self, most: usize) -> Result<bool> {
        let mut start = self.keys.prefix(GateRow::Holder);
        let end = keys::past(&start);
        for _ in 0..most {
            let Some((key, _)) = self.first(start, &end)? else { return Ok(false) };
            start = [&key[..], &[0]].concat();
            self.remove_holder(key)?;
        }
        Ok(self.head.holders > 0)
    }

    pub(super) fn finish(mut self) -> GateResult {
        if self.head != self.old {
            let head = (!self.head.is_empty()).then(|| gate::encode(&self.head).into());
            self.written.insert(self.keys.prefix(GateRow::Head), head);
        }
        let ops = self.written.into_iter().map(|(key, value)| (key.into(), value)).collect();
        let Self { keys, old, head, granted, .. } = self;
        GateResult { keys, old, new: head, batch: Batch { ops }, granted }
    }

    fn grant(&mut self, waiter: GateMember) {
        self.add_holder(waiter.owner.clone(), waiter.priority);
        self.granted.push(waiter);
    }

    fn add_holder(&mut self, owner: PermitOwner, priority: u8) {
        let key = self.keys.of_permit(GateRow::Holder, owner.permit);
        self.write(key, &GateMember { owner, since: self.now, priority });
        self.head.holders += 1;
    }

    fn remove_holder(&mut self, key: Vec<u8>) -> Result<()> {
        let released = gate::released_key(&key);
        if self.get(&released)?.is_some() {
            self.written.insert(released, None);
        }
        self.written.insert(key, None);
        self.head.holders = self.head.holders.saturating_sub(1);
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
        self.head.lines.retain_mut(|line| {
            line.waiters -= u64::from(line.front.priority == position.priority);
            line.waiters > 0
        });
        Ok(())
    }

    fn holds(&self, permit: PermitId) -> Result<bool> {
        let key = self.keys.of_permit(GateRow::Holder, permit);
        Ok(self.head.holders > 0 && self.get(&key)?.is_some())
    }

    /// The position of a permit that waits.
    fn position(&self, permit: PermitId) -> Result<Option<LinePosition>> {
        if self.head.lines.is_empty() {
            return Ok(None);
        }
        self.read(&self.keys.of_permit(GateRow::Position, permit))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.written.get(key).map_or_else(|| self.table.row(key), |value| Ok(value.clone()))
    }

    fn read<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>> {
        self.get(key)?.map(|raw| gate::decode(&raw)).transpose()
    }

    fn write(&mut self, key: Vec<u8>, record: &impl Serialize) {
        self.written.insert(key, Some(gate::encode(record).into()));
    }

    /// The first row in `start..end`.
    fn first(&self, mut start: Vec<u8>, end: &[u8]) -> Result<Option<(Vec<u8>, Bytes)>> {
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

/// The head of a gate. A gate without rows has an empty one.
pub(super) fn gate_head(table: &Table, keys: &GateKeys) -> Result<GateHead> {
    let raw = table.row(&keys.prefix(GateRow::Head))?;
    Ok(raw.map(|raw| gate::decode(&raw)).transpose()?.unwrap_or_default())
}
