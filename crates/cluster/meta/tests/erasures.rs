//! The cluster's record of erased runs.

use std::ops::Range;

use everspan_meta::{Change, ErasureChange, Meta};
use everspan_types::{
    NamespaceId, RunId,
    golden::{MessageSamples, RecordKind},
};
use uuid::Uuid;

const SHOP: NamespaceId = NamespaceId(Uuid::from_u128(1));
const BANK: NamespaceId = NamespaceId(Uuid::from_u128(2));

fn run(number: u128) -> RunId {
    RunId(Uuid::from_u128(number))
}

fn add(numbers: Range<u128>) -> ErasureChange {
    ErasureChange::Add(numbers.rev().map(run).collect())
}

#[test]
fn full_list_of_erased_runs_drops_the_oldest_of_the_largest_namespace() {
    let mut meta = Meta::default();
    meta.change_erasures(SHOP, add(0..2));
    meta.change_erasures(SHOP, add(1..3));
    for page in 0..4 {
        meta.change_erasures(BANK, add(page * 25_000..(page + 1) * 25_000));
    }
    let known = meta.snapshot();
    assert!(known.erased_runs(SHOP).eq((0..3).map(run)));
    assert!(known.erased_runs(BANK).eq((25_000..100_000).map(run)));
    assert!(known.is_erased(SHOP, run(2)) && !known.is_erased(BANK, run(2)));
}

#[test]
fn runs_erased_by_another_cluster_stay_pending_until_erased_here_too() {
    let mut meta = Meta::default();
    meta.ensure(SHOP, "shop").unwrap();
    meta.change_erasures(SHOP, add(0..1));
    assert!(meta.snapshot().inherited_erasures().is_empty());
    meta.found(Uuid::from_u128(9));
    meta.change_erasures(SHOP, add(1..2));
    assert!(meta.snapshot().inherited_erasures().contains(&SHOP));
    meta.change_erasures(SHOP, ErasureChange::Repeated);
    assert!(meta.snapshot().inherited_erasures().is_empty());
}

#[test]
fn list_of_runs_erased_elsewhere_may_exceed_its_limit_until_they_are_erased_here() {
    let mut meta = Meta::default();
    meta.found(Uuid::from_u128(9));
    meta.ensure(SHOP, "shop").unwrap();
    meta.change_erasures(BANK, add(0..99_990));
    for numbers in [0..5, 5..50] {
        meta.change_erasures(SHOP, ErasureChange::Inherit(numbers.map(run).collect()));
    }
    meta.change_erasures(SHOP, add(50..51));
    assert!((0..50).all(|number| meta.snapshot().awaits_erasure(SHOP, run(number))));
    meta.change_erasures(SHOP, ErasureChange::Repeated);
    assert!(meta.snapshot().erased_runs(SHOP).eq((0..5).chain(50..51).map(run)));
    assert_eq!(meta.snapshot().erased_runs(BANK).count(), 99_990);
}

#[test]
fn golden_erased_runs_encoding_is_unchanged() {
    let ops = Meta::default().change_erasures(SHOP, add(7..9)).ops;
    let rows: Vec<_> = ops.into_iter().map(|(k, v)| (k.to_vec(), v.unwrap().to_vec())).collect();
    let manifest_dir = env!("CARGO_MANIFEST_DIR");
    let kind = RecordKind { manifest_dir, name: "meta-erasures", version: rows[0].1[0] };
    kind.check(&vec![run(7), run(8)], &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| meta.snapshot().erased_runs(SHOP).collect::<Vec<_>>())
    });
    let changes = [add(7..9), ErasureChange::Repeated, ErasureChange::Inherit(vec![run(7)])]
        .map(|change| Change::Erasures(SHOP, change));
    MessageSamples::default().and(changes).check(manifest_dir, "erasure-changes");
}
