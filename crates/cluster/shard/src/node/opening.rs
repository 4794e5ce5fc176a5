//! Opens the replicas on this node, with the threads and settings that they use.

use std::{num::NonZeroUsize, sync::Arc, time::Duration};

use actix::{Actor, Addr, ArbiterHandle};
use everspan_broker::Brokers;
use everspan_execution::nexus::Endpoints;
use everspan_replication::{Handle, RowsAt, Trace};
use everspan_storage::{FilterBudget, Store, Table};
use everspan_types::{Error, Limits, Result, Routing, ShardId, concurrency::ConcurrencyLookup};
use tokio::sync::oneshot;
use tracing::info;

use crate::{
    actors::{Caller, Parts, ShardActor},
    cluster_view::ClusterView,
    node::{checkpoints::Checkpoints, client::Shards, tasks::ShardTasks},
    replica::{ReplicaOptions, message::Input},
    routes::Routes,
    shard::{
        Shard,
        renewal::{first_rows, is_new},
    },
    store::derived::ListEpochs,
    turns::Turns,
    usage::{admission::Admission, tally::Tally},
};

/// Seconds without input after which a run leaves memory.
const IDLE_TICKS: u64 = 10;
/// Size in bytes of a page of rows for another replica.
const PAGE_BYTES: usize = 512 << 10;
/// Records that a list query reads before it lets the shard's other calls run.
const RECORDS_AT_ONCE: usize = 500;
/// Rows that a count query reads before it lets the shard's other calls run.
const ROWS_AT_ONCE: usize = 4_000;

/// Settings of the shards on a node.
#[derive(Clone, Debug)]
pub struct ShardOptions {
    pub limits: Arc<Limits>,
    /// Longest time between checkpoints of a shard with changes.
    pub checkpoint_every: Duration,
    /// Bytes of rows in memory that trigger an early checkpoint of a shard.
    pub checkpoint_bytes: usize,
    /// Bytes of rows in memory at which a shard refuses calls.
    pub table_bytes_max: usize,
    /// The memory for the filters of workflow IDs.
    pub filter_budget: FilterBudget,
    /// Calls that a namespace may have in progress at the node's shards before fair scheduling queues them. None means
    /// two for each shard thread, and at least four.
    pub calls_without_turn: Option<NonZeroUsize>,
    pub view: Arc<dyn ClusterView>,
    /// The targets of Nexus operations.
    pub endpoints: Endpoints,
    /// Which worker versions get which tasks.
    pub routing: Routing,
    pub concurrency: ConcurrencyLookup,
    /// Decides whether clients may start executions.
    pub admission: Admission,
    pub tally: Tally,
    /// Receives the commands that tell workers to cancel an attempt.
    pub worker_commands: tokio::sync::mpsc::Sender<everspan_types::CancelCommand>,
    /// The epochs of the rows that are derived from visibility records. A shard rebuilds rows of another epoch: see
    /// [`Shard::with_list_epochs`].
    pub list_epochs: ListEpochs,
    /// When `everspan recover` last changed each replica on this node. See [`Shard::with_recovery`].
    pub recovered_at: std::collections::BTreeMap<ShardId, everspan_types::Time>,
}

/// Everything that the replicas on a node share.
pub struct ReplicaServices {
    /// The threads of the actors.
    pub arbiters: Vec<ArbiterHandle>,
    pub store: Arc<dyn Store>,
    pub log: Handle,
    /// The brokers to which the shards offer their tasks.
    pub brokers: Brokers,
    pub options: ShardOptions,
    /// Access to the shards for brokers and other shards. [`Shards::start`] fills it in.
    pub tasks: ShardTasks,
}

impl ReplicaServices {
    /// Creates the node's fair scheduler for the calls of namespaces, sized by [`ShardOptions::calls_without_turn`].
    pub(super) fn turns(&self) -> Turns {
        let by_threads = || Turns::for_threads(self.arbiters.len());
        self.options.calls_without_turn.map_or_else(by_threads, Turns::new)
    }
}

impl std::fmt::Debug for ReplicaServices {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicaServices").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Shards {
    /// Opens this node's replicas. `count` is the cluster's initial number of shards. A single-node server waits until
    /// all of its shards lead.
    ///
    /// # Errors
    /// If a shard's rows or log cannot be read.
    pub async fn start(count: u32, routes: Routes, services: ReplicaServices) -> Result<Shards> {
        crate::metrics::register();
        let tasks = services.tasks.clone();
        let checkpoints = Checkpoints::start(
            services.store.clone(),
            services.options.checkpoint_every,
            services.options.checkpoint_bytes,
        )?;
        let shards = Shards::new(count, routes, services, checkpoints);
        let routes = shards.routes();
        let me = routes.peers().me();
        let mut leading = Vec::new();
        for id in routes.shards() {
            // A replica that must leave still works until it may go.
            let trace = shards.log().trace(u64::from(id.0));
            let trace = trace.map_err(|e| Error::internal(format!("shard {id}: {e}")))?;
            if trace != Trace::Replica && !routes.desired_nodes(id).contains(&me) {
                if let Trace::Removed(_) = trace {
                    // A crash may have left rows of a removed replica.
                    tokio::spawn(shards.clone().delete_removed_rows(id));
                }
                continue;
            }
            leading.push((id, shards.open_replica(id).await?));
        }
        if routes.peers().is_alone() {
            for (id, rx) in leading {
                rx.await
                    .map_err(|_| Error::internal("a shard stopped while starting"))?
                    .map_err(|e| Error::internal(format!("shard {id}: {e}")))?;
            }
        }
        tasks.set(shards.clone());
        Ok(shards)
    }

    /// Opens this node's replica of a shard. The returned channel gets one message, when the replica first leads or
    /// fails to.
    pub(crate) async fn open_replica(&self, id: ShardId) -> Result<oneshot::Receiver<Result<()>>> {
        let ReplicaServices { store, log, options, .. } = self.services();
        let routes = self.routes();
        let failed = |e: String| Error::internal(format!("shard {id}: {e}"));
        let group = u64::from(id.0);
        let trace = log.trace(group).map_err(|e| failed(e.to_string()))?;
        if let Trace::Removed(_) = trace {
            // An earlier replica may have left gigabytes. No step may run on another thread, where it could outlive a
            // canceled call and delete new rows.
            while store.remove_some(id).map_err(|e| failed(e.to_string()))? {
                tokio::task::yield_now().await;
            }
        }
        let table = Table::open(id, store.clone()).map_err(|e| failed(e.to_string()))?;
        let mut table = table.with_filter_budget(options.filter_budget.clone());
        if table.is_index_lost() {
            table.begin_after(log.compacted_index(group).map_err(|e| failed(e.to_string()))?);
            if trace == Trace::Nothing {
                // The replica had no rows here before.
                table.forget_damage().map_err(|e| failed(e.to_string()))?;
            }
        }
        if let Some(renewal) = routes.renewal(id).filter(|r| is_new(r, trace, routes.peers().me()))
        {
            table.begin(renewal.log(), first_rows(&renewal)).map_err(|e| failed(e.to_string()))?;
            info!(shard = %id, "recreated the shard on this node without any data");
        }
        let restored = table.restored().map_err(|e| failed(e.to_string()))?;
        let rows = RowsAt { applied: table.applied(), restored };
        let shard = Shard::new(id, table, options.limits.clone(), self.map().clone())
            .with_view(options.view.clone())
            .with_endpoints(options.endpoints.clone())
            .with_routing(options.routing.clone())
            .with_concurrency(options.concurrency.clone())
            .with_admission(options.admission.clone())
            .with_list_epochs(options.list_epochs)
            .with_recovery(
                options.recovered_at.get(&id).copied().max(routes.renewal(id).map(|r| r.at)),
            );
        let (tx, rx) = oneshot::channel();
        let addr = self.spawn(shard, tx).await?;
        let sink = addr.clone();
        let sink = Box::new(move |events| sink.do_send(Input::LogEvents(events)));
        let registered = log.register(group, rows, &routes.first_voters(id), sink);
        if let Err(error) = registered {
            addr.do_send(Input::Close(Caller::Detached));
            return Err(failed(error.to_string()));
        }
        log.allow_holding(group);
        self.sent_members().lock().remove(&id);
        self.put_addr(id, addr);
        Ok(rx)
    }

    async fn spawn(
        &self,
        shard: Shard,
        leading: oneshot::Sender<Result<()>>,
    ) -> Result<Addr<ShardActor>> {
        let (tx, rx) = oneshot::channel();
        let ReplicaServices { arbiters, log, brokers, options, tasks, .. } = self.services();
        let arbiter = &arbiters[shard.id.0 as usize % arbiters.len()];
        let (log, brokers, tasks) = (log.clone(), brokers.clone(), tasks.clone());
        let (tally, turns, shares) =
            (options.tally.clone(), self.turns().clone(), self.worker_shares().clone());
        let (routes, checkpoints) = (self.routes().clone(), self.checkpoints().clone());
        let (worker_commands, traffic) = (options.worker_commands.clone(), self.traffic().clone());
        let statistics = self.unsent_statistics().clone();
        let load = self.meters().lock().entry(shard.id).or_default().clone();
        let replica_options = ReplicaOptions {
            me: routes.peers().me(),
            is_alone: routes.peers().is_alone(),
            checkpoint_every: options.checkpoint_every,
            checkpoint_bytes: options.checkpoint_bytes,
            table_bytes_max: options.table_bytes_max,
            idle_ticks: IDLE_TICKS,
            page_bytes: PAGE_BYTES,
            records_at_once: RECORDS_AT_ONCE,
            rows_at_once: ROWS_AT_ONCE,
        };
        let spawned = arbiter.spawn_fn(move || {
            let parts = Parts {
                options: replica_options,
                log,
                brokers,
                worker_commands,
                routes,
                cluster: Box::new(tasks),
                tally,
                load,
                traffic,
                statistics,
                turns,
                shares,
                checkpointer: Box::new(move |checkpoint, written| {
                    checkpoints.write(checkpoint, written);
                }),
                on_leading: Box::new(move |leads| {
                    // The receiver is gone if the start was given up.
                    let _ = leading.send(leads);
                }),
            };
            let _ = tx.send(ShardActor::new(shard, parts).start());
        });
        let gone = || Error::internal("an arbiter thread has stopped");
        if !spawned {
            return Err(gone());
        }
        rx.await.map_err(|_| gone())
    }
}
