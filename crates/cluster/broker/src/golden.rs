//! Golden files of the requests between nodes about task queues.

use std::time::Duration;

use everspan_types::{
    NamespaceId, Offer, Poller, Priority, QueueKey, RunId, Sdk, ShardId, StartedTask, TaskKind,
    TaskRef, golden::MessageSamples,
};
use uuid::Uuid;

use crate::{
    Partitioning, PolledQueue, PollerInfo, QueueStatus, ShardLeaders,
    plans::PartitionKey,
    wire::{BrokerRequest, PartitionMessage, PollReply, PollRequest},
};

fn queue() -> QueueKey {
    QueueKey {
        namespace: NamespaceId(Uuid::from_u128(1)),
        kind: TaskKind::Activity,
        name: "money".into(),
    }
}

fn partition() -> PartitionKey {
    PartitionKey { queue: queue(), number: 2 }
}

#[test]
fn golden_broker_request_encoding_is_unchanged() {
    let offer = Offer {
        queue: queue(),
        shard: ShardId(7),
        workflow_id: "order".into(),
        run_id: RunId(Uuid::from_u128(2)),
        task: TaskRef::Activity { scheduled_event_id: 5, stamp: 3 },
        sequence: 77,
        priority: Priority { key: 2, fairness_key: "tenant".into(), fairness_weight: 1_500 },
        sticky: true,
    };
    let poller = Poller {
        response: None,
        identity: "worker".into(),
        request_id: "poll".into(),
        queue: "money".into(),
        worker_version: Some(everspan_proto::common::WorkerVersionStamp::default()),
        worker_instance_key: "instance".into(),
        tasks_per_second_max: Some(0.5),
        deployment_options: None,
        sdk: Sdk::default(),
        principal: None,
        control_queue: String::new(),
        is_remote: false,
        is_sticky: false,
    };
    let sdk = Sdk { name: "temporal-go".into(), version: "1.39.0".into() };
    let polled = Poller { sdk, ..poller.clone() };
    let principal = Some(everspan_types::Principal::new("jwt", "alice").into());
    let authenticated = Poller { principal, ..polled.clone() };
    let controlled = Poller { control_queue: "control".into(), ..authenticated.clone() };
    let sticky = Poller { is_sticky: true, ..poller.clone() };
    let wait = u64::try_from(Duration::from_secs(60).as_nanos()).unwrap_or(0);
    let leaders = ShardLeaders { me: 2, nodes: vec![1, 2, 3, 1] };
    let poll = |poller| PollRequest { partition: partition(), poller, wait, is_forwarded: true };
    let tagged = [&polled, &sticky, &authenticated, &controlled]
        .map(|poller| BrokerRequest::Poll(poll(poller.clone())));
    MessageSamples::default().and(tagged).check(env!("CARGO_MANIFEST_DIR"), "broker-polls");
    let messages = [
        PartitionMessage::Want { by: 1, polls: 2 },
        PartitionMessage::Refresh { shards: vec![ShardId(7)] },
        PartitionMessage::Load { of: 1, tasks_per_second: 0.5 },
    ];
    MessageSamples::default()
        .and([
            BrokerRequest::Offers { offers: vec![offer], is_forwarded: true },
            BrokerRequest::Refresh { shard: ShardId(7) },
            BrokerRequest::Describe { partition: partition() },
            BrokerRequest::ShutDown {
                queues: vec![queue()],
                worker_instance_key: "instance".into(),
                identity: "worker".into(),
            },
            BrokerRequest::Abandon { sticky: queue() },
            BrokerRequest::Plan { queue: queue(), partitions: 4, version: 9 },
        ])
        .and(messages.map(|message| BrokerRequest::ToPartition { to: partition(), message }))
        .and([BrokerRequest::Rerouted { queues: vec![queue()], shard: ShardId(7) }])
        .and([BrokerRequest::Polled { namespace: queue().namespace }])
        .and([BrokerRequest::plan(queue(), &Partitioning::beside(&leaders, 2), 9)])
        .check(env!("CARGO_MANIFEST_DIR"), "broker-questions");
}

#[test]
fn golden_broker_response_encoding_is_unchanged() {
    let poller = PollerInfo {
        identity: "worker".into(),
        last_access: everspan_types::Time::from_millis(9),
        worker_version: None,
        tasks_per_second_max: Some(0.5),
        deployment_options: None,
    };
    let status = QueueStatus {
        pollers: vec![poller],
        rates: [None, Some((0.5, 1.5)), None, None, None],
        is_rate_limited: true,
        rate_limit: 100.0,
        rate_limit_source: everspan_proto::enums::RateLimitSource::Worker,
    };
    let listed = PolledQueue::new(queue(), &status);
    MessageSamples::default()
        .and([
            PollReply::Task(StartedTask::Activity(Box::default())),
            PollReply::Empty,
            PollReply::Moved,
            PollReply::At(3),
        ])
        .and([status])
        .and([vec![listed]])
        .check(env!("CARGO_MANIFEST_DIR"), "broker-answers");
}
