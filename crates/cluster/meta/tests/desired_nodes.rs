//! Tests every ordering of a node joining and the cluster shrinking.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::Bytes;
use everspan_meta::{Change, MemberState, Meta};
use everspan_storage::Batch;
use everspan_types::{
    Error, Result, ShardId, Time,
    golden::{MessageSamples, RecordKind},
};
use uuid::Uuid;

fn join(meta: &mut Meta, node: u64) -> Result<Batch> {
    meta.join(node, Uuid::from_u128(node.into()), "host:7253", None)
}

fn cluster_of(nodes: u64) -> Meta {
    let mut meta = Meta::default();
    for node in 1..=nodes {
        join(&mut meta, node).unwrap();
    }
    meta
}

#[test]
fn set_nodes_is_refused_if_a_node_just_joined_or_no_member_stays() {
    let refused = cluster_of(3).set_nodes([1].into(), &[1, 2].into(), Time::ZERO);
    assert_eq!(refused.unwrap_err(), Error::FailedPrecondition("node 3 has just joined".into()));
    assert!(
        cluster_of(1).set_nodes([2].into(), &[1].into(), Time::ZERO).is_err(),
        "no member stays"
    );
}

#[test]
fn excluded_nodes_cannot_join_or_gain_replicas_until_admitted() {
    let mut meta = cluster_of(4);
    meta.set_nodes([1, 2, 3].into(), &[1, 2, 3, 4].into(), Time::ZERO).unwrap();
    assert!(matches!(join(&mut meta, 5), Err(Error::NotFound(_))));
    join(&mut meta, 4).unwrap();
    assert!(meta.place(ShardId(1), &[1, 2, 3], &[1, 2, 4]).is_err());
    meta.place(ShardId(2), &[1, 2, 4], &[1, 3, 4]).unwrap();
    meta.record_lost([3].into());
    assert_eq!(meta.snapshot().meta_members(&[1]).0, [1, 2, 3].into());
    meta.set_member(4, MemberState::Up, &[]).unwrap();
    meta.place(ShardId(1), &[1, 2, 3], &[1, 2, 4]).unwrap();
    meta.admit(5);
    join(&mut meta, 5).unwrap();
}

#[test]
fn excluded_node_may_join_a_minute_after_the_last_set_nodes() {
    let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
    let mut meta = cluster_of(1);
    for set_at in [0, 100] {
        meta.set_nodes([1].into(), &[1].into(), at(set_at)).unwrap();
        assert!(meta.admit_late(2, at(set_at + 59)).is_err());
        assert!(join(&mut meta, 2).is_err());
        meta.admit_late(2, at(set_at + 60)).unwrap();
    }
    join(&mut meta, 2).unwrap();
}

#[test]
fn golden_desired_nodes_encoding_is_unchanged() {
    let ops =
        cluster_of(1).set_nodes([1, 3].into(), &[1].into(), Time::ZERO).unwrap().ops.into_iter();
    let rows = ops.map(|(key, value)| (key.to_vec(), value.unwrap().to_vec())).collect();
    let manifest_dir = env!("CARGO_MANIFEST_DIR");
    let changes = [
        Change::SetNodes([1, 3].into(), [1, 2].into(), Time::ZERO),
        Change::Admit(4),
        Change::AdmitLate(4, Time::ZERO),
    ];
    MessageSamples::default().and(changes).check(manifest_dir, "node-changes");
    let kind = RecordKind { manifest_dir, name: "wanted-nodes", version: 1 };
    kind.check(&[true, false, true], &rows, |rows| {
        let rows: Vec<(Bytes, Bytes)> =
            rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| [1, 2, 3].map(|node| meta.snapshot().admits(node)))
    });
}
