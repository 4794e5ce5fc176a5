//! Searches for ancestors that can lend a concurrency-limit permit, beyond the nearest ones that a workflow already
//! knows. Only a queued workflow searches, so deep trees cost nothing while permits are free.
//!
//! An imported or restored workflow records only its parent and its root. If the runs that link it to another ancestor
//! are deleted, it cannot borrow that ancestor's permit, because a guess could exceed the limit. `everspan stuck` then
//! reports a stalled limit, which the operator can raise.

use everspan_types::{RunId, concurrency::ConcurrencyScope};

use super::lineage::ANCESTORS_MAX;
use crate::{
    gate::{Declaration, GateId, LenderRequest, LenderSearch},
    message::{Body, Message},
    state::{State, permits::WORKFLOW},
    transaction::Transaction,
};

/// A search for an ancestor that can lend a permit ends after this many consecutive closed ancestors, because a chain
/// of abandoned children may be endless.
const CLOSED_IN_ROW_MAX: u8 = 8;

impl Declaration {
    /// True if the workflow's list of ancestors has reached its maximum length, so that it may omit one that could lend
    /// a concurrency-limit permit.
    #[must_use]
    pub fn may_lack_lenders(&self) -> bool {
        self.ancestors.len() >= ANCESTORS_MAX
    }
}

impl State {
    /// True if the workflow is queued for a permit at `gate`, and `cohort` (the hash that groups similar requests) is
    /// still the one that it last reported.
    #[must_use]
    pub fn waits_in_cohort(&self, gate: &GateId, cohort: u64) -> bool {
        self.permits.get(&WORKFLOW).is_some_and(|own| own.standing.cohort == Some(cohort))
            && self.awaited_permit(WORKFLOW).is_some_and(|permit| permit.gate == *gate)
    }

    /// Builds the message to the parent that starts a search for ancestors that can lend a permit. None without a
    /// parent in the same namespace.
    #[must_use]
    pub fn ask_for_lenders(&self, gate: &GateId, scope: &ConcurrencyScope) -> Option<Message> {
        let parent = self.parent_in_namespace()?;
        let request = LenderRequest {
            gate: gate.clone(),
            scope: scope.clone(),
            asked: parent.run_id,
            lenders: Vec::new(),
            remembered: Vec::new(),
            closed_in_row: 0,
            hops: 0,
            landmark: self.info.run_id,
        };
        Some(Message {
            namespace: self.info.namespace,
            workflow_id: parent.workflow_id.clone(),
            run_id: Some(parent.run_id),
            sender: self.at_event(0),
            body: Body::LenderSearch(LenderSearch::Request(Box::new(request))),
        })
    }

    /// Handles a descendant's search for ancestors that can lend a permit ([`LenderRequest`]). Returns the request to
    /// forward to the next run, or the final answer.
    #[must_use]
    pub fn pass_lender_request(&self, mut message: Message) -> Option<Message> {
        let Body::LenderSearch(LenderSearch::Request(request)) = &mut message.body else {
            return None;
        };
        let is_stranger = message.run_id.is_none() && !self.may_follow(request.asked);
        if is_stranger || request.landmark == self.info.run_id {
            return message.not_found();
        }
        request.hops += 1;
        if request.hops.is_power_of_two() {
            request.landmark = self.info.run_id;
        }
        let Some((workflow_id, run_id)) = self.add_to(request) else { return message.not_found() };
        request.asked = run_id;
        Some(Message { workflow_id: workflow_id.to_owned(), run_id: Some(run_id), ..message })
    }

    /// Adds this run to a descendant's search result if it may have a concurrency-limit permit to lend. Returns the
    /// workflow ID and run to ask next, or None to stop.
    fn add_to(&self, request: &mut LenderRequest) -> Option<(&str, RunId)> {
        if let Some(to) = &self.info.reset_to {
            return Some((&self.info.workflow_id, to.run_id));
        }
        if self.may_hold(&request.gate, &request.scope) {
            request.lenders.push(self.chain());
        }
        if self.info.close_time.is_none() {
            let others = self.lineage().iter().filter(|chain| !self.ancestry.contains(chain));
            request.remembered =
                self.ancestry.iter().chain(others).copied().take(ANCESTORS_MAX).collect();
            request.closed_in_row = 0;
        } else {
            request.closed_in_row += 1;
        }
        let goes_on =
            request.closed_in_row < CLOSED_IN_ROW_MAX && request.lenders.len() < ANCESTORS_MAX;
        let parent = self.parent_in_namespace().filter(|_| goes_on)?;
        Some((&parent.workflow_id, parent.run_id))
    }

    /// True if this run may hold a permit under the concurrency limit and key of `gate`. That includes the time before
    /// it claims one under a new limit, and after it has passed the permit to its next run.
    fn may_hold(&self, gate: &GateId, scope: &ConcurrencyScope) -> bool {
        let fairness_key = super::plan::priority(self, WORKFLOW).fairness_key;
        let attribute = |name: &str| self.info.search_attributes.indexed_fields.get(name);
        let key = scope.workflow_key(&self.info.workflow_type, &fairness_key, attribute);
        key.is_some_and(|key| key == gate.key)
            || self.permits.get(&WORKFLOW).is_some_and(|own| own.all().any(|p| p.gate == *gate))
    }

    /// True if the run is open, and a search for ancestors that can lend a permit has found some that it does not know
    /// yet.
    #[must_use]
    pub fn lacks_lenders(&self, chains: &[u64]) -> bool {
        let known = self.lineage();
        self.is_running() && chains.iter().any(|chain| !known.contains(chain))
    }

    fn lineage(&self) -> &[u64] {
        self.permits.get(&WORKFLOW).map(|own| own.standing.ancestors.as_slice()).unwrap_or_default()
    }
}

impl Transaction<'_> {
    /// Appends the ancestors that a search has found to those whose permits the workflow may borrow, after the nearest
    /// ones. This change then reports them to the concurrency limits.
    pub fn take_lenders(&mut self, chains: &[u64]) {
        let now = self.wall_clock();
        self.state.change_lineage(now, |_, distant| {
            *distant = chains.iter().chain(&*distant).copied().collect();
        });
    }
}
