//! Sends requests to the leader of a shard, or to any node, and waits for the reply.

use std::time::Duration;

use everspan_clock::now;
use everspan_peers::{PeerRequestError, Topic};
use everspan_types::{Error, Result, ShardId};
use tokio::time::Instant;

use crate::{
    node::{
        client::Shards,
        wire::{
            encode_for_node, encode_for_shard,
            node_requests::{NodeCall, NodeRequest},
        },
    },
    replica::message::{ShardRequest, ShardResponse, TypedRequest, request::decode_result},
    routes::{
        Routes,
        leader_search::{LeaderSearch, SEARCH_MAX, SearchStep},
    },
};

/// Default timeout of a request to another node.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

impl Routes {
    /// Sends a request to the leader of a shard, and finds the leader if necessary. `send` sends it to the given node.
    /// An attempt with an unknown result is retried only if `repeats` marks the request as idempotent.
    ///
    /// # Errors
    /// The leader's error. `UNAVAILABLE` at once if most replicas cannot be reached. `UNAVAILABLE`
    /// if there is still no leader [`SEARCH_MAX`] after the last one was lost, or at `until`.
    pub(crate) async fn find<T, F: Future<Output = Result<T>>>(
        &self,
        shard: ShardId,
        until: Instant,
        repeats: bool,
        send: impl Fn(u64) -> F,
    ) -> Result<T> {
        self.find_within(SEARCH_MAX, shard, until, repeats, send).await
    }

    /// Like `find`, but searches for a leader no longer than `leaderless_max`.
    pub(crate) async fn find_within<T, F: Future<Output = Result<T>>>(
        &self,
        leaderless_max: Duration,
        shard: ShardId,
        until: Instant,
        repeats: bool,
        send: impl Fn(u64) -> F,
    ) -> Result<T> {
        if self.peers().is_alone() {
            return send(self.peers().me()).await;
        }
        let mut search = LeaderSearch::new(Instant::now(), leaderless_max, until, repeats);
        loop {
            let outcome = match search.next_node(Instant::now(), self, shard) {
                Some(node) => send(node).await,
                None => Err(Error::Moved { shard, leader: 0 }),
            };
            match search.handle_reply(Instant::now(), self, shard, outcome) {
                SearchStep::Done(answer) => return answer,
                SearchStep::Retry(pause) => tokio::time::sleep(pause).await,
            }
        }
    }

    /// Sends one request to a shard's replica on another node, without retries.
    pub(crate) async fn request(
        &self,
        node: u64,
        shard: ShardId,
        request: &ShardRequest,
        wait: Duration,
    ) -> Result<ShardResponse> {
        let raw = encode_for_shard(shard, request, now());
        let response = match request {
            ShardRequest::Rows { .. } => {
                self.peers().request_bulk(node, Topic::Shards, raw, wait).await
            }
            _ => self.peers().request(node, Topic::Shards, raw, wait).await,
        };
        request.decode_response(&response.map_err(|error| no_response_error(shard, error))?)
    }

    /// Sends one request to another node, without retries.
    pub(crate) async fn request_node<C: NodeCall>(
        &self,
        node: u64,
        call: C,
        wait: Duration,
    ) -> Result<C::Response> {
        let request = call.into();
        let shard = match request {
            NodeRequest::HandOver { shard, .. } | NodeRequest::LogRows { shard, .. } => shard,
            _ => ShardId(0),
        };
        let raw = encode_for_node(request);
        let response = self.peers().request(node, Topic::Shards, raw, wait).await;
        decode_result(&response.map_err(|error| no_response_error(shard, error))?)
    }
}

fn no_response_error(shard: ShardId, error: PeerRequestError) -> Error {
    match error {
        PeerRequestError::NotSent(_) => Error::Moved { shard, leader: 0 },
        PeerRequestError::Unknown(reason) => Error::unavailable(reason),
    }
}

impl Shards {
    /// Sends one request to a shard's replica on any node, without retries.
    pub(super) async fn request_on<T>(
        &self,
        node: u64,
        shard: ShardId,
        typed: &TypedRequest<T>,
        wait: Duration,
    ) -> Result<T> {
        (typed.unwrap)(match node == self.routes().peers().me() {
            true => self.answer_of(shard, typed.request.clone()).await?,
            false => self.routes().request(node, shard, &typed.request, wait).await?,
        })
    }

    /// Sends an idempotent request to the leader of a shard, with retries.
    pub(super) async fn request_leader<T>(
        &self,
        shard: ShardId,
        typed: &TypedRequest<T>,
        wait: Duration,
    ) -> Result<T> {
        let send = |node| self.request_on(node, shard, typed, wait);
        self.routes().find(shard, Instant::now() + wait, true, send).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn single_node_returns_request_error_without_searching_for_a_leader() {
        let routes = Routes::alone(4);
        let shard = ShardId(2);
        let refused = || async { Err::<(), _>(routes.elsewhere(shard)) };
        let far = Instant::now() + Duration::from_secs(60);
        let answer = routes.find(shard, far, true, |_| refused()).await;
        assert_eq!(answer, Err(Error::unavailable("shard 2 is starting")));
        routes.learn(shard, 9);
        assert_eq!(routes.leader(shard), 9);
    }
}
