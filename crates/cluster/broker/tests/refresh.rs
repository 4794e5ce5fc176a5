//! A queue whose shard gets a new leader.

use std::{sync::Arc, time::Duration};

use everspan_broker::{
    BacklogPage, QueueConfig,
    queue::{Queue, QueueAction},
};
use everspan_types::{Poller, ShardId, Time};

const SHARD: ShardId = ShardId(1);

fn queue_with_poll() -> (Queue, Vec<QueueAction>) {
    let now = Time::from_millis(0);
    let mut queue = Queue::new(now, &[SHARD], Arc::<QueueConfig>::default(), 1_000.0);
    let actions = queue.poll(now, 1, Poller::default(), Time::from_millis(60_000));
    (queue, actions)
}

fn reads_the_shard(actions: &[QueueAction]) -> bool {
    matches!(actions, [QueueAction::Read(read)] if read.shard == SHARD && read.lane_scan.is_some())
}

#[test]
fn queue_rereads_the_backlog_when_its_shard_has_a_new_leader() {
    let (mut queue, _) = queue_with_poll();
    let now = Time::from_millis(10);
    assert_eq!(queue.backlog(now, SHARD, BacklogPage::default()), []);
    assert!(reads_the_shard(&queue.refresh(now, SHARD)));
}

#[test]
fn refresh_during_a_backlog_read_waits_for_that_read_without_a_timer() {
    let (mut queue, actions) = queue_with_poll();
    assert!(reads_the_shard(&actions));
    let now = Time::from_millis(10);
    assert_eq!(queue.refresh(now, SHARD), []);
    // The deadline of the poll.
    assert_eq!(queue.next_tick(), Some(Time::from_millis(60_000)));
    let again = queue.backlog(now + Duration::from_secs(1), SHARD, BacklogPage::default());
    assert!(reads_the_shard(&again));
}

#[test]
fn refresh_rereads_a_failed_shard_without_waiting_for_the_retry_delay() {
    let (mut queue, _) = queue_with_poll();
    let now = Time::from_millis(10);
    assert_eq!(queue.backlog_failed(now, SHARD), []);
    assert!(reads_the_shard(&queue.refresh(now, SHARD)));
}
