//! Tests the call scheduler on virtual time, alone and in front of a model of a node.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::*;

const FLOOR: usize = 4;
const T0: Duration = Duration::from_secs(100);

fn micros(n: u64) -> Duration {
    Duration::from_micros(n)
}

fn other_call(cost: usize) -> CallLoad {
    CallLoad { cost, is_new_work: false }
}

pub(super) fn delay(queued: Duration, total: Duration) -> CallDelay {
    CallDelay { queued, total, was_intake_slow: false }
}

#[test]
fn single_active_namespace_bypasses_fair_scheduling() {
    let mut turns = CallTurns::<u8, ()>::new(FLOOR);
    assert!(!turns.record_request(T0, 1) && !turns.record_request(T0, 1));
    assert!(turns.record_request(T0, 2));
    assert!(turns.record_request(T0 + ACTIVE_PERIOD / 2, 1));
    assert!(!turns.record_request(T0 + ACTIVE_PERIOD, 1));
    assert!(!turns.record_request(T0 + ACTIVE_PERIOD * 2, 2), "the first one has gone");
}

#[test]
fn only_the_namespace_with_too_many_waiting_calls_is_refused() {
    let mut turns = CallTurns::new(FLOOR);
    turns.record_request(T0, 1);
    turns.record_request(T0, 2);
    let offers: Vec<_> =
        (0..=FLOOR + WAITING_MAX).map(|_| turns.arrive(T0, 1, (1, None), ())).collect();
    assert_eq!(offers[FLOOR - 1..=FLOOR], [TurnOffer::Now, TurnOffer::Later]);
    assert_eq!(offers[offers.len() - 2..], [TurnOffer::Later, TurnOffer::Refused]);
    assert_eq!(turns.arrive(T0, 2, (1, None), ()), TurnOffer::Now);
}

#[test]
fn random_calls_keep_order_within_namespace_and_none_starves() {
    for seed in 1..=200_u64 {
        let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let mut below = |n: usize| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            usize::try_from(state % n as u64).unwrap()
        };
        let (mut turns, mut now) = (CallTurns::new(1 + below(4)), T0);
        let (mut arrived, mut went, mut running) = ([0; 5], [0; 5], Vec::new());
        for step in 0.. {
            now += if below(300) == 0 { ACTIVE_PERIOD } else { micros(below(20_000) as u64) };
            if step < 2_000 && below(5) < 3 {
                let (namespace, cost) = (below(5).min(below(5)), 1 + below(4) / 3 * below(100));
                let number = arrived[namespace];
                arrived[namespace] += 1;
                if !turns.record_request(now, namespace) {
                    assert_eq!(number, went[namespace], "seed {seed}: it overtakes");
                    went[namespace] += 1;
                } else if turns.arrive(now, namespace, (cost, None), number) == TurnOffer::Now {
                    assert_eq!(number, went[namespace], "seed {seed}: it overtakes");
                    went[namespace] += 1;
                    running.push((namespace, cost));
                }
            } else if !running.is_empty() {
                let (namespace, cost) = running.swap_remove(below(running.len()));
                let delay = delay(micros(below(60) as u64), micros(100));
                turns.finish(now, namespace, other_call(cost), Some(delay));
                while let Some((namespace, CallLoad { cost, .. }, number)) = turns.next(now) {
                    assert_eq!(number, went[namespace], "seed {seed}");
                    went[namespace] += 1;
                    running.push((namespace, cost));
                }
            } else if step >= 2_000 {
                break;
            }
            // A waiting call depends on no other namespace.
            let is_served = |lane: &CallLane<_>| lane.waiting.is_empty() || lane.in_progress > 0;
            assert!(turns.lanes.values().all(is_served), "seed {seed}");
        }
        assert_eq!((went, turns.in_progress), (arrived, 0), "seed {seed}");
        turns.arrive(now + ACTIVE_PERIOD * 2, 0, (1, None), 0);
        assert_eq!(turns.lanes.len(), 1, "seed {seed}: idle lanes stay");
    }
}

/// Callers of one namespace. Each calls again after its reply and a pause.
#[derive(Clone, Copy)]
struct ModelLoad {
    callers: usize,
    cost: usize,
    pause: Duration,
}

const QUIET: ModelLoad = ModelLoad { callers: 1, cost: 1, pause: Duration::from_millis(50) };
const FLOOD: ModelLoad = ModelLoad { callers: 1_000, cost: 1, pause: Duration::ZERO };
/// Time of a small call on the model's only thread.
const WORK: Duration = Duration::from_micros(50);
const MEASURED: Duration = Duration::from_secs(4);

/// Simulates a node with one thread whose commits take `commit`, and returns the sorted call latencies of each load.
fn latencies(loads: &[ModelLoad], commit: Duration) -> Vec<Vec<Duration>> {
    let (mut turns, mut free_at) = (CallTurns::new(FLOOR), T0);
    let (from, mut all) = (T0 + PROTECTION_PERIOD * 2, vec![Vec::new(); loads.len()]);
    // A call arrives; or it ends, and has its arrival, its delay, and whether it has a turn.
    let mut events = BinaryHeap::new();
    for (n, load) in loads.iter().enumerate() {
        events.extend((0..load.callers).map(|_| Reverse((T0, n, None))));
    }
    while let Some(Reverse((now, n, ended))) = events.pop()
        && now < from + MEASURED
    {
        let mut going = Vec::new();
        if let Some((arrived, queued, total, has_turn)) = ended {
            if now >= from {
                all[n].push(now - arrived);
            }
            events.push(Reverse((now + loads[n].pause, n, None)));
            if has_turn {
                turns.finish(now, n, other_call(loads[n].cost), Some(delay(queued, total)));
                going
                    .extend(std::iter::from_fn(|| turns.next(now)).map(|(n, _, at)| (n, at, true)));
            }
        } else if !turns.record_request(now, n) {
            going.push((n, now, false));
        } else if turns.arrive(now, n, (loads[n].cost, None), now) == TurnOffer::Now {
            going.push((n, now, true));
        }
        for (n, arrived, has_turn) in going {
            let queued = free_at.saturating_sub(now);
            free_at = now + queued + WORK * u32::try_from(loads[n].cost).unwrap();
            let end = free_at + commit;
            events.push(Reverse((end, n, Some((arrived, queued, end - now, has_turn)))));
        }
    }
    all.iter_mut().for_each(|times| times.sort_unstable());
    all
}

/// The share of the thread's time that these calls took, in percent.
fn percent(calls: &[Duration], cost: usize) -> u128 {
    (calls.len() * cost) as u128 * WORK.as_micros() * 100 / MEASURED.as_micros()
}

#[test]
fn quiet_namespace_keeps_low_latency_during_flood_at_any_commit_time() {
    for commit in [300, 2_000, 20_000].map(micros) {
        let all = latencies(&[QUIET, FLOOD], commit);
        let median = all[0][all[0].len() / 2];
        assert!(median <= (WORK + commit) * 3 / 2, "{median:?} with commits of {commit:?}");
        assert!(percent(&all[1], 1) >= 80, "{} % with commits of {commit:?}", percent(&all[1], 1));
    }
}

#[test]
fn busy_namespaces_get_equal_shares_regardless_of_callers_and_costs() {
    for other in [ModelLoad { callers: 200, ..FLOOD }, ModelLoad { cost: 10, ..FLOOD }] {
        let all = latencies(&[FLOOD, other], micros(2_000));
        let shares = [percent(&all[0], 1), percent(&all[1], other.cost)];
        assert!(shares.iter().all(|share| (44..=56).contains(share)), "{shares:?}");
        assert!(shares[0] + shares[1] >= 98, "{shares:?}");
    }
}

#[test]
fn busy_namespace_keeps_48_calls_in_progress_by_default_beside_a_quiet_one() {
    let mut turns = CallTurns::new(FLOOR).with_batching();
    turns.record_request(T0, 1);
    turns.record_request(T0, 2);
    (0..1_000).for_each(|_| _ = turns.arrive(T0, 1, (1, None), ()));
    let only_queued = Some(delay(WORK, WORK));
    for _ in 0..500 {
        assert_eq!(turns.arrive(T0, 2, (1, None), ()), TurnOffer::Now);
        turns.finish(T0, 2, other_call(1), only_queued);
        turns.finish(T0, 1, other_call(1), only_queued);
        while turns.next(T0).is_some() {}
        assert_eq!(turns.in_progress, 48);
    }
}
