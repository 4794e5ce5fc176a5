//! Opens a node's log.

use std::time::Duration;

use everspan_admin::faults;
use everspan_config::Config;
use everspan_listen::Tls;
use everspan_meta::GROUP as META_GROUP;
use everspan_replication::{
    Config as LogConfig, Error as LogError, RaftNode as Log, SUPERSEDED, TICK, Trace,
};
use everspan_storage::{Store, dirs, remove_rows};
use everspan_types::ShardId;

use super::{Error, state};
use crate::{
    DataDir,
    cluster::{self, NodeServices},
    memory::MemoryPlan,
    reincarnation, restart,
};

/// Opens the log. If it may have lost votes or acknowledged entries, the process starts again as a new incarnation.
pub(super) async fn open_log(
    config: &Config,
    data: &DataDir,
    memory: &MemoryPlan,
    tls: Option<&Tls>,
) -> Result<Log, Error> {
    let reason = match data.amnesia().reason() {
        Some(reason) => reason,
        None => match open(config, data, memory) {
            Err(error @ LogError::Corrupt(_)) if cluster::names_others(config) => error.to_string(),
            Err(error @ LogError::Corrupt(_)) if config.cluster.is_set() => {
                return Err(state(format!(
                    "{error}; if the cluster has other nodes, name one in cluster.seeds"
                )));
            }
            opened => return opened.map_err(state),
        },
    };
    let options = cluster::options(config, data, true).map_err(Error::State)?;
    let connected = reincarnation::connect(options, config, NodeServices::default()).await;
    let (peers, _listener) = connected.map_err(|e| Error::Listen(e.to_string()))?;
    tokio::select! {
        ended = reincarnation::reincarnate(&peers, data, config, &reason) => match ended.map_err(Error::State)? {},
        never = everspan_gateway::refuse_while_forming(&config.grpc.address, tls) => match never {},
    }
}

fn open(config: &Config, data: &DataDir, memory: &MemoryPlan) -> Result<Log, LogError> {
    let Config { cluster, storage, .. } = config;
    let path = data.log_path();
    // Deletions free no part of the log, so it must not fill a small disk.
    let disk_bytes =
        crate::node_usage::disk(data.path()).map(|(size, _)| size).filter(|size| *size > 0);
    let file_bytes_max = (disk_bytes.unwrap_or(u64::MAX) / 32).max(1 << 20);
    let log = Log::open(&LogConfig {
        node_id: data.identity().replica_id(),
        salt: uuid::Uuid::new_v4().as_u64_pair().1,
        file_bytes: storage.log_file_bytes.min(file_bytes_max),
        purge_bytes: storage.log_purge_bytes.min(4 * file_bytes_max),
        lag_bytes_max: memory.lag_bytes_max,
        kept_bytes_max: memory.kept_bytes_max,
        sleep_ticks: ticks(cluster.sleep_after_ms),
        disk: faults::switches().map(|switches| switches.disk.clone()),
        ..LogConfig::new(&path)
    })?;
    if data.cluster_id().is_some() && !has_had_meta_group(&log) {
        return Err(LogError::Corrupt(format!("this node's log is missing: {}", path.display())));
    }
    // The log may just have created its directory.
    dirs::sync_entry(&path).map_err(|e| LogError::Io(e.to_string()))?;
    Ok(log)
}

/// True if the log has entries of the meta group, or had some until a recovery superseded them.
pub(super) fn has_had_meta_group(log: &Log) -> bool {
    log.has_entries(META_GROUP) || log.removed_at(META_GROUP).is_ok_and(|index| index > 0)
}

/// Deletes the meta group's rows if a recovery has superseded them. Returns the index that the replica must reach before
/// shards may rely on it.
pub(super) fn clear_superseded_meta(log: &Log, database: &dyn Store) -> Result<u64, Error> {
    if let Ok(Trace::Removed(_)) = log.trace(META_GROUP) {
        remove_rows(database, ShardId(0)).map_err(state)?;
    }
    // Damage shows when the group opens.
    Ok(log.removed_at(META_GROUP).unwrap_or(0))
}

/// Converts a time to ticks of the Raft clock.
fn ticks(time: Duration) -> usize {
    usize::try_from(time.as_millis().div_ceil(TICK.as_millis())).unwrap_or(usize::MAX)
}

/// Also runs during the start, which a stopped meta group would hold up. If the log has lost writes, the next process
/// learns that from its peers, and becomes a new incarnation.
pub(super) async fn exit_if_replica_stops(
    mut reasons: tokio::sync::watch::Receiver<Option<String>>,
) {
    if let Ok(reason) = reasons.wait_for(Option::is_some).await {
        tracing::error!(
            reason = reason.as_deref(),
            "the process is exiting so that its supervisor restarts it"
        );
        if reason.as_deref() == Some(SUPERSEDED) {
            // Nothing is broken, so this need not wait for a service manager.
            let _ = restart::in_place();
        }
        crate::log_writer::exit(1);
    }
}
