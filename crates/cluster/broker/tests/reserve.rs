//! A shard reserves a poll only where an offer would have matched at once.

#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use everspan_broker::{
    BacklogPage, QueueConfig,
    queue::{Queue, QueueAction, StartOutcome},
};
use everspan_types::{
    NamespaceId, Offer, Poller, Priority, QueueKey, RunId, ShardId, TaskKind, TaskRef, Time,
};
use proptest::prelude::*;

const SHARD: ShardId = ShardId(1);
const NOW: Time = Time::from_millis(1_000_000);
const DEADLINE: Time = Time::from_millis(2_000_000);

fn offer(stamp: u32, key: u8, tenant: u8) -> Offer {
    let namespace = NamespaceId(RunId::FIRST.0);
    Offer {
        queue: QueueKey { namespace, kind: TaskKind::Workflow, name: "q".into() },
        shard: SHARD,
        workflow_id: "w".into(),
        run_id: RunId::FIRST,
        task: TaskRef::Workflow { scheduled_event_id: 2, stamp },
        sequence: stamp.into(),
        priority: Priority { key, fairness_key: tenant.to_string(), ..Priority::default() },
        sticky: false,
    }
}

/// A queue with one poll, which has read its empty backlog.
fn queue_with_poll(config: QueueConfig) -> Queue {
    let mut queue = Queue::new(NOW, &[SHARD], Arc::new(config), 1_000.0);
    queue.poll(NOW, 0, Poller::default(), DEADLINE);
    assert_eq!(queue.reserve(NOW, &offer(1, 3, 0)), None, "the backlog may have earlier tasks");
    queue.backlog(NOW, SHARD, BacklogPage::default());
    queue
}

#[test]
fn failed_reservation_frees_the_poll_for_a_later_offer_of_the_task() {
    for outcome in [StartOutcome::Stale, StartOutcome::Unavailable] {
        let (mut queue, task) = (queue_with_poll(QueueConfig::default()), offer(1, 3, 0));
        let (match_id, _) = queue.reserve(NOW, &task).unwrap();
        assert_eq!(queue.offer(NOW, task.clone()), []);
        let actions = queue.started(NOW, match_id, outcome);
        assert!(matches!(&actions[..], [QueueAction::Start { offer, .. }] if *offer == task));
    }
}

proptest! {
    #[test]
    fn reserving_polls_for_tasks_changes_neither_dispatch_order_nor_rate(
        rate in prop::option::of(0u8..4),
        key_rate in prop::option::of(0u8..3),
        steps in prop::collection::vec((any::<bool>(), 0u64..600, 1u8..4, 0u8..3), 0..60),
    ) {
        let config = || QueueConfig {
            rate: rate.map(f32::from),
            fairness_key_rate: key_rate.map(f32::from),
            ..QueueConfig::default()
        };
        let (mut plain, mut reserving, mut now) = (queue_with_poll(config()), queue_with_poll(config()), NOW);
        for (number, (is_poll, pause_ms, key, tenant)) in (1u32..).zip(steps) {
            now = now + Duration::from_millis(pause_ms);
            if is_poll {
                let poller = Poller { request_id: number.to_string(), ..Poller::default() };
                let poll = |queue: &mut Queue| queue.poll(now, number.into(), poller.clone(), DEADLINE);
                prop_assert_eq!(poll(&mut plain), poll(&mut reserving));
                continue;
            }
            let offer = offer(number, key, tenant);
            let expected = plain.offer(now, offer.clone());
            let actions = match reserving.reserve(now, &offer) {
                Some((match_id, poller)) => vec![QueueAction::Start { match_id, offer, poller }],
                None => reserving.offer(now, offer),
            };
            prop_assert_eq!(actions, expected);
        }
        prop_assert_eq!(plain.status(now), reserving.status(now));
    }
}
