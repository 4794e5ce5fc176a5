//! How a node returns to its cluster when its log is gone, damaged, or an older copy.
//!
//! It changes no file until a majority of the metadata Raft group has given it a new incarnation. Then it sets the old
//! files aside, and starts again. `docs/internals/incarnations.md` says why this is safe.

use std::{convert::Infallible, time::Duration};

use everspan_config::Config;
use everspan_meta::MetaHandle;
use everspan_peers::{PeerListener, PeerOptions, Peers};
use everspan_replication::Handle;
use everspan_types::Error;
use tokio::time::{Instant, sleep};
use tracing::{error, warn};
use uuid::Uuid;

use crate::{
    DataDir,
    disk_space::{DiskSpace, delete_old_copies},
    restart,
};

/// Delay between two requests for an incarnation.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Time after which a wait is worth a log message, and the interval between further ones.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// What an operator can do for a node that finds no majority.
pub(crate) const ADVICE: &str = "start the other nodes. If most have lost their data permanently, run `everspan \
    recover` on the rest: see docs/operations/repair.md";

/// Makes the node start again without its log, as soon as that turns out to have lost writes.
pub(crate) fn watch(log: &Handle, peers: Peers, data: &DataDir) {
    let file = data.amnesia();
    log.on_amnesia(Box::new(move |reason| {
        if !peers.has_others() {
            return;
        }
        let error = file.write(reason).map_or_else(|error| error, |()| restart::in_place());
        error!(reason, %error, "this node has lost its log, and cannot start again");
        crate::log_writer::exit(1);
    }));
}

/// Connects to the other nodes as one that serves nothing, and keeps them from founding another cluster.
pub(crate) async fn connect(
    options: PeerOptions,
    config: &Config,
    service: impl everspan_peers::Service,
) -> Result<(Peers, PeerListener), everspan_peers::PeersError> {
    let peers = Peers::start(PeerOptions { founded: None, is_old: true, ..options })?;
    let listener =
        PeerListener::start(config.cluster.address.clone(), peers.clone(), service).await?;
    tokio::spawn(crate::duplicate_processes::watch(peers.clone()));
    Ok((peers, listener))
}

/// Waits for a new incarnation, and starts the program again with it.
///
/// # Errors
/// If the cluster will never give it one, or the directory cannot be changed.
pub(crate) async fn reincarnate(
    peers: &Peers,
    data: &DataDir,
    config: &Config,
    reason: &str,
) -> Result<Infallible, String> {
    if data.is_ephemeral() {
        return Err(reason.to_owned());
    }
    warn!(reason, "this node has lost its log, and asks to rejoin the cluster");
    // Only in memory until it is granted. Otherwise a copy of the disk could get the same incarnation again.
    let dir = Uuid::new_v4();
    let mut reminded = Instant::now();
    let incarnation = loop {
        sleep(RETRY_DELAY).await;
        check_cluster(peers, data).map_err(|blocker| format!("{reason}; {blocker}"))?;
        match MetaHandle::request_incarnation(peers, dir, &config.cluster.own_address()).await {
            Ok(incarnation) => break incarnation,
            Err(Error::FailedPrecondition(refusal)) => return Err(refusal),
            Err(error) if reminded.elapsed() >= LOG_INTERVAL => {
                reminded = Instant::now();
                if matches!(error, Error::AlreadyExists(_)) {
                    warn!(%error, "waiting until this node's ID is no longer in use");
                } else {
                    warn!(%error, advice = ADVICE, "waiting for a majority of nodes with their data");
                }
            }
            Err(_) => {}
        }
    };
    let aside = data.reincarnate(dir, incarnation).map_err(|e| e.to_string())?;
    let set_aside = aside.map(|path| path.display().to_string());
    warn!(
        incarnation,
        set_aside, "this node is rejoining the cluster, and copying its replicas from other nodes"
    );
    // The incarnation proves that a majority has the data.
    let space = DiskSpace::measure(data.path(), config.storage.reserve_bytes);
    if space.is_some_and(DiskSpace::is_in_reserve) {
        delete_old_copies(data.path());
    }
    Err(format!("it cannot start again: {}", restart::in_place()))
}

fn check_cluster(peers: &Peers, data: &DataDir) -> Result<(), &'static str> {
    let others = peers.statuses();
    let mut ids = others.values().map(|status| &status.founded).filter(|id| !id.is_empty());
    if data.cluster_id().is_some_and(|own| ids.any(|id| *id != own)) {
        return Err("the other nodes belong to another cluster of the same name");
    }
    Ok(())
}
