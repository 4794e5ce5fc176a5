//! A task is on *standby* if it has yielded its concurrency permit because no worker took it. That shows that its route
//! (task queue and side of a version ramp) lacks workers, or that a rate limit holds back its cohort (the requests that
//! the same causes hold up). The gate then tells the next holders of that route or cohort to yield their permits
//! sooner, so that each does not block other work while it finds out the same.
//!
//! The gate does so only if other waiters would fare better. Otherwise they would only move from the limit's queue to
//! the backlog.

use everspan_execution::gate::{PermitId, PermitOwner, ROUTE_MASK};
use everspan_types::Result;

use super::change::GateChange;
use crate::rows::{keys, permit_index::PermitIndexRow};

impl GateChange<'_> {
    pub(super) fn set_standby(
        &mut self,
        cohort: u64,
        permit: PermitId,
        is_on_standby: bool,
    ) -> Result<()> {
        let key = PermitIndexRow::Standby.of(cohort, permit).to_bytes(&self.keys);
        if is_on_standby {
            self.write(key, &permit);
        } else if self.read::<PermitId>(&key)?.is_some() {
            self.erase(key);
        }
        Ok(())
    }

    /// The holders that got or confirmed a permit in this change, and should be told to give it up soon, because no
    /// worker has taken similar tasks while other work waits.
    pub(super) fn holders_to_hurry(&self) -> Result<Vec<PermitOwner>> {
        let (head, mut hurried) = (&self.head, Vec::new());
        let may_have_yielded = head.permit_index.idle > 0
            || head.permit_index.entries > head.holders + head.permit_index.waiters;
        if head.queues.is_empty() || !may_have_yielded {
            return Ok(hurried);
        }
        for owner in self.granted.iter().map(|member| &member.owner).chain(&self.redeclared) {
            if let Some(entry) = self.entry(owner.permit)?
                && (self.holds_up_others(entry.cohort, ROUTE_MASK)?
                    || self.holds_up_others(entry.cohort, u64::MAX)?)
            {
                hurried.push(owner.clone());
            }
        }
        Ok(hurried)
    }

    /// True if a task that no worker took is in a cohort (a group of permit requests) whose ID equals `cohort` in the
    /// bits of `mask`, while a cohort that differs in those bits has a waiter.
    fn holds_up_others(&self, cohort: u64, mask: u64) -> Result<bool> {
        let start = |kind: PermitIndexRow| kind.group(&self.keys, cohort & mask);
        let end = |kind: PermitIndexRow| keys::past(&kind.group(&self.keys, cohort | !mask));
        let has_row = |start: Vec<u8>, end: Vec<u8>| -> Result<bool> {
            Ok(start < end && self.first(start, &end)?.is_some())
        };
        let waiters = PermitIndexRow::ByTurn.prefix(&self.keys);
        Ok(has_row(start(PermitIndexRow::Standby), end(PermitIndexRow::Standby))?
            && (has_row(end(PermitIndexRow::ByTurn), keys::past(&waiters))?
                || has_row(waiters, start(PermitIndexRow::ByTurn))?))
    }
}
