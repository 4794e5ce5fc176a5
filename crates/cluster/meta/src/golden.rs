//! Golden files of requests to the metadata Raft group, in the form of every release.

use everspan_proto::{deployment::VersionMetadata, rules::WorkflowRule, workflowservice as api};
use everspan_types::{
    LimitKind, NamespaceId, ShardId, SlotMove, Slots, Time, golden::MessageSamples,
};
use uuid::Uuid;

use crate::{
    ApiKey, MemberState, Resize, Sizing,
    change::Change,
    queue_config::QueueName,
    state::{
        batch::{BatchCursor, BatchName, BatchOrder, BatchProgress, BatchState, BatchTarget},
        deployment::{DeploymentName, DeploymentOrder, Settings},
        endpoint::EndpointSpec,
        rules::Rule,
    },
    wire::MetaPeerRequest,
};

fn concurrency_changes(id: NamespaceId, now: Time) -> [Change; 4] {
    use everspan_types::concurrency::{ConcurrencyScope, PermitCount};

    use crate::{ConcurrencyAction, ConcurrencyChange};
    let change = |action| {
        let scope = ConcurrencyScope::ActivitiesByFairnessKey { task_queue: "money".into() };
        Change::ChangeConcurrency(id, Box::new(ConcurrencyChange::new(now, scope, action)))
    };
    let overrides = vec![("a".into(), Some(PermitCount::Unlimited)), ("b".into(), None)];
    [
        change(ConcurrencyAction::Set { permits: Some(PermitCount::AtMost(3)), overrides }),
        change(ConcurrencyAction::Remove),
        Change::ActivateConcurrencyLimit(id, 7),
        Change::RecountConcurrency(Some(now)),
    ]
}

#[test]
fn golden_rate_limit_request_encoding_is_unchanged() {
    use everspan_types::concurrency::{ConcurrencyScope, PermitCount, StartRate};

    use crate::{ConcurrencyAction, ConcurrencyChange};
    let request = |scope, rate, keeps_newest| {
        let overrides = vec![("a".into(), None)];
        let action = ConcurrencyAction::Configure {
            permits: Some(PermitCount::AtMost(3)),
            overrides,
            rate,
            keeps_newest,
        };
        let change = Box::new(ConcurrencyChange::new(Time::from_millis(9), scope, action));
        MetaPeerRequest::Change(Change::ChangeConcurrency(NamespaceId(Uuid::from_u128(1)), change))
    };
    let rate = StartRate { starts: 100, period_ms: 60_000 };
    let name = || "Send".to_owned();
    MessageSamples::default()
        .and([
            request(
                ConcurrencyScope::ActivityType { activity_type: name() },
                Some(Some(rate)),
                None,
            ),
            request(
                ConcurrencyScope::ActivityTypeByFairnessKey { activity_type: name() },
                Some(None),
                None,
            ),
            request(ConcurrencyScope::Workflows { workflow_type: name() }, None, Some(true)),
        ])
        .and([ConcurrencyAction::Change(crate::LimitSettings {
            rates: Some("500/1m + 100000/1d".parse().unwrap()),
            rate_overrides: vec![("gold".into(), Some(Some(rate).into())), ("old".into(), None)],
            ..Default::default()
        })])
        .check(env!("CARGO_MANIFEST_DIR"), "meta-rate-limit-questions");
}

#[test]
fn golden_metadata_request_encoding_is_unchanged() {
    let (uuid, now, name) = (Uuid::from_u128(1), Time::from_millis(9), || "billing".to_owned());
    let (id, shard) = (NamespaceId(uuid), ShardId(7));
    let order = SlotMove { slots: Slots { start: 5, end: 90 }, from: shard, to: ShardId(8) };
    let spec = EndpointSpec {
        name: "payments".into(),
        description: None,
        namespace: id,
        queue: "money".into(),
    };
    let batch = BatchName { namespace: id, job_id: "job".into() };
    let progress = BatchProgress {
        version: 1,
        state: BatchState::Completed,
        close_time: Some(now),
        total: 3,
        done: 2,
        failed: 1,
        pending: vec![BatchTarget { workflow_id: "order".into(), run_id: "run".into() }],
        next: BatchCursor::Given(4),
    };
    let deployment = || DeploymentName { namespace: id, name: "orders".into() };
    let settings =
        || Settings { identity: "cli".into(), token: vec![1, 2], allow_no_pollers: true };
    let build = || "1.0".to_owned();
    let rule = || Rule {
        namespace: id,
        rule: WorkflowRule { created_by_identity: "cli".into(), ..WorkflowRule::default() },
        request_id: "request".into(),
    };
    let key = ApiKey {
        id: "ab12".into(),
        hash: [7; 32],
        namespace: Some(id),
        role: "write".into(),
        description: "ci".into(),
        issuer: "admin-key".into(),
        created: now,
        expires: Some(now),
    };
    let limits = LimitKind::ALL.map(|kind| (kind, Some(5))).into_iter();
    let (sizes, limits): (Vec<_>, Vec<_>) = limits.partition(|(kind, _)| kind.is_size());
    let limits = limits.into_iter().chain([(LimitKind::Starts, None)]).collect();
    let deploy = |order| Change::Deploy(now, deployment(), order);
    let types = [("Color".to_owned(), 2)].into();
    MessageSamples::default()
        .and(
            [
                Change::Found(uuid),
                Change::Join(3, uuid, "10.0.0.3:7253".into(), Some("a".into())),
                Change::SetMember(3, MemberState::Draining, vec![1, 2]),
                Change::Place(shard, vec![1, 2, 3], vec![2, 3, 4]),
                Change::MoveSlots(4, order, vec![1, 2, 3]),
                Change::SlotsMoved(4, order),
                Change::Cut,
                Change::BeginRestore(uuid, [(shard, vec![1])].into()),
                Change::EndRestore(uuid, vec![(b"k"[..].into(), b"v"[..].into())]),
                Change::Register(id, Box::default(), 9),
                Change::Ensure(id, name()),
                Change::Update(Box::default()),
                Change::Deprecate(name()),
                Change::Delete(id, now),
                Change::Purge(id, now),
                Change::ForgetPurged(vec![id]),
                Change::ConfigureQueue {
                    now,
                    queue: QueueName { namespace: id, kind: 1, name: "money".into() },
                    request: Box::default(),
                    id_length_max: 1_000,
                },
                Change::AddAttributes(name(), types),
                Change::RemoveAttributes(name(), vec!["Color".into()]),
                Change::CreateEndpoint(now, uuid, spec.clone()),
                Change::UpdateEndpoint(now, uuid, 2, spec),
                Change::DeleteEndpoint(uuid),
                Change::StartBatch(
                    batch.clone(),
                    BatchOrder {
                        id: uuid,
                        start_time: now,
                        request: Box::new(api::StartBatchOperationRequest::default()),
                    },
                    5,
                ),
                Change::RecordBatchProgress(batch.clone(), uuid, progress),
                Change::StopBatch(now, batch),
                Change::ForgetBatches(now),
                Change::RaiseProtocol(3),
                Change::Renew(now, 4, shard, vec![1, 2], vec![4, 5]),
                Change::RecordLost([2].into()),
                Change::RecordSettled(vec![(shard, vec![1, 2, 3])]),
            ]
            .map(MetaPeerRequest::Change),
        )
        .and([MetaPeerRequest::AwaitIndex(5), MetaPeerRequest::Rows(5, b"k"[..].into())])
        .and(
            [
                deploy(DeploymentOrder::Register(build(), ("money".into(), 1))),
                deploy(DeploymentOrder::SetCurrent(Some(build()), settings())),
                deploy(DeploymentOrder::SetRamping(Some(None), 12.5, settings())),
                deploy(DeploymentOrder::Create("cli".into(), "request".into())),
                deploy(DeploymentOrder::CreateVersion(build(), "cli".into(), "request".into())),
                deploy(DeploymentOrder::DeleteVersion(build(), "cli".into(), true)),
                deploy(DeploymentOrder::Delete),
                deploy(DeploymentOrder::Attach {
                    build_id: build(),
                    upsert: VersionMetadata::default(),
                    remove: vec!["commit".into()],
                    identity: "cli".into(),
                }),
                deploy(DeploymentOrder::SetManager("cli".into(), settings())),
                deploy(DeploymentOrder::Drainage(build(), true)),
                Change::CreateRule(now, rule()),
                Change::DeleteRule(id, "held".into()),
            ]
            .map(MetaPeerRequest::Change),
        )
        .and(
            [Change::CreateApiKey(key), Change::RevokeApiKey("ab12".into())]
                .map(MetaPeerRequest::Change),
        )
        .and([MetaPeerRequest::Change(Change::SetLimits(id, limits))])
        .and(
            [
                Change::SetCopysets(Vec::new(), vec![vec![1, 2, 3], vec![4, 5, 6]]),
                Change::Resize(Box::new(Resize {
                    founded: 4,
                    slots_version: 2,
                    before: None,
                    after: Sizing::default(),
                    split: Some((order, vec![1, 2, 3])),
                })),
            ]
            .map(MetaPeerRequest::Change),
        )
        .and(
            [
                Change::SetRole(Box::new((
                    crate::ClusterRole::default(),
                    crate::ClusterRole::Frozen,
                ))),
                Change::AddShards([(shard, vec![1])].into()),
                Change::ReplaceRows(5, vec![(b"k"[..].into(), b"v"[..].into())]),
            ]
            .map(MetaPeerRequest::Change),
        )
        .and(
            [
                Change::SoftDelete(id, now),
                Change::RestoreNamespace(id, uuid, now),
                Change::CompleteRestore(id, uuid, now, 7),
                Change::StartBatchAs(
                    BatchName { namespace: id, job_id: "job".into() },
                    BatchOrder { id: uuid, start_time: now, request: Box::default() },
                    5,
                    everspan_types::Principal::new("jwt", "alice"),
                ),
            ]
            .map(MetaPeerRequest::Change),
        )
        .and(concurrency_changes(id, now).map(MetaPeerRequest::Change))
        .and({
            use crate::{ArchivalRequest, ArchiveChange};
            let archival = ArchivalRequest {
                keeps_histories: Some(true),
                history_uri: "s3://kept/a".into(),
                default_uri: "s3://kept".into(),
                ..ArchivalRequest::default()
            };
            [
                ArchiveChange::Register(Box::default(), 9, archival.clone()),
                ArchiveChange::Update(Box::default(), archival),
                ArchiveChange::SetRetention(Some(std::time::Duration::from_secs(86_400))),
                ArchiveChange::TakeOver,
                ArchiveChange::Begun,
                ArchiveChange::Marked(2),
                ArchiveChange::SetProblem("gone".into()),
                ArchiveChange::Forget,
                ArchiveChange::Emptied,
                ArchiveChange::Abandon,
                ArchiveChange::Committed(7),
                ArchiveChange::TakeOverEnded(2, Ok(8)),
                ArchiveChange::TakeOverEnded(2, Err("gone".into())),
            ]
            .map(|change| MetaPeerRequest::Change(Change::Archive(id, change)))
        })
        .and(erasure_changes(id).map(|change| MetaPeerRequest::Change(Change::Archive(id, change))))
        .and([MetaPeerRequest::Change(Change::SetClaim(Box::new((
            crate::StoreName::Archives("s3://kept".into()),
            None,
            Some(crate::StoreClaim::default()),
        ))))])
        .and([
            MetaPeerRequest::Change(Change::Reincarnate(3, uuid, "10.0.0.3:7253".into())),
            MetaPeerRequest::Reincarnate(3, uuid, "10.0.0.3:7253".into()),
        ])
        .and([MetaPeerRequest::Change(Change::SetLimits(id, sizes))])
        .check(env!("CARGO_MANIFEST_DIR"), "meta-questions");
}

fn erasure_changes(namespace: everspan_types::NamespaceId) -> [crate::ArchiveChange; 7] {
    use crate::{ArchiveChange, ArchiveLocation, ArchiveOrder, ArchiveOrderKind};
    let id = uuid::Uuid::from_u128(5);
    let order =
        |kind| ArchiveOrder { id, kind, runs: vec![("order".into(), everspan_types::RunId(id))] };
    let location =
        ArchiveLocation { history_uri: "s3://a".into(), visibility_uri: "s3://b".into(), root: 7 };
    let retention = Some(std::time::Duration::from_secs(86_400));
    [
        ArchiveChange::CommittedIn(2, 7),
        ArchiveChange::Lost("gone".into()),
        ArchiveChange::Order(order(ArchiveOrderKind::Erase)),
        ArchiveChange::Order(order(ArchiveOrderKind::Undelete)),
        ArchiveChange::OrderDone(id),
        ArchiveChange::Move(location.clone()),
        ArchiveChange::Attach { location, retention, former: vec![namespace] },
    ]
}

#[test]
fn golden_incident_request_encoding_is_unchanged() {
    use everspan_types::{
        concurrency::{ConcurrencyScope, StartRate},
        wire::Tagged,
    };

    use crate::{BatchUpdates, ConcurrencyAction, ConcurrencyChange, PauseAction, QueueOptions};
    let (uuid, rate) = (Uuid::from_u128(1), StartRate { starts: 50, period_ms: 1_000 });
    let namespace = NamespaceId(uuid);
    let pause = |action| {
        let scope = ConcurrencyScope::ActivityType { activity_type: "charge".into() };
        let action = ConcurrencyAction::Pause(action, Tagged(()));
        let change = ConcurrencyChange::new(Time::from_millis(9), scope, action);
        Change::ChangeConcurrency(namespace, Box::new(change))
    };
    let options = Tagged(QueueOptions { retries_lost_activities: true });
    let updates = Tagged(BatchUpdates { per_second: Some(2.5), already_closed: 3 });
    let changes = [
        pause(PauseAction::Pause),
        pause(PauseAction::Resume(Some(rate))),
        pause(PauseAction::FinishResume),
        Change::SetQueueOptions(QueueName::of_activities(namespace, "render"), options),
        Change::UpdateBatch(BatchName { namespace, job_id: "job".into() }, uuid, updates),
    ];
    MessageSamples::default()
        .and(changes.map(MetaPeerRequest::Change))
        .check(env!("CARGO_MANIFEST_DIR"), "meta-incident-requests");
}

#[test]
fn golden_authentication_and_retention_delay_request_encoding_is_unchanged() {
    use everspan_types::wire::Tagged;

    use crate::{ArchivalRequest, AuthenticationReport, UpdateOptions};
    let update = api::UpdateNamespaceRequest { namespace: "shop".into(), ..Default::default() };
    let options = Tagged(UpdateOptions { now_nanos: 9, is_confirmed: true });
    let report =
        AuthenticationReport { node: 2, initial_members: vec![1, 2, 3], is_withdrawn: true };
    let changes = [
        Change::ReportAuthentication(Tagged(report)),
        Change::AllowAnonymous(Tagged(())),
        Change::UpdateNamespace(update.into(), Some(ArchivalRequest::default()), options),
    ];
    MessageSamples::default()
        .and(changes.map(MetaPeerRequest::Change))
        .check(env!("CARGO_MANIFEST_DIR"), "meta-safe-default-requests");
}
