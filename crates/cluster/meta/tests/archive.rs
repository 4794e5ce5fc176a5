//! The archives of namespaces: their row, and which cluster writes them.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use everspan_meta::{
    ArchivalRequest, ArchiveChange, ArchiveLocation, ArchiveOrder, ArchiveOrderKind,
    ArchiveTakeOver, ClusterRole, Meta, OtherCluster, StandbyProgress,
};
use everspan_proto::workflowservice as api;
use everspan_types::{
    NamespaceId, RunId, Time,
    golden::{RecordKind, Rows},
};
use uuid::Uuid;

const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(2));
const WRITER: Uuid = Uuid::from_u128(1);

fn meta_with_archive() -> Meta {
    let mut meta = Meta::default();
    meta.found(WRITER);
    meta.ensure(NAMESPACE, "billing").unwrap();
    let request = api::UpdateNamespaceRequest { namespace: "billing".into(), ..Default::default() };
    let archival = ArchivalRequest::new((2, "s3://kept/histories"), (0, "s3://kept/tables"));
    meta.change_archive(NAMESPACE, &ArchiveChange::Update(request.into(), archival.unwrap()))
        .unwrap();
    meta.change_archive(NAMESPACE, &ArchiveChange::Begun).unwrap();
    meta
}

#[test]
fn golden_namespace_archive_encoding_is_unchanged() {
    let mut meta = meta_with_archive();
    meta.change_archive(NAMESPACE, &ArchiveChange::SetProblem("gone".into())).unwrap();
    meta.change_archive(NAMESPACE, &ArchiveChange::TakeOver).unwrap();
    let retention = ArchiveChange::SetRetention(Some(Duration::from_secs(86_400)));
    let ops = meta.change_archive(NAMESPACE, &retention).unwrap().ops;
    let rows: Rows = ops.into_iter().map(|(k, v)| (k.to_vec(), v.unwrap().to_vec())).collect();
    let sample = format!("{:?}", meta.snapshot().archives);
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name: "meta-archives", version }.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot().archives))
    });
}

#[test]
fn golden_archive_writer_request_encoding_is_unchanged() {
    let (mut meta, runs) = (meta_with_archive(), vec![("order".to_owned(), RunId(WRITER))]);
    let order = ArchiveOrder { id: Uuid::from_u128(3), kind: ArchiveOrderKind::Erase, runs };
    let ops = meta.change_archive(NAMESPACE, &ArchiveChange::Order(order)).unwrap().ops;
    let rows: Rows = ops.into_iter().map(|(k, v)| (k.to_vec(), v.unwrap().to_vec())).collect();
    let sample = format!("{:?}", meta.snapshot().archive_orders);
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name: "meta-archive-orders", version }.check(
        &sample,
        &rows,
        |rows| {
            let rows: Vec<_> =
                rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
            Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot().archive_orders))
        },
    );
}

#[test]
fn archive_move_is_refused_if_the_copy_lacks_the_latest_commit() {
    let mut meta = meta_with_archive();
    let mut passes = |change| meta.change_archive(NAMESPACE, &change).is_ok();
    let copy = |root| ArchiveChange::Move(ArchiveLocation { root, ..ArchiveLocation::default() });
    assert!(passes(ArchiveChange::CommittedIn(1, 7)));
    assert!(!passes(copy(6)) && passes(copy(7)));
    assert!(!passes(ArchiveChange::CommittedIn(1, 8)), "that root is in the old store");
}

#[test]
fn recorded_number_of_the_latest_archive_commit_never_decreases() {
    let mut meta = meta_with_archive();
    let mut after = |change| {
        meta.change_archive(NAMESPACE, &change).unwrap();
        meta.snapshot().archives[&NAMESPACE].promised_root
    };
    assert_eq!(after(ArchiveChange::Committed(7)), 7);
    assert_eq!(after(ArchiveChange::Committed(6)), 7);
    assert_eq!(after(ArchiveChange::TakeOver), 7);
}

#[test]
fn request_to_become_archive_writer_ignores_results_of_earlier_attempts() {
    let mut meta = meta_with_archive();
    let mut after = |change| {
        meta.change_archive(NAMESPACE, &change).unwrap();
        let archive = &meta.snapshot().archives[&NAMESPACE];
        assert!(archive.is_begun);
        (archive.take_over.clone(), archive.promised_root)
    };
    let (requested, refused) = (ArchiveTakeOver::Requested(WRITER), || Err("no".to_owned()));
    assert_eq!(after(ArchiveChange::TakeOver), (Some(requested.clone()), 0));
    let failed = Some(ArchiveTakeOver::Failed("no".into()));
    assert_eq!(after(ArchiveChange::TakeOverEnded(2, refused())), (failed, 0));
    after(ArchiveChange::TakeOver);
    assert_eq!(after(ArchiveChange::TakeOverEnded(2, refused())), (Some(requested), 0));
    assert_eq!(after(ArchiveChange::TakeOverEnded(3, Ok(9))), (None, 9));
    assert_eq!(after(ArchiveChange::TakeOverEnded(3, refused())), (None, 9));
}

#[test]
fn promoted_standby_inherits_only_the_archives_of_its_primary() {
    for (cluster_id, is_inherited) in [(WRITER, true), (Uuid::from_u128(9), false)] {
        let mut meta = meta_with_archive();
        let standby = ClusterRole::Standby {
            timeline: None,
            applied: 1,
            taken_at: Time::ZERO,
            primary: OtherCluster { cluster_id, ..OtherCluster::default() },
            progress: StandbyProgress::default(),
        };
        meta.set_role(&ClusterRole::default(), standby.clone()).unwrap();
        meta.set_role(&standby, ClusterRole::default()).unwrap();
        let archive = &meta.snapshot().archives[&NAMESPACE];
        assert_eq!((archive.predecessors == [WRITER], archive.is_begun), (is_inherited, true));
    }
}

#[test]
fn archive_record_can_be_dropped_only_after_its_namespace_is_purged() {
    let mut meta = meta_with_archive();
    assert!(!meta.snapshot().is_archive_removed(NAMESPACE));
    meta.delete(NAMESPACE, Time::ZERO).unwrap();
    assert!(meta.snapshot().is_archive_removed(NAMESPACE));
    assert!(meta.change_archive(NAMESPACE, &ArchiveChange::Forget).unwrap().is_empty());
    meta.purge(NAMESPACE, Time::ZERO).unwrap();
    assert!(meta.snapshot().archives.contains_key(&NAMESPACE));
    meta.change_archive(NAMESPACE, &ArchiveChange::Forget).unwrap();
    assert!(meta.snapshot().archives.is_empty());
}
