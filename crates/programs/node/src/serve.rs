//! The life of a node's process: start, signals, stop.

use std::{panic::AssertUnwindSafe, path::PathBuf};

use everspan_admin::drills;
use everspan_chaos::DrillKind;
use everspan_config::{Config, OpenPort};
use everspan_worker_faults::FaultPlan;
use tracing::{error, info, warn};

use crate::{
    DataDir, Node, cluster, data_dir, logs, node, panics, privacy, signals::Signals, stop_drill,
    traces,
};

/// An error that ends the process before it serves, or while it stops.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error(transparent)]
    DataDir(#[from] data_dir::Error),
    #[error(transparent)]
    Node(#[from] node::Error),
    #[error("the node cannot start with the data directory {}: {reason}", dir.display())]
    State { dir: PathBuf, reason: String },
    /// The node does not start again in the same process.
    #[error("{0}")]
    Restart(String),
    #[error("traces.otlp_url: {0}")]
    Traces(String),
    #[error("cannot handle signals: {0}")]
    Signals(std::io::Error),
    #[error(
        "internal error while starting: {0}. Check the limits on open files and threads; --log-level debug shows more"
    )]
    Panicked(String),
}

/// A process that outlives its terminal.
#[derive(Clone, Copy, Debug)]
pub struct Daemon {
    /// True to stop when standard input ends.
    pub stop_at_eof: bool,
}

/// Watches standard input, which ends when the parent process closes it or ends.
struct StdinWatch(Option<tokio::sync::watch::Receiver<bool>>);

impl StdinWatch {
    /// Starts a detached thread that reads standard input, if `matters`.
    fn watch(matters: bool) -> Self {
        Self(matters.then(|| {
            let (tx, rx) = tokio::sync::watch::channel(false);
            std::thread::spawn(move || {
                // An unreadable input counts as ended.
                let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
                let _ = tx.send(true);
            });
            rx
        }))
    }

    async fn ends(&self) {
        match &self.0 {
            Some(ended) => drop(ended.clone().wait_for(|ended| *ended).await),
            None => std::future::pending().await,
        }
    }
}

/// Adds the data directory to an error message that does not name it.
fn unusable(error: node::Error, data: &DataDir) -> ServeError {
    let dir = data.path();
    match error {
        node::Error::State(reason) if !reason.contains(&*dir.to_string_lossy()) => {
            ServeError::State { dir: dir.to_owned(), reason }
        }
        other => other.into(),
    }
}

/// Starts logs and traces, and keeps the files of this process private.
///
/// # Errors
/// If traces cannot be sent to the configured address.
pub fn init_process(config: &Config) -> Result<(), ServeError> {
    logs::init(&config.log, traces::start(config).map_err(ServeError::Traces)?);
    privacy::keep_private();
    crate::failpoints::install();
    Ok(())
}

/// Starts a node, calls `serving` once it takes calls, and stops it at the first signal. `faults` are injected into the
/// calls of clients and workers.
///
/// # Errors
/// If the node does not start, or does not stop in order.
pub fn serve(
    config: &Config,
    data: DataDir,
    daemon: Option<Daemon>,
    faults: Option<FaultPlan>,
    serving: impl FnOnce(&Node, &DataDir),
) -> Result<(), ServeError> {
    serve_boxed(config, data, daemon, faults, Box::new(serving))
}

/// Not generic: each caller would compile every task of the node again.
fn serve_boxed(
    config: &Config,
    mut data: DataDir,
    daemon: Option<Daemon>,
    faults: Option<FaultPlan>,
    serving: Box<dyn FnOnce(&Node, &DataDir) + '_>,
) -> Result<(), ServeError> {
    data.take(cluster::membership(config).as_ref())?;
    let open_files_max = everspan_listen::raise_open_files();
    for OpenPort { what, address } in config.open_ports() {
        warn!(%address, "other machines have full access to the port for {what}: authentication is off");
    }
    let input = StdinWatch::watch(daemon.is_some_and(|daemon| daemon.stop_at_eof));
    // Shards and brokers run on arbiters, which belong to the actix system of this thread.
    let system = actix_rt::System::new();
    let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| {
        system.block_on(async {
            let mut signals = Signals::catch().map_err(ServeError::Signals)?;
            if daemon.is_some() {
                Signals::outlive_hangups().map_err(ServeError::Signals)?;
            }
            let node = tokio::select! {
                started = Node::start_once_there_is_room(config, &data, faults) => match started {
                    Err(node::Error::OtherFounding) => return Err(ServeError::Restart(stop_drill::start_again())),
                    started => started.map_err(|e| unusable(e, &data))?,
                },
                () = signals.first() => return Ok(()),
                () = input.ends() => return Ok(()),
            };
            panics::abort_on_panic();
            let becomes_ready = async {
                node.become_ready().await;
                info!(
                    grpc = %node.grpc_address(),
                    http = %node.http_address(),
                    data_dir = %data.path().display(),
                    shards = data.identity().shards,
                    open_files_max,
                    version = env!("CARGO_PKG_VERSION"),
                    "ready"
                );
                std::future::pending().await
            };
            serving(&node, &data);
            // A drill is to hurt, and the end of the input stops all nodes.
            let (mut drill, mut waits, mut restarts) = (None, false, false);
            tokio::select! {
                biased;
                () = becomes_ready => {}
                () = signals.first() => waits = true,
                () = input.ends() => info!("standard input ended: stopping"),
                stopped_by = drills::stop_ordered() => drill = Some(stopped_by),
                () = node.await_move_retry(config, &data) => (waits, restarts) = (true, true),
                // A development server's data also opens without the settings of an earlier try.
                reason = node.watch_authentication(config, daemon.is_some()) => {
                    error!(reason, "the process is exiting, because it must not serve");
                    data.discard();
                    crate::log_writer::exit(1);
                }
                reason = node.is_unfit(&data) => {
                    error!(reason, "the process is exiting so that its supervisor restarts it");
                    data.discard();
                    crate::log_writer::exit(1);
                }
            }
            if drill.as_ref().is_some_and(|drill| drill.kind == DrillKind::Kill) {
                return Err(ServeError::Restart(stop_drill::start_again()));
            }
            let stop = async {
                if waits {
                    node.await_dispensable().await;
                }
                node.shutdown().await
            };
            tokio::select! {
                stopped = stop => stopped?,
                code = signals.second() => {
                    data.discard();
                    crate::log_writer::exit(code);
                }
            }
            info!("stopped");
            if restarts {
                return Err(ServeError::Restart(node::sled_move::retry()));
            }
            if let Some(drill) = drill {
                tokio::select! {
                    () = signals.first() => {}
                    () = input.ends() => {}
                    () = stop_drill::wait_for_end(config, &data, &drill) => {
                        return Err(ServeError::Restart(stop_drill::start_again()));
                    }
                }
            }
            Ok(())
        })
    }));
    traces::end();
    crate::log_writer::flush_log();
    // This deletes an ephemeral directory.
    drop(data);
    outcome.unwrap_or_else(|payload| Err(ServeError::Panicked(panics::message(&*payload).into())))
}
