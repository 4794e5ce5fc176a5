//! Moves a concurrency permit to the state that its run declares, such as waiting, holding or yielded (left to others
//! while the work waits for something else).

use everspan_execution::gate::{Declaration, PermitId, PermitIntent};
use everspan_types::Result;

use super::change::{GateChange, member_of};
use crate::rows::{
    gate::GateWaiter,
    permit_index::{EntryState, LoanLinks, PermitEntry},
};

impl GateChange<'_> {
    pub(super) fn declare(&mut self, declared: &Declaration) -> Result<()> {
        use EntryState::{Away, Holding, Idle, Resuming, Waiting};
        use PermitIntent::{Hold, KeepStart, Requeue, Standby, Wait, Yield};

        let (request, permit) = (&declared.request, declared.request.owner.permit);
        let at_front = || GateWaiter { member: member_of(request), turn: 0, fairness_key: None };
        let state = match (declared.intent, self.state_of(permit)?) {
            (Wait | Requeue, None) => return self.admit(declared),
            // The limit was removed.
            (Yield | Standby | KeepStart, None) => return Ok(()),
            (Wait, Some(Waiting(at))) => Waiting(self.move_waiter(at, at.turn, request.time)?),
            (Wait | Requeue, Some(Idle | Away)) => {
                let has_kept_start = self.has_reservation(permit)?;
                self.release(permit)?;
                if has_kept_start && self.has_free_permit() && self.rate_admits()? {
                    self.grant(member_of(request), None)?;
                    Holding(LoanLinks::default())
                } else {
                    Resuming(self.add_waiter(&at_front()))
                }
            }
            (Requeue, Some(Holding(_))) => {
                self.release(permit)?;
                Waiting(self.add_waiter(&at_front()))
            }
            (KeepStart, Some(Holding(links))) if links == LoanLinks::default() => Idle,
            (Yield | Standby, Some(state @ (Idle | Away))) => {
                self.end_reservation(permit)?;
                state
            }
            (Yield | Standby, Some(Holding(links))) if links == LoanLinks::default() => {
                self.end_reservation(permit)?;
                Idle
            }
            (Yield | Standby | KeepStart, Some(Holding(_))) => {
                self.release(permit)?;
                Away
            }
            (Hold, None | Some(Waiting(_) | Resuming(_) | Idle | Away)) => {
                self.release(permit)?;
                self.write_holder(request.owner.clone(), 0);
                self.take_permit()?;
                Holding(LoanLinks::default())
            }
            (_, Some(state)) => state,
        };
        let entry = entry_of(declared, state);
        self.set_entry(permit, Some(entry.clone()))?;
        if state.has_yielded() {
            self.set_standby(entry.cohort, permit, declared.intent == Standby)?;
        } else if declared.intent == Hold {
            self.redeclared = Some(request.owner.clone());
        }
        if matches!(state, Holding(_)) { self.join_relatives(permit, &entry) } else { Ok(()) }
    }

    fn has_free_permit(&self) -> bool {
        self.permits.admits(0) && self.head.has_room(self.permits)
    }

    /// Handles a run's first request for a permit: grants it at once if possible, or else queues the request.
    fn admit(&mut self, declared: &Declaration) -> Result<()> {
        let (request, permit) = (&declared.request, declared.request.owner.permit);
        let holder = entry_of(declared, EntryState::Holding(LoanLinks::default()));
        if declared.is_reset
            && self.permits.admits(0)
            && let Some(heir) = self.heir_of(&holder)?
        {
            self.write_holder(request.owner.clone(), request.priority.key);
            self.granted.push(member_of(request));
            self.set_entry(permit, Some(holder))?;
            return self.link(Some(permit), Some(heir));
        }
        if self.head.queues.is_empty()
            && self.head.has_room(self.permits)
            && self.rate_admits()?
            && self.head.permit_index.entries <= self.head.holders
            && self.head.permit_index.idle == 0
            && declared.ancestors.is_empty()
        {
            // No cohort is blocked, and no loan comes first.
            self.grant(member_of(request), None)?;
            return self.set_entry(permit, Some(holder));
        }
        let state = EntryState::Waiting(self.enqueue_waiter(request)?);
        self.set_entry(permit, Some(PermitEntry { state, ..holder }))
    }

    /// The state of a permit under this limit and key, such as holding or waiting. Also covers permits of the previous
    /// protocol, which have no index entry.
    fn state_of(&self, permit: PermitId) -> Result<Option<EntryState>> {
        Ok(match self.entry(permit)? {
            Some(entry) => Some(entry.state),
            None if self.holds(permit)? => Some(EntryState::Holding(LoanLinks::default())),
            None => self.position(permit)?.map(EntryState::Waiting),
        })
    }
}

fn entry_of(declared: &Declaration, state: EntryState) -> PermitEntry {
    PermitEntry {
        state,
        workflow_id: declared.request.owner.workflow_id.clone(),
        cohort: declared.cohort,
        chain: declared.chain,
        ancestors: declared.ancestors.clone(),
    }
}
