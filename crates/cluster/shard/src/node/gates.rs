//! Sends requests about gates (the state of one concurrency limit for one key) to the shards that own them.

use std::collections::HashSet;

use everspan_execution::gate::GateId;
use everspan_types::{
    Error, NamespaceId, Result,
    concurrency::{ConcurrencyScope, GateName, StartRate},
};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::{
    gates::{
        rates::{RateQuery, RateReport},
        reports::{BusiestGates, BusiestQuery, GateQuery, GateReport},
    },
    node::{client::Shards, sending::RESPONSE_TIMEOUT},
    replica::message::{Input, TypedRequest, requests},
    routes::slot_search::SLOT_MOVE_RETRY_DELAY,
    store::replaceable::ReplaceableQuery,
};

impl Shards {
    /// The permit holders and waiters of one key of a concurrency limit.
    ///
    /// # Errors
    /// `UNAVAILABLE` if its shard has no leader, or its slot is between two shards for long.
    pub async fn gate(&self, query: GateQuery) -> Result<GateReport> {
        self.ask_gate(&query.gate.clone(), requests::gate(query)).await
    }

    /// The state of the start rate of one key of a concurrency limit.
    ///
    /// # Errors
    /// Those of [`Self::gate`].
    pub async fn gate_rate(&self, query: RateQuery) -> Result<RateReport> {
        self.ask_gate(&query.gate.clone(), requests::gate_rate(query)).await
    }

    /// Each start rate of one key of a concurrency limit, with the number of starts in its last period.
    ///
    /// # Errors
    /// Those of [`Self::gate`].
    pub async fn recent_starts(&self, gate: GateName) -> Result<Vec<(StartRate, u64)>> {
        self.ask_gate(&gate.clone(), requests::recent_starts(gate)).await
    }

    /// Sends a request to the shard that owns one key of a concurrency limit. While that key's hash slot moves, asks
    /// all shards until one has it.
    async fn ask_gate<T>(&self, gate: &GateName, request: TypedRequest<Option<T>>) -> Result<T> {
        let send = |shard| self.request_leader(shard, &request, RESPONSE_TIMEOUT);
        let address = GateId { limit: gate.limit, key: gate.key.clone() }.address();
        let until = Instant::now() + RESPONSE_TIMEOUT;
        if let Some(report) = send(self.of(gate.namespace, &address)).await? {
            return Ok(report);
        }
        // The slot is moving, and the map does not show that yet.
        loop {
            let requests: Vec<_> = self.routes().shards().map(&send).collect();
            if let Some(report) = try_join_all(requests).await?.into_iter().flatten().next() {
                return Ok(report);
            }
            if Instant::now() >= until {
                return Err(Error::unavailable("a shard split or merge is in progress"));
            }
            sleep(SLOT_MOVE_RETRY_DELAY).await;
        }
    }

    /// The numbers of holders, waiters and keys of the concurrency limit with this number, and at most `rows` of its
    /// busiest keys.
    ///
    /// # Errors
    /// If any shard cannot answer.
    pub async fn busiest_gates(
        &self,
        namespace: NamespaceId,
        limit: u64,
        rows: u32,
    ) -> Result<BusiestGates> {
        let request = requests::busiest_gates(BusiestQuery { namespace, limit, rows });
        let send = |shard| self.request_leader(shard, &request, RESPONSE_TIMEOUT);
        Ok(BusiestGates::merge(self.request_from_all_slots(send).await?.1, rows))
    }

    /// How many runs a concurrency limit would terminate if it began to keep only the newest run of each key. Stops at
    /// `until`, and then returns false with the number so far.
    ///
    /// # Errors
    /// If any shard cannot answer.
    pub async fn count_replaced_runs(
        &self,
        namespace: NamespaceId,
        scope: &ConcurrencyScope,
        until: Instant,
    ) -> Result<(u64, bool)> {
        let (mut keys, mut count) = (HashSet::new(), 0);
        for shard in self.routes().shards() {
            let mut after = None;
            loop {
                let query = ReplaceableQuery { namespace, scope: scope.clone(), after };
                let request = requests::replaceable_runs(query);
                let page = self.request_leader(shard, &request, RESPONSE_TIMEOUT).await?;
                count += page.keys.into_iter().map(|key| u64::from(!keys.insert(key))).sum::<u64>();
                if Instant::now() >= until {
                    return Ok((count, false));
                }
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok((count, true))
    }

    /// The number of the namespace's newest concurrency limit under which all shards have counted their running work.
    ///
    /// # Errors
    /// If any shard cannot answer.
    pub async fn counted_limits(&self, namespace: NamespaceId) -> Result<u64> {
        let request = requests::counted_limits(namespace);
        let send = |shard| self.request_leader(shard, &request, RESPONSE_TIMEOUT);
        Ok(self.request_from_all_slots(send).await?.1.into_iter().min().unwrap_or(0))
    }

    /// Tells all replicas on this node to apply changed concurrency limits. Call it when the node's copy of the limits
    /// has changed.
    pub fn on_concurrency_changed(&self) {
        for (_, addr) in self.addrs() {
            addr.do_send(Input::ConcurrencyChanged);
        }
    }

    /// Makes all shards on this node ask runs to verify their concurrency permits. Call it when a version ramp may have
    /// changed in a namespace with concurrency limits.
    pub fn audit_gates(&self) {
        for (_, addr) in self.addrs() {
            addr.do_send(Input::AuditGates);
        }
    }
}
