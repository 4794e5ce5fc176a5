//! Golden files of the metadata Raft group's rows, in the form of every release.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use everspan_meta::{
    ApiKey, AttributeTypes, BatchCursor, BatchFailure, BatchName, BatchOrder, BatchProgress,
    BatchTarget, Change, DeploymentName, DeploymentOrder, Meta, Rule, Settings,
};
use everspan_proto::{
    common::Payload,
    deployment::VersionMetadata,
    enums::IndexedValueType,
    rules::{WorkflowRule, WorkflowRuleSpec},
    workflowservice as api,
};
use everspan_types::{
    LimitKind, NamespaceId, ShardId, SlotMove, Slots, Time,
    golden::{MessageSamples, RecordKind, Rows},
};
use uuid::Uuid;

#[test]
fn golden_metadata_record_encoding_is_unchanged() {
    let mut meta = Meta::default();
    let mut ops = meta.found(Uuid::from_u128(1)).ops;
    ops.extend(meta.raise_protocol(3).ops);
    ops.extend(meta.begin_restore(Uuid::from_u128(5), [].into()).unwrap().ops);
    let request = api::RegisterNamespaceRequest {
        namespace: "billing".into(),
        description: "for people".into(),
        owner_email: "owner@example.com".into(),
        data: [("team".to_owned(), "blue".to_owned())].into(),
        workflow_execution_retention_period: Some(prost_types::Duration {
            seconds: 86_400,
            nanos: 0,
        }),
        ..Default::default()
    };
    ops.extend(meta.register(NamespaceId(Uuid::from_u128(2)), &request, 10).unwrap().ops);
    let attributes: AttributeTypes =
        [("CustomerId".to_owned(), IndexedValueType::Keyword as i32)].into();
    ops.extend(meta.join(3, Uuid::from_u128(4), "10.0.0.3:7253", Some("a")).unwrap().ops);
    ops.extend(meta.add_attributes("billing", &attributes, &|_| false).unwrap().ops);
    ops.extend(meta.place(ShardId(2), &[1, 2, 3], &[2, 3, 4]).unwrap().ops);
    let order = |start, end, from, to| SlotMove {
        slots: Slots { start, end },
        from: ShardId(from),
        to: ShardId(to),
    };
    ops.extend(meta.move_slots(4, order(2_048, 4_096, 1, 5), &[1, 2, 3]).unwrap().ops);
    ops.extend(meta.slots_moved(4, order(2_048, 4_096, 1, 5)).unwrap().ops);
    ops.extend(meta.move_slots(4, order(10_240, 12_288, 3, 6), &[2, 3, 4]).unwrap().ops);
    let at = Time::from_millis(7);
    ops.extend(meta.renew(at, 4, ShardId(4), &[1, 2, 3], &[4]).unwrap().ops);
    let (gone, at) = (NamespaceId(Uuid::from_u128(5)), Time::from_millis(6));
    let request = api::RegisterNamespaceRequest { namespace: "shipping".into(), ..request };
    ops.extend(meta.register(gone, &request, 10).unwrap().ops);
    ops.extend(meta.delete(gone, at).unwrap().ops);
    ops.extend(meta.purge(gone, at).unwrap().ops);
    ops.extend(meta.cut().ops);
    let name =
        BatchName { namespace: NamespaceId(Uuid::from_u128(2)), job_id: "close the month".into() };
    let id = Uuid::from_u128(5);
    let request = Box::new(api::StartBatchOperationRequest {
        namespace: "billing".into(),
        visibility_query: "CustomerId = 'c'".into(),
        ..Default::default()
    });
    let start_time = Time::from_millis(1_700_000_000_000);
    let order = BatchOrder { id, start_time, request };
    ops.extend(meta.start_batch(name.clone(), order, 5).unwrap().ops);
    let progress = BatchProgress {
        total: 9,
        done: 4,
        failed: 1,
        pending: vec![BatchTarget { workflow_id: "invoice".into(), run_id: String::new() }],
        next: BatchCursor::Page("token".into()),
        ..Default::default()
    };
    ops.extend(meta.record_batch_progress(&name, id, progress).unwrap().ops);
    let rows: BTreeMap<_, _> = ops.into_iter().collect();
    let rows = rows.into_iter().filter_map(|(k, v)| Some((k.to_vec(), v?.to_vec())));
    let rows: Rows = rows.collect();
    let sample = format!("{:?}", meta.snapshot());
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "meta-rows",
        version: rows[0].1[0],
    };
    kind.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot()))
    });
}

/// The workflows that a running batch job has found.
#[test]
fn golden_batch_job_found_workflows_encoding_is_unchanged() {
    let mut meta = Meta::default();
    let name = BatchName { namespace: NamespaceId(Uuid::from_u128(2)), job_id: "job".into() };
    let signal = api::start_batch_operation_request::Operation::SignalOperation(Default::default());
    let request =
        Box::new(api::StartBatchOperationRequest { operation: Some(signal), ..Default::default() });
    let order = BatchOrder { id: Uuid::from_u128(7 << 76), start_time: Time::ZERO, request };
    let target = BatchTarget { workflow_id: "invoice".into(), run_id: String::new() };
    let mut ops = meta.start_batch(name.clone(), order.clone(), 5).unwrap().ops;
    for (version, pending) in [(0, vec![target.clone()]), (1, Vec::new())] {
        let progress = BatchProgress { version, pending, ..Default::default() };
        ops.extend(meta.record_batch_progress(&name, order.id, progress).unwrap().ops);
    }
    let rows: BTreeMap<_, _> = ops.into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    let at_cut = everspan_meta::rows_as_of_a_cut(Vec::new(), rows.clone().into_iter().collect());
    assert_eq!(at_cut.len(), 1, "a restored job must find the workflow again");
    let seen_row = rows.keys().next_back().unwrap().clone();
    assert!(meta.stop_batch(Time::ZERO, &name).unwrap().ops.contains(&(seen_row, None)));
    let rows: Rows = rows.iter().map(|(k, v)| (k.to_vec(), v.to_vec())).collect();
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    let sample = vec![order.fingerprint(&target)];
    RecordKind { manifest_dir, name: "meta-batch-seen", version }.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| meta.snapshot().batches[&name].seen_workflows().collect())
    });
}

#[test]
fn golden_batch_job_failures_encoding_is_unchanged() {
    let (mut meta, id) = (Meta::default(), Uuid::from_u128(7));
    let name = BatchName { namespace: NamespaceId(Uuid::from_u128(2)), job_id: "job".into() };
    let order = BatchOrder { id, start_time: Time::ZERO, request: Box::default() };
    let target = BatchTarget { workflow_id: "invoice".into(), run_id: "run".into() };
    let sample = vec![BatchFailure { target, reason: "replaced".into() }];
    let mut ops = meta.start_batch(name.clone(), order, 5).unwrap().ops;
    ops.extend(
        meta.record_batch_failures(&name, id, BatchProgress::default(), sample.clone())
            .unwrap()
            .ops,
    );
    let rows: Vec<_> = ops.into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    assert_eq!(everspan_meta::rows_as_of_a_cut(Vec::new(), rows.clone()).len(), 1);
    assert_eq!(meta.forget_batches(Time::ZERO).ops.len(), rows.len());
    let rows: Rows = rows.iter().map(|(k, v)| (k.to_vec(), v.to_vec())).collect();
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name: "meta-batch-failures", version }.check(
        &sample,
        &rows,
        |rows| {
            let rows: Vec<_> =
                rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
            Meta::load(&rows).map(|meta| meta.snapshot().batches[&name].failures.to_vec())
        },
    );
    let change = Change::RecordBatchFailures(name, id, Box::default(), sample);
    MessageSamples::default().and([change]).check(manifest_dir, "batch-changes");
}

/// A workflow rule.
#[test]
fn golden_workflow_rule_encoding_is_unchanged() {
    let mut meta = Meta::default();
    let namespace = NamespaceId(Uuid::from_u128(2));
    let day = prost_types::Duration { seconds: 86_400, nanos: 0 };
    let request = api::RegisterNamespaceRequest {
        namespace: "billing".into(),
        workflow_execution_retention_period: Some(day),
        ..Default::default()
    };
    let mut ops = meta.register(namespace, &request, 10).unwrap().ops;
    let spec = WorkflowRuleSpec { id: "held".into(), ..WorkflowRuleSpec::default() };
    let rule = WorkflowRule { spec: Some(spec), ..WorkflowRule::default() };
    let rule = Rule { namespace, rule, request_id: "request".into() };
    ops.extend(meta.create_rule(Time::from_millis(1_000), rule).unwrap().ops);
    let rows = ops.into_iter().filter_map(|(k, v)| Some((k.to_vec(), v?.to_vec())));
    let rows: Rows = rows.collect();
    let sample = format!("{:?}", meta.snapshot());
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name: "meta-rules", version }.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot()))
    });
}

/// An API key.
#[test]
fn golden_api_key_encoding_is_unchanged() {
    let mut meta = Meta::default();
    let now = Time::from_millis(1_000);
    let key = ApiKey {
        id: "ab12".into(),
        hash: [7; 32],
        namespace: None,
        role: "write".into(),
        description: "ci".into(),
        issuer: "admin-key".into(),
        created: now,
        expires: Some(now),
    };
    let ops = meta.create_api_key(key).unwrap().ops;
    let rows: Rows = ops.into_iter().filter_map(|(k, v)| Some((k.to_vec(), v?.to_vec()))).collect();
    let sample = format!("{:?}", meta.snapshot());
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name: "meta-api-keys", version }.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot()))
    });
}

/// Copysets, and the stored state of automatic shard splitting.
#[test]
fn golden_shard_placement_encoding_is_unchanged() {
    use everspan_meta::{AutomaticSplit, ChosenCount, Resize, SizeHold, Sizing, SplitReason};
    let (from, to) = (everspan_types::ShardId(1), everspan_types::ShardId(5));
    let mut meta = Meta::default();
    let mut ops = meta.set_copysets(&Vec::new(), vec![vec![1, 2, 3], vec![4, 5, 6]]).unwrap().ops;
    for reason in [
        SplitReason::Cores { cores: 8, shards: 4, desired: 16 },
        SplitReason::Size { bytes: 900, bytes_max: 800 },
    ] {
        let after = Sizing {
            chosen: Some(ChosenCount { shards: 4, cores: 2 }),
            holds: [(from, SizeHold { bytes: 700, is_indivisible: true })].into(),
            last: Some(AutomaticSplit { at: Time::from_millis(9), from, to, reason }),
            is_unmeasured: true,
            is_merged: false,
        };
        let before = meta.snapshot().sizing.clone();
        let resize = Resize { founded: 4, slots_version: 0, before, after, split: None };
        ops.extend(meta.resize(resize).unwrap().ops);
    }
    let rows: Rows = ops.into_iter().filter_map(|(k, v)| Some((k.to_vec(), v?.to_vec()))).collect();
    let sample = format!("{:?}", meta.snapshot());
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name: "meta-placement", version }.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot()))
    });
}

/// Each role of a cluster.
#[test]
fn golden_cluster_role_encoding_is_unchanged() {
    use everspan_meta::{ClusterRole, OtherCluster, StandbyProgress, TimelineEpoch};
    let (timeline, at) = (Uuid::from_u128(4), Time::from_millis(9));
    let writes = TimelineEpoch { timeline, epoch: 2 };
    let other = || OtherCluster {
        cluster_id: Uuid::from_u128(5),
        name: "west".into(),
        address: "west:7233".into(),
    };
    let progress = StandbyProgress { shards: 4, follower: 6, ..StandbyProgress::default() };
    let (timeline, primary) = (Some(timeline), other());
    let mut meta = Meta::default();
    let (mut rows, mut sample) = (Rows::new(), Vec::new());
    for role in [
        ClusterRole::Frozen,
        ClusterRole::Standby { timeline, applied: 7, taken_at: at, primary, progress },
        ClusterRole::Primary { writes: Some(writes) },
        ClusterRole::HandingOver { writes, to: other(), until: at, offer: 8 },
        ClusterRole::Fenced { writes, by: other(), last_own: 7 },
    ] {
        let before = meta.snapshot().role.clone();
        let ops = meta.set_role(&before, role.clone()).unwrap().ops;
        rows.extend(ops.into_iter().filter_map(|(k, v)| Some((k.to_vec(), v?.to_vec()))));
        sample.push((role, meta.snapshot().role_number));
    }
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name: "meta-roles", version }.check(&sample, &rows, |rows| {
        let read = |(key, value): &(Vec<u8>, Vec<u8>)| {
            let meta = Meta::load(&[(key.clone().into(), value.clone().into())]);
            meta.map(|meta| (meta.snapshot().role.clone(), meta.snapshot().role_number))
        };
        rows.iter().map(read).collect::<Result<Vec<_>, _>>()
    });
}

/// Limits of a namespace.
#[test]
fn golden_namespace_limits_encoding_is_unchanged() {
    check_limits("meta-limits", false);
    check_limits("meta-size-limits", true);
}

fn check_limits(name: &'static str, are_sizes: bool) {
    let mut meta = Meta::default();
    let namespace = NamespaceId(Uuid::from_u128(2));
    let mut ops = meta.ensure(namespace, "billing").unwrap().ops;
    let kinds = LimitKind::ALL.into_iter().filter(|kind| kind.is_size() == are_sizes);
    let limits: Vec<_> = kinds.map(|kind| (kind, Some(500))).collect();
    ops.extend(meta.set_limits(namespace, &limits).unwrap().ops);
    let rows: Rows = ops.into_iter().filter_map(|(k, v)| Some((k.to_vec(), v?.to_vec()))).collect();
    let sample = format!("{:?}", meta.snapshot());
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name, version }.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot()))
    });
}

/// A deployment with a current version, a ramping one, and one with pinned runs.
#[test]
fn golden_worker_deployment_encoding_is_unchanged() {
    let mut meta = Meta::default();
    let namespace = NamespaceId(Uuid::from_u128(2));
    let request = api::RegisterNamespaceRequest {
        namespace: "billing".into(),
        workflow_execution_retention_period: Some(prost_types::Duration {
            seconds: 86_400,
            nanos: 0,
        }),
        ..Default::default()
    };
    let mut ops = meta.register(namespace, &request, 10).unwrap().ops;
    let name = DeploymentName { namespace, name: "orders".into() };
    let settings = || Settings { identity: "cli".into(), ..Settings::default() };
    let build = |id: &str| id.to_owned();
    let upsert = VersionMetadata { entries: [("commit".to_owned(), Payload::default())].into() };
    let identity = "cli".to_owned();
    let attach = DeploymentOrder::Attach { build_id: build("3"), upsert, remove: vec![], identity };
    let orders = [
        DeploymentOrder::Create("cli".into(), "request".into()),
        DeploymentOrder::Register(build("1"), ("money".into(), 1)),
        DeploymentOrder::Register(build("2"), ("money".into(), 2)),
        DeploymentOrder::Register(build("3"), ("money".into(), 1)),
        DeploymentOrder::SetCurrent(Some(build("1")), settings()),
        DeploymentOrder::SetCurrent(Some(build("2")), settings()),
        DeploymentOrder::SetRamping(Some(Some(build("3"))), 12.5, settings()),
        DeploymentOrder::Drainage(build("1"), true),
        DeploymentOrder::SetManager("cli".into(), settings()),
        attach,
    ];
    for (second, order) in (1..).zip(orders) {
        ops.extend(meta.deploy(Time::from_millis(second * 1_000), &name, order).unwrap().ops);
    }
    let rows: BTreeMap<_, _> = ops.into_iter().collect();
    let rows = rows.into_iter().filter_map(|(k, v)| Some((k.to_vec(), v?.to_vec())));
    let rows: Rows = rows.collect();
    let sample = format!("{:?}", meta.snapshot());
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows[0].1[0]);
    RecordKind { manifest_dir, name: "meta-deployments", version }.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot()))
    });
}

/// A namespace that is soft-deleted again after a restore, and a batch operation with its creator.
#[test]
fn golden_namespace_soft_deletion_encoding_is_unchanged() {
    let (mut meta, id) = (Meta::default(), NamespaceId(Uuid::from_u128(2)));
    let (uuid, at) = (Uuid::from_u128(5), Time::from_millis(1_700_000_000_000));
    let mut ops = meta.ensure(id, "billing").unwrap().ops;
    let name = BatchName { namespace: id, job_id: "close the month".into() };
    let order = BatchOrder { id: uuid, start_time: at, request: Box::default() };
    let creator = everspan_types::Principal::new("jwt", "alice");
    ops.extend(meta.start_batch_as(name, order, 5, creator).unwrap().ops);
    ops.extend(meta.soft_delete(id, at).unwrap().ops);
    ops.extend(meta.restore_namespace(id, uuid, at).unwrap().ops);
    ops.extend(meta.complete_restore(id, uuid, at, 7).ops);
    ops.extend(meta.soft_delete(id, at).unwrap().ops);
    let rows: BTreeMap<_, _> = ops.into_iter().collect();
    let rows: Rows =
        rows.into_iter().filter_map(|(k, v)| Some((k.to_vec(), v?.to_vec()))).collect();
    let sample = format!("{:?}", meta.snapshot());
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "meta-soft-deletion");
    RecordKind { manifest_dir, name, version: rows[0].1[0] }.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot()))
    });
}

/// A namespace whose shorter retention waits, and one of two nodes with authentication.
#[test]
fn golden_authentication_and_retention_delay_encoding_is_unchanged() {
    use everspan_meta::{AuthenticationReport, UpdateOptions};
    use everspan_proto::namespace::NamespaceConfig;
    let mut meta = Meta::default();
    let mut ops = meta.ensure(NamespaceId(Uuid::from_u128(2)), "billing").unwrap().ops;
    let ttl = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
    let config = NamespaceConfig { workflow_execution_retention_ttl: ttl, ..Default::default() };
    let request = api::UpdateNamespaceRequest {
        namespace: "billing".into(),
        config: Some(config),
        ..Default::default()
    };
    let options = UpdateOptions { now_nanos: 1_700_000_000_000_000_000, is_confirmed: false };
    ops.extend(meta.update_namespace(request.into(), None, options).unwrap().ops);
    let report = AuthenticationReport { node: 2, initial_members: vec![1, 2], is_withdrawn: false };
    ops.extend(meta.report_authentication(&report).ops);
    let rows: BTreeMap<_, _> = ops.into_iter().collect();
    let rows: Rows =
        rows.into_iter().filter_map(|(k, v)| Some((k.to_vec(), v?.to_vec()))).collect();
    let sample = format!("{:?}", meta.snapshot());
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "meta-safe-defaults");
    RecordKind { manifest_dir, name, version: rows[0].1[0] }.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot()))
    });
}
