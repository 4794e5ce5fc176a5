//! A temporary single node, into which a command restores a backup to read it.
//!
//! The node is a child process in a process group of its own. It stops and deletes its directory when its standard
//! input ends, so it ends with the command however the command ends.

use std::{
    io::{self, BufRead, BufReader},
    net::Ipv4Addr,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use clap::Args;
use everspan_client::{
    connect::{Client, ConnectError, NodeArgs},
    output::println,
};
use everspan_config::{Config, LogLevel};
use everspan_listen::Address;
use everspan_node::{Daemon, DataDir, init_process, serve};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Name of the hidden subcommand that runs the node.
pub(crate) const COMMAND: &str = "scratch-node";
/// The node's `node.memory_bytes`.
const MEMORY_BYTES: usize = 512 << 20;

/// Flags of commands that start a scratch node.
#[derive(Debug, Default, Args)]
pub(crate) struct ScratchArgs {
    /// Directory for the temporary copy of the backup, which is as large as the cluster's data [default: the system's
    /// temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch_dir: Option<PathBuf>,
}

/// Why there is no scratch node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScratchError {
    #[error("cannot use {} for a temporary copy: {reason}; set --scratch-dir", dir.display())]
    Directory { dir: PathBuf, reason: io::Error },
    #[error("cannot start a temporary node: {0}")]
    Process(#[from] io::Error),
    /// The node has printed the reason.
    #[error("the temporary node did not start")]
    Ended,
    #[error("the temporary node does not respond: {0}")]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    DataDir(#[from] everspan_node::data_dir::Error),
    #[error(transparent)]
    Serve(#[from] everspan_node::ServeError),
}

/// What the node prints once it serves.
#[derive(Debug, Serialize, Deserialize)]
struct Announcement {
    address: String,
    key: String,
    dir: PathBuf,
}

/// Ends the node's process, and deletes its directory.
#[derive(Debug)]
struct NodeProcess {
    child: Child,
    dir: Option<PathBuf>,
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if self.dir.is_some() {
            // An orderly stop would write data that nobody reads.
            let _ = self.child.kill();
        }
        // This closes its standard input.
        let _ = self.child.wait();
        if let Some(dir) = &self.dir {
            let _ = std::fs::remove_dir_all(dir);
        }
    }
}

/// A new, empty node that only this command can call. Dropping it ends it.
pub(crate) struct ScratchNode {
    node: NodeArgs,
    admin: Client,
    _process: NodeProcess,
}

impl ScratchNode {
    /// Starts a node, and connects to it.
    pub(crate) async fn start(args: &ScratchArgs) -> Result<Self, ScratchError> {
        let parent = args.scratch_dir.clone().unwrap_or_else(std::env::temp_dir);
        let parent = parent
            .read_dir()
            .and_then(|_| std::path::absolute(&parent))
            .map_err(|reason| ScratchError::Directory { dir: parent, reason })?;
        let mut process = NodeProcess { child: spawn(&parent)?, dir: None };
        let output = process.child.stdout.take().ok_or(ScratchError::Ended)?;
        let line = tokio::task::spawn_blocking(|| BufReader::new(output).lines().next());
        let line = line.await.map_err(io::Error::other)?.ok_or(ScratchError::Ended)??;
        let Announcement { address, key, dir } =
            serde_json::from_str(&line).map_err(io::Error::other)?;
        process.dir = Some(dir);
        let node =
            NodeArgs { address, api_key: Some(key), tls: Some(false), ..NodeArgs::default() };
        let admin = node.connect(true).await?;
        Ok(Self { node, admin, _process: process })
    }

    /// A client of the admin service, whose calls have no time limit.
    pub(crate) fn admin(&self) -> Client {
        self.admin.clone()
    }

    /// The address and the key, for other connections.
    pub(crate) fn node_args(&self) -> &NodeArgs {
        &self.node
    }

    /// Ends the node, and deletes its directory.
    pub(crate) async fn stop(self) {
        let _ = tokio::task::spawn_blocking(move || drop(self)).await;
    }
}

fn spawn(parent: &Path) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    // The node gets no setting, no proxy and no key of a store. Only the loader's variables are kept.
    let kept = std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"LD_"));
    command.arg(COMMAND).env_clear().envs(kept).env("TMPDIR", parent);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()
}

fn config() -> Config {
    let mut config = Config::default();
    let any_port = Address::from((Ipv4Addr::LOCALHOST, 0));
    (config.grpc.address, config.http.address) = (any_port.clone(), any_port);
    config.http.page = false;
    config.storage.reserve_bytes = 0;
    config.node.memory_bytes = MEMORY_BYTES;
    config.node.shutdown_timeout_ms = Duration::ZERO;
    config.namespaces.create.clear();
    config.limits.requests_per_second_max = 0;
    config.log.level = LogLevel::parse("error").unwrap_or_default();
    config
}

/// Runs the node in this process, until standard input ends.
pub(crate) fn run() -> Result<(), ScratchError> {
    let mut config = config();
    init_process(&config)?;
    let data = DataDir::ephemeral(None)?;
    let key = format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple());
    let key_file = data.path().join("admin.key");
    std::fs::write(&key_file, &key)?;
    config.auth.admin_key_file = key_file.into();
    serve(&config, data, Some(Daemon { stop_at_eof: true }), None, |node, data| {
        let (address, dir) = (node.grpc_address().to_string(), data.path().to_owned());
        println(&serde_json::to_string(&Announcement { address, key, dir }).unwrap_or_default());
    })?;
    Ok(())
}
