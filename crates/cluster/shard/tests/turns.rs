//! Wake-ups and messages are scheduled fairly between namespaces, and both wait for checkpoints.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_execution::message::Message;
use everspan_memory::Fill;
use everspan_proto::workflowservice as api;
use everspan_shard::{
    Delivery, PlainView, Receipt, ReplicaOptions, Shard, ShardMessage,
    call::{Reply, Request, ShardCall},
    message::{Input, SelfMessage, ShardRequest},
};
use everspan_storage::{Batch, MemStore};
use everspan_types::{Error, NamespaceId, Result, RunId, ShardId, Time};
use proptest::{collection::vec, prelude::*};
use uuid::Uuid;

use crate::{
    common::{BEGIN as NOW, empty_shard, seconds, workflow},
    leader::{Leader, OPTIONS},
};

const SHARD: ShardId = ShardId(1);
const SECOND: Duration = Duration::from_secs(1);

fn namespace(number: u8) -> NamespaceId {
    NamespaceId(Uuid::from_u128(number.into()))
}

fn run(number: usize) -> RunId {
    RunId(Uuid::from_u128(number as u128))
}

/// A shard with these wake-ups of runs 0, 1 and so on. Those of namespace 0 have the rows of release 0.4.
fn shard_with(wakes: &[(u8, Time)]) -> Shard {
    let (mut shard, mut batch) = (empty_shard(), Batch::default());
    for (number, (of, at)) in wakes.iter().enumerate() {
        let mut key = match of {
            0 => b"t".to_vec(),
            _ => [&b"T"[..], namespace(*of).0.as_bytes()].concat(),
        };
        key.extend(at.as_nanos().to_be_bytes());
        key.extend(run(number).0.as_bytes());
        batch.put(key, Bytes::new());
    }
    shard.store.table.apply(1, batch);
    shard
}

#[test]
fn due_timer_is_among_first_two_to_fire_despite_backlog_of_another_namespace() {
    for (of, age) in [(1, 1), (3, 1), (1, 3_600), (0, 1), (0, 3_600)] {
        let mut wakes = vec![(of, NOW - SECOND * age); 5_000];
        wakes[0] = (2, NOW);
        let mut shard = shard_with(&wakes);
        // Also if each step takes one run.
        let first = [1, 1].map(|limit| shard.wakes.take_due(&shard.store, NOW, limit).unwrap());
        assert!(first.concat().contains(&run(0)), "behind namespace {of}, {age} s late");
    }
}

#[test]
fn long_overdue_timers_alternate_with_newly_due_ones() {
    for of in [0, 1] {
        let old = (of, NOW - SECOND * 600);
        let mut shard = shard_with(&[old, old, old, (of, NOW), (of, NOW)]);
        assert_eq!(shard.wakes.take_due(&shard.store, NOW, 9).unwrap(), [3, 0, 4, 1, 2].map(run));
    }
}

#[test]
fn timers_of_suspended_namespace_do_not_fire() {
    let mut shard = shard_with(&[(1, NOW), (2, NOW)]).with_view(PlainView {
        is_suspended: Box::new(|of| of == namespace(1)),
        ..PlainView::default()
    });
    assert_eq!(shard.wakes.take_due(&shard.store, NOW, 9), Ok(vec![run(1)]));
    assert!(shard.wakes.next_wake() > NOW);
}

impl Leader {
    fn without_checkpoints() -> Self {
        let options = ReplicaOptions {
            checkpoint_every: SECOND * 86_400,
            checkpoint_bytes: 1 << 30,
            table_bytes_max: 1 << 30,
            ..OPTIONS
        };
        Self::on(Arc::<MemStore>::default(), options, |shard| shard)
    }

    /// Starts the next run, from 1 on. Its workflow ID is that number.
    fn start_in(&mut self, of: u8, timeout_seconds: i64) -> RunId {
        let workflow_id = (self.driver.ids_issued() + 1).to_string();
        let call = api::StartWorkflowExecutionRequest {
            workflow_run_timeout: seconds(timeout_seconds),
            ..workflow(&workflow_id)
        }
        .into_call();
        let request = Request { namespace: namespace(of), ..self.request(&workflow_id, call) };
        self.exchange::<Reply>(ShardRequest::Call(request)).unwrap();
        RunId(self.driver.last_id())
    }

    fn set_clocks(&mut self, now: Time) {
        (self.now, self.counted) = (now, now.since(NOW));
    }

    /// Lets time pass, and returns the runs that woke.
    fn pass(&mut self, time: Duration) -> Vec<RunId> {
        let until = self.now + time;
        while self.replica.shard.wakes.next_wake() <= until {
            self.set_clocks(self.now.max(self.replica.shard.wakes.next_wake()));
            self.handle(Input::FromSelf(SelfMessage::Wake));
        }
        self.set_clocks(until);
        std::mem::take(&mut self.woken)
    }

    fn rows(&self, kind: u8) -> usize {
        self.replica.shard.store.table.scan(&[kind], &[kind + 1], usize::MAX, false).unwrap().len()
    }

    /// A leader with a message to each of these namespaces, 1 to 3, in its outbox. Their sequences begin at 1.
    fn with_messages(namespaces: &[u8]) -> Self {
        let (mut leader, mut batch) = (Self::without_checkpoints(), Batch::default());
        let runs = [1, 2, 3].map(|of| leader.start_in(of, 3_600));
        for (sequence, of) in (1_u64..).zip(namespaces) {
            let run = runs[usize::from(*of) - 1];
            let message = Message::review_permits(namespace(*of), &of.to_string(), run);
            let key = [&b"o"[..], &SHARD.0.to_be_bytes(), &sequence.to_be_bytes()].concat();
            batch.put(key, ShardMessage::Message(message).to_bytes());
        }
        leader.changes += 1;
        leader.replica.shard.store.table.apply(leader.changes, batch);
        leader.fail_over();
        leader
    }

    fn receive(&mut self, delivery: Delivery) -> Result<Receipt> {
        self.exchange(ShardRequest::Deliver(delivery))
    }

    fn end_delivery(&mut self, taken: Result<Receipt>) {
        self.handle(Input::Delivered { to: SHARD, term: self.term, taken });
        self.handle(Input::FromSelf(SelfMessage::Send(vec![SHARD])));
    }

    /// Returns false if the next delivery is refused.
    fn deliver(&mut self) -> bool {
        let delivery = self.delivery.take().unwrap();
        let taken = self.receive(delivery);
        self.end_delivery(taken.clone());
        taken.is_ok()
    }
}

#[test]
fn timer_burst_is_throttled_by_checkpoints_without_delaying_other_namespace() {
    let mut leader = Leader::without_checkpoints();
    // More than a lane keeps in memory.
    let crowd: Vec<_> = (0..1_100).map(|_| leader.start_in(1, 1)).collect();
    let neighbour = leader.start_in(2, 3);
    leader.driver.tables = Fill::Half;
    let mut woken = leader.pass(SECOND * 2);
    assert_eq!(woken.len(), 128, "one ration before the checkpoint begins, and one after");
    assert_eq!(leader.pass(SECOND * 2), [neighbour]);
    leader.start_in(2, 3_600);
    woken.extend(leader.pass(SECOND));
    assert_eq!(woken.len(), 129, "wake-ups keep pace with calls");
    leader.write_checkpoint();
    woken.extend(leader.pass(SECOND));
    assert!((193..400).contains(&woken.len()), "{}", woken.len());
    leader.driver.tables = Fill::Low;
    woken.extend(leader.pass(SECOND));
    assert_eq!(woken, crowd);
}

#[test]
fn timers_in_old_and_new_key_formats_fire_and_leave_no_rows() {
    for has_new_leader in [false, true] {
        let mut leader = Leader::without_checkpoints();
        let [first, third] = [1, 300].map(|timeout| leader.start_in(1, timeout));
        // The keys of release 0.4.0 have no namespace.
        let mut batch = Batch::default();
        for (key, row) in leader.replica.shard.store.table.scan(b"T", b"U", 2, false).unwrap() {
            batch.put([b"t", &key[17..]].concat(), row);
            batch.delete(key);
        }
        leader.changes += 1;
        leader.replica.shard.store.table.apply(leader.changes, batch);
        leader.fail_over();
        let [second, fourth] = [2, 400].map(|timeout| leader.start_in(1, timeout));
        assert_eq!((leader.rows(b't'), leader.rows(b'T')), (2, 2));
        if has_new_leader {
            leader.fail_over();
        }
        assert_eq!(leader.pass(SECOND * 400), [first, second, third, fourth]);
        assert_eq!((leader.rows(b't'), leader.rows(b'T')), (0, 0));
    }
}

#[test]
fn message_overtakes_backlog_of_other_namespace() {
    let mut leader = Leader::with_messages(&[vec![1; 2_000], vec![2]].concat());
    assert!(leader.deliver());
    assert_eq!(&leader.received[256..], [2_001]);
}

#[test]
fn message_backlog_gets_one_delivery_per_checkpoint_while_memory_tables_are_full() {
    let mut leader = Leader::with_messages(&[1; 12_000]);
    leader.driver.tables = Fill::Full;
    assert!(leader.deliver() && !leader.deliver());
    leader.write_checkpoint();
    assert!(leader.deliver());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn each_timer_fires_once_and_on_time(
        crowds in vec((0..4_u8, 0..400_u32, 1..300_usize), 1..8),
        limit in 1..100_usize,
    ) {
        let begin = NOW - SECOND * 150;
        let wakes = crowds.iter().flat_map(|(of, at, count)| vec![(*of, begin + SECOND * *at); *count]);
        let wakes: Vec<_> = wakes.collect();
        let (mut shard, mut now, mut woken) = (shard_with(&wakes), NOW, BTreeSet::new());
        while now < NOW + SECOND * 300 {
            let due = shard.wakes.take_due(&shard.store, now, limit).unwrap();
            for run in &due {
                prop_assert!(woken.insert(*run));
                prop_assert_eq!(wakes[run.0.as_u128() as usize].1.max(NOW), now);
            }
            prop_assert!(due.len() == limit || shard.wakes.next_wake() > now, "it spins");
            now = now.max(shard.wakes.next_wake());
        }
        prop_assert_eq!(woken.len(), wakes.len());
    }

    #[test]
    fn each_message_takes_effect_once_and_in_the_order_of_its_namespace(
        bursts in vec((1..=3_u8, 1..400_usize), 3..8),
        faults in vec((0..8, 1..512_usize), 0..10),
    ) {
        let namespaces: Vec<_> = bursts.iter().flat_map(|(of, count)| vec![*of; *count]).collect();
        let mut leader = Leader::with_messages( &namespaces);
        let (mut faults, mut late) = (faults.into_iter(), Vec::new());
        while let Some(mut delivery) = leader.delivery.take() {
            let (fault, message_count) = faults.next().unwrap_or((9, 0));
            late.push(delivery.clone());
            if fault < 3 {
                // With fault 2, the sender takes the receipt of a shorter delivery for that of this one.
                delivery.messages.truncate(message_count);
            }
            let taken = leader.receive(delivery);
            match fault {
                0 => leader.end_delivery(Err(Error::unavailable("the receipt is lost"))),
                1 => leader.fail_over(),
                _ => leader.end_delivery(taken),
            }
            if fault == 3 {
                drop(leader.receive(late[message_count % late.len()].clone()));
            }
        }
        let mut expected: Vec<_> = (1..=namespaces.len() as u64).collect();
        for sequences in [&mut expected, &mut leader.received] {
            sequences.sort_by_key(|sequence| namespaces[*sequence as usize - 1]);
        }
        prop_assert_eq!(&leader.received, &expected);
        // Without another change, the next tick deletes the delivered messages.
        leader.handle(Input::FromSelf(SelfMessage::Tick));
        prop_assert_eq!((leader.rows(b'o'), leader.rows(b'I')), (0, 0));
    }
}
