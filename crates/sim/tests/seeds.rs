//! Seeds pass, a seed gives the same result twice, and the checker finds planted bugs.

#![allow(clippy::unwrap_used)]

use std::{
    env,
    sync::atomic::{AtomicU64, Ordering},
};

use everspan_sim::{Mutation, Report, run};

/// The second size under `cargo xtask test --long`, and otherwise the first.
fn size(short: u64, long: u64) -> u64 {
    if env::var_os("EVERSPAN_LONG").is_some() { long } else { short }
}

/// Runs `count` seeds on all cores, until one fails. Returns the number of seeds, and the first failure.
fn search(count: u64, mutation: Option<Mutation>) -> (u64, Option<Report>) {
    let (next, done, stop) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(u64::MAX));
    let work = || {
        loop {
            let n = next.fetch_add(1, Ordering::Relaxed);
            if n >= count || n > stop.load(Ordering::Relaxed) {
                return None;
            }
            let report = run(n, mutation, false);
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
fn seeds_pass() {
    let seeds = size(300, 3_000);
    let (done, failed) = search(seeds, None);
    if let Some(report) = failed {
        panic!(
            "seed {} fails: {:#?}\nreplay: cargo run -p everspan-sim -- --seed {} --trace",
            report.seed, report.violations, report.seed
        );
    }
    assert_eq!(done, seeds);
}

#[test]
fn a_seed_replays_exactly() {
    for seed in 0..size(10, 40) {
        let (one, other) = (run(seed, None, true), run(seed, None, true));
        let differ = one.lines.iter().zip(&other.lines).find(|(a, b)| a != b);
        assert_eq!(differ, None, "seed {seed}");
        assert_eq!(one, other, "seed {seed}");
        assert!(one.lines.len() > 10, "seed {seed} is about nothing");
    }
}

/// Searches the rare bugs only in a long run.
fn find_all(mutations: &[(Mutation, u64)]) {
    for (mutation, seeds) in mutations.iter().filter(|(_, seeds)| *seeds <= size(1_000, u64::MAX)) {
        let (done, found) = search(*seeds, Some(*mutation));
        let found = found.unwrap_or_else(|| panic!("{mutation:?} is not found in {done} seeds"));
        println!("{mutation:?}: seed {}: {}", found.seed, found.violations[0]);
    }
}

#[test]
fn bugs_that_were_put_in_are_found() {
    // Highest number of seeds for each bug, some twenty times what it usually takes: every change of the
    // code changes all seeds. `AnyTerm`, `ForgetAbsence` and `ForgetAdopted` would take too many.
    find_all(&[
        (Mutation::EffectsBeforeCommit, 1_000),
        (Mutation::ReadsBeforeCommit, 10_000),
        (Mutation::ForgetDedupe, 1_000),
        (Mutation::SkipFsync, 1_000),
        (Mutation::SkipFlush, 1_000),
        (Mutation::SkipChecksums, 10_000),
        (Mutation::EarlyTimers, 1_000),
        (Mutation::KeepStaged, 5_000),
        (Mutation::ForgetWakes, 1_000),
        (Mutation::KeepWakes, 20_000),
        (Mutation::ForgetOffers, 20_000),
        (Mutation::KeepRuns, 20_000),
        (Mutation::ForgetStarts, 1_000),
        (Mutation::ForgetTimers, 2_000),
        (Mutation::KeepUsage, 2_000),
        (Mutation::ForgetWorkflowIds, 1_000),
        (Mutation::LeaveEarly, 1_000),
        (Mutation::IgnoreCuts, 20_000),
        (Mutation::ForgetMessages, 20_000),
        (Mutation::StaleReads, 20_000),
        (Mutation::ForgetReceipts, 20_000),
        (Mutation::RepeatPatches, 2_000),
        (Mutation::ForgetWants, 10_000),
        (Mutation::MixVersions, 2_000),
        (Mutation::ForgetShows, 500),
        (Mutation::CountHeldTasks, 1_000),
        (Mutation::CountAllMoves, 1_000),
        (Mutation::FindByRunId, 200),
        (Mutation::RepeatOnLatestRun, 1_000),
        (Mutation::AnyTermination, 2_000),
        (Mutation::TrustCaches, 2_000),
        (Mutation::ReplyWhileHeld, 1_000),
        (Mutation::ReleaseWithoutLease, 2_000),
        (Mutation::TrustBrokenHolds, 1_000),
        (Mutation::EarlyBases, 1_000),
        (Mutation::SkipEntries, 1_000),
        (Mutation::IgnoreChangedLimits, 200),
        (Mutation::ForgetGates, 2_000),
        (Mutation::IgnoreClaims, 2_000),
        (Mutation::IgnoreReleases, 200),
    ]);
}
