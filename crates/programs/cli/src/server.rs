//! `everspan server` and `everspan recover`: the commands that read a node's configuration file.

use std::{io, path::PathBuf, sync::Arc};

use clap::{Args, Subcommand};
use everspan_admin::{
    drills,
    faults::{self, Breaker},
};
use everspan_client::{connect, output::println};
use everspan_config::{AutoSetup, Config, IgnoredSetting, environment};
use everspan_dev::{StartDevArgs, chaos::AckLogWriter};
use everspan_node::{
    Daemon, DataDir, init_process, privacy, requested_shards, serve, with_stored_founding,
};
use everspan_objects::{ObjectStore, StoreOptions};
use tracing::warn;

use crate::{backup::lost_work::LostWork, error::CommandError};

/// Flags of `everspan server`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct ServerArgs {
    /// Configuration file; `everspan config` prints one to start from
    #[arg(long, value_name = "FILE", required = true)]
    pub(crate) config: Option<PathBuf>,
    /// Also read the environment variables of Temporal's auto-setup image. A relative DYNAMIC_CONFIG_FILE_PATH is
    /// resolved against DIR
    #[arg(long, value_name = "DIR")]
    pub(crate) auto_setup: Option<PathBuf>,
    /// Instead of starting a node, check that the node running with this configuration is ready
    #[arg(long)]
    pub(crate) check_health: bool,
    /// With --check-health: also fail if the node cannot reach a quorum
    #[arg(long, requires = "check_health")]
    pub(crate) quorum: bool,
    /// Stop when standard input ends
    #[arg(long, hide = true)]
    pub(crate) stop_at_eof: bool,
    /// Allow fault injection, and record acknowledged writes in this file
    #[arg(long, hide = true, value_name = "FILE")]
    pub(crate) chaos: Option<PathBuf>,
    /// Another way to start.
    #[command(subcommand)]
    pub(crate) command: Option<ServerCommand>,
}

/// The subcommands of `everspan server`.
#[derive(Debug, Subcommand)]
pub(crate) enum ServerCommand {
    /// Start a development server with the flags of `temporal server start-dev`
    StartDev(Box<StartDevArgs>),
}

/// Flags of `everspan recover`.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// The node's configuration file
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// IDs of all remaining nodes, including this one
    #[arg(long, value_name = "NODE,NODE", required = true, value_delimiter = ',')]
    pub(crate) left: Vec<u64>,
    /// Drop the lost replicas. Acknowledged writes that only they had are permanently lost. Without this flag, the
    /// command only shows what it would change
    #[arg(long)]
    pub(crate) accept_loss: bool,
}

pub(crate) fn run(args: &ServerArgs) -> Result<(), CommandError> {
    let file = args.config.as_deref();
    if args.check_health {
        let path = if args.quorum { "/quorumz" } else { "/readyz" };
        let config = Config::load(file, environment())?;
        // The check cannot tell whether the node runs with --auto-setup.
        return match AutoSetup::with_addresses(&config, environment()) {
            Some(moved) => check_health(&moved, path)
                .or_else(|error| check_health(&config, path).map_err(|_| error)),
            None => check_health(&config, path),
        };
    }
    let AutoSetup { config, ignored, guesses_retention } = match &args.auto_setup {
        Some(home) => AutoSetup::load(file, environment(), home)?,
        None => AutoSetup {
            config: Config::load(file, environment())?,
            ignored: Vec::new(),
            guesses_retention: false,
        },
    };
    config.check_exposure()?;
    init_process(&config)?;
    for IgnoredSetting { name, reason } in ignored {
        warn!(name, reason, "a Temporal setting is ignored");
    }
    if guesses_retention {
        let advice = "set DEFAULT_NAMESPACE_RETENTION; if a job creates the namespace, set \
                      SKIP_DEFAULT_NAMESPACE_CREATION=true, or that job's retention is lost";
        warn!(advice, "namespaces that this server creates keep closed workflows for only one day");
    }
    if let Some(path) = &args.chaos {
        let notes = AckLogWriter::open(path);
        let notes = notes.map_err(|e| CommandError::Message(format!("{}: {e}", path.display())))?;
        faults::allow(Some(Arc::new(notes)), Breaker::Chaos);
    } else if config.drills.enabled {
        drills::allow();
    }
    let config = with_stored_founding(config);
    let data = DataDir::open(&config.node.data_dir, requested_shards(&config))?;
    // Only servers for tests inject faults.
    serve(&config, data, Some(Daemon { stop_at_eof: args.stop_at_eof }), None, |_, _| {
        if args.stop_at_eof {
            println("ready");
        }
    })?;
    Ok(())
}

/// Uses the HTTP port, whose health checks need neither credentials nor a client's certificate.
fn check_health(config: &Config, path: &str) -> Result<(), CommandError> {
    let address = &config.http.address;
    let probe = |has_tls| everspan_listen::probe(address, path, has_tls);
    let has_tls = config.tls.certificate.path().is_some();
    let outcome = probe(has_tls).or_else(|error| match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            Err(io::Error::other("no reply in time"))
        }
        // A container may run its node with another file than its health check.
        _ => probe(!has_tls).map_err(|_| error),
    });
    let problem = match outcome {
        Ok(200) => {
            println("ready");
            return Ok(());
        }
        Ok(status) => format!("the node at {address} is not ready: HTTP status {status} of {path}"),
        Err(error) => format!("no health check at {address}: {error}"),
    };
    Err(CommandError::Message(problem))
}

pub(crate) fn recover(args: &RecoverArgs) -> Result<(), CommandError> {
    let config = with_stored_founding(Config::load(Some(&args.config), environment())?);
    privacy::keep_private();
    let open_store = || {
        let url = config.store_url().ok_or_else(|| "backup.to is not set".to_owned())?;
        let options = StoreOptions { creates_directory: false, ..config.store_options() };
        ObjectStore::open(url, &options).map_err(|error| error.to_string())
    };
    let is_alive = |cluster_id| {
        let found: Result<bool, String> = connect::run(async {
            let (store, interval) = (open_store()?, config.backup.interval_ms);
            Ok(everspan_backup::ownership::is_writing_backup(&store, cluster_id, interval).await)
        });
        found.unwrap_or(false)
    };
    let describe_loss = |cluster_id, loss| {
        let found: Result<_, String> = connect::run(async {
            Ok(everspan_backup::lost_work(open_store()?, cluster_id, loss).await)
        });
        found.map_or_else(LostWork::unknown, LostWork::from).of_backup()
    };
    let done =
        everspan_node::recover(&config, &args.left, args.accept_loss, &describe_loss, &is_alive);
    println(&done?);
    Ok(())
}
