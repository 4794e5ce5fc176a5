//! The permit index of a gate (the state of one concurrency limit for one key): the declared state of each permit, the
//! cohorts (groups of requests that the same causes hold up), and the indexes that follow from both. A permit of
//! protocol 13 has no entry until its run declares it.

use everspan_execution::gate::PermitId;
use everspan_types::Time;
use serde::{Deserialize, Serialize};

use super::gate::{GateKeys, GateRow, QueuePosition, add_permit, add_position};

/// A kind of row in the permit index of one concurrency-limit key. Its key has a group number, which is 0 unless the
/// variant names one. The value of an index row is a permit ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PermitIndexRow {
    /// The [`PermitEntry`] of each permit, keyed by permit ID.
    Entry = 0,
    /// A [`Cohort`]: permit requests that the same causes hold up. The key's group number is the cohort's ID.
    Cohort = 1,
    /// The queued permit requests of one [`Cohort`] (requests that the same causes hold up), by queue position.
    ByTurn = 2,
    /// The queued permit requests of one [`Cohort`] (requests that the same causes hold up), by time of request.
    ByTime = 3,
    /// The queued requests that may get a permit next, by queue position: those that want back a permit that they
    /// yielded, and the first of each [`Cohort`] that is not blocked.
    Eligible = 4,
    /// The queued requests that may get a permit next, listed under each ancestor workflow whose permit they could
    /// borrow.
    Borrower = 5,
    /// The workflows that hold a permit and have not lent it to a descendant, grouped by their workflow chain.
    Lender = 6,
    /// The work that holds a permit of its own rather than a borrowed one, listed under each of its ancestor workflows.
    Heir = 7,
    /// A workflow chain that has a permit to lend, and a descendant that waits for one. The chain is both the key's
    /// group number and the value.
    DueLoan = 8,
    /// The first queued request of each [`Cohort`] that gets no permits for now. The key's group number is
    /// [`Cohort::admitted`].
    Blocked = 9,
    Idle = 10,
    Away = 11,
    /// The permits of one [`Cohort`] that their owners have yielded because no worker polls. Their [`PermitEntry`] does
    /// not show that reason.
    Standby = 12,
    /// The work that has borrowed its permit and has several ancestor workflows, listed under each ancestor.
    Debtor = 13,
    /// The list of [`everspan_execution::gate::DebounceCandidate`]: runs that debounce may replace. Its key has no
    /// group number.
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

/// The key of a row in the permit index of one concurrency-limit key.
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

/// The stored state of a concurrency permit that its run has declared. See [`everspan_execution::gate::Declaration`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PermitEntry {
    pub(crate) state: EntryState,
    /// The workflow ID of the permit's owner. No other row has it while the state is [`EntryState::Away`].
    pub(crate) workflow_id: String,
    pub(crate) cohort: u64,
    /// Identifies the workflow chain of the permit's owner. None for an activity.
    pub(crate) chain: Option<u64>,
    pub(crate) ancestors: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EntryState {
    Waiting(QueuePosition),
    Holding(LoanLinks),
    /// The owner has offered its permit to other work, but counts as holding it until another request needs it.
    Idle,
    /// The owner has offered its permit to other work, and another request has taken it.
    Away,
    /// The owner is queued to get back a permit that it gave up. It is served even if its [`Cohort`] is blocked.
    Resuming(QueuePosition),
}

/// Links the work that shares one concurrency permit: the ancestor that lent it to this holder, and the descendant that
/// borrowed it in turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoanLinks {
    pub(crate) lender: Option<PermitId>,
    pub(crate) borrower: Option<PermitId>,
}

/// A group of requests for concurrency permits that the same causes hold up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cohort {
    /// The number of this group's requests that were granted a permit or claimed one.
    pub(crate) admitted: u64,
    /// The number of this group's admitted requests that have since offered their permit to other work.
    pub(crate) yielded: u64,
    /// The group's first queued request in the order of service, [`PermitIndexRow::ByTurn`].
    pub(crate) first: Option<QueuePosition>,
    /// The group's queued request that has waited longest: the first in [`PermitIndexRow::ByTime`].
    pub(crate) earliest: Option<QueuePosition>,
    /// True if the concurrency limit skips this group's queued requests when it grants permits.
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
