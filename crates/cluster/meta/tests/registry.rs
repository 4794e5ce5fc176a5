//! Tests of deleted namespaces and of search attributes.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_meta::{AttributeTypes, Meta, QueueName};
use everspan_proto::{
    enums::{IndexedValueType, TaskQueueType},
    workflowservice as api,
};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, ShardId, Time};
use uuid::Uuid;

/// Most custom search attributes of one type.
const MOST: usize = 100;
const ID: NamespaceId = NamespaceId(Uuid::from_u128(7 << 96));

fn request(name: &str) -> api::RegisterNamespaceRequest {
    api::RegisterNamespaceRequest {
        namespace: name.into(),
        workflow_execution_retention_period: Some(prost_types::Duration {
            seconds: 86_400,
            nanos: 0,
        }),
        ..Default::default()
    }
}

/// The state read back from all rows must equal the one in memory.
fn check(meta: &Meta, batches: Vec<Batch>) {
    let mut rows = BTreeMap::new();
    for (key, value) in batches.into_iter().flat_map(|batch| batch.ops) {
        match value {
            Some(value) => drop(rows.insert(key, value)),
            None => drop(rows.remove(&key)),
        }
    }
    let rows: Vec<(Bytes, Bytes)> = rows.into_iter().collect();
    let read = Meta::load(&rows).unwrap();
    assert_eq!(format!("{:?}", read.snapshot()), format!("{:?}", meta.snapshot()));
}

#[test]
fn deleted_namespace_is_renamed_then_purged_then_forgotten() {
    let mut meta = Meta::default();
    let mut batches = vec![meta.register(ID, &request("a"), 2).unwrap()];
    let queue = QueueName { namespace: ID, kind: TaskQueueType::Activity as i32, name: "q".into() };
    let r = api::UpdateTaskQueueConfigRequest::default();
    batches.push(meta.configure_queue(Time::ZERO, queue, &r, 1_000).unwrap());
    let until = Time::from_millis(5_000);
    batches.push(meta.delete(ID, until).unwrap());
    let name = "a-deleted-00000";
    assert!(matches!(meta.snapshot().namespace("a"), Err(Error::NamespaceNotFound(_))));
    let deleted = meta.snapshot().namespace(name).unwrap();
    assert!(deleted.check(false).is_err());
    assert_eq!(meta.snapshot().kept_for(ID), None);
    assert!(meta.deprecate(name).is_err());
    // The same again: only the time differs.
    batches.push(meta.delete(ID, until).unwrap());
    assert!(meta.snapshot().namespace(name).is_ok());
    // The name is free for a new namespace. The deleted one still counts towards the limit.
    let other = NamespaceId(Uuid::from_u128(8));
    batches.push(meta.register(other, &request("a"), 2).unwrap());
    assert!(meta.register(NamespaceId(Uuid::from_u128(9)), &request("b"), 2).is_err());
    assert!(meta.purge(other, until).is_err());
    assert!(meta.purge(ID, Time::from_millis(4_999)).is_err());
    batches.push(meta.purge(ID, until).unwrap());
    assert!(meta.snapshot().namespace(name).is_err());
    assert!(meta.snapshot().queue_configs.is_empty());
    assert!(meta.snapshot().purged.contains_key(&ID));
    check(&meta, batches.clone());
    batches.push(meta.forget_purged(&[ID]));
    assert!(meta.snapshot().purged.is_empty());
    check(&meta, batches);
}

#[test]
fn search_attributes_are_validated_and_scoped_to_their_namespace() {
    let mut meta = Meta::default();
    let mut batches = vec![meta.register(ID, &request("a"), 2).unwrap()];
    batches.push(meta.register(NamespaceId(Uuid::from_u128(8)), &request("b"), 2).unwrap());
    let is_system = |name: &str| name == "StartTime";
    let keyword = IndexedValueType::Keyword as i32;
    let types = |name: &str, kind| AttributeTypes::from([(name.to_owned(), kind)]);
    batches.push(meta.add_attributes("a", &types("Mine", keyword), &is_system).unwrap());
    // An existing attribute keeps its type.
    batches.push(meta.add_attributes("a", &types("Mine", 3), &is_system).unwrap());
    assert_eq!(meta.snapshot().by_name["a"].attributes, types("Mine", keyword));
    assert_eq!(meta.snapshot().by_name["b"].attributes, AttributeTypes::new());
    for (name, kind) in [("StartTime", 2), ("TemporalX", 2), ("", 2), ("X", 0), ("X", 99)] {
        let refused = meta.add_attributes("a", &types(name, kind), &is_system);
        assert!(matches!(refused, Err(Error::InvalidArgument(_))), "{name} {kind}");
    }
    let names = |name: &str| vec![name.to_owned()];
    assert!(meta.remove_attributes("a", &names("StartTime"), &is_system).is_err());
    batches.push(meta.remove_attributes("a", &names("Nobody"), &is_system).unwrap());
    check(&meta, batches.clone());
    batches.push(meta.remove_attributes("a", &names("Mine"), &is_system).unwrap());
    assert_eq!(meta.snapshot().by_name["a"].attributes, AttributeTypes::new());
    check(&meta, batches);
    let many = (0..=MOST).map(|n| (format!("A{n}"), keyword)).collect();
    assert!(meta.add_attributes("a", &many, &is_system).is_err());
    assert_eq!(meta.snapshot().by_name["a"].attributes, AttributeTypes::new());
}

#[test]
fn shard_placement_lists_previous_nodes_until_the_replicas_have_moved() {
    let mut meta = Meta::default();
    let shard = ShardId(1);
    let before = |meta: &Meta| meta.snapshot().placements[&shard].before.clone();
    let mut batches = vec![meta.place(shard, &[1, 2, 3], &[1, 2, 4]).unwrap()];
    assert_eq!(before(&meta), [1, 2, 3]);
    batches.push(meta.place(shard, &[1, 2, 4], &[1, 5, 4]).unwrap());
    assert_eq!(before(&meta), [1, 2, 4, 3], "node 3 may vote still");
    assert!(meta.record_settled(vec![(shard, vec![1, 2, 4])]).is_empty(), "it was placed since");
    batches.push(meta.record_settled(vec![(shard, vec![1, 5, 4])]));
    assert!(before(&meta).is_empty());
    assert!(meta.record_settled(vec![(shard, vec![1, 5, 4])]).is_empty());
    batches.push(meta.record_lost([2].into()));
    assert!(meta.record_lost([2].into()).is_empty());
    check(&meta, batches);
}
