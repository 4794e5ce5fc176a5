//! The continuous backup: its coordinator, and each node's uploads.
//!
//! ```text
//!  coordinator, on the metadata leader                           each node
//!    round: check the store ─ report ─ cut ─ ship ─ manifest ──▶ uploads segments of its logs
//!    snapshots: chooses a replica for each copy ───────────────▶ uploads the pages of its rows
//!    upkeep: expiry, and checks of the stored objects
//!    announces the time of the newest restore point ───────────▶ metrics
//! ```
//!
//! The newest manifest in the store is the coordinator's only state. `everspan_backup_format` makes its decisions.

mod attach;
mod context;
mod coordinator;
mod cut;
mod divergence;
mod early_cuts;
mod heartbeats;
mod metrics;
mod peer_requests;
mod retention;
mod shipping;
mod snapshots;
mod status;
mod step_down;
mod take_over;
mod upkeep;
mod uploads;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_admin_api::BackupStatus;
use everspan_backup_format::{Manifest, Writer};
use everspan_objects::ObjectStore;
use everspan_peers::RawResponse;
use everspan_placement::Placement;
use everspan_types::{Error, Result, wire};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::timeout,
};
use tracing::warn;
use uuid::Uuid;

pub use crate::options::ContinuousOptions;
use crate::row_check::{CheckReport, RowChecker};
use context::{Context, NO_STORE};
use coordinator::{Command, Coordinator};
pub use peer_requests::message_samples;
use peer_requests::{BackupPeerRequest, EncodedStatus};
pub use retention::StoredRetention;
pub use step_down::{step_down_reply, unstopped_refusal};
pub use take_over::BackupTakeOver;

/// Capacity of the coordinator's command queue.
const COMMANDS_MAX: usize = 16;
/// How long a stopping node waits for the backup manifest with its last changes to be written.
const LAST_MANIFEST_MAX: Duration = Duration::from_secs(2);
/// Interval at which a stopping node checks whether the backup manifest with its last changes has been written.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for fetching the backup status from the coordinator.
const STATUS_MAX: Duration = Duration::from_secs(5);
/// Timeout for asking another node how far the integrity check of its database has got.
const CHECK_REPORT_MAX: Duration = Duration::from_secs(2);

/// One node's part of the continuous backup. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct ContinuousBackup {
    context: Arc<Context>,
    commands: mpsc::Sender<Command>,
    tasks: Arc<Mutex<JoinSet<()>>>,
    pub(crate) checker: Arc<RowChecker>,
}

impl ContinuousBackup {
    /// Spawns this node's backup tasks on the current runtime, and returns immediately.
    #[must_use]
    pub fn start(placement: Placement, options: ContinuousOptions) -> Self {
        let checker = Arc::new(RowChecker::new(placement.clone()));
        let context = Arc::new(Context::new(placement, options));
        let (commands, received) = mpsc::channel(COMMANDS_MAX);
        let mut tasks = JoinSet::new();
        if let Some(store) = context.options.store.clone() {
            metrics::register(context.freshness.clone(), context.options.kept_log_bytes_max);
            tasks.spawn(Coordinator::new(context.clone(), store).run(received));
            tasks.spawn(status::announce(context.clone()));
            tasks.spawn(early_cuts::request(context.clone()));
        }
        heartbeats::spawn(&context, &mut tasks);
        Self { context, commands, tasks: Arc::new(Mutex::new(tasks)), checker }
    }

    /// The backup storage, if this node has one configured.
    #[must_use]
    pub fn store(&self) -> Option<&ObjectStore> {
        self.context.options.store.as_ref()
    }

    /// This cluster's identity, as recorded in the manifests that it writes.
    #[must_use]
    pub fn writer(&self) -> Writer {
        self.context.writer()
    }

    /// Watches for a takeover. On the backup coordinator, the value is true while another cluster has taken over the
    /// backup that this cluster wrote, by starting a later epoch of it.
    #[must_use]
    pub fn successor(&self) -> watch::Receiver<bool> {
        self.context.successor.subscribe()
    }

    /// Creates a restore point, and writes it as manifest `number`, marked as an offer of the primary role to the
    /// standby `to`.
    ///
    /// # Errors
    /// If this node is not the metadata leader, `number` is not the next manifest number, or a shard has no snapshot.
    /// The offer may have been written despite an error.
    pub async fn hand_over(&self, to: Uuid, number: u64) -> Result<Manifest> {
        self.command(|done| Command::HandOver { to, number, done }).await
    }

    /// Asks the backup coordinator to upload a replacement for every shard snapshot that was started for a manifest
    /// numbered below `up_to`. The call is idempotent, and only has an effect on the coordinator's node.
    pub fn renew_snapshots(&self, up_to: u64) {
        // The standby repeats its report.
        let _ = self.commands.try_send(Command::RenewSnapshots { up_to });
    }

    /// Fetches the backup status from the coordinator.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the metadata Raft group has no leader.
    pub async fn status(&self) -> Result<BackupStatus> {
        let Placement { meta, peers, .. } = &self.context.placement;
        // This node may win the election that it waits for.
        meta.snapshot_if_led().await?;
        let leader = meta.leader();
        if leader == peers.me() {
            return Ok(status::describe(&self.context).await);
        }
        let request = self.context.request(leader, &BackupPeerRequest::Status, STATUS_MAX);
        let EncodedStatus(mut status) = request.await?;
        if let Some(store) = self.store().filter(|_| status.store.is_empty()) {
            status.store = store.url().to_owned();
            status.keep_seconds = self.context.options.keep.as_secs();
            status.detail =
                format!("node {} coordinates the backup, but {NO_STORE}", status.coordinator);
            status.is_healthy = false;
        }
        Ok(status)
    }

    pub(crate) fn options(&self) -> &ContinuousOptions {
        &self.context.options
    }

    /// Records whether a standby follows this cluster. `None` means that this node is not monitoring standbys.
    pub(crate) fn record_standby(&self, exists: Option<bool>) {
        *self.context.has_standby.lock() = exists;
    }

    /// Asks `node` for the progress of the database integrity check `id`, which starts if the ID is new. See
    /// [`RowChecker::poll`].
    pub(crate) async fn poll_check(&self, node: u64, id: Option<Uuid>) -> Result<CheckReport> {
        let peers = &self.context.placement.peers;
        if node == peers.me() {
            return Ok(self.checker.poll(id));
        }
        self.context.request(node, &BackupPeerRequest::CheckRows(id), CHECK_REPORT_MAX).await
    }

    async fn command<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<T>>) -> Command,
    ) -> Result<T> {
        self.context.store()?;
        let stopped = || Error::unavailable("the backup has stopped on this node");
        let (done, reply) = oneshot::channel();
        self.commands.send(command(done)).await.map_err(|_| stopped())?;
        reply.await.map_err(|_| stopped())?
    }

    /// Handles a backup request from another node.
    ///
    /// # Errors
    /// If the request is malformed.
    pub async fn answer(&self, request: Bytes) -> RawResponse {
        let context = &self.context;
        Ok(match wire::from_bytes(&request)? {
            BackupPeerRequest::Upload(order) => {
                wire::to_bytes(&uploads::poll(context, order).await)
            }
            BackupPeerRequest::Announce(known) => {
                wire::to_bytes(&status::receive(context, known).await)
            }
            BackupPeerRequest::Leader => wire::to_bytes(&context.placement.meta.leader()),
            BackupPeerRequest::Status => {
                wire::to_bytes(&EncodedStatus(status::describe(context).await))
            }
            BackupPeerRequest::TakeOver => wire::to_bytes(&self.take_over_here(None).await),
            BackupPeerRequest::TakeOverEpoch(epoch) => {
                wire::to_bytes(&self.take_over_here(Some(epoch)).await)
            }
            BackupPeerRequest::CheckRows(id) => wire::to_bytes(&self.checker.poll(id)),
            BackupPeerRequest::EarlyCut => {
                context.log_fills.notify_one();
                wire::to_bytes(&())
            }
        })
    }

    /// Waits up to two seconds for a restore point that covers everything the cluster has acknowledged. A node calls
    /// this before it leaves a cluster, since the cluster may lose its majority without it.
    pub async fn flush(&self) {
        let (context, since) = (&self.context, everspan_clock::now());
        let Placement { meta, peers, .. } = &context.placement;
        let whole_at = || context.merge_freshness(None).and_then(|known| known.whole_at);
        let is_led = || meta.leads() || peers.is_reachable(meta.leader());
        let writes = meta.snapshot().mode().takes_changes();
        if peers.is_alone() || !writes || whole_at().is_none() {
            return;
        }
        let flushed = async {
            match meta.leads() {
                true => context.log_fills.notify_one(),
                false => drop(
                    context
                        .request::<()>(
                            meta.leader(),
                            &BackupPeerRequest::EarlyCut,
                            LAST_MANIFEST_MAX,
                        )
                        .await,
                ),
            }
            // Without a leader, the node that left before has done this.
            while whole_at() < Some(since) && is_led() {
                tokio::time::sleep(FLUSH_POLL_INTERVAL).await;
            }
        };
        if timeout(LAST_MANIFEST_MAX, flushed).await.is_err() {
            warn!("no restore point was written during this node's shutdown");
        }
    }

    /// Stops this node's backup tasks. A single-node cluster first writes a final manifest, if the backup storage
    /// responds within two seconds.
    pub async fn stop(&self) {
        if self.store().is_some() && self.context.placement.peers.is_alone() {
            let last = timeout(LAST_MANIFEST_MAX, self.command(|done| Command::Finish { done }));
            let late = || Err(Error::unavailable("the backup storage did not respond in time"));
            if let Err(error) = last.await.unwrap_or_else(|_| late()) {
                warn!(%error, "the last changes before shutdown were not backed up");
            }
        }
        self.tasks.lock().abort_all();
    }
}
