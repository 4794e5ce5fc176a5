//! The rows of gates. A gate is the state of one concurrency limit for one key. Their keys begin with `g` and one of
//! these kinds:
//!
//! | kind | rest of the key | value |
//! |---|---|---|
//! | 0 | namespace, limit | [`LimitTotals`] of the shard's gates |
//! | 1 | gate | [`GateHead`] |
//! | 2 | gate, permit | a holder: [`GateMember`] |
//! | 3 | gate, [`QueuePosition`] | [`GateWaiter`], in the order of service |
//! | 4 | gate, permit | the waiter's [`QueuePosition`] |
//! | 5 | gate, priority, fairness key | [`KeyTurns`], while the key has waiters |
//! | 6 | gate, permit | the sum of the released parts of a holder's permit |
//! | 7 | gate, and see [`super::permit_index`] | cohorts and loans |
//! | 8 | slot of the run, run, scheduled event | [`everspan_execution::OrphanedAttempt`] |
//! | 9 | gate, 0, permit | the time at which a holder reserved a start |
//! | 9 | gate, 1, sequence | the time of a recent start |
//! | 10 | namespace, limit, time, the gate's key | a timer: the gate's key. It does not move with its slot. |
//!
//! A gate is its namespace, limit, slot, and its key after the key's length. So a limit's rows of one kind are a
//! range, and so are those of some slots within it. A gate without holders, waiters and recent starts has no rows.

use everspan_execution::gate::{GateId, PermitId, PermitOwner};
use everspan_types::{
    EnvelopeError, Error, NamespaceId, Result, RunId, Time, concurrency::PermitCount, slot,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

const VERSION: u8 = 1;
/// Format version of a [`GateHead`] row that also stores [`PermitIndexCounts`].
const HEAD_WITH_PERMIT_INDEX: u8 = 2;
/// Format version of a [`GateHead`] row that also stores a [`RateWindow`].
const HEAD_WITH_RATE: u8 = 3;

/// First byte of the keys of the rows that store the state of concurrency limits.
const GATES: u8 = b'g';
/// Key prefix of the rows with each concurrency limit's [`LimitTotals`].
pub(crate) const TOTALS: &[u8] = &[GATES, 0];
/// Key prefix of the attempts of deleted runs that still hold concurrency permits.
pub(crate) const ORPHANS: &[u8] = &[GATES, 8];
/// Key prefix of the [`LimitMarks`] rows, which record how far each namespace's concurrency limits are applied.
pub(crate) const MARKS: &[u8] = b"G";
/// Length of the start of a key that holds the row kind, the namespace and the limit number.
const LIMIT_END: usize = 26;

/// A concurrency limit's namespace and number.
pub(crate) type LimitId = (NamespaceId, u64);

/// The kinds of rows that store a gate (the state of one concurrency limit for one key).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GateRow {
    Head = 1,
    Holder = 2,
    Waiter = 3,
    Position = 4,
    Turns = 5,
    Released = 6,
    PermitIndex = 7,
    Rate = 9,
    Timer = 10,
}

impl GateRow {
    /// Key prefix of all rows of this kind.
    pub(crate) fn all(self) -> Vec<u8> {
        vec![GATES, self as u8]
    }

    /// Key prefix of a concurrency limit's rows of this kind.
    pub(crate) fn of_limit(self, limit: LimitId) -> Vec<u8> {
        limit_key(self as u8, limit)
    }

    /// The first possible key of a concurrency limit's rows of this kind in a hash slot.
    pub(crate) fn of_slot(self, limit: LimitId, slot: u16) -> Vec<u8> {
        [&self.of_limit(limit)[..], &slot.to_be_bytes()].concat()
    }
}

fn limit_key(kind: u8, (namespace, limit): LimitId) -> Vec<u8> {
    [&[GATES, kind][..], namespace.0.as_bytes(), &limit.to_be_bytes()].concat()
}

pub(crate) fn totals_key(limit: LimitId) -> Vec<u8> {
    limit_key(0, limit)
}

/// The first possible key of a rate limit's timers that fire at time `at`.
pub(crate) fn timers_from(limit: LimitId, at: Time) -> Vec<u8> {
    [&GateRow::Timer.of_limit(limit)[..], &at.as_nanos().to_be_bytes()].concat()
}

/// Parses the firing time from the key of a rate limit's timer.
pub(crate) fn parse_timer(key: &[u8]) -> Result<Time> {
    let nanos = key.get(LIMIT_END..).and_then(|rest| rest.first_chunk()).ok_or_else(damaged_key)?;
    Ok(Time::from_nanos(u64::from_be_bytes(*nanos)))
}

pub(crate) fn marks_key(namespace: NamespaceId) -> Vec<u8> {
    [MARKS, namespace.0.as_bytes()].concat()
}

pub(crate) fn orphans_of(slot: u16) -> Vec<u8> {
    [ORPHANS, &slot.to_be_bytes()].concat()
}

pub(crate) fn orphan_key(slot: u16, run: RunId, scheduled_event_id: i64) -> Vec<u8> {
    [&orphans_of(slot)[..], run.0.as_bytes(), &scheduled_event_id.to_be_bytes()].concat()
}

/// True if the key is of a row that stores the state or the totals of a concurrency limit.
pub(crate) fn is_of_gate(key: &[u8]) -> bool {
    key.first() == Some(&GATES)
}

pub(crate) fn is_head(key: &[u8]) -> bool {
    key.starts_with(&[GATES, GateRow::Head as u8])
}

fn damaged_key() -> Error {
    Error::internal("the key of a concurrency limit's record is damaged")
}

/// Parses the namespace and the limit number from the key of any row of a concurrency limit.
pub(crate) fn parse_limit(key: &[u8]) -> Result<LimitId> {
    let parse = || {
        let namespace = NamespaceId(Uuid::from_slice(key.get(2..18)?).ok()?);
        Some((namespace, u64::from_be_bytes(key.get(18..LIMIT_END)?.try_into().ok()?)))
    };
    parse().ok_or_else(damaged_key)
}

/// Builds the database keys of one gate (the state of one concurrency limit for one key).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GateKeys {
    pub(crate) namespace: NamespaceId,
    pub(crate) gate: GateId,
    pub(crate) slot: u16,
}

impl GateKeys {
    pub(crate) fn new(namespace: NamespaceId, gate: GateId) -> Self {
        Self { namespace, slot: slot(namespace, &gate.address()), gate }
    }

    /// Parses the concurrency limit and its key from the database key of a [`GateHead`] row.
    pub(crate) fn of_head(key: &[u8]) -> Result<Self> {
        let (namespace, limit) = parse_limit(key)?;
        let name = key.get(LIMIT_END + 6..).and_then(|name| std::str::from_utf8(name).ok());
        Ok(Self::new(namespace, GateId { limit, key: name.ok_or_else(damaged_key)?.to_owned() }))
    }

    /// Parses the concurrency limit and its key from the database key of any of their gate's rows.
    pub(crate) fn of_row(key: &[u8]) -> Result<Self> {
        let length =
            key.get(LIMIT_END + 2..).and_then(|rest| rest.first_chunk()).ok_or_else(damaged_key)?;
        Self::of_head(
            key.get(..LIMIT_END + 6 + u32::from_be_bytes(*length) as usize)
                .ok_or_else(damaged_key)?,
        )
    }

    pub(crate) fn limit(&self) -> LimitId {
        (self.namespace, self.gate.limit)
    }

    /// Key prefix of this concurrency-limit key's rows of one kind. For `GateRow::Head`, it is the whole key.
    pub(crate) fn prefix(&self, kind: GateRow) -> Vec<u8> {
        let name = self.gate.key.as_bytes();
        let length = u32::try_from(name.len()).unwrap_or(u32::MAX).to_be_bytes();
        [&kind.of_slot(self.limit(), self.slot)[..], &length, name].concat()
    }

    /// The key of a row that is stored per permit: that of a holder, or of a waiter's queue position.
    pub(crate) fn of_permit(&self, kind: GateRow, permit: PermitId) -> Vec<u8> {
        let mut key = self.prefix(kind);
        add_permit(&mut key, permit);
        key
    }

    /// Key prefix of the work that is queued for this concurrency-limit key with one priority.
    pub(crate) fn queue(&self, priority: u8) -> Vec<u8> {
        let mut key = self.prefix(GateRow::Waiter);
        key.push(priority);
        key
    }

    pub(crate) fn waiter(&self, position: &QueuePosition) -> Vec<u8> {
        let mut key = self.prefix(GateRow::Waiter);
        add_position(&mut key, position);
        key
    }

    pub(crate) fn reservation(&self, permit: PermitId) -> Vec<u8> {
        let mut key = self.prefix(GateRow::Rate);
        key.push(0);
        add_permit(&mut key, permit);
        key
    }

    pub(crate) fn start(&self, sequence: u64) -> Vec<u8> {
        [&self.prefix(GateRow::Rate)[..], &[1], &sequence.to_be_bytes()].concat()
    }

    pub(crate) fn timer(&self, at: Time) -> Vec<u8> {
        [&timers_from(self.limit(), at)[..], self.gate.key.as_bytes()].concat()
    }

    pub(crate) fn turns(&self, priority: u8, fairness_key: &str) -> Vec<u8> {
        [&self.prefix(GateRow::Turns)[..], &[priority], fairness_key.as_bytes()].concat()
    }
}

pub(super) fn add_position(key: &mut Vec<u8>, position: &QueuePosition) {
    key.push(position.priority);
    key.extend(position.turn.to_be_bytes());
    key.extend(position.time.as_nanos().to_be_bytes());
    add_permit(key, position.permit);
}

pub(super) fn add_permit(key: &mut Vec<u8>, permit: PermitId) {
    key.extend(permit.run_id.0.as_bytes());
    key.extend(permit.number.to_be_bytes());
}

/// How far a shard has applied the concurrency limits of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LimitMarks {
    /// The newest revision of the limits that a leader has seen. A leader whose node has an older one treats the limits
    /// as unknown.
    pub(crate) revision: u64,
    /// The highest number of a concurrency limit against which all of the shard's existing runs are counted.
    pub(crate) counted: u64,
}

/// One concurrency limit's totals on one shard: the numbers of its active keys (`gates`), and of their permit holders
/// and waiters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LimitTotals {
    pub(crate) gates: u64,
    pub(crate) holders: u64,
    pub(crate) waiters: u64,
    /// The revision of the concurrency limit that has been applied to all of its keys on this shard, if any.
    pub(crate) swept: Option<u64>,
}

/// The main row of a gate (the state of one concurrency limit for one key), with its counts of permit holders and
/// waiters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GateHead {
    /// The number of permits in use. A permit that a workflow has lent to a descendant counts once.
    pub(crate) holders: u64,
    /// One queue for each priority that has waiting work, in the order of service.
    pub(crate) queues: Vec<WaiterQueue>,
    #[serde(skip)]
    pub(crate) permit_index: PermitIndexCounts,
    #[serde(skip)]
    pub(crate) window: RateWindow,
}

/// The recent and the reserved starts that count against the rate limit of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RateWindow {
    /// The number of granted permits whose start has not been reported yet.
    pub(crate) reserved: u64,
    /// The sequence number of the oldest stored start that counts against the rate limit.
    pub(crate) first: u64,
    /// The number of stored recent starts that count against the rate limit.
    pub(crate) starts: u64,
    /// When the rate limit's timer for this key fires, if it is set.
    pub(crate) wake_at: Option<Time>,
}

/// The numbers of entries of each kind in the [permit index](super::permit_index) of one concurrency-limit key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PermitIndexCounts {
    /// The number of permits with an entry in the index, plus one if the key has runs that debounce may replace.
    pub(crate) entries: u64,
    pub(crate) waiters: u64,
    /// The number of permit holders that have yielded: other work may take their permits.
    pub(crate) idle: u64,
    pub(crate) blocked_cohorts: u64,
    pub(crate) due_loans: u64,
}

impl GateHead {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        if self.window != RateWindow::default() {
            return everspan_types::encode(HEAD_WITH_RATE, &(self, self.permit_index, self.window));
        }
        if self.permit_index == PermitIndexCounts::default() {
            return encode(self);
        }
        everspan_types::encode(HEAD_WITH_PERMIT_INDEX, &(self, self.permit_index))
    }

    pub(crate) fn from_bytes(raw: &[u8]) -> Result<Self> {
        if raw.first() == Some(&VERSION) {
            return decode(raw);
        }
        let damaged =
            |e: EnvelopeError| Error::internal(format!("a concurrency limit's header record: {e}"));
        if raw.first() == Some(&HEAD_WITH_RATE) {
            let (head, permit_index, window): (Self, _, _) =
                everspan_types::decode(HEAD_WITH_RATE, raw).map_err(damaged)?;
            return Ok(Self { permit_index, window, ..head });
        }
        let (head, permit_index): (Self, _) =
            everspan_types::decode(HEAD_WITH_PERMIT_INDEX, raw).map_err(damaged)?;
        Ok(Self { permit_index, ..head })
    }

    /// What this concurrency-limit key adds to the numbers of active keys, permit holders and waiters in
    /// [`LimitTotals`].
    pub(crate) fn counts(&self) -> [u64; 3] {
        [u64::from(!self.is_empty()), self.holders, self.waiters()]
    }

    /// True if a concurrency permit is free, or can be taken from a holder that has yielded it.
    pub(crate) fn has_room(&self, permits: PermitCount) -> bool {
        permits
            .count()
            .is_none_or(|permits| self.holders < u64::from(permits) + self.permit_index.idle)
    }

    pub(crate) fn waiters(&self) -> u64 {
        self.queues.iter().map(|queue| queue.waiters).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.holders == 0
            && self.queues.is_empty()
            && self.permit_index.entries == 0
            && self.window.starts == 0
    }
}

/// The work of one priority that waits for a permit of one concurrency-limit key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WaiterQueue {
    pub(crate) waiters: u64,
    /// No queued work is before this position. A search of the queue starts here, to skip deleted rows that are still
    /// in memory.
    pub(crate) front: QueuePosition,
    /// The turn (virtual time in fair queuing) of the work that was last granted a permit.
    pub(crate) turn: u64,
}

/// The position of waiting work in the queue of a concurrency-limit key. Permits are granted in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct QueuePosition {
    pub(crate) priority: u8,
    /// The work's turn (its virtual time in fair queuing); 0 if the concurrency limit does not rotate among fairness
    /// keys.
    pub(crate) turn: u64,
    pub(crate) time: Time,
    pub(crate) permit: PermitId,
}

/// Work that holds a permit of a concurrency limit, or waits for one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateMember {
    pub owner: PermitOwner,
    /// When a holder got its permit, or a waiter requested one.
    pub since: Time,
    /// The priority, from 1 (first) to 5 (last). 0 for a holder that claimed its permit without waiting.
    pub priority: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GateWaiter {
    pub(crate) member: GateMember,
    pub(crate) turn: u64,
    /// The fairness key, if the concurrency limit rotates among fairness keys.
    pub(crate) fairness_key: Option<String>,
}

impl GateWaiter {
    pub(crate) fn position(&self) -> QueuePosition {
        let GateMember { owner, since, priority } = &self.member;
        QueuePosition { priority: *priority, turn: self.turn, time: *since, permit: owner.permit }
    }
}

/// The fair-queuing state of one fairness key within one priority of a concurrency limit's queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyTurns {
    pub(crate) waiters: u64,
    /// The turn (virtual time in fair queuing) of the work that was last queued with this fairness key.
    pub(crate) last: u64,
}

/// Encodes a stored record of a concurrency limit, with its format version.
pub(crate) fn encode(record: &impl Serialize) -> Vec<u8> {
    everspan_types::encode(VERSION, record)
}

/// Decodes a stored record of a concurrency limit.
pub(crate) fn decode<T: DeserializeOwned>(raw: &[u8]) -> Result<T> {
    everspan_types::decode(VERSION, raw)
        .map_err(|e| Error::internal(format!("a concurrency limit's record: {e}")))
}
