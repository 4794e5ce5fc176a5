//! The server's own jobs, which run beside the calls of clients.
//!
//! What lives here:
//! - batch operations, which apply one operation to many executions;
//! - the removal of deleted namespaces, and the restore of soft-deleted ones;
//! - the repetition of erasures after a restore;
//! - the activation of new concurrency limits, and the end of their pauses;
//! - the check which worker versions still have runs of their own;
//! - the server's own Nexus worker: it sends callbacks and operations to addresses outside the cluster, and answers
//!   the operations of the system endpoint.
//!
//! What may not: listeners, the validation of clients' calls, and decisions about executions.
//!
//! ```text
//! meta group ─ orders, namespaces, versions ─▶ job ─ request ─▶ Rpcs, as Sender::server
//!            ◀─ progress ──────────────────────┘ └── no client could name it ──▶ Shards, Brokers
//! ```
//!
//! A job makes the calls that a client would make, through [`Rpcs`]. Only deleted namespaces and the server's own
//! task queues have no name that an RPC takes. The jobs reach those by their IDs.

mod batch;
mod concurrency;
mod drainage;
mod erasures;
mod metrics;
mod nexus;
mod reclaim;
mod restores;
mod resumes;
#[cfg(test)]
mod testing;

use std::{sync::Arc, time::Duration};

use everspan_broker::Brokers;
use everspan_meta::MetaHandle;
use everspan_outbound::HttpClient;
use everspan_rpcs::Rpcs;
use everspan_shard::Shards;
use everspan_types::Limits;
use tokio_util::sync::CancellationToken;
use url::Url;

use self::{
    batch::BatchRunner,
    drainage::Drainage,
    nexus::{NexusWorker, Outbound},
    reclaim::NamespaceCleaner,
    restores::RestoreRunner,
};

/// The components that the jobs work with.
#[derive(Clone, Debug)]
pub struct JobContext<R> {
    /// Answers the jobs' calls.
    pub rpcs: R,
    /// The cluster's metadata.
    pub meta: MetaHandle,
    /// The shards of the whole cluster.
    pub shards: Shards,
    /// The cluster's task queues.
    pub brokers: Brokers,
    /// Limits of batch operations and of payloads.
    pub limits: Arc<Limits>,
    /// Sends requests to addresses outside the cluster.
    pub client: HttpClient,
    /// External URL of the cluster's HTTP port, if it has one.
    pub public_url: Option<Url>,
    /// Interval at which the drainage of worker versions is checked.
    pub drainage_interval: Duration,
}

/// The running jobs of a node.
#[derive(Debug)]
pub struct Jobs {
    stopping: CancellationToken,
}

impl Jobs {
    /// Starts all jobs on the current runtime.
    #[must_use]
    pub fn start<R: Rpcs + Clone>(context: JobContext<R>) -> Self {
        let JobContext { rpcs, meta, shards, brokers, limits, .. } = context;
        let stopping = CancellationToken::new();
        let batches = BatchRunner {
            rpcs: rpcs.clone(),
            meta: meta.clone(),
            shards: shards.clone(),
            limits: limits.clone(),
        };
        let interval = context.drainage_interval;
        let drainage = Drainage { rpcs: rpcs.clone(), meta: meta.clone(), interval };
        let cleaner = NamespaceCleaner { meta: meta.clone(), shards: shards.clone() };
        tokio::spawn(stopping.clone().run_until_cancelled_owned(batches.run()));
        tokio::spawn(stopping.clone().run_until_cancelled_owned(drainage.run()));
        tokio::spawn(stopping.clone().run_until_cancelled_owned(cleaner.run()));
        let restores = RestoreRunner { meta: meta.clone(), shards: shards.clone() };
        tokio::spawn(stopping.clone().run_until_cancelled_owned(restores.run()));
        let erasures = erasures::repeat(meta.clone(), shards.clone());
        tokio::spawn(stopping.clone().run_until_cancelled_owned(erasures));
        let activation = concurrency::activate_limits(meta.clone(), shards.clone());
        tokio::spawn(stopping.clone().run_until_cancelled_owned(activation));
        let holds = concurrency::expire_holds(meta.clone());
        tokio::spawn(stopping.clone().run_until_cancelled_owned(holds));
        let resumes = resumes::finish(meta.clone(), shards.clone(), resumes::quiet_period(&limits));
        tokio::spawn(stopping.clone().run_until_cancelled_owned(resumes));
        tokio::spawn(concurrency::notify_shards(meta.clone(), shards.clone()));
        let worker = NexusWorker {
            rpcs,
            meta,
            shards,
            brokers,
            outbound: Outbound::new(context.client, context.public_url),
            bytes_max: limits.blob_size_max,
            stopping: stopping.clone(),
        };
        tokio::spawn(worker.run());
        Self { stopping }
    }

    /// Begins no new work. Requests to the outside that are under way continue.
    pub fn stop(&self) {
        self.stopping.cancel();
    }
}
