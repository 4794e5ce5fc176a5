//! Offers tasks while the change that schedules them is being committed.
//!
//! The task's start then follows that change in the log, often within the same sync. The worker still gets the task
//! only after its start is committed. But if the change is lost, brokers have an offer of a task that never existed,
//! and the next leader may give the same event or stamp to another task. So each start is compared with the task that
//! really waits.

use everspan_execution::soft_task;
use everspan_types::{Error, Offer, TaskRef, plain_queue};

use crate::{
    call::CallId,
    outcome::{Effect, Outcome},
    replica::{
        Replica,
        message::{Driver, ReplicaBug, ReplicaContext},
    },
    run::Run,
};

impl<D: Driver> Replica<D> {
    /// Removes and returns an outcome's task offers that may go to their brokers before the outcome is committed.
    pub(super) fn take_early_offers(&self, outcome: &mut Outcome) -> Vec<Offer> {
        if outcome.batch.is_empty() {
            return Vec::new();
        }
        let is_early = |offer: &Offer| match offer.task {
            // Messages that are about to arrive should join the task.
            TaskRef::Workflow { .. } => !self.inbox.has_more_for(&offer.workflow_id),
            TaskRef::Activity { .. } => true,
            TaskRef::Query { .. } | TaskRef::Nexus { .. } => false,
        };
        let early = outcome
            .effects
            .extract_if(.., |e| matches!(e, Effect::Offer(offer) if is_early(offer)));
        early
            .filter_map(|e| if let Effect::Offer(offer) = e { Some(offer) } else { None })
            .collect()
    }

    /// Rejects a task start whose queue, scheduled event or stamp differs from that of the task that really waits.
    /// Offers the waiting task again, since the wrong offer may have replaced the right one in its broker.
    pub(super) fn correct_offer(
        &self,
        at: &ReplicaContext<'_, D>,
        run: &Run,
        id: CallId,
        queue: &str,
        task: &TaskRef,
    ) -> Option<Outcome> {
        let waiting = run.state.similar_waiting_task(task)?;
        let is_same_task = waiting.task == *task || at.driver.has(ReplicaBug::TrustOfferedStamps);
        let has_queue = plain_queue(&waiting.queue) == plain_queue(queue)
            || at.driver.has(ReplicaBug::TrustOfferedQueues);
        if is_same_task && has_queue {
            return None;
        }
        let mut offer = run.offer(&self.shard, &waiting);
        if soft_task(&run.state) == Some(waiting) {
            offer.sequence = 0;
        }
        let stale = Effect::Task(id, Err(Error::not_found("the task was scheduled again")));
        Some(Outcome { effects: vec![Effect::Offer(offer), stale], ..Outcome::default() })
    }
}
