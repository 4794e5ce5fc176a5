//! The permit index of a gate: what its permits have declared, their cohorts, and the indexes that follow from both. A
//! permit of protocol 13 has no entry until its run declares it.

use everspan_execution::gate::PermitId;
use everspan_types::Time;
use serde::{Deserialize, Serialize};

use super::gate::{GateKeys, GateRow, QueuePosition, add_permit, add_position};

/// A kind of row. Its key has a group, which is 0 unless named here. The value of an index is a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PermitIndexRow {
    /// [`PermitEntry`], by permit.
    Entry = 0,
    /// [`Cohort`]. The group is its ID.
    Cohort = 1,
    /// The waiters of a cohort, by position.
    ByTurn = 2,
    /// The same, by time.
    ByTime = 3,
    /// The waiters that may be served, by position: those that resume, and the first of each cohort that is not
    /// blocked.
    Eligible = 4,
    /// The same, for each ancestor.
    Borrower = 5,
    /// The holders of a chain that have not lent their permit.
    Lender = 6,
    /// The holders that have not borrowed their permit, for each ancestor.
    Heir = 7,
    /// The group, and the value, is a chain that has both a lender and a borrower.
    DueLoan = 8,
    /// The first waiters of blocked cohorts. The group is [`Cohort::admitted`].
    Blocked = 9,
    Idle = 10,
    Away = 11,
    /// The permits of a cohort that have yielded for lack of a worker. Their entries do not show that.
    Standby = 12,
    /// The holders that have borrowed their permit and have several ancestors, for each ancestor.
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
    /// No other row names the owner of a permit that is away.
    pub(crate) workflow_id: String,
    pub(crate) cohort: u64,
    /// None for an activity.
    pub(crate) chain: Option<u64>,
    pub(crate) ancestors: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EntryState {
    Waiting(QueuePosition),
    Holding(LoanLinks),
    /// It has yielded, and counts as a holder until another permit needs the permit.
    Idle,
    /// It has yielded, and has lost the permit.
    Away,
    /// It waits after a yield. Its cohort does not block it.
    Resuming(QueuePosition),
}

/// A holder's neighbours among those that share its permit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoanLinks {
    pub(crate) lender: Option<PermitId>,
    pub(crate) borrower: Option<PermitId>,
}

/// The permits that the same things hold up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cohort {
    /// Those that have had a grant or claimed a permit.
    pub(crate) admitted: u64,
    /// Those of them that are idle or away.
    pub(crate) yielded: u64,
    /// Its first row in [`PermitIndexRow::ByTurn`].
    pub(crate) first: Option<QueuePosition>,
    /// Its first row in [`PermitIndexRow::ByTime`].
    pub(crate) earliest: Option<QueuePosition>,
    /// True if its waiters are passed over.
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
