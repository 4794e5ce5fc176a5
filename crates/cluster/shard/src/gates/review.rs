//! Reviews: count the work that was running before a new concurrency limit, by making the namespace's open runs claim
//! or request permits. The shard records the limit as counted once those requests are delivered. A new leader starts an
//! unfinished review again.

use std::sync::Arc;

use everspan_execution::{State, message::Message};
use everspan_storage::Batch;
use everspan_types::{
    NamespaceId, Result, Time,
    concurrency::{ConcurrencyLimits, KnownLimits},
};
use everspan_visibility::{Cursor, Query};
use tracing::error;

use super::Gates;
use crate::{
    messages::MessageState,
    outcome::Outcome,
    rows::{gate::LimitMarks, is_lasting},
    scans::ScanStep,
    store::ShardStore,
};

/// Runs read in one step. Calls wait meanwhile.
const RUNS_AT_ONCE: usize = super::BURST;

/// A review in progress: a pass over a namespace's open runs that counts them under new concurrency limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunReview {
    /// The number of the newest concurrency limit under which this pass counts the open runs.
    pub(super) number: u64,
    stage: ReviewStage,
}

#[derive(Clone, Copy, Debug)]
enum ReviewStage {
    /// Reading the open runs, from this cursor on.
    Reading(Option<Cursor>),
    /// Waiting until the messages that ask runs to check their permits, up to this sequence number, are delivered.
    ReachingRuns(u64),
    /// Waiting until the runs' claims and requests for permits, up to this sequence number, are delivered.
    ReachingGates(u64),
}

/// True if a run may have to claim or request permits under the current concurrency limits. `stored` does not include
/// speculative tasks, so a delayed workflow counts too: an update may be starting it early.
fn needs_review(stored: &State, limits: &KnownLimits, now: Time) -> bool {
    let may_be_beginning =
        stored.info.first_task_at.is_some() && stored.info.previous_started_event_id == 0;
    may_be_beginning || stored.is_ready_to_begin() || stored.lacks_permits(limits, now)
}

impl Gates {
    /// The concurrency limits of the namespaces whose open runs must be counted under a new limit. Drops the counting
    /// passes in progress for all other namespaces.
    pub(super) fn due_reviews(&mut self) -> Vec<Arc<ConcurrencyLimits>> {
        let mut due = self.concurrency.all();
        due.retain(|limits| {
            let marks = self.marks_of(limits.namespace);
            // Also for a removed limit: the gates of its waiters may be lost.
            limits.revision >= marks.revision && limits.last_number > marks.counted
        });
        self.reviews.retain(|id, _| due.iter().any(|limits| limits.namespace == *id));
        due
    }

    /// Schedules another pass that counts all open runs of a namespace under its concurrency limits. It runs once the
    /// node knows those limits.
    pub(crate) fn review_again(&mut self, namespace: NamespaceId, batch: &mut Batch) {
        let marks = LimitMarks { counted: 0, ..self.marks_of(namespace) };
        self.set_marks(namespace, marks, batch);
        self.reviews.remove(&namespace);
        self.has_work = true;
    }

    /// Builds the messages by which a child workflow asks for its ancestors, which may lend it a permit: see
    /// [`State::lineage_requests`]. In a namespace that never had a concurrency limit, only a run without stored
    /// ancestors asks, since they may be gone when a limit comes.
    pub(crate) fn lineage_requests(&self, state: &State) -> Vec<Message> {
        let may_borrow =
            state.lacks_ancestry() || self.limits(state.info.namespace) != KnownLimits::None;
        if may_borrow { state.lineage_requests() } else { Vec::new() }
    }
}

/// Does the next step of counting a namespace's open runs under its new concurrency limits.
pub(super) fn step(
    gates: &mut Gates,
    store: &ShardStore,
    messages: &mut MessageState,
    now: Time,
    limits: &ConcurrencyLimits,
    is_alone: bool,
) -> Result<ScanStep> {
    let (namespace, mut outcome) = (limits.namespace, Outcome::default());
    let begin = RunReview { number: limits.last_number, stage: ReviewStage::Reading(None) };
    let review = gates.reviews.get(&namespace).copied().unwrap_or(begin);
    let stage = match review.stage {
        ReviewStage::Reading(after) => {
            review_runs(gates, store, messages, now, namespace, after, is_alone, &mut outcome)?
        }
        ReviewStage::ReachingRuns(sent) | ReviewStage::ReachingGates(sent)
            if store.has_shard_messages_up_to(sent)? =>
        {
            return Ok(ScanStep { outcome: Some(outcome), has_advanced: false });
        }
        ReviewStage::ReachingRuns(_) => ReviewStage::ReachingGates(messages.last_sent_sequence()),
        ReviewStage::ReachingGates(_) => {
            gates.reviews.remove(&namespace);
            let marks = LimitMarks { counted: review.number, ..gates.marks_of(namespace) };
            gates.set_marks(namespace, marks, &mut outcome.batch);
            return Ok(ScanStep::write(outcome));
        }
    };
    gates.reviews.insert(namespace, RunReview { stage, ..review });
    Ok(ScanStep::write(outcome))
}

/// Reads the next page of open runs, and tells those that lack a concurrency permit to claim or request it. A message
/// reaches a run exactly once, even if the run is loaded or moves to another shard.
fn review_runs(
    gates: &Gates,
    store: &ShardStore,
    messages: &mut MessageState,
    now: Time,
    namespace: NamespaceId,
    after: Option<Cursor>,
    is_alone: bool,
    out: &mut Outcome,
) -> Result<ReviewStage> {
    let page = store.list(namespace, &Query::everything(), after.as_ref(), RUNS_AT_ONCE)?;
    // Lists have the open runs first.
    let open = page.records.iter().take_while(|record| record.close_time.is_none());
    let (limits, mut due) = (gates.limits(namespace), Vec::new());
    let counts_workflows = matches!(&limits, KnownLimits::Some(all)
        if all.limits.values().any(|limit| !limit.scope.counts_activities()));
    for record in open.clone() {
        match store.load_any(record.run_id) {
            Ok(Some(run)) => {
                if needs_review(&run.state, &limits, now) {
                    due.push(Message::review_permits(
                        namespace,
                        &record.workflow_id,
                        record.run_id,
                    ));
                }
                if counts_workflows {
                    due.extend(gates.lineage_requests(&run.state));
                }
            }
            Ok(None) => {}
            // Such a run starts no task either. It must not keep the whole limit from granting.
            Err(error) if is_lasting(&error, is_alone) => {
                error!(run_id = %record.run_id, %error, "a run cannot be counted for a new concurrency limit");
            }
            Err(error) => return Err(error),
        }
    }
    due.iter().for_each(|message| messages.post(store, message, out));
    Ok(match page.next.filter(|_| open.count() == page.records.len()) {
        Some(next) => ReviewStage::Reading(Some(next)),
        None => ReviewStage::ReachingRuns(messages.last_sent_sequence()),
    })
}
