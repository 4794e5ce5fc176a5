//! Messages between the frontends of different nodes.

use std::time::Duration;

use bytes::Bytes;
use everspan_diagnosis::{PeerSightings, instances::InstanceReport, sightings::NodeSightings};
use everspan_peers::{Peers, Topic};
use everspan_types::{
    NamespaceId, RunId,
    wire::{self, Tagged},
};
use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FrontendRequest {
    /// Heartbeats of a namespace's workers, encoded.
    Heartbeats(NamespaceId, Vec<Bytes>),
    /// A request about a Nexus call that waits on the other node.
    Calls(NexusCallRequest),
    /// What the node saw of a namespace's workers: `NodeSightings`.
    Sightings(NamespaceId),
    /// What the sender saw of some worker processes. The response is the node's own report on them.
    Instances(NamespaceId, Tagged<InstanceReport>),
}

/// Requests about waiting Nexus calls.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NexusCallRequest {
    /// The poll with this request ID takes a call. The reply is the encoded task, or nothing.
    Take(RunId, String),
    /// A worker completed a call with this encoded response. The reply says whether the call was still waiting.
    Completed(RunId, Bytes),
    /// A worker failed a call with this encoded failure. The reply is as for `Completed`.
    Failed(RunId, Bytes),
}

/// Longest wait for the sightings of another node.
const SIGHTINGS_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct OtherFrontends(pub(crate) Peers);

impl PeerSightings for OtherFrontends {
    fn fetch(&self, namespace: NamespaceId) -> BoxFuture<'_, Vec<Option<NodeSightings>>> {
        let (peers, request) = (&self.0, wire::to_bytes(&FrontendRequest::Sightings(namespace)));
        Box::pin(async move {
            let others: Vec<u64> =
                peers.view().nodes().filter(|node| *node != peers.me()).collect();
            let responses = others.into_iter().map(|node| {
                let response =
                    peers.request(node, Topic::Frontend, request.clone(), SIGHTINGS_WAIT);
                async move { wire::from_bytes(&response.await.ok()?).ok() }
            });
            join_all(responses).await
        })
    }

    fn exchange_instances(
        &self,
        namespace: NamespaceId,
        own: InstanceReport,
    ) -> BoxFuture<'_, Vec<Option<InstanceReport>>> {
        let peers = &self.0;
        let request = wire::to_bytes(&FrontendRequest::Instances(namespace, Tagged(own)));
        let others: Vec<u64> = peers.view().nodes().filter(|node| *node != peers.me()).collect();
        Box::pin(join_all(others.into_iter().map(|node| {
            let request = request.clone();
            async move {
                let response = peers.request(node, Topic::Frontend, request, SIGHTINGS_WAIT).await;
                wire::from_bytes(&response.ok()?).ok().map(|Tagged(report)| report)
            }
        })))
    }
}

#[cfg(test)]
mod tests {
    use everspan_types::golden::MessageSamples;

    use super::*;

    /// The encoding that all releases use.
    #[test]
    fn golden_frontend_request_encoding_is_unchanged() {
        let namespace = NamespaceId(uuid::Uuid::from_u128(1));
        let (id, raw) = (RunId(uuid::Uuid::from_u128(2)), Bytes::from_static(b"message"));
        let seen = everspan_diagnosis::instances::InstanceSighting {
            instance: 1,
            is_polling: true,
            silent_ms: 2,
            interval_ms: 3,
            has_drained: true,
            idle_ms: None,
        };
        let report = InstanceReport { undisturbed_ms: 4, instances: vec![seen] };
        MessageSamples::default()
            .and([FrontendRequest::Heartbeats(namespace, vec![Bytes::from_static(b"heartbeat")])])
            .and([
                FrontendRequest::Calls(NexusCallRequest::Take(id, "poll".into())),
                FrontendRequest::Calls(NexusCallRequest::Completed(id, raw.clone())),
                FrontendRequest::Calls(NexusCallRequest::Failed(id, raw)),
            ])
            .and([FrontendRequest::Sightings(namespace)])
            .and([FrontendRequest::Instances(namespace, Tagged(report))])
            .check(env!("CARGO_MANIFEST_DIR"), "frontend-questions");
    }

    #[test]
    fn golden_frontend_response_encoding_is_unchanged() {
        use everspan_types::{TaskKind, Time};

        use everspan_diagnosis::sightings::{PollState, WorkerSighting};

        let poll = PollState { open: 2, changed: Time::from_millis(3), has_task: true };
        let worker = WorkerSighting {
            identity: "7@host".into(),
            heartbeat: Some(Time::from_millis(2)),
            polls: vec![(TaskKind::Activity, "mail".into(), poll)],
        };
        MessageSamples::default()
            .and([NodeSightings {
                since: Time::from_millis(1),
                is_cut: true,
                workers: vec![worker],
            }])
            .check(env!("CARGO_MANIFEST_DIR"), "frontend-answers");
    }
}
