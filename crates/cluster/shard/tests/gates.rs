//! The gates of concurrency limits, without runs and without failures. The simulation tests both.

#![allow(clippy::unwrap_used)]

mod permit_indexes;
mod rates;

use std::sync::Arc;

use everspan_execution::{
    AttemptIdentity, OrphanedAttempt,
    gate::{
        Declaration, GateCall, GateId, PermitId, PermitIntent, PermitOwner, PermitPart,
        PermitRequest,
    },
    message::{Body, Message},
    state::permits::Permit,
};
use everspan_shard::{
    BusiestQuery, GateQuery, GateReport, Outcome, Shard, ShardMap, ShardMessage, TransferStep,
    receive_without_run,
};
use everspan_storage::{Batch, MemStore, Table};
use everspan_types::{
    Limits, NamespaceId, Priority, RunId, ShardId, Slots, Time,
    concurrency::{
        ConcurrencyLimit, ConcurrencyLimits, ConcurrencyLookup, ConcurrencyScope,
        ConcurrencySource, ConcurrencyState, GateName, KnownLimits, PermitCount,
    },
    golden::{RecordKind, Rows},
};
use parking_lot::Mutex;
use uuid::Uuid;

use crate::common::{NAMESPACE, commit};

const NOW: Time = Time::from_millis(1_000_000);

/// A node's copy of the limits. The only limit has the number 1.
struct NodeLimits(Mutex<ConcurrencyLimits>);

impl ConcurrencySource for NodeLimits {
    fn of(&self, namespace: NamespaceId) -> KnownLimits {
        self.0.lock().of(namespace)
    }
    fn all(&self) -> Vec<Arc<ConcurrencyLimits>> {
        self.0.lock().all()
    }
}

struct Gated {
    shard: Shard,
    limits: Arc<NodeLimits>,
    /// Numbers of the permits that got grants, in order.
    grants: Vec<u64>,
    now: Time,
}

fn permit(number: u64) -> PermitId {
    PermitId { run_id: RunId(Uuid::from_u128(7)), number }
}

fn owner(number: u64) -> PermitOwner {
    let activity_id = Some(number.to_string());
    PermitOwner { permit: permit(number), workflow_id: "order".into(), activity_id }
}

/// A request whose time is its number.
fn request(number: u64) -> PermitRequest {
    let (owner, time) = (owner(number), Time::from_millis(number));
    PermitRequest { owner, priority: Priority::default(), time, takes_turns: false }
}

fn in_turns(number: u64, key: &str, weight: u32) -> PermitRequest {
    let priority = Priority { key: 3, fairness_key: key.into(), fairness_weight: weight * 1_000 };
    PermitRequest { priority, takes_turns: true, ..request(number) }
}

fn gate(key: &str) -> GateId {
    GateId { limit: 1, key: key.into() }
}

impl Gated {
    fn new(id: u32, map: &ShardMap) -> Self {
        let table = Table::open(ShardId(id), Arc::new(MemStore::default())).unwrap();
        let limits = Arc::new(NodeLimits(Mutex::new(ConcurrencyLimits::new(NAMESPACE))));
        let mut shard = Shard::new(ShardId(id), table, Arc::new(Limits::default()), map.clone())
            .with_concurrency(ConcurrencyLookup::new(limits.clone()));
        shard.load_slots().unwrap();
        shard.load_totals();
        Self { shard, limits, grants: Vec::new(), now: NOW }
    }

    fn with_permits(permits: u32) -> Self {
        let mut gated = Self::new(1, &ShardMap::initial(1));
        gated.set(1, Some(permits));
        gated
    }

    /// Updates the node's copy of the limit to a revision. With `permits` of `None`, the limit is removed.
    fn learn(&mut self, revision: u64, permits: Option<u32>) {
        let scope = ConcurrencyScope::ActivitiesByFairnessKey { task_queue: "q".into() };
        let limit = permits.map(|permits| ConcurrencyLimit {
            state: ConcurrencyState::Active,
            revision,
            ..ConcurrencyLimit::new(1, scope, PermitCount::AtMost(permits))
        });
        let limits = limit.map(|limit| (1, Arc::new(limit))).into_iter().collect();
        *self.limits.0.lock() =
            ConcurrencyLimits { namespace: NAMESPACE, last_number: 1, revision, limits };
    }

    fn set(&mut self, revision: u64, permits: Option<u32>) {
        self.learn(revision, permits);
        while self.step() {}
    }

    fn step(&mut self) -> bool {
        let step = self
            .shard
            .gates
            .step(
                &self.shard.store,
                &mut self.shard.messages,
                &mut self.shard.alarm,
                self.now,
                true,
            )
            .unwrap();
        step.map(|step| self.commit(step.outcome.unwrap())).is_some()
    }

    /// Commits a change, and takes its grants out of it.
    fn commit(&mut self, mut outcome: Outcome) {
        outcome.batch.ops.retain(|(key, raw)| {
            let message = raw
                .as_ref()
                .filter(|_| key.starts_with(b"o"))
                .map(|raw| ShardMessage::from_bytes(raw));
            let Some(Ok(ShardMessage::Message(Message {
                body: Body::Grant { number, .. } | Body::RatedGrant { number, .. },
                ..
            }))) = message
            else {
                return true;
            };
            self.grants.push(number);
            false
        });
        commit(&mut self.shard, outcome.batch);
    }

    fn call(&mut self, key: &str, call: &GateCall) {
        let outcome = self
            .shard
            .gates
            .receive(
                &self.shard.store,
                &mut self.shard.messages,
                &mut self.shard.alarm,
                self.now,
                NAMESPACE,
                &gate(key),
                call,
            )
            .unwrap();
        self.commit(outcome);
    }

    fn request(&mut self, key: &str, request: PermitRequest) {
        self.call(key, &GateCall::Request(request));
    }

    fn release(&mut self, key: &str, number: u64) {
        self.call(key, &GateCall::Release(permit(number)));
    }

    /// Releases the most recently granted permit, `times` times in a row.
    fn serve(&mut self, key: &str, times: usize) {
        for _ in 0..times {
            self.release(key, *self.grants.last().unwrap());
        }
    }

    fn report(&self, key: &str, position_of: u64) -> Option<GateReport> {
        let gate = GateName { namespace: NAMESPACE, limit: 1, key: key.into() };
        let position_of = Some((permit(0).run_id, Some(position_of.to_string())));
        self.shard.gate_report(&GateQuery { gate, rows: 2, position_of }).unwrap()
    }

    /// The numbers of gates, holders and waiters.
    fn totals(&self) -> (u64, u64, u64) {
        let all = self
            .shard
            .gates
            .busiest(
                &self.shard.store.table,
                BusiestQuery { namespace: NAMESPACE, limit: 1, rows: 0 },
            )
            .unwrap();
        (all.gate_count, all.holder_count, all.waiter_count)
    }

    fn rows(&self, kind: u8) -> Rows {
        let rows = self.shard.store.table.scan(&[kind], &[kind + 1], usize::MAX, false).unwrap();
        rows.into_iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
    }

    fn give(&mut self, to: &mut Self, slots: Slots) {
        loop {
            match self.shard.give(slots, to.shard.id).unwrap() {
                TransferStep::Done => return,
                TransferStep::Again => {}
                TransferStep::Quiet => {
                    let outcome = self.shard.store.begin_giving(to.shard.id).unwrap();
                    self.commit(outcome);
                }
                TransferStep::Write(outcome) | TransferStep::Given(outcome) => {
                    self.commit(*outcome)
                }
                TransferStep::Wait => panic!("all letters were taken"),
            }
            for (key, raw) in self.rows(b'o') {
                assert!(raw.len() < 300 << 10, "a letter of {} bytes", raw.len());
                let taken = to
                    .shard
                    .take_shard_message(self.shard.id, &ShardMessage::from_bytes(&raw).unwrap());
                to.commit(taken.unwrap().unwrap());
                let mut gone = Outcome::default();
                gone.batch.delete(key);
                self.commit(gone);
            }
            // A new leader continues from the rows.
            self.shard.gates.load(&self.shard.store.table).unwrap();
        }
    }
}

#[test]
fn queued_work_gets_concurrency_permits_by_priority_and_then_by_time() {
    let mut gated = Gated::with_permits(1);
    for number in [5, 9, 7, 8, 6, 6] {
        gated.request("a", request(number));
    }
    let priority = Priority { key: 1, ..Priority::default() };
    gated.request("a", PermitRequest { priority, ..request(20) });
    let report = gated.report("a", 8).unwrap();
    assert_eq!((report.holder_count, report.waiter_count, report.position), (1, 5, Some(4)));
    assert_eq!(report.holders[0].owner, owner(5));
    assert_eq!(report.waiters.iter().map(|w| w.owner.permit.number).collect::<Vec<_>>(), [20, 6]);

    gated.release("a", 7);
    gated.release("a", 99);
    assert_eq!(gated.grants, [5], "neither a waiter nor a stranger frees a place");
    gated.serve("a", 2);
    // It is older than a waiter that has been served.
    gated.request("a", request(1));
    gated.serve("a", 4);
    assert_eq!(gated.grants, [5, 20, 6, 1, 8, 9]);
    assert_eq!(gated.rows(b'g'), [], "an empty gate has no rows");
}

#[test]
fn fairness_keys_get_permits_in_proportion_to_weight() {
    let mut gated = Gated::with_permits(1);
    (0..100).for_each(|number| gated.request("", in_turns(number, "light", 1)));
    (100..200).for_each(|number| gated.request("", in_turns(number, "heavy", 3)));
    gated.serve("", 40);
    let heavy = gated.grants[1..].iter().filter(|number| **number >= 100).count();
    assert_eq!(heavy, 30, "{:?}", gated.grants);
    gated.request("", in_turns(500, "late", 1));
    gated.serve("", 6);
    assert!(gated.grants.contains(&500), "a new key waits for one round");
    gated.serve("", 155);
    assert_eq!((gated.grants.len(), gated.rows(b'g')), (201, vec![]));
}

#[test]
fn fairness_keys_with_one_waiter_each_do_not_starve_a_backlog() {
    let mut gated = Gated::with_permits(1);
    (1..=20).for_each(|number| gated.request("", in_turns(number, "many", 1)));
    // Each of two keys requests again once it has been served.
    (100..102).for_each(|number| gated.request("", in_turns(number, &(number % 2).to_string(), 1)));
    for _ in 0..30 {
        gated.serve("", 1);
        let last = *gated.grants.last().unwrap();
        if last >= 100 {
            gated.request("", in_turns(last + 2, &(last % 2).to_string(), 1));
        }
    }
    assert_eq!(gated.grants[1..].iter().filter(|number| **number < 100).count(), 10);
}

#[test]
fn claimed_permit_may_exceed_concurrency_limit_or_replace_another_holder() {
    let mut gated = Gated::with_permits(1);
    (1..=3).for_each(|number| gated.request("a", request(number)));
    gated.call("a", &GateCall::Claim { owner: owner(3), replaces: None });
    gated.call("a", &GateCall::Claim { owner: owner(4), replaces: Some(permit(1)) });
    assert_eq!(gated.totals(), (1, 2, 1));
    gated.release("a", 1);
    gated.release("a", 3);
    assert_eq!(gated.grants, [1]);
    gated.release("a", 4);
    assert_eq!(gated.grants, [1, 2]);
}

#[test]
fn changed_concurrency_limit_is_applied_to_every_key_in_bounded_steps() {
    let mut gated = Gated::with_permits(0);
    (0..1_200).for_each(|number| gated.request(&(number % 400).to_string(), request(number)));
    (2_000..2_200).for_each(|number| gated.request("hot", request(number)));
    assert_eq!((gated.totals(), gated.grants.len()), ((401, 0, 1_400), 0));
    let query = BusiestQuery { namespace: NAMESPACE, limit: 1, rows: 1 };
    assert_eq!(
        gated.shard.gates.busiest(&gated.shard.store.table, query).unwrap().gates[0].key,
        "hot"
    );

    gated.learn(2, Some(2));
    (0..3).for_each(|_| assert!(gated.step()));
    assert!((1..=128).contains(&gated.grants.len()), "{}", gated.grants.len());
    // A new leader.
    gated.shard.gates.load(&gated.shard.store.table).unwrap();
    while gated.step() {}
    assert_eq!(gated.totals(), (401, 802, 598));

    gated.set(3, Some(1));
    gated.release("hot", 2_000);
    assert_eq!(
        gated.totals(),
        (401, 801, 598),
        "a lower limit takes no place away, and gives none"
    );

    gated.set(4, None);
    gated.grants.sort_unstable();
    assert_eq!(gated.grants, (0..1_200).chain(2_000..2_200).collect::<Vec<_>>());
    assert_eq!(gated.rows(b'g'), []);
    gated.request("late", request(3_000));
    while gated.step() {}
    assert_eq!((gated.grants.last(), gated.rows(b'g')), (Some(&3_000), vec![]));
}

#[test]
fn mass_granting_of_permits_pauses_until_grants_and_resulting_messages_are_delivered() {
    /// The number of undelivered messages once the sweep has gone as far as it can.
    fn sweep(gated: &mut Gated) -> usize {
        for _ in 0..100 {
            let shard = &mut gated.shard;
            let step = shard.gates.step(
                &shard.store,
                &mut shard.messages,
                &mut shard.alarm,
                gated.now,
                true,
            );
            commit(shard, step.unwrap().unwrap().outcome.unwrap().batch);
        }
        gated.rows(b'o').len()
    }
    fn deliver(gated: &mut Gated, messages: Rows) {
        let mut delivered = Outcome::default();
        messages.into_iter().for_each(|(key, _)| delivered.batch.delete(key));
        gated.commit(delivered);
    }

    let mut gated = Gated::with_permits(0);
    (0..2_000).for_each(|number| gated.request("a", request(number)));
    gated.learn(2, None);
    assert_eq!(sweep(&mut gated), 16);

    // A run reacts with a message to shard 2, which is slow.
    let grants = gated.rows(b'o');
    let (mut key, message) = grants.last().unwrap().clone();
    let shard_byte = key.len() - size_of::<u64>() - 1;
    key[shard_byte] = 2;
    let mut reaction = Batch::default();
    reaction.put(key, message);
    commit(&mut gated.shard, reaction);
    deliver(&mut gated, grants);
    assert_eq!(sweep(&mut gated), 1);
    gated.now = NOW + std::time::Duration::from_secs(1);
    assert_eq!(sweep(&mut gated), 1 + 16, "one shard cannot stop the sweep");

    let messages = gated.rows(b'o');
    deliver(&mut gated, messages);
    while gated.step() {}
    assert_eq!((gated.grants.len(), gated.rows(b'g')), (2_000 - 32, vec![]));
}

#[test]
fn releases_do_not_flood_the_outbox_after_a_limit_is_raised_or_removed() {
    for (permits, grants) in [(Some(100), 20), (None, 0)] {
        let mut gated = Gated::with_permits(1);
        (0..400u64).for_each(|number| gated.request(&(number % 20).to_string(), request(number)));
        gated.grants.clear();
        gated.learn(2, permits);
        (0..20u64).for_each(|number| gated.release(&number.to_string(), number));
        assert_eq!(gated.grants.len(), grants, "messages ahead of those of another namespace");
        while gated.step() {}
        assert_eq!(gated.grants.len(), 380);
    }
}

#[test]
fn permit_split_into_parts_is_freed_with_last_part_even_after_moving_shards() {
    let part = |size| GateCall::ReleasePart(PermitPart { permit: permit(1), size });
    let mut one = Gated::with_permits(1);
    let mut two = Gated::new(2, &ShardMap::initial(1));
    (1..=2).for_each(|number| one.request("a", request(number)));
    one.call("a", &part(7));
    one.give(&mut two, Slots::ALL);
    two.set(1, Some(1));
    two.call("a", &part(PermitPart::WHOLE - 8));
    assert!(two.grants.is_empty());
    two.call("a", &part(1));
    assert_eq!(two.grants, [2]);
    two.release("a", 2);
    assert_eq!((one.rows(b'g'), two.rows(b'g')), (vec![], vec![]));
}

#[test]
fn leader_on_lagging_node_grants_no_permits_until_it_has_caught_up() {
    let mut gated = Gated::with_permits(5);
    gated.set(2, Some(1));
    gated.request("a", request(1));
    gated.learn(1, Some(5));
    gated.shard.gates.load(&gated.shard.store.table).unwrap();
    assert_eq!(gated.shard.gates.limits(NAMESPACE), KnownLimits::Unknown);
    (2..=3).for_each(|number| gated.request("a", request(number)));
    gated.release("a", 1);
    while gated.step() {}
    assert_eq!(gated.grants, [1]);
    gated.set(2, Some(1));
    assert_eq!(gated.grants, [1, 2]);
}

#[test]
fn purged_namespace_leaves_no_concurrency_limit_state() {
    let mut gated = Gated::with_permits(1);
    (1..=3).for_each(|number| gated.request("a", request(number)));
    struct Purged;
    impl ConcurrencySource for Purged {
        fn of(&self, namespace: NamespaceId) -> KnownLimits {
            KnownLimits::Some(Arc::new(ConcurrencyLimits::purged(namespace)))
        }
        fn all(&self) -> Vec<Arc<ConcurrencyLimits>> {
            Vec::new()
        }
    }
    gated.shard = gated.shard.with_concurrency(ConcurrencyLookup::new(Arc::new(Purged)));
    while gated.step() {}
    assert_eq!((gated.rows(b'g'), gated.rows(b'G')), (vec![], vec![]));
}

#[test]
fn concurrency_limit_queues_keep_their_order_when_moved_to_another_shard() {
    let mut one = Gated::with_permits(1);
    let mut two = Gated::new(2, &ShardMap::initial(1));
    (0..3_000).for_each(|number| one.request("", in_turns(number, "tenant", 1)));
    (5_000..5_200).for_each(|number| one.request(&(number % 100).to_string(), request(number)));
    let (rows, totals) = (one.rows(b'g'), one.totals());

    one.give(&mut two, Slots { start: 8_192, end: Slots::ALL.end });
    let (left, moved) = (one.totals(), two.totals());
    assert!(left.0 > 0 && moved.0 > 0);
    assert_eq!((left.0 + moved.0, left.1 + moved.1, left.2 + moved.2), totals);
    assert_ne!(one.report("7", 0).is_some(), two.report("7", 0).is_some());
    assert_eq!(two.shard.gates.limits(NAMESPACE), KnownLimits::Unknown, "its node lags");

    one.give(&mut two, Slots::ALL);
    two.set(1, Some(1));
    assert_eq!((one.rows(b'g'), two.rows(b'g')), (vec![], rows));
    two.release("", 0);
    two.serve("", 2);
    assert_eq!(two.grants, [1, 2, 3]);
}

#[test]
fn shard_recounts_runs_for_new_limit_after_receiving_uncounted_runs() {
    let map = ShardMap::initial(2);
    let (mut one, mut two) = (Gated::new(1, &map), Gated::new(2, &map));
    two.set(1, Some(1));
    assert_eq!(two.shard.gates.counted_limits(NAMESPACE), 1);
    // The first shard has seen the limit, and no more.
    one.learn(1, Some(1));
    assert!(one.step());
    one.give(&mut two, Slots::ALL);
    assert_eq!(two.shard.gates.counted_limits(NAMESPACE), 0);
    while two.step() {}
    assert_eq!(two.shard.gates.counted_limits(NAMESPACE), 1);
}

#[test]
fn golden_concurrency_limit_state_encoding_is_unchanged() {
    let kind = |name| RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name, version: 1 };
    let mut gated = Gated::with_permits(1);
    (1..=3).for_each(|number| gated.request("a", in_turns(number, "tenant", 2)));
    let part = PermitPart { permit: permit(1), size: 5 };
    gated.call("a", &GateCall::ReleasePart(part));
    let rows = [gated.rows(b'G'), gated.rows(b'g')].concat();
    // A release reads each kind of row.
    let read = |rows: &Rows| {
        let mut read = Gated::new(1, &ShardMap::initial(1));
        let ops = rows.iter().map(|(key, value)| (key.clone().into(), Some(value.clone().into())));
        read.commit(Outcome { batch: Batch { ops: ops.collect() }, ..Outcome::default() });
        read.learn(1, Some(1));
        read.shard.gates.load(&read.shard.store.table)?;
        read.release("a", 2);
        Ok::<_, everspan_types::Error>((
            read.report("a", 3),
            read.totals(),
            read.shard.gates.counted_limits(NAMESPACE),
        ))
    };
    gated.release("a", 2);
    kind("gates").check(&(gated.report("a", 3), (1, 1, 1), 1), &rows, read);

    let calls = [
        GateCall::Request(in_turns(1, "tenant", 2)),
        GateCall::Claim { owner: owner(2), replaces: Some(permit(1)) },
        GateCall::Release(permit(2)),
        GateCall::ReleasePart(part),
    ];
    let mut messages =
        calls.map(|call| Message::to_gate(NAMESPACE, "order", gate("a"), call)).to_vec();
    messages.push(Message::grant(NAMESPACE, "order", gate("a"), permit(1)));
    messages.push(Message::review_permits(NAMESPACE, "order", permit(1).run_id));
    let body = Body::PassPermit { gate: gate("a"), part, first_run_id: "first".into() };
    messages
        .push(Message { body, ..Message::review_permits(NAMESPACE, "order", permit(1).run_id) });
    let rows: Rows = messages.iter().map(|message| (Vec::new(), message.to_bytes())).collect();
    kind("gate-messages").check(&messages, &rows, |rows| {
        rows.iter().map(|(_, raw)| Message::from_bytes(raw)).collect::<Result<Vec<_>, _>>()
    });
}
