//! Answers requests of other nodes to this node's replicas.

use std::time::Duration;

use bytes::Bytes;
use everspan_broker::StartError;
use everspan_clock::now;
use everspan_peers::RawResponse;
use everspan_types::{Offer, Poller, Result, ShardId, StartedTask, wire};

use crate::{
    actors::Caller,
    node::{
        client::Shards,
        wire::{
            ReceivedRequest, decode_request, encode_response,
            node_requests::{self as to, NodeCall, NodeRequest},
        },
    },
    replica::message::{Input, ShardRequest, ShardResponse},
};

/// Longest wait for the Raft log's thread to look up a started task, since its disk may hang. The requesting node waits
/// a little longer.
const NOTE_LOOKUP_TIMEOUT: Duration = Duration::from_millis(800);

impl Shards {
    /// Finds the task that was started for the poll with this request ID, which came through another node, and how long
    /// ago that was. Searches only the shards that have a replica on this node.
    pub(crate) async fn locally_started_task(&self, poll: &str) -> Option<(Duration, Offer)> {
        let note = self.log().find_note(Bytes::copy_from_slice(poll.as_bytes()));
        let note = tokio::time::timeout(NOTE_LOOKUP_TIMEOUT, note).await.ok().flatten();
        let followed = note.and_then(|(age, offer)| Some((age, wire::from_bytes(&offer).ok()?)));
        let led = self.taken_tasks().lock().get(now(), poll);
        led.into_iter().chain(followed).min_by_key(|(age, _)| *age)
    }

    /// Answers a request from another node.
    ///
    /// # Errors
    /// If the bytes are not a valid request.
    pub async fn answer(&self, raw_request: Bytes) -> RawResponse {
        Ok(match decode_request(&raw_request, now())? {
            Ok(ReceivedRequest::Shard(shard, request)) => {
                encode_response(self.serve_shard(shard, request).await)
            }
            // Boxed, so that the future of a call stays small.
            Ok(ReceivedRequest::Node(request)) => Box::pin(self.serve_node(request)).await,
            Err(error) => encode_response(Err(error)),
        })
    }

    pub(super) async fn serve_shard(
        &self,
        shard: ShardId,
        request: ShardRequest,
    ) -> Result<ShardResponse> {
        match request {
            ShardRequest::Start { offer, poller } => self.start_for(offer, poller).await,
            ShardRequest::StickyUnavailable(_) => {
                if let Some(addr) = self.addr(shard) {
                    addr.do_send(Input::Request(request, Caller::Detached));
                }
                Ok(ShardResponse::Done(()))
            }
            _ => self.answer_of(shard, request).await,
        }
    }

    async fn serve_node(&self, request: NodeRequest) -> Bytes {
        fn respond<C: NodeCall>(response: Result<C::Response>) -> Bytes {
            wire::to_bytes(&response)
        }
        match request {
            NodeRequest::Taken { poll } => {
                respond::<to::Taken>(Ok(self.locally_started_task(&poll).await))
            }
            NodeRequest::Loads {} => respond::<to::Loads>(Ok(self.local_loads())),
            NodeRequest::Sizes {} => respond::<to::Sizes>(Ok(self.local_sizes())),
            NodeRequest::Usage { position } => {
                respond::<to::Usage>(Ok(self.tally().since(position)))
            }
            NodeRequest::UsageChanged { node } => {
                self.on_usage_changed(node).await;
                respond::<to::UsageChanged>(Ok(()))
            }
            NodeRequest::DetailedStatuses {} => {
                let statuses = self.local_statuses().await.into_iter().map(|status| {
                    let details = everspan_types::wire::Tagged(status.details.clone());
                    (status, details)
                });
                respond::<to::DetailedStatuses>(Ok(statuses.collect()))
            }
            NodeRequest::Traffic { namespace } => {
                let report = self.traffic().report(everspan_clock::monotonic_time(), namespace);
                respond::<to::Traffic>(Ok((report, wire::Tagged(()))))
            }
            NodeRequest::Responses { numbers, .. } => {
                let states = self.task_responses().lock().states(&numbers);
                respond::<to::Responses>(Ok((states, wire::Tagged(()))))
            }
            NodeRequest::HandOver { shard, to } => {
                respond::<to::HandOver>(self.hand_over_one(shard, to).await)
            }
            NodeRequest::MergedList { shards, list } => {
                let page =
                    self.list_local(&shards, list.namespace, list.query, list.after, list.limit);
                respond::<to::MergedList>(page.await)
            }
            NodeRequest::ReportLogs { kept } => {
                respond::<to::ReportLogs>(Ok(self.local_log_report(kept).await))
            }
            NodeRequest::Hold { steps } => respond::<to::Hold>(Ok(self.hold_local(steps).await)),
            NodeRequest::LogRows { shard, after, last } => {
                let me = self.routes().peers().me();
                respond::<to::LogRows>(self.read_rows_on(me, shard, after, last).await)
            }
        }
    }

    /// Starts a task for a poll through another node's broker.
    async fn start_for(&self, offer: Offer, poller: Poller) -> Result<ShardResponse> {
        let (shard, poll) = (offer.shard, poller.request_id.clone());
        // Recorded before the commit, since the requesting node may fail at any moment.
        self.taken_tasks().lock().add(now(), poll.clone(), offer.clone());
        let started: Result<std::result::Result<StartedTask, StartError>> =
            self.request_local(shard, ShardRequest::Start { offer, poller }).await;
        if matches!(started, Ok(Err(StartError::Stale | StartError::Elsewhere(_)))) {
            self.taken_tasks().lock().forget(&poll);
        }
        self.routes().start_response(shard, started).map(ShardResponse::Started)
    }
}
