//! The permit index of a gate: the declared state of each permit, the cohorts, and the indexes that follow from both. A
//! permit of protocol 13 has no entry until its run declares it.

use everspan_execution::gate::PermitId;
use everspan_types::Time;
use serde::{Deserialize, Serialize};

use super::gate::{GateKeys, GateRow, QueuePosition, add_permit, add_position};

/// A kind of row in a gate's permit index. Its key has a group number, which is 0 unless the variant names one. The
/// value of an index row is a permit ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PermitIndexRow {
    /// [`PermitEntry`], by permit.
    Entry = 0,
    /// [`Cohort`]. The group is its ID.
    Cohort = 1,
    /// The waiters of a cohort, by position.
    ByTurn = 2,
    /// The waiters of a cohort, by time of request.
    ByTime = 3,
    /// The waiters that may be served, by position: those that resume, and the first of each cohort that is not
    /// blocked.
    Eligible = 4,
    /// The waiters that may be served, grouped by each of their ancestors.
    Borrower = 5,
    /// The holders that have not lent their permit, grouped by their workflow chain.
    Lender = 6,
    /// The holders that have not borrowed their permit, grouped by each of their ancestors.
    Heir = 7,
    /// A workflow chain that has both a lender and a waiting borrower. The chain is the group and the value.
    DueLoan = 8,
    /// The first waiters of blocked cohorts. The group is [`Cohort::admitted`].
    Blocked = 9,
    Idle = 10,
    Away = 11,
    /// The permits of a cohort that have yielded for lack of a worker. Their entries do not show that.
    Standby = 12,
    /// The holders that have borrowed their permit and have several ancestors, grouped by each ancestor.
    Debtor = 13,
    /// The list of [`everspan_execution::gate::DebounceCandidate`], since protocol 15. Its key has no group.
    Candidates = 20,
}

impl PermitIndexRow {
    pub(crate) fn prefix(self, keys: &GateKeys) -> Vec<u8> {
        let mut key = keys.prefix(GateRow::PermitIndex);
        key.push(self as u8);
        key
    }

    pub(crate) fn group(self, keys: &GateKeys, group: u64) -> Vec<u8> {
        let mut key = self.prefix(keys);
        key.extend(group.to_be_bytes());
        key
    }

    pub(crate) fn at(self, group: u64, position: QueuePosition) -> PermitIndexKey {
        let turn = if self == Self::ByTime { 0 } else { position.turn };
        PermitIndexKey { kind: self, group, position: QueuePosition { turn, ..position } }
    }

    pub(crate) fn of(self, group: u64, permit: PermitId) -> PermitIndexKey {
        self.at(group, QueuePosition { priority: 0, turn: 0, time: Time::ZERO, permit })
    }
}

/// The key of an entry, or of a row of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PermitIndexKey {
    pub(crate) kind: PermitIndexRow,
    pub(crate) group: u64,
    pub(crate) position: QueuePosition,
}

impl PermitIndexKey {
    pub(crate) fn to_bytes(self, keys: &GateKeys) -> Vec<u8> {
        let mut key = self.kind.group(keys, self.group);
        match self.kind {
            PermitIndexRow::ByTurn
            | PermitIndexRow::ByTime
            | PermitIndexRow::Eligible
            | PermitIndexRow::Borrower => {
                add_position(&mut key, &self.position);
            }
            _ => add_permit(&mut key, self.position.permit),
        }
        key
    }
}

/// A declared permit. See [`everspan_execution::gate::Declaration`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PermitEntry {
    pub(crate) state: EntryState,
    /// The owner's workflow ID. No other row has it while the state is [`EntryState::Away`].
    pub(crate) workflow_id: String,
    pub(crate) cohort: u64,
    /// Identifies the owner's workflow chain. None for an activity.
    pub(crate) chain: Option<u64>,
    pub(crate) ancestors: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EntryState {
    Waiting(QueuePosition),
    Holding(LoanLinks),
    /// The owner has yielded, but counts as a holder until another request needs the permit.
    Idle,
    /// The owner has yielded, and the permit has gone to another request.
    Away,
    /// The owner is queued again after yielding. It is served even if its cohort is blocked.
    Resuming(QueuePosition),
}

/// A holder's lender and borrower, among the holders that share one permit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoanLinks {
    pub(crate) lender: Option<PermitId>,
    pub(crate) borrower: Option<PermitId>,
}

/// A group of permit requests that the same causes hold up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cohort {
    /// The number of requests that were granted a permit or claimed one.
    pub(crate) admitted: u64,
    /// The number of admitted requests that have yielded: they are idle or away.
    pub(crate) yielded: u64,
    /// The cohort's first waiter in [`PermitIndexRow::ByTurn`].
    pub(crate) first: Option<QueuePosition>,
    /// The cohort's first waiter in [`PermitIndexRow::ByTime`].
    pub(crate) earliest: Option<QueuePosition>,
    /// True if the gate skips the cohort's waiters.
    pub(crate) is_blocked: bool,
    pub(crate) ancestors: Vec<u64>,
}

impl EntryState {
    pub(crate) fn has_yielded(self) -> bool {
        matches!(self, Self::Idle | Self::Away)
    }

    pub(crate) fn is_queued(self) -> bool {
        matches!(self, Self::Waiting(_) | Self::Resuming(_))
    }
}

impl PermitEntry {
    pub(crate) fn index(&self, permit: PermitId) -> Vec<PermitIndexKey> {
        match self.state {
            EntryState::Waiting(position) => [PermitIndexRow::ByTurn, PermitIndexRow::ByTime]
                .map(|kind| kind.at(self.cohort, position))
                .into(),
            EntryState::Resuming(position) => eligible(position, &self.ancestors),
            EntryState::Holding(LoanLinks { lender, borrower }) => {
                let lends = self.chain.filter(|_| borrower.is_none());
                let inherits =
                    self.ancestors.iter().filter(|_| lender.is_none() || self.ancestors.len() > 1);
                let kind =
                    if lender.is_none() { PermitIndexRow::Heir } else { PermitIndexRow::Debtor };
                let heirs = inherits.map(|id| kind.of(*id, permit));
                heirs.chain(lends.map(|id| PermitIndexRow::Lender.of(id, permit))).collect()
            }
            EntryState::Idle => vec![PermitIndexRow::Idle.of(0, permit)],
            EntryState::Away => vec![PermitIndexRow::Away.of(0, permit)],
        }
    }
}

impl Cohort {
    pub(crate) fn index(&self) -> Vec<PermitIndexKey> {
        match self.first {
            None => Vec::new(),
            Some(first) if self.is_blocked => {
                vec![PermitIndexRow::Blocked.of(self.admitted, first.permit)]
            }
            Some(first) => eligible(first, &self.ancestors),
        }
    }
}

fn eligible(position: QueuePosition, ancestors: &[u64]) -> Vec<PermitIndexKey> {
    let borrowers = ancestors.iter().map(|id| PermitIndexRow::Borrower.at(*id, position));
    borrowers.chain([PermitIndexRow::Eligible.at(0, position)]).collect()
}
