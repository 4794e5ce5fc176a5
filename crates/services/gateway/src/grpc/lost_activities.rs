//! Retries the activity attempts of lost workers, on the task queues that ask for it.

use std::{collections::BTreeSet, time::Duration};

use everspan_clock::{now, unskipped_time};
use everspan_diagnosis::instances::TICK_INTERVAL;
use everspan_meta::LeaderRounds;
use everspan_proto::workflowservice::RespondActivityTaskFailedByIdRequest;
use everspan_shard::{
    LostAttempt,
    call::{Request, ShardCall},
};
use everspan_types::{NamespaceId, Result, lost_attempt};
use futures::{StreamExt, stream};
use tracing::{debug, info};

use super::Frontend;

/// Pause between two searches for lost workers.
const ROUND_INTERVAL: Duration = Duration::from_secs(3);
/// Namespaces that are searched at a time, and attempts of each that are retried at a time.
const AT_ONCE: usize = 8;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The author of the failure that ends an attempt.
const CALLER: &str = "The server";

impl Frontend {
    /// Watches workers for ever. Only the leader of the metadata Raft group retries their attempts.
    pub async fn watch_workers(self) {
        futures::join!(self.watch_own_health(), self.retry_lost_activities());
    }

    /// Records when this node may miss heartbeats.
    async fn watch_own_health(&self) {
        loop {
            self.diagnosis().instances().tick(unskipped_time());
            if self.shards().overloading().is_some() {
                self.diagnosis().instances().disturb(unskipped_time());
            }
            tokio::time::sleep(TICK_INTERVAL).await;
        }
    }

    async fn retry_lost_activities(&self) {
        let mut rounds = LeaderRounds::new(self.meta(), ROUND_INTERVAL)
            .only_if(|snapshot| snapshot.retrying_queues().next().is_some());
        loop {
            rounds.wait().await;
            let snapshot = self.meta().snapshot();
            let namespaces = snapshot.retrying_queues().map(|queue| queue.namespace);
            let namespaces: BTreeSet<_> =
                namespaces.filter(|id| snapshot.mode_of(*id).rules().advances).collect();
            let retry = |namespace| async move {
                if let Err(error) = self.retry_in(namespace).await {
                    debug!(%namespace, %error, "cannot look for the attempts of lost workers now");
                }
            };
            stream::iter(namespaces).for_each_concurrent(AT_ONCE, retry).await;
        }
    }

    async fn retry_in(&self, namespace: NamespaceId) -> Result<()> {
        let attempts = self.diagnosis().lost_attempts(namespace).await?;
        let retries = stream::iter(attempts).map(|attempt| self.retry_attempt(namespace, attempt));
        let outcomes: Vec<bool> = retries.buffer_unordered(AT_ONCE).collect().await;
        let attempts = outcomes.into_iter().filter(|is_retried| *is_retried).count();
        if attempts > 0 {
            info!(%namespace, attempts, "retried the activity attempts of lost workers");
        }
        Ok(())
    }

    /// Returns false if the attempt has ended meanwhile, or must be left to its timeout or the next round.
    async fn retry_attempt(&self, namespace: NamespaceId, attempt: LostAttempt) -> bool {
        let LostAttempt { workflow_id, run_id, activity_id, started, .. } = attempt;
        let lost = lost_attempt::request(CALLER, started);
        let call = RespondActivityTaskFailedByIdRequest {
            workflow_id: workflow_id.clone(),
            run_id: run_id.to_string(),
            activity_id,
            failure: lost.failure.as_ref().map(|failure| lost_attempt::with_delay(failure, None)),
            ..lost
        };
        let request = Request::new(namespace, workflow_id, call.into_call(), now() + CALL_TIMEOUT);
        let reply = self.shards().call(request).await;
        reply.inspect_err(|error| debug!(%run_id, %error, "a lost attempt was not retried")).is_ok()
    }
}
