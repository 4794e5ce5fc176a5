//! Moves slots between two shards and back, without failures. The simulation tests failures.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use everspan_execution::{
    message::{Body, Message},
    state::Parent,
};
use everspan_shard::{
    Outcome, Ownership, Shard, ShardMap, ShardMessage, TransferStep,
    call::{Call, ShardCall},
    start_run,
};
use everspan_storage::{MemStore, Table};
use everspan_types::{Error, Limits, RunId, SLOTS, ShardId, Slots, slot};
use uuid::Uuid;

use crate::common::{NAMESPACE, NOW, commit, start_params, workflow};

struct One {
    shard: Shard,
}

impl One {
    fn new(id: u32, map: &ShardMap) -> Self {
        let table = Table::open(ShardId(id), Arc::new(MemStore::default())).unwrap();
        let mut shard = Shard::new(ShardId(id), table, Arc::new(Limits::default()), map.clone());
        shard.load_slots().unwrap();
        shard.load_totals();
        Self { shard }
    }

    fn commit(&mut self, outcome: Outcome) {
        commit(&mut self.shard, outcome.batch);
    }

    fn start(&mut self, workflow_id: &str, run: u128) {
        let call: Call = workflow(workflow_id).into_call();
        let run = RunId(Uuid::from_u128(run));
        let started = start_run(&mut self.shard, start_params(run), &call).unwrap();
        self.commit(started.1);
    }

    /// Number of open executions, by the totals of namespaces.
    fn open_executions(&self) -> i64 {
        let (stored, real) = self.shard.compare_usage().unwrap();
        assert_eq!(stored, real);
        assert!(self.shard.has_counted_all());
        assert_eq!(self.shard.store.wrong_totals().unwrap(), []);
        assert!(self.shard.store.wrong_index_rows().unwrap().is_empty());
        stored.values().map(|usage| usage.open).sum()
    }

    /// Number of rows that belong to runs.
    fn rows(&self) -> usize {
        let rows = self.shard.store.table.scan(&[1], &[u8::MAX], usize::MAX, false).unwrap();
        rows.iter().filter(|(key, _)| b"crhtTqvl".contains(&key[0])).count()
    }
}

/// Transfers slots to another shard, and applies all messages there.
fn give(from: &mut One, to: &mut One, slots: Slots) {
    for _ in 0..10_000 {
        match from.shard.give(slots, to.shard.id).unwrap() {
            TransferStep::Done => return,
            TransferStep::Again => {}
            TransferStep::Quiet => {
                let outcome = from.shard.store.begin_giving(to.shard.id).unwrap();
                from.commit(outcome);
            }
            TransferStep::Write(outcome) | TransferStep::Given(outcome) => from.commit(*outcome),
            TransferStep::Wait => panic!("all letters were taken"),
        }
        let prefix = [b"o".as_slice(), &to.shard.id.0.to_be_bytes()].concat();
        let end = [b"o".as_slice(), &(to.shard.id.0 + 1).to_be_bytes()].concat();
        for (key, raw) in from.shard.store.table.scan(&prefix, &end, usize::MAX, false).unwrap() {
            let message = ShardMessage::from_bytes(&raw).unwrap();
            let taken = to.shard.take_shard_message(from.shard.id, &message).unwrap();
            to.commit(taken.unwrap());
            let mut gone = Outcome::default();
            gone.batch.delete(key);
            from.commit(gone);
        }
    }
    panic!("it never ends");
}

#[test]
fn transfer_between_shards_moves_all_rows_of_old_and_new_runs() {
    let map = ShardMap::initial(1);
    let (mut one, mut two) = (One::new(1, &map), One::new(2, &map));
    for n in 0..40 {
        one.start(&format!("before-{n}"), n + 1);
    }
    let rows = one.rows();
    for round in 0..3 {
        give(&mut one, &mut two, Slots::ALL);
        assert_eq!((one.rows(), one.shard.summaries.open_runs()), (0, 0), "round {round}");
        assert_eq!(one.shard.store.slot_record().slots, Slots::default());
        assert_eq!(two.shard.store.slot_record().slots, Slots::ALL);
        let there = Ownership::Elsewhere(Slots::ALL, ShardId(2));
        assert_eq!(one.shard.store.ownership(NAMESPACE, "before-1"), there);
        // Runs that start there meanwhile move back, too.
        two.start(&format!("round-{round}"), 100 + round);
        let open = 40 + i64::try_from(round).unwrap() + 1;
        assert_eq!(
            (two.shard.summaries.open_runs(), two.open_executions(), one.open_executions()),
            (open, open, 0)
        );
        give(&mut two, &mut one, Slots::ALL);
        assert_eq!((two.rows(), one.shard.summaries.open_runs()), (0, open));
        assert!(one.rows() > rows);
        assert!(one.shard.store.load_any(RunId(Uuid::from_u128(100 + round))).unwrap().is_some());
    }
}

#[test]
fn transfer_between_shards_failing_on_unreadable_run_leaves_usage_counters_unchanged() {
    let mut one = One::new(1, &ShardMap::initial(1));
    // All runs are in the last slot, which is given first.
    let is_last = |id: &String| u32::from(slot(NAMESPACE, id)) == SLOTS - 1;
    let workflow_id = (0..).map(|n| format!("w{n}")).find(is_last).unwrap();
    (1..=3).for_each(|n| one.start(&workflow_id, n));
    let to = ShardId(2);
    while !matches!(one.shard.give(Slots::ALL, to).unwrap(), TransferStep::Quiet) {}
    let begun = one.shard.store.begin_giving(to).unwrap();
    one.commit(begun);
    // One message is taken before the transfer, and one would arrive after it.
    let second = Uuid::from_u128(2);
    let rows = one.shard.store.table.scan(b"r", b"s", usize::MAX, false).unwrap();
    let rows: Vec<_> =
        rows.into_iter().filter(|(key, _)| key[1..17] == *second.as_bytes()).collect();
    assert!(!rows.is_empty());
    let (mut damaged, mut mended) = (Outcome::default(), Outcome::default());
    for (key, value) in rows {
        damaged.batch.put(key.clone(), vec![u8::MAX]);
        mended.batch.put(key, value);
    }
    one.commit(damaged);
    assert!(one.shard.give(Slots::ALL, to).is_err());
    one.commit(mended);
    assert_eq!(one.open_executions(), 3);
}

#[test]
fn new_message_does_not_overtake_forwarded_one_after_workflow_moves_back_to_shard() {
    let map = ShardMap::initial(1);
    let (mut one, mut two) = (One::new(1, &map), One::new(2, &map));
    let message = |workflow_id: &str| {
        let sender = Parent {
            namespace: NAMESPACE,
            namespace_name: "n".into(),
            workflow_id: "sender".into(),
            run_id: RunId(Uuid::from_u128(7)),
            initiated_event_id: 5,
        };
        let (workflow_id, body) = (workflow_id.into(), Body::SignalAnswer { failed: 0 });
        ShardMessage::Message(Message {
            namespace: NAMESPACE,
            workflow_id,
            run_id: None,
            sender,
            body,
        })
    };
    let from = ShardId(3);
    give(&mut one, &mut two, Slots::ALL);
    let sent_on = one.shard.take_shard_message(from, &message("w")).unwrap().unwrap();
    let (key, _) = sent_on.batch.ops.first().cloned().unwrap();
    one.commit(sent_on);
    give(&mut two, &mut one, Slots::ALL);
    assert!(matches!(
        one.shard.take_shard_message(from, &message("w")),
        Err(Error::Unavailable(_))
    ));
    assert!(one.shard.take_shard_message(from, &message("another")).unwrap().is_none());
    assert!(
        one.shard.take_shard_message(ShardId(2), &message("w")).unwrap().is_none(),
        "it is that one"
    );
    // The next leader remembers it, too.
    one.shard.load_to_lead(NOW, drop).unwrap();
    assert!(one.shard.take_shard_message(from, &message("w")).is_err());
    let mut arrived = Outcome::default();
    arrived.batch.delete(key);
    one.commit(arrived);
    assert!(one.shard.take_shard_message(from, &message("w")).unwrap().is_none());
}

#[test]
fn shard_cannot_transfer_hash_slots_from_the_middle_of_its_range() {
    let map = ShardMap::initial(2);
    let mut one = One::new(1, &map);
    let middle = Slots { start: 10, end: 20 };
    assert!(matches!(one.shard.give(middle, ShardId(3)), Err(Error::Internal(_))));
    assert!(matches!(one.shard.give(middle, ShardId(2)), Err(Error::Internal(_))));
    // No slots are quiet: nothing is given, and nothing is lost.
    assert!(one.shard.store.begin_giving(ShardId(3)).is_err());
    assert_eq!(one.shard.store.slot_record().slots, Slots { start: 0, end: 8_192 });
}
