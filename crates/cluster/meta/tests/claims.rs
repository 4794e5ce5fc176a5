//! Ownership claims on backup and archive storage, and the resulting cluster modes.

use everspan_meta::{
    BeatId, BlockCause, ClusterMode, ClusterRole, Meta, StoreBlock, StoreClaim, StoreName,
};
use everspan_types::{Time, golden::RecordKind};
use uuid::Uuid;

fn blocked_claim(cause: BlockCause) -> StoreClaim {
    let beat = |number: u64| BeatId { number, token: Uuid::from_u128(number.into()) };
    StoreClaim {
        url: "s3://backups/production".into(),
        endpoint: "https://s3.example.com/".into(),
        beats: Some((beat(7), beat(8))),
        has_backup: true,
        has_standby: true,
        is_forced: false,
        lease_end: Some(Time::from_millis(9)),
        block: Some(StoreBlock { cause, reason: "why".into() }),
        take_over_at: Some(Time::from_nanos(10)),
    }
}

#[test]
fn losing_ownership_of_backup_storage_stops_writes_but_of_archive_storage_does_not() {
    let (mut meta, claim) = (Meta::default(), blocked_claim(BlockCause::Copy));
    let state = |meta: &Meta| {
        let now = meta.snapshot();
        (now.mode(), now.freezes_shards(), now.freeze_number())
    };
    meta.set_claim(StoreName::Archives("/a".into()), None, Some(claim.clone())).unwrap();
    assert_eq!(state(&meta), (ClusterMode::Primary, false, 0));
    meta.set_claim(StoreName::Backup, None, Some(claim.clone())).unwrap();
    assert_eq!(state(&meta), (ClusterMode::Blocked, true, 1));
    assert!(!meta.snapshot().has_stored_role(), "an empty cluster can still become a standby");

    let leased = StoreClaim { block: None, ..claim.clone() };
    assert!(
        meta.set_claim(StoreName::Backup, None, Some(leased.clone())).is_err(),
        "an outdated leader"
    );
    meta.set_claim(StoreName::Backup, Some(&claim), Some(leased)).unwrap();
    assert_eq!(state(&meta), (ClusterMode::Primary, false, 2));
    let modes = [8, 9].map(|at| meta.snapshot().mode_at(|| Time::from_millis(at)));
    assert_eq!(modes, [ClusterMode::Primary, ClusterMode::Blocked]);

    meta.set_role(&ClusterRole::default(), ClusterRole::Frozen).unwrap();
    let known = meta.snapshot().claim(&StoreName::Backup).cloned();
    assert_eq!(known.as_ref().unwrap().lease_end, None);
    assert!(meta.set_claim(StoreName::Backup, known.as_ref(), Some(claim)).is_err());
}

#[test]
fn golden_storage_ownership_claim_encoding_is_unchanged() {
    let mut meta = Meta::default();
    for (url, cause) in [("/a", BlockCause::Copy), ("/b", BlockCause::OtherOwner)] {
        meta.set_claim(StoreName::Archives(url.into()), None, Some(blocked_claim(cause))).unwrap();
    }
    let ops = meta
        .set_claim(StoreName::Backup, None, Some(blocked_claim(BlockCause::Unconfirmed)))
        .unwrap()
        .ops;
    let rows: Vec<_> =
        ops.into_iter().filter_map(|(k, v)| Some((k.to_vec(), v?.to_vec()))).collect();
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    let sample = format!("{:?}", meta.snapshot());
    RecordKind { manifest_dir, name: "meta-claims", version }.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot()))
    });
}
