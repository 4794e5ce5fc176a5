//! The grace period, the record of erasures, and what a take-over keeps.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use everspan_archive_format::{Day, Root};
use everspan_archiver::{ArchivePolicy, ArchiveSession, WriteError, WriterClaim, newest_root};
use everspan_types::Time;

use crate::{
    NO_EXPIRY, beside_roots, claim, count, filled_archive, finish,
    runs::{committed_contents, name, run},
    session, settle,
    store::Store,
    take_over::advance,
};

const DAY: Duration = Duration::from_secs(86_400);

pub(crate) fn policy_on(day: u32) -> ArchivePolicy {
    ArchivePolicy {
        namespace_id: "first".into(),
        grace_period: 7 * DAY,
        now: Time::ZERO + day * DAY,
        ..ArchivePolicy::default()
    }
}

fn upgraded_archive() -> (Arc<Store>, ArchiveSession) {
    let (store, mut session) = filled_archive(0..2);
    session.set_policy(policy_on(10));
    finish(session.store_settings()).unwrap();
    (store, session)
}

fn root(store: &Store) -> Root {
    finish(newest_root(store)).unwrap().unwrap()
}

/// The runs whose bytes the store has, and how many runs readers see.
fn contents(store: &Store) -> (Vec<u64>, u64) {
    let (runs, named) = committed_contents(&store.objects());
    assert_eq!(named, beside_roots(store));
    let visible = root(store).unexpired_days().iter().map(|day| day.runs - day.deleted.runs).sum();
    (runs.into_iter().collect(), visible)
}

fn delete(session: &mut ArchiveSession, numbers: &[u64]) {
    let runs: Vec<_> = numbers.iter().copied().map(name).collect();
    assert_eq!(finish(session.delete(&runs)).unwrap().done, BTreeSet::from_iter(runs));
}

#[test]
fn each_deleted_run_keeps_own_grace_period_across_merges() {
    let (store, mut session) = upgraded_archive();
    delete(&mut session, &[0, 1, 2]);
    session.set_policy(policy_on(12));
    delete(&mut session, &[0, 4]);
    assert_eq!(finish(session.undelete(&[name(2), name(3)])).unwrap().count, 1);
    for (day, gone) in [(16, &[][..]), (17, &[0, 1]), (19, &[0, 1, 4])] {
        session.set_policy(policy_on(day));
        settle(&mut session, Day(9), NO_EXPIRY);
        assert_eq!(
            contents(&store),
            ((0..8).filter(|n| !gone.contains(n)).collect(), 5),
            "day {day}"
        );
    }
}

#[test]
fn longer_retention_restores_expired_days_within_grace_period() {
    let (store, mut session) = upgraded_archive();
    for (day, first_day, kept, visible) in
        [(10, 2, 8, 0), (11, 1, 8, 4), (12, 2, 8, 0), (17, 2, 4, 0), (18, 0, 4, 4), (30, 0, 4, 4)]
    {
        session.set_policy(policy_on(day));
        settle(&mut session, Day(9), Day(first_day));
        // Each day has four runs, and one object of histories.
        let shown: u64 = root(&store).unexpired_days().iter().map(|entry| entry.runs).sum();
        assert_eq!((4 * count(&store, "histories"), shown), (kept, visible), "day {day}");
    }
}

/// The first take-over stops at any request.
#[test]
fn take_over_by_restored_cluster_undoes_later_deletions_but_not_permanent_erasures() {
    for requests in (0..40).step_by(3) {
        let (store, mut east) = upgraded_archive();
        delete(&mut east, &[0]);
        let promised_root = east.root_number();
        delete(&mut east, &[1, 2, 3]);
        finish(east.record_erasures(vec![name(3).run_id])).unwrap();
        delete(&mut east, &[3]);
        let restored = WriterClaim { is_begun: true, promised_root, ..claim("west") };
        let take_over = async |random| {
            let mut west = session(&store, random);
            west.set_policy(policy_on(11));
            west.take_over(&restored).await.unwrap();
            west.undelete_after(promised_root).await.unwrap();
            west.read_erasures().await.unwrap();
            west
        };
        advance(&mut Box::pin(take_over(100)), requests);
        let mut west = finish(take_over(200));
        settle(&mut west, Day(0), NO_EXPIRY);
        assert_eq!(contents(&store), (vec![0, 1, 2, 4, 5, 6, 7], 6));
        assert!(west.has_erasures_after(promised_root));
        assert_eq!([2, 3].map(|n| west.is_erased(name(n).run_id)), [false, true]);
    }
}

#[test]
fn a_deleted_namespace_keeps_its_archive_for_the_grace_period() {
    let (store, _) = upgraded_archive();
    for (day, is_over) in [(10, false), (16, false), (17, true)] {
        let mut session = session(&store, 9);
        session.set_policy(policy_on(day));
        assert_eq!(
            finish(session.retire(&WriterClaim { is_begun: true, ..claim("east") })),
            Ok(is_over)
        );
        assert_eq!(root(&store).days.is_empty(), is_over);
    }
}

#[test]
fn deleted_namespace_does_not_remove_archive_attached_to_another() {
    let (store, _) = upgraded_archive();
    let mut session = session(&store, 9);
    session.set_policy(ArchivePolicy { namespace_id: "former".into(), ..policy_on(10) });
    let retired = finish(session.retire(&WriterClaim { is_begun: true, ..claim("east") }));
    assert_eq!(retired, Err(WriteError::Foreign));
}

#[test]
fn rolled_back_history_storage_is_detected() {
    let (tables, histories) = (Arc::new(Store::default()), Arc::new(Store::default()));
    let mut session = ArchiveSession::new(tables, histories.clone(), 1 << 20, 0);
    let begun = WriterClaim { is_begun: true, ..claim("east") };
    finish(session.refresh(&claim("east"))).unwrap();
    finish(session.add(vec![run(0)], true, NO_EXPIRY)).unwrap();
    let older = histories.objects();
    finish(session.add(vec![run(2)], true, NO_EXPIRY)).unwrap();
    finish(session.refresh(&begun)).unwrap();
    histories.0.lock().unwrap().objects = older;
    assert_eq!(finish(session.refresh(&begun)), Err(WriteError::HistoriesLost));
    finish(session.take_over(&begun)).unwrap();
    finish(session.refresh(&begun)).unwrap();
}

#[test]
fn damaged_catalogue_is_rebuilt_only_when_all_table_files_exist() {
    let (store, mut first) = upgraded_archive();
    delete(&mut first, &[1]);
    let timers = store.objects().into_iter().find(|(name, _)| name.starts_with("timers")).unwrap();
    store
        .0
        .lock()
        .unwrap()
        .objects
        .retain(|name, _| !name.starts_with("catalogue") && *name != timers.0);
    let mut session = session(&store, 99);
    session.set_policy(policy_on(10));
    finish(session.refresh(&claim("east"))).unwrap();
    settle(&mut session, Day(0), NO_EXPIRY);
    assert!(session.damage().unwrap().contains("over day=1970-01-01:"));

    store.0.lock().unwrap().objects.extend([timers]);
    session.retry_damaged();
    settle(&mut session, Day(0), NO_EXPIRY);
    assert_eq!((session.damage(), contents(&store)), (None, ((0..8).collect(), 7)));
}
