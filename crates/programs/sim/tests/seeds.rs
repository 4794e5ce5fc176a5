//! Seeds pass, a seed gives the same result twice, and the checker finds planted bugs.

#![allow(clippy::unwrap_used)]

use std::{
    env,
    sync::atomic::{AtomicU64, Ordering},
};

use everspan_sim::{CHECKS, MUTATIONS, Mutation, Report, checked_calls, run};

/// The second size under `cargo xtask test --long`, and otherwise the first.
fn size(short: u64, long: u64) -> u64 {
    if env::var_os("EVERSPAN_LONG").is_some() { long } else { short }
}

/// Runs `count` seeds on all cores, until one fails. Returns the number of seeds, and the first failure.
fn search(count: u64) -> (u64, Option<Report>) {
    let (next, done, stop) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(u64::MAX));
    let work = || {
        loop {
            let n = next.fetch_add(1, Ordering::Relaxed);
            if n >= count || n > stop.load(Ordering::Relaxed) {
                return None;
            }
            let report = run(n, None, false);
            done.fetch_add(1, Ordering::Relaxed);
            if !report.violations.is_empty() {
                stop.fetch_min(n, Ordering::Relaxed);
                return Some(report);
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let failed = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        threads.into_iter().filter_map(|t| t.join().unwrap()).min_by_key(|r| r.seed)
    });
    (done.into_inner(), failed)
}

#[test]
fn simulation_seeds_find_no_violations() {
    let seeds = size(300, 3_000);
    let (done, failed) = search(seeds);
    if let Some(report) = failed {
        panic!(
            "seed {} fails: {:#?}\nreplay: cargo run -p everspan-sim -- --seed {} --trace",
            report.seed, report.violations, report.seed
        );
    }
    assert_eq!(done, seeds);
}

#[test]
fn same_seed_produces_identical_trace() {
    for seed in 0..size(10, 40) {
        let (one, other) = (run(seed, None, true), run(seed, None, true));
        let differ = one.lines.iter().zip(&other.lines).find(|(a, b)| a != b);
        assert_eq!(differ, None, "seed {seed}");
        assert_eq!(one, other, "seed {seed}");
        assert!(one.lines.len() > 10, "seed {seed} is about nothing");
    }
}

#[test]
fn some_seed_exercises_poll_reservation() {
    let reserves = |seed| run(seed, None, true).lines.iter().any(|l| l.contains("reserves a poll"));
    assert!((0..20).any(reserves));
}

/// Seeds within which a planted bug must be found. Every change of the code changes all seeds, so a bug's
/// provocation should work in one seed of ten or more.
const PROVOKED_SEEDS_MAX: u64 = 200;

/// True if each of the bug's checks finds it.
fn is_found(mutation: Mutation) -> bool {
    let mut blind = mutation.checks().to_vec();
    let last = (0..PROVOKED_SEEDS_MAX).find(|seed| {
        let found = run(*seed, Some(mutation), false).violations;
        blind.retain(|check| found.iter().all(|violation| violation.check != *check));
        blind.is_empty()
    });
    println!("{mutation:?}: last seed {last:?}, missed by {blind:?}");
    last.is_some()
}

#[test]
fn simulation_detects_each_deliberately_injected_bug() {
    let remaining = std::sync::Mutex::new(MUTATIONS.iter());
    let search = || {
        let own = std::iter::from_fn(|| remaining.lock().unwrap().next());
        own.filter(|mutation| !is_found(**mutation)).collect::<Vec<_>>()
    };
    let missed: Vec<_> = std::thread::scope(|scope| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(search)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn each_invariant_check_has_an_injected_bug_that_triggers_it() {
    let is_tested = |check| MUTATIONS.iter().any(|mutation| mutation.checks().contains(check));
    let untested: Vec<_> = CHECKS.iter().filter(|check| !is_tested(*check)).collect();
    assert!(untested.is_empty(), "add rows to setup/mutations.rs for {untested:?}");
}

#[test]
fn simulation_detects_acknowledged_but_ignored_calls_of_every_kind() {
    let mut blind = checked_calls();
    let last = (0..5 * PROVOKED_SEEDS_MAX).find(|seed| {
        let found = run(*seed, Some(Mutation::IgnoreCalls), false).violations;
        let wrong = || found.iter().filter(|violation| violation.what.starts_with("the reply to"));
        blind.retain(|kind| {
            !wrong().any(|violation| violation.what.contains(&format!("({kind} of")))
        });
        blind.is_empty()
    });
    println!("last seed {last:?}");
    assert!(blind.is_empty(), "never failed: {blind:?}");
}
