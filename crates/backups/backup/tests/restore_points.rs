//! Tests of restore point searches, integrity checks and row streams, on timelines in a local directory.
#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use everspan_backup::{
    RowAudit,
    restore_points::{Fault, RestorePointError, Timeline},
};
use everspan_backup_format::{
    Manifest, ManifestKind, Segment, SegmentPart, ShardPosition, ShardSnapshot, Writer, names,
};
use everspan_objects::{ObjectStore, StoreOptions};
use everspan_storage::Batch;
use everspan_types::{ShardId, Time};
use futures::{StreamExt, TryStreamExt, stream};
use uuid::Uuid;

const SHARD: ShardId = ShardId(1);

struct TestStore {
    dir: tempfile::TempDir,
    store: ObjectStore,
}

fn time(number: u64) -> Time {
    Time::from_millis(number * 5_000)
}

/// A manifest of one shard whose snapshot needs the manifests after `after`.
fn manifest(number: u64, after: u64) -> Manifest {
    let name = names::snapshot(after, SHARD, Uuid::nil());
    let snapshot = Some(ShardSnapshot { name, parts: 1, bytes: 0, began_at: time(after), after });
    let (index, fingerprint, continuous_since, changed_bytes) = (number, 0, 1, 0);
    let text = String::new;
    Manifest {
        timeline: Uuid::nil(),
        number,
        previous: number - 1,
        epoch: 1,
        writer: Writer { cluster_id: Uuid::nil(), name: text(), address: text(), version: text() },
        kind: ManifestKind::Cut,
        taken_at: time(number),
        protocol: 12,
        founded_shards: 1,
        meta: names::meta(1, Uuid::nil()),
        shards: vec![ShardPosition {
            shard: SHARD,
            index,
            fingerprint,
            continuous_since,
            snapshot,
            changed_bytes,
        }],
        segments: vec![names::segment(number, Uuid::nil())],
    }
}

fn rows(ops: &[(&[u8], Option<&[u8]>)]) -> Batch {
    let copy = Bytes::copy_from_slice;
    Batch { ops: ops.iter().map(|(key, value)| (copy(key), value.map(copy))).collect() }
}

impl TestStore {
    fn new() -> Self {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let store = ObjectStore::open(dir.path().to_str().unwrap(), &StoreOptions::default());
        Self { dir, store: store.unwrap() }
    }

    fn timeline(&self) -> Timeline {
        Timeline::new(self.store.clone())
    }

    async fn put(&self, name: &str, body: impl Into<Bytes>) {
        self.store.put(name, body.into()).await.unwrap();
    }

    async fn put_manifests(&self, manifests: impl Iterator<Item = Manifest>) {
        let put = async |m: Manifest| self.put(&names::manifest(m.number), m.to_bytes()).await;
        stream::iter(manifests).for_each_concurrent(8, put).await;
    }

    fn remove(&self, name: &str) {
        std::fs::remove_file(self.dir.path().join(name)).unwrap();
    }

    fn damage(&self, name: &str) {
        std::fs::write(self.dir.path().join(name), b"damage").unwrap();
    }

    /// A store with thirty restore points. Each writes the row of its number, and deletes the previous row. Manifests
    /// from 20 on use a snapshot that began after manifest 15.
    async fn with_rows(value_bytes: usize) -> Self {
        let store = Self::new();
        store.put_manifests((1..=30).map(|n| manifest(n, if n < 20 { 1 } else { 15 }))).await;
        store.put(&names::meta(1, Uuid::nil()), Batch::default().encode()).await;
        let value = vec![7; value_bytes];
        for n in 1..=30_u8 {
            let number = u64::from(n);
            let change = rows(&[(&[n], Some(&value)), (&[n - 1], None)]).encode();
            let part =
                SegmentPart { shard: SHARD, after: number - 1, last: number, rows: change.clone() };
            store
                .put(&names::segment(number, Uuid::nil()), Segment { parts: vec![part] }.to_bytes())
                .await;
            if n == 1 || n == 15 {
                store
                    .put(
                        &names::snapshot_part(&names::snapshot(number, SHARD, Uuid::nil()), 0),
                        change,
                    )
                    .await;
            }
        }
        store
    }
}

fn numbers(faults: &[Fault]) -> Vec<(u64, u64)> {
    let mut numbers: Vec<_> = faults.iter().map(|fault| (fault.number(), fault.more)).collect();
    numbers.sort_unstable();
    numbers
}

#[tokio::test]
async fn restore_point_search_uses_few_requests_and_reports_unreadable_manifests() {
    let last = std::env::var("EVERSPAN_MANIFESTS").map_or(3_000, |text| text.parse().unwrap());
    let store = TestStore::new();
    let with_gaps = |number| {
        let mut manifest = manifest(number, number);
        let shard = &mut manifest.shards[0];
        shard.continuous_since = if number < 1_500 { 1 } else { 1_500 };
        shard.snapshot.take_if(|_| number < 300 || (1_500..2_100).contains(&number));
        manifest
    };
    store.put_manifests((1..=last).map(with_gaps)).await;
    for (asked, expected) in
        [(300, 300), (999, 999), (1_000, 1_000), (2_099, 1_499), (last + 9, last)]
    {
        let timeline = store.timeline();
        let found = timeline
            .restore_point_at(time(asked) + std::time::Duration::from_secs(4))
            .await
            .unwrap();
        assert_eq!((found.manifest.number, found.unreadable), (expected, Vec::new()));
        println!("moment {asked} of {last}: {} requests", timeline.requests());
        assert!(timeline.requests() < 50);
    }
    let timeline = store.timeline();
    assert_eq!(timeline.oldest_restore_point().await.unwrap().manifest.number, 300);
    assert!(timeline.requests() < 50);
    let early = timeline.restore_point_at(time(299)).await.unwrap_err();
    assert_eq!(early, RestorePointError::NoRestorePoint { unreadable: Vec::new() });

    let timeline = store.timeline();
    let report = timeline.report().await.unwrap();
    let found: Vec<_> =
        report.stretches.iter().map(|s| (s.first, s.last, s.are_restore_points)).collect();
    assert_eq!(
        found,
        [(1, 299, false), (300, 1_499, true), (1_500, 2_099, false), (2_100, last, true)]
    );
    println!("survey of {last}: {} requests", timeline.requests());
    assert!(timeline.requests() < last / 25);

    (900..1_100).for_each(|number| store.remove(&names::manifest(number)));
    store.damage(&names::manifest(899));
    let found = timeline.restore_point_at(time(950)).await.unwrap();
    assert_eq!(found.manifest.number, 898);
    let named: u64 = found.unreadable.iter().map(|fault| fault.more + 1).sum();
    assert_eq!((numbers(&found.unreadable)[0], named), ((899, 0), 201));
    assert_eq!(timeline.restore_point_at(time(1_100)).await.unwrap().unreadable, []);
    assert_eq!(timeline.restore_point_at(time(897)).await.unwrap().unreadable, []);
    let report = timeline.report().await.unwrap();
    assert_eq!(numbers(&report.unreadable), [(899, 0), (999, 99), (1_099, 99)]);

    store.put(names::OLDEST, "1400").await;
    assert_eq!(timeline.oldest_restore_point().await.unwrap().manifest.number, 1_400);
    assert!(timeline.restore_point_up_to(1_399).await.is_err());
}

#[tokio::test]
async fn restore_merges_logged_changes_into_batches_of_bounded_size() {
    for (value_bytes, batches) in [(10, 2), (600_000, 16)] {
        let store = TestStore::with_rows(value_bytes).await;
        let timeline = store.timeline();
        let plan = timeline.plan(manifest(30, 15), None).await.unwrap();
        let all: Vec<_> = timeline.rows(Arc::new(plan)).try_collect().await.unwrap();
        assert_eq!(all.len(), batches);
        let table: BTreeMap<_, _> = all.into_iter().flat_map(|rows| rows.batch.ops).collect();
        let keys: Vec<u8> = table.iter().filter(|(_, v)| v.is_some()).map(|(k, _)| k[0]).collect();
        assert_eq!(keys, [30]);
    }
}

#[tokio::test]
async fn standby_plan_uses_snapshot_only_if_manifest_chain_is_broken() {
    let store = TestStore::with_rows(1).await;
    let plan = store.timeline().plan(manifest(30, 15), Some(5)).await.unwrap();
    assert_eq!((plan.objects(), plan.refilled), (25, vec![]));
    store.remove(&names::manifest(7));
    let plan = store.timeline().plan(manifest(30, 15), Some(5)).await.unwrap();
    assert_eq!((plan.objects(), plan.refilled), (16, vec![SHARD]));
}

#[tokio::test]
async fn search_for_intact_restore_point_skips_those_with_damaged_objects() {
    let store = TestStore::with_rows(1).await;
    let timeline = store.timeline();
    let newest = async || timeline.newest_whole(manifest(30, 15)).await.unwrap();
    let segment = |number| names::segment(number, Uuid::nil());
    store.put(&segment(28), store.store.get(&segment(29)).await.unwrap()).await;
    assert_eq!(newest().await.unwrap().0.target.number, 27);
    store.damage(&names::manifest(25));
    assert_eq!(newest().await.unwrap().0.target.number, 24);
    store.remove(&names::snapshot_part(&names::snapshot(15, SHARD, Uuid::nil()), 0));
    let (plan, faults) = newest().await.unwrap();
    assert_eq!((plan.target.number, numbers(&faults)), (19, vec![(15, 0), (25, 0)]));

    store.put(names::OLDEST, "20").await;
    store.remove(&segment(3));
    let error = timeline.rows(Arc::new(plan)).try_collect::<Vec<_>>().await.unwrap_err();
    assert_eq!(
        timeline.explain(19, error).await,
        RestorePointError::Expired { number: 19, oldest: 20 }
    );
    assert!(newest().await.is_none());
}

#[test]
fn audit_finds_lost_or_duplicated_messages_and_unowned_slots() {
    use everspan_admin_api::{BackupInfo, BackupPart};
    let (five, four) = (5_u64.to_be_bytes(), 4_u64.to_be_bytes());
    let (message, taken) = (&[&b"o\0\0\0\x02"[..], &five].concat()[..], &b"i\0\0\0\x01"[..]);
    let faults = |sender: Batch, last: &[u8], shards| {
        let mut audit = RowAudit::default();
        for (shard, batch) in [(1, sender), (2, rows(&[(taken, Some(last))]))] {
            audit.record(&BackupPart { shard, rows: batch.encode(), ..BackupPart::default() });
        }
        audit
            .finish(&BackupInfo { shards, founded_shards: 2, ..BackupInfo::default() })
            .faults
            .join("; ")
    };
    let sent = (&b"O"[..], Some(&five[..]));
    assert_eq!(faults(rows(&[sent, (message, Some(b""))]), &four, 2), "");
    assert_eq!(faults(rows(&[sent, (message, None)]), &five, 2), "");
    assert_eq!(
        faults(rows(&[sent, (message, None)]), &four, 2),
        "message 5 of shard 1 to shard 2 is lost"
    );
    assert_eq!(faults(rows(&[sent]), &four, 2), "message 5 of shard 1 is lost");
    assert!(faults(rows(&[]), &five, 2).contains("it would be delivered twice"));
    assert!(faults(rows(&[sent]), &five, 1).starts_with("no shard owns the hash slots"));
}
