//! `everspan dev --nodes N`: a cluster on this machine, with one process for each node.
//!
//! Each child process runs `everspan server` with a generated configuration file, and logs to a file beside
//! it. It reports on its standard output when it is ready. A child stops when its standard input ends. So no
//! child outlives this process, however that ends.

use std::{
    fmt::Write as _,
    fs::{self, File},
    io::{self, Read},
    net::SocketAddr,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use everspan_listen::Address;
use everspan_node::signals::Signals;

use everspan_chaos::PAUSE_COMMAND;
use everspan_config::Config;
use everspan_config::{self as config, ClusterNode, MEMORY_BYTES_MIN};

/// Time limit for the start of the nodes.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks of the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of log lines shown if a node ends before it is ready.
const TAIL: usize = 5;

/// Reasons why the cluster does not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file system returned an error, or a process cannot start.
    #[error("{what}: {reason}")]
    Io {
        /// The failed action.
        what: String,
        /// The system's reason.
        reason: String,
    },
    /// A node ended.
    #[error("{} exited before it was ready. The last lines of {}:\n{tail}", node_name(*node, " "), log.display())]
    Ended {
        node: u64,
        log: PathBuf,
        /// Last lines of the log.
        tail: String,
    },
    /// The nodes are not ready in time.
    #[error("the nodes are not ready after {} s; see their logs in {}", START_TIMEOUT.as_secs(), dir.display())]
    Late {
        /// Directory of the logs.
        dir: PathBuf,
    },
}

/// A node's name in messages and files. A single node has no number.
fn node_name(id: u64, separator: &str) -> String {
    if id == 0 { "node".into() } else { format!("node{separator}{id}") }
}

/// A node in a child process.
#[derive(Debug)]
pub(crate) struct LocalNode {
    pub(crate) id: u64,
    /// Address of the gRPC API.
    pub(crate) grpc: SocketAddr,
    /// Address of the HTTP API.
    pub(crate) http: SocketAddr,
    pub(crate) log: PathBuf,
    /// The node's log of acknowledgements, if faults may be injected into it.
    pub(crate) acknowledged: Option<PathBuf>,
    config: Config,
    child: Child,
    /// True once the node has reported that it is ready.
    is_ready: Arc<AtomicBool>,
    is_gone: bool,
}

impl LocalNode {
    pub(crate) fn data_dir(&self) -> &Path {
        &self.config.node.data_dir
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    /// The ID of its process, unless that is known to have ended.
    pub(crate) fn pid(&self) -> Option<u32> {
        (!self.is_gone).then(|| self.child.id())
    }
}

/// The running nodes.
#[derive(Debug)]
pub(crate) struct LocalCluster {
    pub(crate) nodes: Vec<LocalNode>,
}

/// Turns the system's error into that of a failed action.
pub(crate) fn io_error_for(what: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
    let what = what.into();
    move |e| Error::Io { what, reason: e.to_string() }
}

/// The address with a later port.
pub(crate) fn with_port_offset(address: &Address, by: u64) -> Address {
    address.with_port(address.port().saturating_add(u16::try_from(by).unwrap_or(u16::MAX)))
}

/// Gives one of `count` nodes its share of the machine's cores and memory.
pub(crate) fn share_machine(config: &mut Config, count: u64) {
    let count = usize::try_from(count).unwrap_or(1).max(1);
    if config.node.memory_bytes == 0 {
        config.node.memory_bytes =
            (everspan_node::memory_budget(config) / count).max(MEMORY_BYTES_MIN);
    }
    let cores = &mut config.threads.cores;
    *cores = if *cores == 0 { everspan_node::machine_cores() } else { *cores }.div_ceil(count);
}

/// Returns the configuration of each node, with consecutive ports, its own directory, and a share of the
/// machine's cores and memory.
#[must_use]
pub(crate) fn configs(base: &Config, count: u64) -> Vec<Config> {
    let nodes: Vec<ClusterNode> = (1..=count)
        .map(|id| ClusterNode {
            id,
            address: with_port_offset(&base.cluster.address, id - 1).to_string(),
        })
        .collect();
    let node = |id: u64| {
        let mut config = base.clone();
        share_machine(&mut config, count);
        config.node.data_dir = base.node.data_dir.join(format!("node-{id}"));
        config.grpc.address = with_port_offset(&base.grpc.address, id - 1);
        config.http.address = with_port_offset(&base.http.address, id - 1);
        config.cluster.address = with_port_offset(&base.cluster.address, id - 1);
        config.cluster.node_id = id;
        config.cluster.nodes.clone_from(&nodes);
        config
    };
    (1..=count).map(node).collect()
}

impl LocalCluster {
    /// Starts the nodes, without waiting until they are ready. With `is_breakable`, they may be broken on purpose.
    ///
    /// # Errors
    /// If files cannot be written or processes started.
    pub(crate) fn start(configs: &[Config], is_breakable: bool) -> Result<Self, Error> {
        let mut cluster = Self { nodes: Vec::new() };
        for config in configs {
            let path = is_breakable.then(|| acknowledged_path(config));
            if let Some(path) = &path {
                let removed = fs::remove_file(path).or_else(|e| match e.kind() {
                    io::ErrorKind::NotFound => Ok(()),
                    _ => Err(e),
                });
                removed.map_err(io_error_for(format!("cannot remove {}", path.display())))?;
            }
            cluster.nodes.push(spawn(config, path)?);
        }
        Ok(cluster)
    }

    /// Ends a node at once.
    pub(crate) fn kill(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        // Killing fails if the process has ended already.
        let _ = node.child.kill();
        let _ = node.child.wait();
        node.is_gone = true;
    }

    /// Starts the nodes that have ended, without waiting until they are ready.
    ///
    /// # Errors
    /// As [`LocalCluster::start`].
    pub(crate) fn start_ended(&mut self) -> Result<(), Error> {
        for node in self.nodes.iter_mut().filter(|node| node.is_gone) {
            *node = spawn(&node.config, node.acknowledged.clone())?;
        }
        Ok(())
    }

    /// Pauses a node until the returned process ends, which it does after `lasts`, or when its standard input ends. So
    /// the node resumes however this process ends.
    ///
    /// # Errors
    /// If that process does not start.
    pub(crate) fn pause(&self, n: usize, lasts: Duration, stutters: bool) -> Result<Child, Error> {
        let cannot = || io_error_for("cannot pause a node");
        Command::new(std::env::current_exe().map_err(cannot())?)
            .arg(PAUSE_COMMAND)
            .arg(self.nodes[n].child.id().to_string())
            .arg(lasts.as_millis().to_string())
            .args(stutters.then_some("--stutter"))
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .map_err(cannot())
    }

    /// Waits until all nodes are ready.
    ///
    /// # Errors
    /// If a node ends, or the start takes too long.
    pub(crate) fn await_ready(&mut self) -> Result<(), Error> {
        let until = Instant::now() + START_TIMEOUT;
        for n in 0..self.nodes.len() {
            while !self.nodes[n].is_ready() {
                if let Some(node) = self.take_exited_nodes().first() {
                    let node = &self.nodes[*node];
                    let (node, log) = (node.id, node.log.clone());
                    return Err(Error::Ended { node, tail: tail(&log), log });
                }
                if Instant::now() > until {
                    let dir = self.nodes[n].log.parent().unwrap_or(Path::new(".")).to_owned();
                    return Err(Error::Late { dir });
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Positions of the nodes that ended since the last call.
    pub(crate) fn take_exited_nodes(&mut self) -> Vec<usize> {
        let mut ended = Vec::new();
        for (n, node) in self.nodes.iter_mut().enumerate() {
            if !node.is_gone && !matches!(node.child.try_wait(), Ok(None)) {
                node.is_gone = true;
                ended.push(n);
            }
        }
        ended
    }

    /// Stops all nodes, and waits until they have ended. Another signal ends the process.
    pub(crate) async fn stop_unless_signalled(mut self, signals: &mut Signals) {
        tokio::select! {
            _ = tokio::task::spawn_blocking(move || self.stop()) => {}
            code = signals.second() => std::process::exit(code),
        }
    }

    fn stop(&mut self) {
        for node in &mut self.nodes {
            drop(node.child.stdin.take());
        }
        while self.nodes.iter().any(|node| !node.is_gone) {
            self.take_exited_nodes();
            thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| !node.is_gone) {
            // Killing fails if the process has ended already.
            let _ = node.child.kill();
            let _ = node.child.wait();
        }
    }
}

/// Path of a node's log of acknowledgements.
fn acknowledged_path(config: &Config) -> PathBuf {
    config.node.data_dir.with_extension("acknowledged")
}

fn spawn(config: &Config, acknowledged: Option<PathBuf>) -> Result<LocalNode, Error> {
    let (id, dir) = (config.cluster.node_id, &config.node.data_dir);
    let parent = dir.parent().unwrap_or(Path::new(".")).to_owned();
    fs::create_dir_all(&parent)
        .map_err(io_error_for(format!("cannot create {}", parent.display())))?;
    let file = parent.join(node_name(id, "-")).with_extension("toml");
    let mut text = format!("# Written by `everspan dev` for {}.\n", node_name(id, " "));
    let mut allowed = config.clone();
    allowed.auth.allow_anonymous |= !config.has_authentication() && !config.open_ports().is_empty();
    let _ = write!(text, "{}", config::to_toml(&allowed));
    fs::write(&file, text).map_err(io_error_for(format!("cannot write {}", file.display())))?;
    let path = file.with_extension("log");
    let cannot = || io_error_for(format!("cannot write {}", path.display()));
    let log = File::options().create(true).append(true).open(&path).map_err(cannot())?;
    let binary =
        std::env::current_exe().map_err(io_error_for("cannot find the everspan binary"))?;
    let mut command = Command::new(binary);
    command.arg("server").arg("--stop-at-eof").arg("--config").arg(&file);
    if let Some(path) = &acknowledged {
        command.arg("--chaos").arg(path);
    }
    for (variable, _) in std::env::vars_os() {
        // The configuration file already has these settings.
        if variable.to_str().is_some_and(config::is_setting) {
            command.env_remove(&variable);
        }
    }
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(log)
        // Only this process gets Ctrl-C, and then stops the nodes.
        .process_group(0)
        .spawn()
        .map_err(io_error_for(format!("cannot start node {id}")))?;
    let first = |address: &Address| {
        let sockets =
            address.sockets().map_err(io_error_for(format!("cannot resolve {address}")))?;
        let none = || io::Error::from(io::ErrorKind::AddrNotAvailable);
        sockets
            .first()
            .copied()
            .ok_or_else(none)
            .map_err(io_error_for(format!("cannot resolve {address}")))
    };
    let (grpc, http) = (first(&config.grpc.address)?, first(&config.http.address)?);
    let is_ready = Arc::new(AtomicBool::new(false));
    if let Some(mut child_stdout) = child.stdout.take() {
        let is_ready = is_ready.clone();
        // The node prints one line, when it is ready.
        thread::spawn(move || {
            if child_stdout.read_exact(&mut [0]).is_ok() {
                is_ready.store(true, Ordering::Release);
            }
        });
    }
    let config = config.clone();
    Ok(LocalNode {
        id,
        grpc,
        http,
        log: path,
        acknowledged,
        config,
        child,
        is_ready,
        is_gone: false,
    })
}

fn tail(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL)..].join("\n")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn local_cluster_divides_cores_among_nodes() {
        let mut base = Config::default();
        base.threads.cores = 8;
        assert!(configs(&base, 3).iter().all(|node| node.threads.cores == 3));
    }

    #[test]
    fn local_nodes_get_own_ports_and_directories_and_same_member_list() {
        let all = configs(&Config::default(), 3);
        let third = &all[2];
        assert_eq!(third.cluster.node_id, 3);
        assert_eq!(third.grpc.address.port(), 7235);
        assert_eq!(third.http.address.port(), 7245);
        assert_eq!(third.cluster.address.port(), 7255);
        assert!(third.node.data_dir.ends_with("everspan-data/node-3"));
        assert_eq!(third.cluster.nodes, all[0].cluster.nodes);
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("c.toml");
        fs::write(&file, config::to_toml(third)).unwrap();
        assert_eq!(Config::load(Some(&file), []).unwrap(), *third);
    }
}
