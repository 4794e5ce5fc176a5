//! Moves a poll between partitions until it finds a task. Pure.

use std::time::Duration;

use everspan_types::{QueueKey, StartedTask};

use crate::{
    plans::{OpenPoll, PartitionKey, Plans},
    wire::PollReply,
};

/// Delay before a poll continues at a queue's new owner.
const MOVE_PAUSE: Duration = Duration::from_millis(20);

/// A poll that moves between partitions. `T` is an instant of any clock.
#[derive(Debug)]
pub struct PollSearch<T> {
    queue: QueueKey,
    until: T,
    /// The partition that another one sent the poll to.
    sent_to: Option<u32>,
    /// Counts the poll at its current partition.
    open: Option<OpenPoll>,
}

/// What to do after a partition's reply.
#[derive(Debug, PartialEq)]
pub enum PollStep {
    /// Reply to the worker, with or without a task.
    Done(Option<StartedTask>),
    /// Poll [`PollSearch::next`] after this pause.
    PollAgain(Duration),
}

impl<T: Copy + PartialOrd> PollSearch<T> {
    /// A poll that waits until `until`.
    #[must_use]
    pub fn new(queue: QueueKey, until: T) -> Self {
        Self { queue, until, sent_to: None, open: None }
    }

    /// The deadline for the reply to the worker.
    #[must_use]
    pub fn until(&self) -> T {
        self.until
    }

    /// The partition to poll next.
    pub fn next(&mut self, plans: &Plans) -> PartitionKey {
        let open = plans.open_poll(&self.queue, self.sent_to.take());
        let number = open.number;
        self.open = Some(open);
        PartitionKey { queue: self.queue.clone(), number }
    }

    /// Handles the reply of a partition, or the loss of its node.
    pub fn handle_reply(&mut self, now: T, polled: PollReply) -> PollStep {
        self.open = None;
        match polled {
            PollReply::Task(task) => PollStep::Done(Some(task)),
            PollReply::Empty => PollStep::Done(None),
            PollReply::Moved | PollReply::At(_) if now >= self.until => PollStep::Done(None),
            PollReply::Moved => PollStep::PollAgain(MOVE_PAUSE),
            PollReply::At(number) => {
                self.sent_to = Some(number);
                PollStep::PollAgain(Duration::ZERO)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use everspan_types::{NamespaceId, RunId, TaskKind, Time};

    use super::*;
    use crate::partitioning::Partitioning;

    #[test]
    fn poll_follows_redirects_until_its_deadline() {
        let namespace = NamespaceId(RunId::FIRST.0);
        let queue = QueueKey { namespace, kind: TaskKind::Activity, name: "queue".into() };
        let (plans, at) = (Plans::default(), Time::from_millis);
        plans.learn(at(0), &queue, Partitioning::plain(4), 1);
        let mut poll = PollSearch::new(queue, at(1_000));
        poll.next(&plans);
        assert_eq!(
            poll.handle_reply(at(10), PollReply::At(3)),
            PollStep::PollAgain(Duration::ZERO)
        );
        assert_eq!(poll.next(&plans).number, 3);
        assert_eq!(poll.handle_reply(at(20), PollReply::Moved), PollStep::PollAgain(MOVE_PAUSE));
        poll.next(&plans);
        assert_eq!(poll.handle_reply(at(1_000), PollReply::At(2)), PollStep::Done(None));
    }
}
