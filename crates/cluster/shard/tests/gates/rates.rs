//! The rates of gates.

use std::time::Duration;

use everspan_execution::gate::PermitIntent::{Hold, KeepStart, Wait, Yield};
use everspan_shard::RateQuery;

use super::{permit_indexes::declaration, *};

fn after(seconds: u64) -> Time {
    NOW + Duration::from_secs(seconds)
}

impl Gated {
    fn with_rate(rate: &str) -> Self {
        let mut gated = Self::new(1, &ShardMap::initial(1));
        gated.set_rate(1, rate);
        gated
    }

    fn set_rate(&mut self, revision: u64, rate: &str) {
        self.learn(revision, Some(1_000));
        Arc::make_mut(self.limits.0.lock().limits.get_mut(&1).unwrap()).rates =
            rate.parse().unwrap();
        while self.step() {}
    }

    fn start(&mut self, key: &str, number: u64) {
        self.call(key, &GateCall::Started(permit(number)));
    }

    fn advance_to(&mut self, seconds: u64) {
        self.now = after(seconds);
        while self.shard.gates.next_wake() <= self.now {
            let shard = &mut self.shard;
            let step = shard.gates.fire_timers(
                &shard.store,
                &mut shard.messages,
                &mut shard.alarm,
                self.now,
            );
            if let Some(outcome) = step.unwrap().unwrap().outcome {
                self.commit(outcome);
            }
        }
    }
}

#[test]
fn rate_period_is_measured_from_task_start_not_from_grant() {
    let mut gated = Gated::with_rate("2/10s");
    (1..=5).for_each(|number| gated.request("a", request(number)));
    gated.advance_to(60);
    gated.start("a", 1);
    gated.advance_to(63);
    gated.start("a", 2);
    gated.release("a", 2);
    let estimates = [1, 2, 3].map(|position| {
        let gate = GateName { namespace: NAMESPACE, limit: 1, key: "a".into() };
        let query = RateQuery { gate, position: Some(position) };
        let report = gated.shard.gates.rate_report(&gated.shard.store, gated.now, &query);
        report.unwrap().unwrap().start.unwrap()
    });
    assert_eq!(estimates, [70, 73, 80].map(after));
    for (seconds, grants) in [(69, 2), (70, 3), (72, 3), (73, 4), (200, 4)] {
        gated.advance_to(seconds);
        assert_eq!(gated.grants.len(), grants, "after {seconds} s");
    }
    gated.release("a", 3);
    assert_eq!(gated.grants, [1, 2, 3, 4, 5], "a permit that never started uses no start");
}

#[test]
fn rate_reservation_given_back_goes_only_to_another_group_of_waiters() {
    let mut gated = Gated::with_rate("1/10s");
    for (number, cohort) in [(1, 1), (2, 1), (3, 2)] {
        gated.call("a", &declaration(number, cohort, &[], Wait));
    }
    gated.call("a", &declaration(1, 1, &[], Yield));
    gated.start("a", 3);
    gated.call("a", &declaration(1, 1, &[], Wait));
    assert_eq!(gated.grants, [1, 3]);
    gated.advance_to(10);
    assert_eq!(gated.grants, [1, 3, 1]);
}

#[test]
fn kept_rate_limit_reservation_blocks_other_work_until_given_back() {
    for (intent, grants) in [(Wait, [1, 1]), (Yield, [1, 2])] {
        let mut gated = Gated::with_rate("1/10s");
        (1..=2).for_each(|number| gated.call("a", &declaration(number, number, &[], Wait)));
        gated.call("a", &declaration(1, 1, &[], KeepStart));
        gated.advance_to(60);
        assert_eq!(gated.grants, [1]);
        gated.call("a", &declaration(1, 1, &[], intent));
        assert_eq!(gated.grants, grants);
        (1..=2).for_each(|number| gated.release("a", number));
        assert_eq!(gated.rows(b'g'), vec![]);
    }
}

/// A backlog starts as soon as all rates allow it, and never sooner.
#[test]
fn several_rate_limits_are_all_enforced_without_needless_waiting() {
    for seed in 0..40_u64 {
        let mut random = seed;
        let mut below = |bound: u64| everspan_types::splitmix::next(&mut random) % bound;
        let rates = [
            (1 + below(4), 1 + below(3)),
            (1 + below(9), 4 + below(9)),
            (1 + below(20), 20 + below(20)),
        ];
        let text = rates.map(|(starts, seconds)| format!("{starts}/{seconds}s")).join(" + ");
        let (mut gated, mut times) = (Gated::with_rate(&text), Vec::<u64>::new());
        (0..60).for_each(|number| gated.request("a", request(number)));
        for second in 0..100 {
            gated.advance_to(second);
            while let Some(number) = gated.grants.get(times.len()).copied() {
                gated.start("a", number);
                gated.release("a", number);
                times.push(second);
            }
            let unused = rates.map(|(starts, period)| {
                let recent = times.iter().filter(|time| **time + period > second).count();
                starts.checked_sub(recent as u64)
            });
            assert!(!unused.contains(&None), "{text} is exceeded: {times:?}");
            assert!(
                times.len() == 60 || unused.contains(&Some(0)),
                "{text} idles at {second}: {times:?}"
            );
        }
    }
}

#[test]
fn per_key_rate_overrides_replace_the_default_rates() {
    let mut gated = Gated::with_rate("1/10s + 2/1h");
    let own = [("gold", "3/10s"), ("staff", "unlimited")]
        .map(|(key, rates)| (key.into(), rates.parse().unwrap()));
    Arc::make_mut(gated.limits.0.lock().limits.get_mut(&1).unwrap()).rate_overrides = own.into();
    for (key, first) in [("free", 10), ("gold", 20), ("staff", 30)] {
        (first..first + 4).for_each(|number| gated.request(key, request(number)));
    }
    assert_eq!(gated.grants, [10, 20, 21, 22, 30, 31, 32, 33]);
}

#[test]
fn recorded_starts_expire_in_order_when_clock_goes_back() {
    let mut gated = Gated::with_rate("2/10s");
    for (number, seconds) in [(1, 5), (2, 0)] {
        gated.advance_to(seconds);
        gated.request("a", request(number));
        gated.start("a", number);
    }
    assert_eq!(gated.shard.gates.next_wake(), after(15));
}

#[test]
fn child_sharing_parents_concurrency_permit_still_waits_for_rate_limit() {
    let mut gated = Gated::with_rate("1/10s");
    gated.call("a", &declaration(1, 1, &[], Hold));
    (2..=3).for_each(|number| gated.call("a", &declaration(number, 1, &[], Wait)));
    gated.call("a", &declaration(4, 2, &[1], Wait));
    for (number, seconds) in [(2, 10), (3, 20)] {
        gated.start("a", number);
        gated.advance_to(seconds);
    }
    assert_eq!(gated.grants, [2, 3, 4]);
    assert_eq!(gated.totals(), (1, 3, 0), "it shares its parent's permit");
}

#[test]
fn changed_rate_limit_counts_task_starts_from_before_the_change() {
    let mut gated = Gated::with_rate("1/1h");
    (1..=200).for_each(|number| gated.request("a", request(number)));
    gated.start("a", 1);
    gated.set_rate(2, "100/10s");
    assert_eq!(gated.grants.len(), 100);
    (2..=100).for_each(|number| gated.start("a", number));
    gated.advance_to(10);
    assert_eq!(gated.grants, (1..=200).collect::<Vec<u64>>());
    (101..=190).for_each(|number| gated.start("a", number));
    gated.set(3, None);
    assert_eq!(gated.rows(b'g'), vec![]);
}

#[test]
fn rate_limit_state_moves_between_shards_and_idle_keys_leave_no_rows() {
    let (mut one, mut two) = (Gated::with_rate("1/10s"), Gated::new(2, &ShardMap::initial(1)));
    for number in 0..200u64 {
        let key = number.to_string();
        one.request(&key, request(number));
        one.start(&key, number);
        one.release(&key, number);
    }
    one.give(&mut two, Slots::ALL);
    two.set_rate(1, "1/10s");
    two.request("7", request(500));
    two.advance_to(9);
    assert_eq!(two.totals(), (200, 0, 1));
    two.advance_to(10);
    assert_eq!(two.grants, [500]);
    two.release("7", 500);
    for gated in [one, two] {
        assert_eq!((gated.rows(b'g'), gated.shard.gates.next_wake()), (vec![], Time::MAX));
    }
}

/// Set `IDLE_KEYS` to try another number of keys.
#[test]
fn idle_rate_limit_keys_use_no_storage_timers_or_memory() {
    fn use_key(gated: &mut Gated, number: u64) {
        let key = number.to_string();
        gated.request(&key, request(number));
        gated.start(&key, number);
        gated.release(&key, number);
    }
    let rows = |gated: &Gated| (0..u8::MAX).map(|kind| gated.rows(kind).len()).sum::<usize>();
    let memory = |gated: &Gated| format!("{:?}", gated.shard.gates).len();
    let keys: u64 = std::env::var("IDLE_KEYS").map_or(1_000, |keys| keys.parse().unwrap());

    let mut gated = Gated::with_rate("1/10s");
    use_key(&mut gated, 0);
    let memory_for_one = memory(&gated);
    gated.advance_to(10);
    let idle = (rows(&gated), memory(&gated));

    // The starts are spread over most of a period. A scan of timers passes over the deleted ones of the same instant.
    for number in 1..=keys {
        gated.now = after(10) + Duration::from_millis(9_000 * number / keys);
        use_key(&mut gated, number);
    }
    assert_eq!(gated.totals(), (keys, 0, 0));
    assert!(memory(&gated) < memory_for_one + 20, "only the digits of a count grow");
    gated.advance_to(29);
    assert_eq!((rows(&gated), memory(&gated)), idle);
    assert_eq!((gated.rows(b'g'), gated.shard.gates.next_wake()), (vec![], Time::MAX));
}

#[test]
fn golden_rate_limit_state_encoding_is_unchanged() {
    let kind = |name| RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name, version: 1 };
    let mut gated = Gated::with_rate("2/10s");
    (1..=5).for_each(|number| gated.request("a", request(number)));
    gated.start("a", 1);
    kind("gate-rates").check(&vec![3, 4], &gated.rows(b'g'), |rows: &Rows| {
        let mut read = Gated::with_rate("2/10s");
        let ops = rows.iter().map(|(key, value)| (key.clone().into(), Some(value.clone().into())));
        read.commit(Outcome { batch: Batch { ops: ops.collect() }, ..Outcome::default() });
        read.shard.gates.load(&read.shard.store.table)?;
        read.advance_to(10);
        read.release("a", 2);
        Ok::<_, everspan_types::Error>(read.grants)
    });

    let body = Body::RatedGrant { gate: gate("a"), number: 1 };
    let messages = vec![
        Message { body, ..Message::grant(NAMESPACE, "order", gate("a"), permit(1)) },
        Message::to_gate(NAMESPACE, "order", gate("a"), GateCall::Started(permit(1))),
    ];
    let kept =
        vec![Message::to_gate(NAMESPACE, "order", gate("a"), declaration(1, 1, &[], KeepStart))];
    for (name, messages) in [("rate-messages", messages), ("kept-start-messages", kept)] {
        let rows: Rows = messages.iter().map(|message| (Vec::new(), message.to_bytes())).collect();
        kind(name).check(&messages, &rows, |rows| {
            rows.iter().map(|(_, raw)| Message::from_bytes(raw)).collect::<Result<Vec<_>, _>>()
        });
    }
}
