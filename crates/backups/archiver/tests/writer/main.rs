//! A model of the shards, and two writers that stop, fail and overtake each other between any two requests to a store.
//! Whatever happens, an acknowledged run is in the archive once, and an erased one leaves nothing.

#![allow(clippy::unwrap_used)]

mod grace;
mod runs;
mod store;
mod take_over;

use std::{
    cell::RefCell,
    collections::BTreeSet,
    ops::Range,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use everspan_archive_format::Day;
use everspan_archiver::{AddedRuns, ArchiveSession, WriteError, WriterClaim};
use everspan_types::Time;

use crate::{
    runs::{committed_contents, name, run},
    store::{Draw, Objects, Store, StoreState, pause},
};

/// `EVERSPAN_SEEDS` plays more.
const SEEDS: u64 = 9;
const STEPS: usize = 1_500;
const NO_EXPIRY: Day = Day(i32::MIN);

/// What the shards know.
#[derive(Debug, Default)]
struct Shards {
    /// True if each run is hidden first, and then erased.
    has_grace_period: bool,
    closed: u64,
    pending: BTreeSet<u64>,
    acknowledged: BTreeSet<u64>,
    erasures: BTreeSet<u64>,
    erased: BTreeSet<u64>,
}

impl Shards {
    fn check(&self, store: &Store) -> BTreeSet<String> {
        let (runs, named) = committed_contents(&store.objects());
        assert!(self.acknowledged.is_subset(&runs), "an acknowledged run is missing");
        assert!(self.erased.is_disjoint(&runs), "an erased run is there");
        named
    }
}

fn session(store: &Arc<Store>, random: u64) -> ArchiveSession {
    ArchiveSession::new(store.clone(), store.clone(), 1 << 20, random)
}

fn claim(owner: &str) -> WriterClaim {
    WriterClaim {
        owner: owner.into(),
        predecessors: Vec::new(),
        now: Time::ZERO,
        is_begun: false,
        promised_root: 0,
    }
}

/// What the server's writer does in one pass. It may stop before each request to the shards too.
async fn pass(session: &mut ArchiveSession, shards: &RefCell<Shards>) -> Result<(), WriteError> {
    session.refresh(&claim("east")).await?;
    let has_grace_period = shards.borrow().has_grace_period;
    if has_grace_period {
        session.set_policy(grace::policy_on(10));
        session.store_settings().await?;
    }
    pause().await;
    let fetched: Vec<u64> = shards.borrow().pending.iter().copied().collect();
    if !fetched.is_empty() {
        let runs: Vec<_> = fetched.iter().map(|n| run(*n)).collect();
        assert!(session.add(runs, true, NO_EXPIRY).await?.refused.is_empty());
        pause().await;
        let shards = &mut *shards.borrow_mut();
        shards.acknowledged.extend(fetched.into_iter().filter(|n| shards.pending.remove(n)));
    }
    let mut erasures = shards.borrow().erasures.clone();
    if !erasures.is_empty() {
        let runs: Vec<_> = erasures.iter().map(|n| name(*n)).collect();
        if has_grace_period {
            session.delete(&runs).await?;
            session.record_erasures(runs.iter().map(|run| run.run_id).collect()).await?;
        }
        let erased = session.delete(&runs).await?;
        erasures.retain(|n| erased.done.contains(&name(*n)));
        pause().await;
        let shards = &mut *shards.borrow_mut();
        shards.erasures.retain(|n| !erasures.contains(n));
        shards.erased.extend(erasures);
    }
    session.do_upkeep(Day(1), NO_EXPIRY).await?;
    assert_eq!(session.damage(), None);
    Ok(())
}

async fn writer(mut session: ArchiveSession, shards: &RefCell<Shards>) {
    loop {
        if pass(&mut session, shards).await == Err(WriteError::Overtaken) {
            let _ = session.withdraw().await;
        }
    }
}

fn finish<T>(work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        if let Poll::Ready(done) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return done;
        }
    }
}

fn settle(session: &mut ArchiveSession, today: Day, first_day: Day) {
    while session.needs_upkeep(today, first_day) {
        finish(session.do_upkeep(today, first_day)).unwrap();
    }
}

fn beside_roots(store: &Store) -> BTreeSet<String> {
    store.objects().into_keys().filter(|name| !name.starts_with("roots/")).collect()
}

/// Returns how many runs were acknowledged and erased while the faults lasted.
fn play(seed: u64) -> (usize, usize) {
    let shards = Shards { has_grace_period: seed % 2 == 1, ..Shards::default() };
    let (mut draw, shards) = (Draw(seed), RefCell::new(shards));
    let fails_one_in = [0, 300, 60][usize::try_from(seed % 3).unwrap()];
    let state = StoreState { draw: Draw(!seed), fails_one_in, ..StoreState::default() };
    let store = Arc::new(Store(Mutex::new(state)));
    let new = |draw: &mut Draw| -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(writer(session(&store, draw.below(u64::MAX)), &shards))
    };
    let (mut writers, mut active) = ([new(&mut draw), new(&mut draw)], 0);
    let (switches_one_in, mut checked) = (10 << (seed % 5), None);
    for _ in 0..STEPS {
        if draw.below(switches_one_in) == 0 {
            active = 1 - active;
        }
        if draw.below(250) == 0 {
            writers[active] = new(&mut draw);
        }
        let _ = writers[active].as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let shards = &mut *shards.borrow_mut();
        // Mostly one of the last runs, which a writer may be about to commit.
        let back = if draw.below(2) == 0 { 3 } else { shards.closed + 1 };
        let some = shards.closed.saturating_sub(draw.below(back));
        match draw.below(120) {
            0..6 => {
                shards.closed += 1;
                shards.pending.insert(shards.closed);
            }
            6 | 7 if shards.pending.remove(&some) || shards.acknowledged.remove(&some) => {
                shards.erasures.insert(some);
            }
            // A restore brings a mark back.
            8 if shards.acknowledged.contains(&some) => drop(shards.pending.insert(some)),
            _ => continue,
        }
        if shards.erasures.contains(&some) {
            shards.acknowledged.remove(&some);
        }
        let state = (beside_roots(&store), shards.acknowledged.len(), shards.erased.len());
        if checked.replace(state.clone()) != Some(state) {
            shards.check(&store);
        }
    }
    drop(writers);
    let done = (shards.borrow().acknowledged.len(), shards.borrow().erased.len());
    store.0.lock().unwrap().fails_one_in = 0;
    let mut last = session(&store, draw.below(u64::MAX));
    finish(pass(&mut last, &shards)).unwrap();
    while !shards.borrow().erasures.is_empty() {
        finish(pass(&mut last, &shards)).unwrap();
    }
    settle(&mut last, Day(2), NO_EXPIRY);
    let shards = shards.borrow();
    assert_eq!(committed_contents(&store.objects()).0, shards.acknowledged);
    assert_eq!(shards.check(&store), beside_roots(&store), "garbage is left");
    done
}

#[test]
fn runs_are_archived_exactly_once_despite_writer_failures() {
    let mut totals = (0, 0);
    for seed in 0..std::env::var("EVERSPAN_SEEDS").map_or(SEEDS, |n| n.parse().unwrap()) {
        println!("seed {seed}");
        let (acknowledged, erased) = play(seed);
        totals = (totals.0 + acknowledged, totals.1 + erased);
    }
    assert!(totals.0 > 60 && totals.1 > 5, "the writers did too little: {totals:?}");
}

fn filled_archive(batches: Range<u64>) -> (Arc<Store>, ArchiveSession) {
    let store = Arc::new(Store::default());
    let mut session = session(&store, 0);
    finish(session.refresh(&claim("east"))).unwrap();
    for batch in batches {
        let runs: Vec<_> = (4 * batch..4 * batch + 4).map(run).collect();
        assert_eq!(finish(session.add(runs, true, NO_EXPIRY)).unwrap().count, 4);
        settle(&mut session, Day(0), NO_EXPIRY);
    }
    (store, session)
}

#[test]
fn cleanup_deletes_objects_that_reappear_after_erasure() {
    let (store, mut session) = filled_archive(0..1);
    let mut late = store.objects();
    late.retain(|name, _| !name.starts_with("roots/"));
    assert_eq!(finish(session.erase(&[name(1)])).unwrap().count, 1);
    let mut has_garbage_after_sweep = || {
        store.0.lock().unwrap().objects.extend(late.clone());
        session.sweep_changed();
        settle(&mut session, Day(0), NO_EXPIRY);
        committed_contents(&store.objects()).1 != beside_roots(&store)
    };
    // The first sweep may come right after the change, so a second one follows. Then the archive is idle.
    assert!(!has_garbage_after_sweep());
    assert!(!has_garbage_after_sweep());
    assert!(has_garbage_after_sweep());
}

#[test]
fn merges_bound_file_count_and_expiry_removes_whole_days() {
    let (store, mut session) = filled_archive(0..40);
    let count =
        |folder: &str| beside_roots(&store).iter().filter(|n| n.starts_with(folder)).count();
    assert!(count("workflows") <= 2 * 8 && count("histories") <= 2 * 8 && count("index") <= 4);
    assert_eq!(committed_contents(&store.objects()).0, (0..160).collect());
    settle(&mut session, Day(2), NO_EXPIRY);
    assert_eq!([count("workflows"), count("timers"), count("histories")], [2, 2, 2]);

    settle(&mut session, Day(2), Day(1));
    assert_eq!([count("workflows/day=1970-01-02"), count("workflows"), count("histories")], [1; 3]);
    assert_eq!(
        finish(session.add(vec![run(1_000)], true, Day(1))),
        Ok(AddedRuns::default()),
        "its day has expired"
    );
    settle(&mut session, Day(2), Day(2));
    assert_eq!(beside_roots(&store), BTreeSet::new());
}

#[test]
fn writer_does_not_modify_archive_of_another_cluster_or_without_root_file() {
    let (store, _) = filled_archive(0..2);
    let before = store.objects();
    assert_eq!(finish(session(&store, 9).refresh(&claim("west"))), Err(WriteError::Foreign));
    assert_eq!(finish(session(&store, 9).remove_some(&claim("west"))), Err(WriteError::Foreign));
    assert_eq!(store.objects(), before);

    store.0.lock().unwrap().objects.retain(|name, _| !name.starts_with("roots/"));
    let begun = WriterClaim { is_begun: true, ..claim("east") };
    assert_eq!(finish(session(&store, 9).refresh(&begun)), Err(WriteError::Lost));
    assert_eq!(finish(session(&store, 9).remove_some(&begun)), Err(WriteError::Lost));
    let refused = finish(session(&store, 9).refresh(&claim("east")));
    assert!(matches!(refused, Err(WriteError::Rootless(_))));
    assert_eq!(finish(session(&store, 9).take_over(&begun)), refused);

    store.0.lock().unwrap().objects = before;
    let mut remover = session(&store, 9);
    while finish(remover.remove_some(&begun)).unwrap() {}
    assert!(beside_roots(&store).is_empty() && !store.objects().is_empty());
    assert_eq!(finish(remover.remove_some(&claim("east"))), Ok(false));
    assert_eq!(store.objects(), Objects::new());
}

/// Erases as far as the writer gets. Returns the runs that are done, and the number of changes.
fn erase(session: &mut ArchiveSession, numbers: &[u64]) -> (Vec<u64>, usize) {
    let (mut left, mut done) = (numbers.to_vec(), Vec::new());
    for changes in 1..100 {
        let names: Vec<_> = left.iter().map(|n| name(*n)).collect();
        let erased = finish(session.erase(&names)).unwrap();
        done.extend(left.extract_if(.., |n| erased.done.contains(&name(*n))));
        if !erased.has_more {
            done.sort_unstable();
            return (done, changes);
        }
    }
    panic!("the erasure does not end");
}

fn count(store: &Store, prefix: &str) -> usize {
    store.objects().keys().filter(|name| name.starts_with(prefix)).count()
}

#[test]
fn runs_archived_without_history_gain_it_when_added_again() {
    let (store, mut session) = filled_archive(0..1);
    for (numbers, keeps_histories, new) in [(4..8, false, 4), (8..12, false, 4), (0..14, true, 2)] {
        let runs: Vec<_> = numbers.map(run).collect();
        assert_eq!(finish(session.add(runs, keeps_histories, NO_EXPIRY)).unwrap().count, new);
    }
    assert_eq!(committed_contents(&store.objects()), ((0..14).collect(), beside_roots(&store)));
    assert_eq!(erase(&mut session, &[5]).0, [5]);
    settle(&mut session, Day(2), NO_EXPIRY);
    assert_eq!(committed_contents(&store.objects()).0, (0..14).filter(|n| *n != 5).collect());
}

#[test]
fn damage_in_one_days_archive_files_does_not_block_other_days() {
    for folder in ["catalogue", "workflows", "timers", "histories"] {
        for is_missing in [true, false] {
            let (store, _) = filled_archive(0..3);
            let mut bad = store.objects();
            // The writer would rebuild a catalogue whose tables are whole.
            let folders = [folder, if folder == "catalogue" { "timers" } else { folder }];
            bad.retain(|name, _| {
                folders.iter().any(|f| name.starts_with(&format!("{f}/day=1970-01-02")))
            });
            for name in bad.keys() {
                let objects = &mut store.0.lock().unwrap().objects;
                objects.insert(name.clone(), "rubbish".into());
                objects.retain(|other, _| !is_missing || other != name);
            }
            // Odd runs closed on the damaged day.
            let mut session = session(&store, 99);
            finish(session.refresh(&claim("east"))).unwrap();
            settle(&mut session, Day(2), NO_EXPIRY);
            assert!(session.damage().unwrap().contains("day=1970-01-02"), "{folder}");
            assert_eq!(count(&store, "workflows/day=1970-01-01"), 1, "{folder}");
            assert_eq!(erase(&mut session, &[1, 2, 4]).0, [2, 4], "{folder}");
            let added = finish(session.add(vec![run(3), run(20)], true, NO_EXPIRY)).unwrap();
            let is_refused = matches!(folder, "catalogue" | "workflows");
            assert_eq!((added.count, added.refused.len()), (1, usize::from(is_refused)));

            store.0.lock().unwrap().objects.extend(bad);
            session.retry_damaged();
            assert_eq!(erase(&mut session, &[1]).0, [1], "{folder}");
            settle(&mut session, Day(2), NO_EXPIRY);
            let kept = [0, 3, 5, 6, 7, 8, 9, 10, 11, 20].into();
            assert_eq!(committed_contents(&store.objects()), (kept, beside_roots(&store)));
            assert_eq!((session.damage(), count(&store, "workflows")), (None, 2));
        }
    }
}

#[test]
fn a_damaged_index_is_rebuilt_once_all_days_can_be_read() {
    let (store, mut session) = filled_archive(0..1);
    let first = |folder| store.objects().into_iter().find(|(n, _)| n.starts_with(folder)).unwrap();
    let ((bad, _), table) = (first("index"), first("workflows"));
    store.0.lock().unwrap().objects.retain(|name, _| *name != bad && *name != table.0);
    for number in (5..29).step_by(2) {
        finish(session.add(vec![run(number)], true, NO_EXPIRY)).unwrap();
        settle(&mut session, Day(0), NO_EXPIRY);
    }
    assert!(count(&store, "index") <= 4 && session.damage().is_some());
    assert_eq!(erase(&mut session, &[0]).0, [0_u64; 0], "only the lost files know its day");
    store.0.lock().unwrap().objects.extend([table]);
    session.retry_damaged();
    settle(&mut session, Day(0), NO_EXPIRY);
    assert_eq!((erase(&mut session, &[0]).0, session.damage()), (vec![0], None));
    assert_eq!(committed_contents(&store.objects()).0.len(), 15);
}

#[test]
fn large_erasure_is_split_into_several_commits() {
    let (store, _) = filled_archive(0..6);
    let mut session = ArchiveSession::new(store.clone(), store.clone(), 1 << 10, 99);
    finish(session.refresh(&claim("east"))).unwrap();
    let numbers: Vec<u64> = (2..24).collect();
    let (done, changes) = erase(&mut session, &numbers);
    assert!(done == numbers && changes > 2, "{done:?} in {changes} changes");
    assert_eq!(committed_contents(&store.objects()), ([0, 1].into(), beside_roots(&store)));
}

#[test]
fn missing_history_storage_is_detected() {
    let (tables, histories) = (Arc::new(Store::default()), Arc::new(Store::default()));
    let mut session = ArchiveSession::new(tables.clone(), histories.clone(), 1 << 20, 0);
    let begun = WriterClaim { is_begun: true, ..claim("east") };
    finish(session.refresh(&claim("east"))).unwrap();
    finish(session.add(vec![run(0)], true, NO_EXPIRY)).unwrap();

    let away = std::mem::take(&mut histories.0.lock().unwrap().objects);
    assert_eq!(finish(session.add(vec![run(1)], true, NO_EXPIRY)), Err(WriteError::HistoriesLost));
    assert_eq!(finish(session.refresh(&begun)), Err(WriteError::HistoriesLost));
    assert_eq!(finish(session.remove_some(&begun)), Err(WriteError::Lost));

    histories.0.lock().unwrap().objects = away;
    finish(session.refresh(&begun)).unwrap();
    while finish(session.remove_some(&claim("east"))).unwrap() {}
    assert!(tables.objects().is_empty() && histories.objects().is_empty());
}

/// The older object has the only copy of some histories, and also that of an erased run.
#[test]
fn cleanup_deletes_no_histories_after_their_storage_was_rolled_back() {
    let (store, mut first) = filled_archive(0..1);
    let histories = |store: &Store| {
        Objects::from_iter(store.objects().into_iter().filter(|(n, _)| n.starts_with("histories/")))
    };
    let older = histories(&store);
    erase(&mut first, &[2]);
    let newer = histories(&store);
    store.0.lock().unwrap().objects.retain(|name, _| !newer.contains_key(name));
    store.0.lock().unwrap().objects.extend(older.clone());

    let mut session = session(&store, 9);
    finish(session.refresh(&claim("east"))).unwrap();
    settle(&mut session, Day(0), NO_EXPIRY);
    assert!(session.damage().unwrap().contains("different points in time"));
    assert!(erase(&mut session, &[0]).0.is_empty());
    assert_eq!(histories(&store), older);

    store.0.lock().unwrap().objects.extend(newer.clone());
    session.retry_damaged();
    settle(&mut session, Day(0), NO_EXPIRY);
    assert_eq!((session.damage(), histories(&store)), (None, newer));
    assert_eq!(erase(&mut session, &[0]).0, [0]);
}

#[test]
fn deposed_writer_cannot_recreate_removed_archive() {
    let (store, mut deposed) = filled_archive(0..0);
    let mut remover = session(&store, 9);
    while finish(remover.remove_some(&claim("east"))).unwrap() {}
    assert_eq!(finish(deposed.add(vec![run(0)], true, NO_EXPIRY)), Err(WriteError::Overtaken));
    assert_eq!(store.objects(), Objects::new());
}

#[test]
fn adding_runs_again_rewrites_lost_histories() {
    let (store, mut session) = filled_archive(0..2);
    store.0.lock().unwrap().objects.retain(|name, _| !name.starts_with("histories/"));
    for numbers in [0..3, 0..8] {
        let runs: Vec<_> = numbers.map(run).collect();
        assert_eq!(finish(session.add(runs, true, NO_EXPIRY)), Ok(AddedRuns::default()));
    }
    assert_eq!(committed_contents(&store.objects()), ((0..8).collect(), beside_roots(&store)));
    assert_eq!(erase(&mut session, &[2, 5]).0, [2, 5]);
}
