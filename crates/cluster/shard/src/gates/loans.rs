//! A workflow lends its concurrency permit to one descendant at a time, which may lend it on. The holders of one permit
//! form a list, and the permit is free when the last of them has released it, in whatever order they do.

use everspan_execution::gate::{PermitId, PermitOwner};
use everspan_types::Result;

use super::{
    change::{GateChange, lost_waiter},
    invariants::{count_down, invariant_error, recount},
};
use crate::rows::{
    gate::QueuePosition,
    permit_index::{EntryState, LoanLinks, PermitEntry, PermitIndexRow},
};

impl GateChange<'_> {
    /// The next waiter that can borrow a concurrency permit from an ancestor workflow, and that ancestor's permit.
    pub(super) fn next_loan(&self) -> Result<Option<(QueuePosition, PermitId)>> {
        if self.head.permit_index.due_loans == 0 {
            return Ok(None);
        }
        let chain = self
            .first_under(PermitIndexRow::DueLoan.prefix(&self.keys))?
            .ok_or_else(lost_waiter)?;
        let (lender, borrower) = self.loan_of(chain)?.ok_or_else(lost_waiter)?;
        Ok(Some((self.position_of(borrower)?, lender)))
    }

    pub(super) fn update_due_loan(&mut self, chain: u64) -> Result<()> {
        let key = PermitIndexRow::DueLoan.group(&self.keys, chain);
        let was_due = self.head.permit_index.due_loans > 0 && self.read::<u64>(&key)?.is_some();
        let is_due = self.loan_of(chain)?.is_some();
        match (was_due, is_due) {
            (false, true) => self.write(key, &chain),
            (true, false) => self.erase(key),
            _ => {}
        }
        recount(&mut self.head.permit_index.due_loans, [was_due, is_due])
    }

    fn loan_of(&self, chain: u64) -> Result<Option<(PermitId, PermitId)>> {
        let Some(lender) = self.first_in(PermitIndexRow::Lender, chain)? else { return Ok(None) };
        Ok(self.first_in(PermitIndexRow::Borrower, chain)?.map(|borrower| (lender, borrower)))
    }

    /// Links two holders that share one permit, as lender and borrower. Such holders form a list, and `None` stands for
    /// an end of it.
    pub(super) fn link(
        &mut self,
        lender: Option<PermitId>,
        borrower: Option<PermitId>,
    ) -> Result<()> {
        if let Some(permit) = lender {
            let links = self.links(permit)?.ok_or_else(lost_waiter)?;
            self.set_state(permit, EntryState::Holding(LoanLinks { borrower, ..links }))?;
        }
        if let Some(permit) = borrower {
            let links = self.links(permit)?.ok_or_else(lost_waiter)?;
            self.set_state(permit, EntryState::Holding(LoanLinks { lender, ..links }))?;
        }
        Ok(())
    }

    /// Removes a holder from the list of workflows that share its permit by lending it. Returns true if others still
    /// hold the permit. The caller changes the holder's own entry.
    pub(super) fn leave_loans(&mut self, permit: PermitId) -> Result<bool> {
        let links = self.links(permit)?.unwrap_or_default();
        self.link(links.lender, links.borrower)?;
        Ok(links != LoanLinks::default())
    }

    /// Passes a holder's permit to the next run of the workflow, together with its links to a lender and a borrower.
    /// Returns false if the permit index does not list `from` as a holder.
    pub(super) fn hand_over(&mut self, from: PermitId, to: &PermitOwner) -> Result<bool> {
        let Some(links) = self.links(from)? else { return Ok(false) };
        self.set_entry(to.permit, self.entry(from)?)?;
        self.set_entry(from, None)?;
        self.end_reservation(from)?;
        self.erase_holder(from)?;
        self.write_holder(to.clone(), 0);
        self.link(links.lender, Some(to.permit))?;
        self.link(Some(to.permit), links.borrower)?;
        Ok(true)
    }

    /// Lets a workflow that holds a permit share it with an ancestor and with a descendant that hold their own. This is
    /// needed because relatives claim their permits in any order, and a child may get a free permit before it learns of
    /// its ancestors.
    pub(super) fn join_relatives(&mut self, permit: PermitId, entry: &PermitEntry) -> Result<()> {
        for ancestor in &entry.ancestors {
            if let Some(lender) = self.first_in(PermitIndexRow::Lender, *ancestor)? {
                self.merge_permits(lender, permit)?;
            }
        }
        let Some(chain) = entry.chain else { return Ok(()) };
        for kind in [PermitIndexRow::Heir, PermitIndexRow::Debtor] {
            if let Some(descendant) = self.first_in(kind, chain)? {
                self.merge_permits(permit, descendant)?;
            }
        }
        Ok(())
    }

    /// Finds a descendant workflow of `entry` that holds a permit of its own, not a borrowed one.
    pub(super) fn heir_of(&self, entry: &PermitEntry) -> Result<Option<PermitId>> {
        entry.chain.map_or(Ok(None), |chain| self.first_in(PermitIndexRow::Heir, chain))
    }

    /// Merges two lists of workflows that each share one permit by lending it, which frees a permit. Does so only if
    /// `lender` ends one list and its descendant `borrower` is in another.
    fn merge_permits(&mut self, lender: PermitId, borrower: PermitId) -> Result<()> {
        // After a reset to another chain, two holders can be each other's ancestors.
        if self.links(lender)?.is_none_or(|links| links.borrower.is_some())
            || self.follow(borrower, |links| links.borrower)?.contains(&lender)
        {
            return Ok(());
        }
        let mut lenders = self.follow(borrower, |links| links.lender)?.split_off(1);
        if lenders.is_empty() {
            self.link(Some(lender), Some(borrower))?;
            return count_down(&mut self.head.holders);
        }
        // It has borrowed from other ancestors already, so the generations of both lists interleave.
        lenders.extend(self.follow(lender, |links| links.lender)?);
        let ancestors = self.entry(borrower)?.ok_or_else(lost_waiter)?.ancestors;
        let mut generations = Vec::new();
        for holder in lenders {
            let chain = self.entry(holder)?.ok_or_else(lost_waiter)?.chain;
            let distance = ancestors.iter().position(|id| Some(*id) == chain);
            generations.push((distance.unwrap_or(usize::MAX), holder));
        }
        generations.sort_by_key(|(distance, _)| *distance);
        let mut first = borrower;
        for (_, holder) in generations {
            self.link(Some(holder), Some(first))?;
            first = holder;
        }
        self.link(None, Some(first))?;
        count_down(&mut self.head.holders)
    }

    /// Returns `holder`, followed by the other holders that share its permit, in the direction of `next`: towards its
    /// lenders or its borrowers.
    fn follow(
        &self,
        mut holder: PermitId,
        next: fn(LoanLinks) -> Option<PermitId>,
    ) -> Result<Vec<PermitId>> {
        let mut found = Vec::new();
        for _ in 0..self.head.permit_index.entries {
            found.push(holder);
            match next(self.links(holder)?.ok_or_else(lost_waiter)?) {
                Some(neighbour) => holder = neighbour,
                None => return Ok(found),
            }
        }
        Err(invariant_error("the loans of a place form no circle"))
    }

    fn links(&self, permit: PermitId) -> Result<Option<LoanLinks>> {
        Ok(match self.entry(permit)?.map(|entry| entry.state) {
            Some(EntryState::Holding(links)) => Some(links),
            _ => None,
        })
    }
}
