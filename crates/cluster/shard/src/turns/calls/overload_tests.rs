//! Tests overload on virtual time: callers that do not wait for each other, in front of a model of a node.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::{tests::delay, *};

const T0: Duration = Duration::from_secs(100);
const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a call counts as in progress after its shard has received it.
const TURN_MAX: Duration = Duration::from_millis(50);

const NEW_WORK: CallLoad = CallLoad { cost: 1, is_new_work: true };

/// Calls that arrive evenly, from the start on.
#[derive(Clone, Copy)]
struct OpenLoad {
    namespace: usize,
    count: u32,
    lasts: Duration,
    /// The timeout of new work. Other calls have none.
    timeout: Option<Duration>,
}

impl OpenLoad {
    fn starts(per_second: u32, seconds: u32) -> Self {
        let (count, lasts) = (per_second * seconds, SECOND * seconds);
        Self { namespace: 0, count, lasts, timeout: Some(TIMEOUT) }
    }
}

/// A node with one thread.
#[derive(Clone, Copy)]
struct ModelNode {
    calls_per_second: u32,
    commit: Duration,
}

const NODE: ModelNode = ModelNode { calls_per_second: 2_000, commit: Duration::from_millis(2) };

#[derive(Default)]
struct Outcomes {
    /// When each served call arrived, and its latency.
    served: Vec<(Duration, Duration)>,
    rejected_at_once: u32,
}

impl Outcomes {
    fn slowest_from(&self, from: Duration) -> Duration {
        let later = self.served.iter().filter(|(arrived, _)| *arrived >= from);
        later.map(|(_, latency)| *latency).max().unwrap()
    }
}

/// Returns the outcomes of each load, and the scheduler.
fn simulate(
    node: ModelNode,
    loads: &[OpenLoad],
) -> (Vec<Outcomes>, CallTurns<usize, (usize, Duration)>) {
    let (mut turns, mut free_at) = (CallTurns::new(4).with_batching(), T0);
    let mut all: Vec<Outcomes> = loads.iter().map(|_| Outcomes::default()).collect();
    // A call of a load arrives; or its turn ends, and it has its wait for the thread and its total time.
    let mut events = BinaryHeap::new();
    for (n, load) in loads.iter().enumerate() {
        events
            .extend((0..load.count).map(|i| Reverse((T0 + load.lasts * i / load.count, n, None))));
    }
    while let Some(Reverse((now, n, ended))) = events.pop() {
        let (OpenLoad { namespace, timeout, .. }, mut going) = (loads[n], Vec::new());
        // Each load has a connection of its own.
        let work = timeout.map(|timeout| NewWork::of(n as u64, timeout));
        if let Some((queued, total)) = ended {
            turns.finish(
                now,
                namespace,
                CallLoad { cost: 1, is_new_work: work.is_some() },
                Some(delay(queued, total)),
            );
            going.extend(std::iter::from_fn(|| turns.next(now)).map(|(.., call)| (call, true)));
        } else if !turns.record_request(now, namespace) && timeout.is_none() {
            going.push(((n, now), false));
        } else {
            match turns.arrive(now, namespace, (1, work), (n, now)) {
                TurnOffer::Now => going.push(((n, now), true)),
                TurnOffer::Later => {}
                TurnOffer::Refused => all[n].rejected_at_once += 1,
            }
        }
        for ((n, arrived), has_turn) in going {
            let queued = free_at.saturating_sub(now);
            free_at = now + queued + SECOND / node.calls_per_second;
            all[n].served.push((arrived, free_at + node.commit - arrived));
            let end = free_at + node.commit.min(TURN_MAX);
            events.extend(has_turn.then_some(Reverse((end, n, Some((queued, end - now))))));
        }
    }
    (all, turns)
}

#[test]
fn flood_is_served_at_capacity_in_time_and_the_rest_is_rejected_at_once() {
    for calls_per_second in [100, 2_000] {
        for factor in [2, 5, 20] {
            let flood = OpenLoad::starts(calls_per_second * factor, 20);
            let (all, _) = simulate(ModelNode { calls_per_second, ..NODE }, &[flood]);
            let (outcomes, case) = (&all[0], format!("{factor} times {calls_per_second}"));
            let in_time = outcomes.served.iter().filter(|(_, latency)| *latency < TIMEOUT);
            assert!(in_time.count() as u32 >= calls_per_second * 18, "{case}");
            assert!(outcomes.slowest_from(T0 + SECOND * 6) < TIMEOUT * 3 / 4, "{case}");
            let rejected = flood.count - outcomes.served.len() as u32;
            assert!(outcomes.rejected_at_once >= rejected / 10 * 9, "{case}");
        }
    }
}

#[test]
fn quiet_namespace_and_task_completions_are_served_promptly_during_a_flood() {
    let completions = OpenLoad { timeout: None, ..OpenLoad::starts(500, 10) };
    let quiet = OpenLoad { namespace: 1, ..OpenLoad::starts(20, 10) };
    for others in [vec![completions], vec![completions, quiet]] {
        let loads = [&others[..], &[OpenLoad::starts(10_000, 10)]].concat();
        for (load, outcomes) in others.iter().zip(simulate(NODE, &loads).0) {
            assert_eq!(outcomes.served.len() as u32, load.count);
            assert!(outcomes.slowest_from(T0) < SECOND / 5, "{:?}", outcomes.slowest_from(T0));
        }
    }
}

#[test]
fn burst_is_served_whole_if_its_calls_have_time_to_wait() {
    let burst = OpenLoad { timeout: Some(SECOND * 30), ..OpenLoad::starts(20_000, 1) };
    let (all, _) = simulate(ModelNode { calls_per_second: 750, ..NODE }, &[burst]);
    assert_eq!(all[0].served.len(), 20_000);
}

#[test]
fn slow_disk_causes_no_rejection_below_capacity() {
    let node = ModelNode { calls_per_second: 10_000, commit: SECOND / 2 };
    let load = OpenLoad::starts(8_000, 5);
    assert_eq!(simulate(node, &[load]).0[0].served.len() as u32, load.count);
}

#[test]
fn overload_names_the_flooding_namespace_and_ends_within_three_seconds() {
    let quiet = OpenLoad::starts(20, 5);
    let flood = OpenLoad { namespace: 7, ..OpenLoad::starts(6_000, 5) };
    let (_, turns) = simulate(NODE, &[quiet, flood]);
    assert_eq!(turns.overloading(T0 + flood.lasts), Some(7));
    assert_eq!(turns.overloading(T0 + flood.lasts + SECOND * 3), None);
    let (_, turns) = simulate(NODE, &[OpenLoad::starts(1_900, 5)]);
    assert_eq!(turns.overloading(T0 + flood.lasts), None);
}

#[test]
fn new_work_is_not_starved_by_other_calls_of_its_namespace() {
    let reads = OpenLoad { timeout: None, ..OpenLoad::starts(4_000, 5) };
    let other = OpenLoad { namespace: 1, ..OpenLoad::starts(1, 5) };
    let starts = OpenLoad::starts(100, 5);
    assert_eq!(simulate(NODE, &[starts, reads, other]).0[0].served.len() as u32, starts.count);
}

#[test]
fn fewer_calls_are_admitted_only_while_requests_wait_unread() {
    let mut turns = CallTurns::new(4);
    let limits = Some(NewWork::of(1, SECOND * 30));
    (0..10_000).for_each(|_| _ = turns.arrive(T0, 1, (1, limits), ()));
    let mut in_progress_after = |was_intake_slow| {
        for _ in 0..2_000 {
            turns.finish(
                T0,
                1,
                NEW_WORK,
                Some(CallDelay { was_intake_slow, ..CallDelay::default() }),
            );
            while turns.next(T0).is_some() {}
        }
        turns.in_progress
    };
    assert_eq!(in_progress_after(true), 4 * SLOW_FLOORS);
    assert!(in_progress_after(false) > 4 * WIDE_FLOORS);
}

#[test]
fn connection_with_short_timeout_is_served_beside_a_backlog_with_a_long_one() {
    let job = OpenLoad { timeout: Some(SECOND * 30), ..OpenLoad::starts(4_000, 40) };
    let signals = OpenLoad::starts(20, 40);
    let (all, _) = simulate(NODE, &[job, signals]);
    assert!(all[0].slowest_from(T0) > SECOND * 20 && all[0].rejected_at_once > 0);
    assert_eq!(all[1].served.len() as u32, signals.count);
    assert!(all[1].slowest_from(T0) < SECOND / 5);
}

#[test]
fn limited_new_work_delays_neither_other_calls_nor_other_namespaces() {
    let (mut turns, work) = (CallTurns::new(4).with_batching(), Some(NewWork::of(1, SECOND * 30)));
    turns.limit_new_work(1, 2);
    let mut arrive = |namespace, work| turns.arrive(T0, namespace, (1, work), ());
    assert_eq!(
        [(); 3].map(|()| arrive(1, work)),
        [TurnOffer::Now, TurnOffer::Now, TurnOffer::Later]
    );
    for _ in 0..20 {
        assert_eq!([arrive(1, None), arrive(2, work)], [TurnOffer::Now; 2]);
    }
    turns.finish(T0, 2, NEW_WORK, None);
    assert!(turns.next(T0).is_none());
    turns.finish(T0, 1, NEW_WORK, None);
    assert!(turns.next(T0).is_some_and(|(namespace, load, ())| namespace == 1 && load.is_new_work));
}
