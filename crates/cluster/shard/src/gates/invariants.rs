//! The invariants of a gate (the state of one concurrency limit for one key). A change that would violate one is
//! rejected before the leader's in-memory state changes.

use everspan_types::{Error, Result};

use super::Gates;
use crate::{
    alarm::InvariantAlarm,
    rows::gate::{GateHead, LimitId},
};

/// The error for a concurrency limit whose stored rows and counts contradict each other.
pub(super) fn invariant_error(what: &str) -> Error {
    Error::internal(what)
}

/// Raises the invariant alarm if a change of a concurrency limit's state failed on inconsistent rows. Other errors,
/// such as disk errors, pass unchanged.
pub(crate) fn refuse(alarm: &mut InvariantAlarm, subject: &str, error: Error) -> Error {
    match error {
        Error::Internal(what) => alarm.raise(subject, &what),
        other => other,
    }
}

pub(super) fn count_down(count: &mut u64) -> Result<()> {
    recount(count, [true, false])
}

/// Updates a count for one item. `before` and `after` say whether the item was counted, and whether it is now.
pub(super) fn recount(count: &mut u64, [before, after]: [bool; 2]) -> Result<()> {
    let others = count
        .checked_sub(before.into())
        .ok_or_else(|| invariant_error("a gate counts each of its rows"))?;
    *count = others + u64::from(after);
    Ok(())
}

pub(super) fn check_head(head: &GateHead) -> Result<()> {
    let (permit_index, queues) = (head.permit_index, &head.queues);
    let invariants = [
        ("each idle holder has a place", permit_index.idle <= head.holders),
        ("each declared waiter is in line", permit_index.waiters <= head.waiters()),
        (
            "each declared permit has one state",
            permit_index.idle + permit_index.waiters <= permit_index.entries,
        ),
        ("each blocked cohort has a waiter", permit_index.blocked_cohorts <= permit_index.waiters),
        (
            "a due loan has a lender and a borrower",
            permit_index.due_loans == 0 || head.holders.min(permit_index.waiters) > 0,
        ),
        (
            "a reserved start has a permit",
            head.window.reserved == 0 || head.holders + permit_index.entries > 0,
        ),
        ("each line has a waiter", queues.iter().all(|queue| queue.waiters > 0)),
        (
            "lines are in the order of priority",
            queues.is_sorted_by(|a, b| a.front.priority < b.front.priority),
        ),
    ];
    invariants
        .iter()
        .find(|(_, holds)| !holds)
        .map_or(Ok(()), |(what, _)| Err(invariant_error(what)))
}

impl Gates {
    /// Checks that the counts of these keys, given by their `heads`, can be subtracted from the totals of their
    /// concurrency limit.
    pub(super) fn check_totals<'a>(
        &self,
        limit: LimitId,
        heads: impl IntoIterator<Item = &'a GateHead>,
    ) -> Result<()> {
        let totals = self.totals.get(&limit).copied().unwrap_or_default();
        let mut left = [totals.gates, totals.holders, totals.waiters];
        for head in heads {
            for (left, count) in left.iter_mut().zip(head.counts()) {
                *left = left.checked_sub(count).ok_or_else(|| {
                    invariant_error("the sums of a limit include each of its gates")
                })?;
            }
        }
        Ok(())
    }
}
