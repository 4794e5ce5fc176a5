//! Polls of the workers, and the tasks that they return.

use std::time::Duration;

use everspan_proto::{
    history::history_event::Attributes, workflowservice::PollWorkflowTaskQueueResponse,
};
use everspan_types::{Poller as BrokerPoller, QueueKey, StartedTask};

use super::Simulation;
use crate::{
    message::{Packet, PollId},
    record::decode_task,
    sched::SimEvent,
    setup::{Mutation, NAMESPACE, QUEUE},
    versions,
    violation::Check,
    worker::WorkerContext,
};

impl Simulation {
    pub(crate) fn poll(&mut self, id: PollId) {
        let Some(poller) = self.workers.pollers.get(id.poller) else { return };
        if self.is_over || poller.number != id.number {
            return;
        }
        let name = self.workers.queue_of(poller);
        let version = versions::of_worker(&self.setup, poller.worker);
        let requested = if self.setup.mutation == Some(Mutation::MixVersions) {
            versions::of_worker(&self.setup, self.sched.rng.below(self.setup.workers))
        } else {
            version.clone()
        };
        // Workers with a version poll their own queue, as in the gateway.
        let name = match &requested {
            Some(version) if !poller.is_sticky => version.queue(&name),
            _ => name,
        };
        let deployment_options = versions::options(requested.as_ref());
        let queue = QueueKey { namespace: NAMESPACE, kind: poller.kind, name: name.clone() };
        let identity = self.workers.identity(poller.worker);
        let request_id = format!("poll{}.{}", id.poller, id.number);
        let poller = BrokerPoller {
            identity,
            request_id,
            queue: name,
            deployment_options,
            is_sticky: poller.is_sticky,
            ..Default::default()
        };
        let wait = self.sched.rng.millis(5_000, 30_000);
        self.record.polls(self.sched.now, id, queue.clone(), version);
        let node = self.pick_node();
        self.polled.insert(id.poller, node);
        self.transmit(node, Packet::Poll { id, queue, poller, wait });
        self.sched.after(wait + Duration::from_secs(2), SimEvent::PollGiveUp(id));
    }

    pub(crate) fn next_poll(&mut self, id: PollId, wait: Duration) {
        if let Some(poller) = self.workers.pollers.get_mut(id.poller) {
            poller.number = id.number + 1;
            let next = PollId { poller: id.poller, number: poller.number };
            self.sched.after(wait, SimEvent::Poll(next));
        }
    }

    pub(crate) fn poll_give_up(&mut self, id: PollId) {
        let Some(poller) = self.workers.pollers.get(id.poller) else { return };
        if poller.number != id.number {
            return;
        }
        if self.sched.rng.chance(50) {
            let node = self.polled.get(&id.poller).copied().unwrap_or(1);
            self.transmit(node, Packet::CancelPoll { id });
        }
        self.next_poll(id, Duration::ZERO);
    }

    pub(crate) fn poll_answer(&mut self, id: PollId, task: Option<StartedTask>) {
        let Some(poller) = self.workers.pollers.get(id.poller) else { return };
        if poller.number != id.number {
            return;
        }
        let worker = poller.worker;
        if poller.is_sticky
            && let Some(StartedTask::Workflow(task)) = &task
            && let Some(queue) = scheduled_queue(&decode_task(task))
            && queue == QUEUE
        {
            self.record.fail(Check::TaskContent, format!("a sticky poll got a task of {queue}"));
        }
        let wait = self.sched.rng.millis(1, 100);
        self.next_poll(id, wait);
        if let Some(task) = task {
            let Self { sched, record, setup, workers, is_winding_down, .. } = self;
            let mut cx = WorkerContext { sched, record, setup, is_winding_down: *is_winding_down };
            workers.take(&mut cx, worker, task);
        }
    }
}

/// The queue for which a workflow task was scheduled, if the task's events say so.
fn scheduled_queue(task: &PollWorkflowTaskQueueResponse) -> Option<String> {
    let [.., scheduled, started] = &task.history.as_ref()?.events[..] else { return None };
    match &scheduled.attributes {
        Some(Attributes::WorkflowTaskScheduledEventAttributes(attributes))
            if task.query.is_none() && started.event_id == task.started_event_id =>
        {
            Some(attributes.task_queue.as_ref()?.name.clone())
        }
        _ => None,
    }
}
