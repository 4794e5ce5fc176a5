//! Collects the task offers (notices to a broker that a task is ready for a worker) that one change adds and withdraws.

use everspan_types::{Offer, QueueKey, TaskRef};
use foldhash::{HashMap, HashSet};

use crate::outcome::{Effect, Outcome};

/// The task offers of one change, before they are sent to brokers.
#[derive(Debug, Default)]
pub(crate) struct Offers {
    /// The offers in the order in which they were made. A withdrawn offer leaves `None`.
    made: Vec<Option<Offer>>,
    /// Maps each of the first `indexed` offers to its index in `made`. It is built lazily, since most changes withdraw
    /// no offer.
    positions: HashMap<(QueueKey, TaskRef), usize>,
    indexed: usize,
    /// True if the outcome already contains task offers from an earlier change of the run.
    has_earlier: bool,
    /// The task offers that this change withdraws, but that an earlier change made.
    withdrawn: HashSet<(QueueKey, TaskRef)>,
}

impl Offers {
    /// An empty collection for a change. `effects` are those of earlier changes in the same outcome.
    pub(crate) fn after(effects: &[Effect]) -> Self {
        let has_earlier = effects.iter().any(|effect| matches!(effect, Effect::Offer(_)));
        Self { has_earlier, ..Self::default() }
    }

    /// Adds a task offer, to be sent to the task's broker.
    pub(crate) fn add(&mut self, offer: Offer) {
        self.made.push(Some(offer));
    }

    /// Withdraws a task offer that has not been sent yet. If the broker already has the offer, it learns that the task
    /// is gone when it tries to start it.
    pub(crate) fn withdraw(&mut self, offer: impl FnOnce() -> Offer) {
        if self.made.is_empty() && !self.has_earlier {
            return;
        }
        for (position, made) in self.made.iter().enumerate().skip(self.indexed) {
            if let Some(made) = made {
                self.positions.insert((made.queue.clone(), made.task.clone()), position);
            }
        }
        self.indexed = self.made.len();
        let offer = offer();
        let name = (offer.queue, offer.task);
        match self.positions.remove(&name).and_then(|position| self.made.get_mut(position)) {
            Some(made) => *made = None,
            None => drop(self.withdrawn.insert(name)),
        }
    }

    /// Adds the remaining offers to the outcome, and removes withdrawn ones that an earlier change
    /// put there.
    pub(crate) fn put(self, out: &mut Outcome) {
        let Self { made, withdrawn, .. } = self;
        if !withdrawn.is_empty() {
            let is_withdrawn =
                |offer: &Offer| withdrawn.contains(&(offer.queue.clone(), offer.task.clone()));
            out.effects.retain(|e| !matches!(e, Effect::Offer(offer) if is_withdrawn(offer)));
        }
        out.effects.extend(made.into_iter().flatten().map(Effect::Offer));
    }
}

#[cfg(test)]
mod tests {
    use everspan_types::{NamespaceId, Priority, RunId, ShardId, TaskKind};
    use uuid::Uuid;

    use super::*;

    fn offer(queue: &str, event: i64) -> Offer {
        let namespace = NamespaceId(Uuid::nil());
        Offer {
            queue: QueueKey { namespace, kind: TaskKind::Activity, name: queue.into() },
            shard: ShardId(1),
            workflow_id: "w".into(),
            run_id: RunId(Uuid::nil()),
            task: TaskRef::Activity { scheduled_event_id: event, stamp: 1 },
            sequence: 0,
            priority: Priority::default(),
            sticky: false,
        }
    }

    fn put(out: &mut Outcome, added: &[(&str, i64)], withdrawn: &[(&str, i64)]) -> Vec<String> {
        let mut offers = Offers::after(&out.effects);
        added.iter().for_each(|(queue, event)| offers.add(offer(queue, *event)));
        withdrawn.iter().for_each(|(queue, event)| offers.withdraw(|| offer(queue, *event)));
        offers.put(out);
        let offers = out.effects.iter().filter_map(|effect| match effect {
            Effect::Offer(offer) => Some(format!("{} {:?}", offer.queue.name, offer.task)),
            _ => None,
        });
        offers.map(|text| text.replace("Activity { scheduled_event_id: ", "")).collect()
    }

    #[test]
    fn withdrawn_task_offers_are_not_sent() {
        let mut out = Outcome::default();
        let first = put(&mut out, &[("a", 5), ("a", 6), ("b", 5)], &[("a", 5), ("a", 9)]);
        assert_eq!(first, ["a 6, stamp: 1 }", "b 5, stamp: 1 }"]);
        let second = put(&mut out, &[("a", 7)], &[("a", 6)]);
        assert_eq!(second, ["b 5, stamp: 1 }", "a 7, stamp: 1 }"], "nor does an earlier change's");
    }
}
