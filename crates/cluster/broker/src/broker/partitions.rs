//! How a broker manages partitions: which ones it holds, how many a queue has, and the messages between them.

use std::{collections::BTreeMap, hash::BuildHasher, sync::Arc};

use everspan_types::{QueueKey, ShardId};

use super::{
    Broker,
    message::{Action, BrokerContext, Bug},
};
use crate::{
    metrics,
    partition::PartitionStep,
    partitioning::Partitioning,
    plans::PartitionKey,
    queue::Handover,
    scale::PartitionLimits,
    wire::{BrokerRequest, PartitionMessage, PollReply},
};

impl<C, S: BuildHasher + Default> Broker<C, S> {
    /// The partitions of a queue that this broker holds.
    pub(super) fn of_queue(
        &self,
        at: BrokerContext<'_>,
        queue: &QueueKey,
    ) -> Vec<Arc<PartitionKey>> {
        let mut key = PartitionKey { queue: queue.clone(), number: 0 };
        let most = self.limits.max.max(at.driver.plans().partitions(queue));
        let mut found = Vec::new();
        for number in 0..most {
            key.number = number;
            found.extend(self.slots.get_key_value(&key).map(|(key, _)| key.clone()));
        }
        found
    }

    /// Makes a partition reread the backlogs of all its shards.
    pub(super) fn refresh_all_shards(&mut self, at: BrokerContext<'_>, key: &PartitionKey) {
        if self.slots.get(key).is_none_or(|slot| !slot.reads_shards) {
            return;
        }
        for shard in at.driver.shards() {
            if self.slots.get(key).is_some_and(|slot| slot.partition.has(shard)) {
                self.with_known(at, key, |queue, now| queue.refresh(now, shard));
            }
        }
    }

    /// Releases the partitions that other nodes own now. The remaining ones reread all backlogs.
    pub(super) fn nodes_changed(&mut self, at: BrokerContext<'_>) {
        for key in self.keys() {
            if self.settle(at, &key) {
                self.refresh_all_shards(at, &key);
            }
        }
        self.open_all(at);
    }

    pub(super) fn apply_new_plan(&mut self, at: BrokerContext<'_>, queue: &QueueKey) {
        for key in self.of_queue(at, queue) {
            self.settle(at, &key);
        }
        self.open(at, queue);
    }

    /// Repairs the effects of lost or late messages: opens missing partitions and releases misplaced ones. Then
    /// broadcasts the plans again, or better ones if leaders have moved.
    pub(super) fn reconcile(&mut self, at: BrokerContext<'_>) {
        let plans = at.driver.plans();
        plans.expire(at.now);
        for key in self.keys() {
            if self.settle(at, &key)
                && key.number == 0
                && let Some((partitioning, version)) = plans.renew(at.now, &key.queue)
            {
                if let Some(better) =
                    at.driver.leaders().and_then(|led| partitioning.improved_for(&led))
                {
                    self.actions.extend(replan(at, &key.queue, better));
                    continue;
                }
                let plan = BrokerRequest::plan(key.queue.clone(), &partitioning, version);
                self.actions.push(Action::AnnouncePlan(plan));
            }
        }
        self.open_all(at);
    }

    /// Moves or divides a partition according to the node's plans. True if it stays here.
    fn settle(&mut self, at: BrokerContext<'_>, key: &PartitionKey) -> bool {
        let partitioning = at.driver.plans().partitioning(&key.queue);
        let partitions = partitioning.partitions();
        let is_local = key.number < partitions && at.driver.is_local(key);
        let Some(slot) = self.slots.get_mut(key) else { return false };
        let was_leaving = std::mem::replace(&mut slot.is_leaving, !is_local);
        if !is_local {
            self.with_known(at, key, |_, _| Vec::new());
        } else if partitions > 1 || slot.partition.of() > 1 {
            let shards = at.driver.shards();
            let mut left = Handover::default();
            self.work(at, key, |partition| {
                let (others, work) = partition.divide(at.now, &partitioning, &shards);
                left = others;
                work
            });
            self.pass_on(at, key, left);
        }
        if is_local && was_leaving {
            self.refresh_all_shards(at, key);
        }
        is_local
    }

    /// Opens this broker's partitions of divided queues. They cannot wait for a poll to open them, because all
    /// polls may go to other partitions.
    fn open_all(&mut self, at: BrokerContext<'_>) {
        for queue in at.driver.plans().partitioned_queues() {
            self.open(at, &queue);
        }
    }

    fn open(&mut self, at: BrokerContext<'_>, queue: &QueueKey) {
        let partitions = at.driver.plans().partitions(queue);
        for number in (0..partitions).filter(|_| partitions > 1) {
            let key = PartitionKey { queue: queue.clone(), number };
            if !self.slots.contains_key(&key) && at.driver.is_local(&key) {
                self.with(at, &key, |_, _| Vec::new());
            }
        }
    }

    /// Hands tasks and shards over to the partitions that are responsible for them now.
    pub(super) fn pass_on(&mut self, at: BrokerContext<'_>, key: &PartitionKey, left: Handover) {
        self.actions.extend(left.offers.into_iter().map(Action::Offer));
        let partitioning = at.driver.plans().partitioning(&key.queue);
        let mut refreshes: BTreeMap<u32, Vec<ShardId>> = BTreeMap::new();
        for shard in left.shards {
            refreshes.entry(partitioning.partition_of(shard)).or_default().push(shard);
        }
        for (number, shards) in refreshes {
            let to = PartitionKey { queue: key.queue.clone(), number };
            self.actions.push(Action::ToPartition(to, PartitionMessage::Refresh { shards }));
        }
    }

    /// Runs a side effect of a partition.
    pub(super) fn step(&mut self, at: BrokerContext<'_>, key: &PartitionKey, step: PartitionStep) {
        match step {
            PartitionStep::Lend { poll_id, to } => {
                if let Some(caller) = self.polls.remove(&poll_id) {
                    metrics::count(&metrics::POLLS_LENT, key.queue.kind);
                    self.actions.push(Action::Answer(caller, PollReply::At(to)));
                }
            }
            PartitionStep::Want { .. } if at.driver.has(Bug::ForgetWants) => {}
            PartitionStep::Want { polls } => {
                let partitions = at.driver.plans().partitions(&key.queue);
                for number in (0..partitions).filter(|number| *number != key.number) {
                    let to = PartitionKey { queue: key.queue.clone(), number };
                    self.actions.push(Action::ToPartition(
                        to,
                        PartitionMessage::Want { by: key.number, polls },
                    ));
                }
            }
        }
    }

    /// Handles a message from another partition.
    pub(super) fn handle_partition_message(
        &mut self,
        at: BrokerContext<'_>,
        to: &PartitionKey,
        message: PartitionMessage,
    ) {
        match message {
            PartitionMessage::Want { by, polls } => {
                self.work(at, to, |partition| partition.record_poll_request(at.now, by, polls));
            }
            PartitionMessage::Refresh { shards }
                if at.driver.plans().replacement_for(to).is_some() =>
            {
                let left = Handover { shards: shards.into_iter().collect(), ..Handover::default() };
                self.pass_on(at, to, left);
            }
            PartitionMessage::Refresh { shards } => {
                self.with(at, to, |_, _| Vec::new());
                self.work(at, to, |partition| partition.take_over_shards(at.now, &shards));
            }
            PartitionMessage::Load { of, tasks_per_second } => {
                if let Some(slot) = self.slots.get_mut(to) {
                    slot.scale.record_load(at.now, of, tasks_per_second);
                }
                if at.driver.plans().partitions(&to.queue) == 1 && at.driver.is_local(to) {
                    // The sender follows a plan that this node lacks, as after a restart. Polls would wait there
                    // beside the tasks here, until that plan expires.
                    self.actions.extend(replan(at, &to.queue, Partitioning::WHOLE));
                }
            }
        }
    }

    /// Measures the load of all queues here, and decides their number of partitions.
    pub(super) fn measure(&mut self, at: BrokerContext<'_>) {
        let now = at.now;
        let seconds = now.since(self.measured).as_secs_f64().max(0.1);
        self.measured = now;
        let shards = u32::try_from(at.driver.shards().len()).unwrap_or(u32::MAX);
        let limits = PartitionLimits { max: self.limits.max.min(shards), ..self.limits };
        for (key, slot) in &mut self.slots {
            let tasks = std::mem::take(&mut slot.offered).max(std::mem::take(&mut slot.given));
            let mut load = f64::from(tasks) / seconds;
            if !at.driver.has(Bug::CountHeldTasks) {
                load = load.min(slot.partition.queue.rate_limit());
            }
            if slot.is_leaving {
                continue;
            }
            let (queue, current) = (&key.queue, slot.partition.of());
            if key.number > 0 {
                let first = PartitionKey { queue: queue.clone(), number: 0 };
                let message = PartitionMessage::Load { of: key.number, tasks_per_second: load };
                self.actions.push(Action::ToPartition(first, message));
                continue;
            }
            let partitions = slot.scale.decide(now, load, current, limits);
            if partitions != current {
                tracing::info!(
                    queue = queue.name,
                    kind = queue.kind.name(),
                    partitions,
                    "changing the number of a task queue's partitions"
                );
                let partitioning = match at.driver.leaders() {
                    Some(leaders) => Partitioning::beside(&leaders, partitions),
                    None => Partitioning::plain(partitions),
                };
                self.actions.extend(replan(at, queue, partitioning));
            }
        }
    }
}

/// Gives a queue a new plan. Returns the actions that notify all brokers.
fn replan<C>(
    at: BrokerContext<'_>,
    queue: &QueueKey,
    partitioning: Partitioning,
) -> [Action<C>; 2] {
    let version = at.driver.plans().decide(at.now, queue, partitioning.clone());
    let plan = BrokerRequest::plan(queue.clone(), &partitioning, version);
    [Action::AnnouncePlan(plan), Action::Planned(queue.clone())]
}
