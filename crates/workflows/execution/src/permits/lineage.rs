//! Tells a workflow its *lineage*: which of its ancestors hold concurrency-limit permits. Each such permit is lent to
//! one descendant at a time.
//!
//! A permit is not lent through a workflow in another namespace. Relatives more than 32 levels apart that got their
//! permits independently may count separately.

use everspan_types::{RunId, Time};

use super::order::TICKET_REORDER_WINDOW;
use crate::{
    gate::fingerprint,
    message::{Body, Message},
    state::{Info, Parent, State, permits::WORKFLOW},
    transaction::Transaction,
};

/// Maximum number of permit-holding ancestors, nearest first, that a workflow is told about. A queued workflow finds
/// more distant ones with [`super::search`].
pub(super) const ANCESTORS_MAX: usize = 32;
/// Maximum number of distant ancestors that a workflow remembers from its searches for a permit to borrow. The largest
/// search result fits, so repeating the search finds nothing new.
const DISTANT_MAX: usize = 2 * ANCESTORS_MAX;

impl Info {
    /// True if the workflow has a parent that is not the root of its tree.
    #[must_use]
    pub fn has_grandparent(&self) -> bool {
        let both = self.parent.as_ref().zip(self.root.as_ref());
        both.is_some_and(|(parent, root)| parent.workflow_id != root.workflow_id)
    }
}

impl State {
    /// True if the run has a grandparent but no stored [`State::ancestry`], so it must ask its ancestors' runs for it.
    #[must_use]
    pub fn lacks_ancestry(&self) -> bool {
        self.ancestry.is_empty() && self.info.has_grandparent()
    }

    /// A hash of the first run ID of this run's chain, which identifies the workflow across its runs: see
    /// [`crate::gate::Declaration::chain`].
    pub(super) fn chain(&self) -> u64 {
        fingerprint(self.info.first_run_id.0.as_bytes())
    }

    /// The [`State::ancestry`] for a new child: the hashes of this workflow and its ancestors, truncated so that the
    /// root can still be added within the maximum length.
    pub(crate) fn ancestry_of_child(&self) -> Vec<u64> {
        let all = [self.chain()].into_iter().chain(self.ancestry.iter().copied());
        all.take(ANCESTORS_MAX - 1).collect()
    }

    /// Builds the requests by which a child asks its parent and its root which ancestors hold concurrency-limit
    /// permits. The child must ask because a run forgets its ancestors when it closes, and only a parent that still
    /// waits for the child tells it about a new limit.
    #[must_use]
    pub fn lineage_requests(&self) -> Vec<Message> {
        let info = &self.info;
        let Some(parent) = self.parent_in_namespace().filter(|_| self.is_running()) else {
            return Vec::new();
        };
        let request = |workflow_id: &str, run_id: RunId, known: &[u64]| Message {
            namespace: info.namespace,
            workflow_id: workflow_id.to_owned(),
            run_id: Some(run_id),
            sender: self.at_event(0),
            body: Body::TraceLineage {
                parent_workflow_id: parent.workflow_id.clone(),
                ancestors: known.to_vec(),
                first_run_id: info.first_run_id.to_string(),
                asked: run_id,
            },
        };
        // The workflows in between may be gone. The answer has the ancestry even if the root is gone too.
        let root = info
            .root
            .as_ref()
            .filter(|root| root.workflow_id != parent.workflow_id || !self.ancestry.is_empty());
        let to_root = root.and_then(|root| {
            Some(request(&root.workflow_id, RunId(root.run_id.parse().ok()?), &self.ancestry))
        });
        [request(&parent.workflow_id, parent.run_id, &[])].into_iter().chain(to_root).collect()
    }

    /// Builds requests that ask, on behalf of the run's children, which ancestors hold permits. They are needed if the
    /// run has no stored list of ancestors, because the children then reach some ancestors only through this run.
    /// `known` are the ancestors that need no lookup.
    #[must_use]
    pub fn requests_for_children(&self, known: &[u64]) -> Vec<Message> {
        let info = &self.info;
        let is_only_link =
            self.lacks_ancestry() && self.mode().rules().advances && !known.contains(&self.chain());
        let Some(parent) = self.parent_in_namespace().filter(|_| is_only_link) else {
            return Vec::new();
        };
        let ancestors = [self.chain()].into_iter().chain(known.iter().copied());
        let ancestors: Vec<u64> = ancestors.take(ANCESTORS_MAX).collect();
        let children = self
            .children
            .iter()
            .filter(|(id, child)| !self.is_foreign(**id) && !child.run_id.is_empty());
        let requests = children.map(|(_, child)| Message {
            namespace: info.namespace,
            workflow_id: parent.workflow_id.clone(),
            run_id: Some(parent.run_id),
            sender: Parent { workflow_id: child.workflow_id.clone(), ..self.at_event(0) },
            body: Body::TraceLineage {
                parent_workflow_id: info.workflow_id.clone(),
                ancestors: ancestors.clone(),
                first_run_id: child.run_id.clone(),
                asked: parent.run_id,
            },
        });
        requests.collect()
    }

    /// Adds this run to a descendant's lookup of its ancestors ([`Body::TraceLineage`]). Returns the request to forward
    /// to its parent, or the final answer.
    #[must_use]
    pub fn trace_lineage(&self, mut request: Message) -> Option<Message> {
        let Body::TraceLineage { ancestors, asked, .. } = &mut request.body else { return None };
        if request.run_id.is_none() && !self.may_follow(*asked) {
            return request.not_found();
        }
        // Adoptions after resets can make a circle of parents.
        let is_new = !ancestors.contains(&self.chain());
        ancestors.extend(is_new.then(|| self.chain()));
        let has_room = is_new && ancestors.len() < ANCESTORS_MAX;
        match self.parent_in_namespace().filter(|_| has_room) {
            Some(next) => {
                *asked = next.run_id;
                Some(Message {
                    workflow_id: next.workflow_id.clone(),
                    run_id: Some(next.run_id),
                    ..request
                })
            }
            None => request.not_found(),
        }
    }

    /// True if this run may be a later run in the chain of `earlier`. False if its chain started after that run.
    pub(super) fn may_follow(&self, earlier: RunId) -> bool {
        let first = self.info.first_run_id;
        let time = |run: RunId| run.0.get_timestamp().map(|time| time.to_unix());
        // An import may have given new IDs, and those of another server may have no time.
        let times = time(first).zip(time(earlier)).filter(|_| self.import.is_none());
        first != self.info.run_id && times.is_none_or(|(first, earlier)| first <= earlier)
    }

    /// The parent, if it is in the same namespace. Permits are not shared across namespaces.
    pub(super) fn parent_in_namespace(&self) -> Option<&Parent> {
        self.info.parent.as_ref().filter(|parent| parent.namespace == self.info.namespace)
    }

    /// Records which ancestors hold concurrency-limit permits. The next change reports them to the limits, so that the
    /// workflow can borrow those permits. `now` is by the node's clock.
    pub fn set_ancestors(&mut self, ancestors: &[u64], now: Time) {
        self.change_lineage(now, |nearest, _| {
            // A run gets several answers in any order, each with some of them.
            if ancestors.len() >= nearest.len()
                || ancestors.iter().any(|new| !nearest.contains(new))
            {
                let kept = nearest.iter().filter(|known| !ancestors.contains(known));
                *nearest = ancestors.iter().chain(kept).copied().take(ANCESTORS_MAX).collect();
            }
        });
    }

    /// Edits the list of ancestors whose permits the workflow may borrow. `change` receives two lists: the nearest
    /// ancestors, and the distant ones that searches found. Neither list displaces entries of the other.
    pub(super) fn change_lineage(
        &mut self,
        now: Time,
        change: impl FnOnce(&mut Vec<u64>, &mut Vec<u64>),
    ) {
        let mut own = self.permits.get(&WORKFLOW).cloned().unwrap_or_default();
        let standing = &mut own.standing;
        let lineage = &mut standing.ancestors;
        let mut distant = lineage.split_off(lineage.len().min(ANCESTORS_MAX));
        change(lineage, &mut distant);
        for chain in distant {
            if lineage.len() < ANCESTORS_MAX + DISTANT_MAX && !lineage.contains(&chain) {
                lineage.push(chain);
            }
        }
        standing.cohort = None;
        // Siblings now race for the loan.
        standing.contested_until = standing.contested_until.map(|_| now + TICKET_REORDER_WINDOW);
        self.permits.insert(WORKFLOW, own);
    }
}

impl Transaction<'_> {
    /// Records which ancestors hold concurrency-limit permits, as a `Lineage` message reports them: see
    /// [`State::set_ancestors`].
    pub fn take_lineage(&mut self, ancestors: &[u64]) {
        let now = self.wall_clock();
        self.state.set_ancestors(ancestors, now);
    }

    /// Sends the list of ancestors that hold concurrency-limit permits to all children if it has changed, and otherwise
    /// only to new children.
    pub(super) fn send_lineage(&mut self) {
        let state = &*self.state;
        let own = state.permits.get(&WORKFLOW).filter(|own| own.is_declared());
        let Some(own) = own.filter(|_| !state.children.is_empty()) else { return };
        // A run that closes may have passed its permits on within its chain.
        let may_lend = |chain: &u64| {
            own.all().next().is_some()
                || self.next.is_some()
                || own.standing.sent_lineage.contains(chain)
        };
        let itself = Some(state.chain()).filter(may_lend);
        let lineage = itself.into_iter().chain(own.standing.ancestors.iter().copied());
        let lineage: Vec<u64> = lineage.take(ANCESTORS_MAX).collect();
        if lineage.is_empty() {
            return;
        }
        let is_changed = lineage != own.standing.sent_lineage;
        let first = if is_changed { 0 } else { self.first_event_id };
        let messages = state.children.iter_from(&first).map(|(id, child)| {
            let body =
                Body::Lineage { ancestors: lineage.clone(), first_run_id: child.run_id.clone() };
            self.message(&child.workflow_id, *id, body)
        });
        let messages: Vec<_> = messages.filter(|m| m.namespace == state.info.namespace).collect();
        self.messages.extend(messages);
        if is_changed && let Some(own) = self.state.permits.get_mut(&WORKFLOW) {
            own.standing.sent_lineage = lineage;
        }
    }
}
