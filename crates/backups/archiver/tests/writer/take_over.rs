//! Take-overs of archives that another cluster writes, or whose store was rolled back.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use everspan_archive_format::{Day, names};
use everspan_archiver::{ArchiveSession, WriteError, WriterClaim};
use everspan_types::Time;

use crate::{
    NO_EXPIRY, beside_roots, claim, erase, filled_archive, finish,
    runs::{committed_contents, run},
    session, settle,
    store::Store,
};

/// Lets some work make so many requests. Returns its result if it ends.
pub(crate) fn advance<T>(
    work: &mut Pin<Box<impl Future<Output = T>>>,
    requests: usize,
) -> Option<T> {
    let cx = &mut Context::from_waker(Waker::noop());
    (0..requests).find_map(|_| match work.as_mut().poll(cx) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    })
}

/// The store goes back, and may get the root of a commit in progress. The first take-over stops at any request.
#[test]
fn take_over_of_rolled_back_archive_continues_from_older_state() {
    for (has_unfounded_root, steps) in
        [false, true].into_iter().flat_map(|b| (0..20).map(move |n| (b, n)))
    {
        let (store, mut first) = filled_archive(0..1);
        let older = store.objects();
        finish(first.add(vec![run(4)], true, NO_EXPIRY)).unwrap();
        let promised_root = first.root_number();
        finish(first.add(vec![run(5)], true, NO_EXPIRY)).unwrap();
        let newer = std::mem::replace(&mut store.0.lock().unwrap().objects, older);
        let late = newer.get_key_value(&names::root(promised_root + 1)).unwrap();
        let late = has_unfounded_root.then(|| (late.0.clone(), late.1.clone()));
        store.0.lock().unwrap().objects.extend(late);

        let begun = WriterClaim { is_begun: true, promised_root, ..claim("east") };
        let refused = finish(session(&store, 8).refresh(&begun));
        assert_eq!(refused, Err(WriteError::outdated(promised_root)));

        advance(&mut Box::pin(session(&store, 9).take_over(&begun)), steps);
        let mut last = session(&store, 10);
        finish(last.take_over(&begun)).unwrap();
        // Lost roots that return are not the newest, and replace none.
        assert!(last.root_number() > promised_root + 1, "after {steps} requests");
        assert!(!store.objects().contains_key(&names::root(promised_root)));
        assert_eq!(committed_contents(&store.objects()).0, (0..4).collect());
    }
}

/// The new owner knows nothing of the newer roots: its backup is as old as the store.
#[test]
fn late_commits_of_former_archive_owner_do_not_override_new_owner() {
    let at = |minute: u64| Time::from_millis(1_800_000_000_000 + minute * 60_000);
    for (is_inheriting, is_lost) in [(false, false), (false, true), (true, false)] {
        let (store, _) = filled_archive(0..1);
        let older = if is_lost { Default::default() } else { store.objects() };
        // Those roots have skipped numbers too.
        let mut north = session(&store, 8);
        finish(north.take_over(&WriterClaim { now: at(0), ..claim("north") })).unwrap();
        for number in 4..12 {
            finish(north.add(vec![run(number)], true, NO_EXPIRY)).unwrap();
        }
        let newer = std::mem::replace(&mut store.0.lock().unwrap().objects, older);
        let predecessors = Vec::from_iter(is_inheriting.then(|| "east".to_owned()));
        let (mut west, claim) =
            (session(&store, 9), WriterClaim { predecessors, now: at(1), ..claim("west") });
        match is_inheriting {
            true => finish(west.refresh(&claim)).unwrap(),
            false => finish(west.take_over(&claim)).unwrap(),
        }
        finish(west.add(vec![run(20)], true, NO_EXPIRY)).unwrap();
        let before = committed_contents(&store.objects());

        store.0.lock().unwrap().objects.extend(newer.clone());
        let mut west = session(&store, 10);
        finish(west.refresh(&claim)).unwrap();
        settle(&mut west, Day(0), NO_EXPIRY);
        let kept = store.objects();
        for (name, body) in newer {
            let has_runs = name.starts_with("workflows") || name.starts_with("histories");
            assert!(!has_runs || kept.values().any(|other| *other == body), "{name} is gone");
        }
        store.0.lock().unwrap().objects.retain(|name, _| !name.starts_with(names::ORPHANS));
        assert_eq!(committed_contents(&store.objects()), (before.0, beside_roots(&store)));
    }
}

#[test]
fn promoted_standby_does_not_inherit_archive_taken_by_third_cluster() {
    let (store, _) = filled_archive(0..1);
    finish(session(&store, 8).take_over(&claim("north"))).unwrap();
    let (heir, before) =
        (WriterClaim { predecessors: vec!["east".into()], ..claim("west") }, store.objects());
    assert_eq!(finish(session(&store, 9).refresh(&heir)), Err(WriteError::Foreign));
    assert_eq!(finish(session(&store, 9).remove_some(&heir)), Err(WriteError::Foreign));
    assert_eq!(store.objects(), before);
}

/// The owner adds a run between any two requests of a take-over, which then stops at any later one.
#[test]
fn take_over_keeps_concurrent_commits_of_former_owner() {
    for (before, after) in (0..12).flat_map(|before| (0..12).map(move |after| (before, after))) {
        let (store, mut east) = filled_archive(0..1);
        let (mut west, claim_of_west) = (session(&store, 9), claim("west"));
        let mut take_over = Box::pin(west.take_over(&claim_of_west));
        let has_ended = advance(&mut take_over, before).is_some();
        let add = async {
            east.refresh(&claim("east")).await?;
            east.add(vec![run(4)], true, NO_EXPIRY).await
        };
        let count = 4 + u64::from(finish(add).is_ok());
        if !has_ended {
            advance(&mut take_over, after);
        }
        assert_eq!(
            committed_contents(&store.objects()).0,
            (0..count).collect(),
            "{before} and {after}"
        );
        finish(session(&store, 10).take_over(&claim_of_west)).unwrap();
        assert_eq!(finish(east.refresh(&claim("east"))), Err(WriteError::Foreign));
    }
}

/// An erasure has moved the other histories to a new object, which the older tables do not name.
#[test]
fn take_over_refuses_tables_older_than_history_storage() {
    let (tables, histories) = (Arc::new(Store::default()), Arc::new(Store::default()));
    let mut session = ArchiveSession::new(tables.clone(), histories.clone(), 1 << 20, 0);
    finish(session.refresh(&claim("east"))).unwrap();
    finish(session.add(Vec::from([0, 2, 4].map(run)), true, NO_EXPIRY)).unwrap();
    let older = tables.objects();
    erase(&mut session, &[2]);
    let begun =
        WriterClaim { is_begun: true, promised_root: session.root_number(), ..claim("east") };
    tables.0.lock().unwrap().objects = older.clone();

    let refused = finish(session.take_over(&begun));
    let Err(WriteError::Mismatched { unnamed, .. }) = refused else { panic!("{refused:?}") };
    assert_eq!(tables.objects(), older);
    histories.0.lock().unwrap().objects.remove(&unnamed).unwrap();
    finish(session.take_over(&begun)).unwrap();
}
