//! Offers tasks to the workers of their versions, and refuses workers of other versions.
//!
//! A rate limit applies separately to each version's part of a queue. Workers that start late get the waiting
//! activities of pinned workflows within ten seconds, or an eighth of the time that the activities have waited.

use everspan_execution::PendingTask;
use everspan_types::{Error, Offer, Result, StartedTask, TaskRef};

use crate::{decisions::tasks::TaskCx, outcome::Effect, rows::keys, run::Run, shard::Shard};

impl Run {
    /// Builds the offer that tells a task queue's broker that this task is ready for a worker.
    pub(crate) fn offer(&self, shard: &Shard, task: &PendingTask) -> Offer {
        let info = &self.state.info;
        // Brokers of other versions read this task's row, too. They give the task back.
        let ramps = matches!(task.task, TaskRef::Workflow { .. }) && self.state.ramps();
        let queue = keys::queue_of(task);
        Offer {
            queue: if task.sticky {
                queue
            } else {
                shard.store.broker_queue(queue, &info.workflow_id, ramps)
            },
            shard: shard.id,
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id,
            task: task.task.clone(),
            sequence: if ramps { 0 } else { task.sequence },
            priority: task.priority.clone(),
            sticky: task.sticky,
        }
    }

    /// Passes on the result of a task start. If the start was refused because the task now belongs to another worker
    /// version, also offers the task there.
    pub(crate) fn reoffer_if_wrong_version(
        &mut self,
        taking: TaskCx<'_>,
        started: Result<StartedTask>,
        task: &TaskRef,
    ) -> Result<StartedTask> {
        let TaskCx { shard, now, poller, out } = taking;
        if started.is_ok() || self.state.may_take(&shard.store.routing, task, poller) {
            return started;
        }
        if let Some(task) = self.state.waiting_task(task) {
            if task.sticky {
                let moved = self.sticky_unavailable(shard, now, &task.task);
                out.batch.ops.extend(moved.batch.ops);
                out.effects.extend(moved.effects);
            } else {
                out.effects.push(Effect::Offer(self.offer(shard, &task)));
            }
        }
        started
    }

    /// Moves the run to the worker's version, if an activity needs that before it starts. Then the
    /// worker gets no task, and the activity waits until a workflow task was completed on that
    /// version.
    pub(crate) fn upgrade_before(
        &mut self,
        taking: &mut TaskCx<'_>,
        scheduled_event_id: i64,
        stamp: u32,
    ) -> Result<()> {
        let TaskCx { shard, now, poller, out } = taking;
        let is_meant =
            self.state.activities.get(&scheduled_event_id).is_some_and(|a| a.stamp == stamp);
        let upgrade = self.state.upgrade_for(&shard.store.routing, scheduled_event_id, poller);
        let Some(upgrade) = upgrade.filter(|_| is_meant) else { return Ok(()) };
        self.change(shard, *now, out, |tx| {
            tx.upgrade(upgrade);
            Ok(())
        })?;
        Err(Error::not_found("the activity waits until its run is on the worker's version"))
    }
}
