//! Starts the real server binary, and reads its resource use from the operating system.

use std::{
    collections::HashMap,
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    ops::Range,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use clap::Args;
use rustix::process::{Pid, Signal};
use tempfile::TempDir;

use crate::Result;

/// Time limit for a server's start, and additional time for each shard.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const START_TIMEOUT_PER_SHARD: Duration = Duration::from_millis(30);
/// Clock ticks a second in /proc/PID/stat. Linux reports 100 on any machine.
const TICKS: f64 = 100.0;

/// Options that choose the server.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Path of the server's binary [default: EVERSPAN_BIN, or a new release build]
    #[arg(long, value_name = "FILE")]
    server: Option<PathBuf>,
    /// gRPC address of a running server to measure instead
    #[arg(long, value_name = "HOST:PORT", requires = "pid")]
    address: Option<SocketAddr>,
    /// Process ID of the running server
    #[arg(long)]
    pid: Option<u32>,
    /// Number of shards of the server
    #[arg(long, default_value_t = 4)]
    pub(crate) shards: u32,
    /// Directory for data directories [default: the build's directory, which is on a disk]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Directory in memory, for measurements without a disk
    #[arg(long, value_name = "DIR", default_value = "/dev/shm")]
    memory: PathBuf,
    /// Stop servers with SIGTERM instead of SIGKILL, so that an instrumented one writes its counts
    #[arg(long)]
    stop_gently: bool,
}

impl Options {
    /// The same options, for a server that the benchmark starts.
    pub(crate) fn own(&self) -> Self {
        Self { address: None, pid: None, ..self.clone() }
    }
}

/// Where a server keeps its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataLocation {
    /// On a disk, with a real fsync.
    Disk,
    /// In memory, where fsync costs nothing.
    Memory,
}

/// A server. When dropped, it stops and its data is deleted, unless it was already running.
#[derive(Debug)]
pub(crate) struct Server {
    /// gRPC address of each node.
    pub(crate) grpc: Vec<SocketAddr>,
    /// HTTP address of each node; empty if the server was already running.
    pub(crate) http: Vec<SocketAddr>,
    pids: Vec<u32>,
    child: Option<Child>,
    data: Option<TempDir>,
    stops_gently: bool,
}

/// Name of the file in the data directory's parent where valgrind writes its count.
const COUNT: &str = "instructions";

/// A node that is about to join the cluster.
pub(crate) struct Join {
    /// The command that starts it.
    pub(crate) command: Command,
    /// Its HTTP address.
    pub(crate) http: SocketAddr,
}

/// Resource use of a server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// CPU time since the start, in seconds.
    pub(crate) cpu_s: f64,
    /// Resident memory in bytes.
    pub(crate) rss: u64,
    /// Disk use in bytes.
    pub(crate) disk: u64,
    /// Number of log writes, each with an fsync.
    pub(crate) log_writes: f64,
}

impl Server {
    /// Starts a server with an empty data directory, and waits until it is ready.
    pub(crate) fn start(options: &Options, location: DataLocation, shards: u32) -> Result<Self> {
        if let (Some(grpc), Some(pid)) = (options.address, options.pid) {
            let (grpc, pids) = (vec![grpc], vec![pid]);
            return Ok(Self {
                grpc,
                http: Vec::new(),
                pids,
                child: None,
                data: None,
                stops_gently: false,
            });
        }
        Self::start_nodes(options, location, shards, 1)
    }

    /// gRPC URL of the first node.
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.grpc[0])
    }

    /// Starts a cluster with this many nodes, all on this machine and one disk.
    pub(crate) fn start_nodes(
        options: &Options,
        location: DataLocation,
        shards: u32,
        nodes: u16,
    ) -> Result<Self> {
        Self::start_nodes_with(options, location, shards, nodes, &[])
    }

    /// Starts a single node with one shard under valgrind, which counts its instructions.
    pub(crate) fn start_counted(options: &Options, location: DataLocation) -> Result<Self> {
        Self::start_counted_with(options, location, &[])
    }

    /// Like [`Server::start_counted`], with additional environment variables.
    pub(crate) fn start_counted_with(
        options: &Options,
        location: DataLocation,
        settings: &[(&str, &str)],
    ) -> Result<Self> {
        Self::launch(options, location, 1, 1, settings, |binary, data| {
            let mut valgrind = Command::new("valgrind");
            valgrind
                .args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"])
                .arg(format!("--log-file={}", data.join(COUNT).display()))
                .arg(binary);
            valgrind
        })
    }

    /// Stops a server of [`Server::start_counted`] in good order, and returns the number of its instructions.
    pub(crate) fn stop_counted(mut self) -> Result<u64> {
        let (mut child, data) =
            self.child.take().zip(self.data.take()).ok_or("the server is not ours to stop")?;
        terminate(&child)?;
        child.wait()?;
        let log = fs::read_to_string(data.path().join(COUNT))?;
        let count = log.lines().find_map(|line| line.split_once("I   refs:"));
        let (_, count) = count.ok_or_else(|| format!("valgrind has no count: {log}"))?;
        Ok(count.trim().replace(',', "").parse()?)
    }

    /// Like [`Server::start_nodes`], with additional environment variables.
    pub(crate) fn start_nodes_with(
        options: &Options,
        location: DataLocation,
        shards: u32,
        nodes: u16,
        settings: &[(&str, &str)],
    ) -> Result<Self> {
        Self::launch(options, location, shards, nodes, settings, |binary, _| Command::new(binary))
    }

    /// Starts nodes with the command that `program` makes of the binary and of the folder for data.
    fn launch(
        options: &Options,
        location: DataLocation,
        shards: u32,
        nodes: u16,
        settings: &[(&str, &str)],
        program: impl Fn(&Path, &Path) -> Command,
    ) -> Result<Self> {
        if options.address.is_some() {
            return Err(
                "this starts servers of its own, and cannot measure the one at --address".into()
            );
        }
        let binary = binary(options)?;
        let data = scratch_beside(&binary, options, location)?;
        let mut grpc = free(3 * nodes)?;
        let mut http = grpc.split_off(nodes.into());
        let peers = http.split_off(nodes.into());
        let port = |addresses: &[SocketAddr]| addresses[0].port().to_string();
        let mut child = program(&binary, data.path())
            .args(["dev", "--log-level", "warn", "--nodes", &nodes.to_string()])
            .args(["--port", &port(&grpc), "--http-port", &port(&http)])
            .args(["--peer-port", &port(&peers)])
            .args(["--shards", &shards.to_string(), "--data-dir"])
            .arg(data.path().join("data"))
            // By default a namespace may list ten times a second.
            // Unlike SDKs, a bare client does not repeat a call that waited on a connection when it was retired.
            .env("EVERSPAN_GRPC_CONNECTION_AGE_MS_MAX", "0")
            .envs(settings.iter().copied())
            .stdout(Stdio::null())
            .spawn()
            .map_err(|e| format!("{}: {e}", binary.display()))?;
        let began = Instant::now();
        while !http.iter().all(|at| is_ready(*at)) {
            if let Some(status) = child.try_wait()? {
                return Err(format!("the server ended while starting: {status}").into());
            }
            let ready = START_TIMEOUT + START_TIMEOUT_PER_SHARD * shards;
            if began.elapsed() > ready {
                let _ = child.kill();
                return Err(format!("the server is not ready after {ready:?}").into());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let mut pids = vec![child.id()];
        if nodes > 1 {
            pids = children(child.id())?;
        }
        Ok(Self {
            grpc,
            http,
            pids,
            child: Some(child),
            data: Some(data),
            stops_gently: options.stop_gently,
        })
    }

    /// Index of the node that leads the most shards.
    pub(crate) fn leader_of_most(&self) -> usize {
        let led = |node: &usize| value(self.http[*node], "everspan_shard_actors") as u64;
        (0..self.http.len()).max_by_key(led).unwrap_or(0)
    }

    /// Number of shards that have a leader.
    pub(crate) fn shards_led(&self) -> u64 {
        self.sum("everspan_shard_actors") as u64
    }

    /// Sum of a metric over all nodes.
    pub(crate) fn sum(&self, metric: &str) -> f64 {
        self.http.iter().map(|at| value(*at, metric)).sum()
    }

    /// The `/metrics` of each node.
    pub(crate) fn scrape(&self) -> Result<Vec<String>> {
        self.http.iter().map(|at| Ok(get(*at, "/metrics")?)).collect()
    }

    /// Stops a node with a signal: `-9` acts like a power cut, `-TERM` is a normal shutdown. Returns the
    /// command that restarts it.
    pub(crate) fn end(&self, options: &Options, node: usize, signal: &str) -> Result<Command> {
        let data = self.data.as_ref().ok_or("the server is not ours to kill")?;
        let (mut pid, config) = (None, data.path().join(format!("data/node-{}.toml", node + 1)));
        for candidate in &self.pids {
            let line = fs::read(format!("/proc/{candidate}/cmdline")).unwrap_or_default();
            if String::from_utf8_lossy(&line).contains(&*config.to_string_lossy()) {
                pid = Some(*candidate);
            }
        }
        let pid = match pid {
            Some(pid) if Path::new(&format!("/proc/{pid}")).exists() => pid,
            _ => return Err(format!("node {} does not run", node + 1).into()),
        };
        Command::new("kill").args([signal, &pid.to_string()]).status()?;
        let mut again = Command::new(binary(options)?);
        again.args(["server", "--config"]).arg(config).stderr(Stdio::null());
        Ok(again)
    }

    /// Prepares another node that can join the cluster.
    pub(crate) fn join(&self, options: &Options) -> Result<Join> {
        let data = self.data.as_ref().ok_or("the server is not ours to join")?;
        let at = |count: u16| Ok::<_, crate::Error>(free(count)?[0]);
        let (grpc, http, peers) = (at(1)?, at(1)?, at(1)?);
        let mut command = Command::new(binary(options)?);
        command
            .args(["server", "--config"])
            .arg(data.path().join("data/node-1.toml"))
            .env("EVERSPAN_CLUSTER_NODE_ID", (self.grpc.len() + 1).to_string())
            .env("EVERSPAN_CLUSTER_ADDRESS", peers.to_string())
            .env("EVERSPAN_GRPC_ADDRESS", grpc.to_string())
            .env("EVERSPAN_HTTP_ADDRESS", http.to_string())
            .env("EVERSPAN_NODE_DATA_DIR", data.path().join("data/joins"))
            .stderr(Stdio::null());
        Ok(Join { command, http })
    }

    /// True if the server's HTTP port is known.
    pub(crate) fn has_page(&self) -> bool {
        !self.http.is_empty()
    }

    /// A web page of the first node. Follows a redirect.
    pub(crate) fn page(&self, path: &str) -> Result<String> {
        let http = *self.http.first().ok_or("the HTTP port of the server is not known")?;
        let mut answer = get(http, path)?;
        let mut head = answer.lines().take_while(|line| !line.is_empty());
        if let Some(to) = head.find_map(|line| line.strip_prefix("location: ")) {
            answer = get(http, to)?;
        }
        if !answer.starts_with("HTTP/1.1 200") {
            return Err(format!("{path}: {}", answer.lines().next().unwrap_or_default()).into());
        }
        Ok(answer)
    }

    /// True if a node accepts calls.
    pub(crate) fn is_ready(&self, node: usize) -> bool {
        is_ready(self.http[node])
    }

    /// Adds a process to the nodes of this server.
    pub(crate) fn adopt(&mut self, pid: u32) {
        self.pids.push(pid);
    }

    /// CPU time of each thread of all nodes, in seconds.
    pub(crate) fn threads(&self) -> Result<HashMap<String, f64>> {
        let mut all = HashMap::new();
        for pid in &self.pids {
            for task in fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
                // A thread may end meanwhile. Such threads used little time.
                let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
                all.insert(task.path().to_string_lossy().into_owned(), cpu_s(&stat));
            }
        }
        Ok(all)
    }

    /// The most resident bytes that any node has had.
    pub(crate) fn peak_memory(&self) -> Result<u64> {
        self.pids.iter().try_fold(0, |peak, pid| Ok(memory(*pid, "VmHWM")?.max(peak)))
    }

    /// Bytes that all nodes have written to their files so far, as the page cache counts them.
    pub(crate) fn bytes_written(&self) -> Result<u64> {
        self.pids.iter().try_fold(0, |sum, pid| {
            let io = fs::read_to_string(format!("/proc/{pid}/io"))?;
            let bytes = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
            Ok(sum + bytes.ok_or("the kernel counts no writes")?.parse::<u64>()?)
        })
    }

    /// Resource use so far, summed over all nodes.
    pub(crate) fn usage(&self) -> Result<Usage> {
        let mut all = Usage {
            disk: self.data.as_ref().map_or(0, |d| bytes_in(d.path())),
            log_writes: self
                .http
                .iter()
                .map(|at| value(*at, "everspan_log_write_seconds_count"))
                .sum(),
            ..Usage::default()
        };
        for pid in &self.pids {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
            all.cpu_s += cpu_s(&stat.map_err(|e| format!("the server's process is gone: {e}"))?);
            all.rss += memory(*pid, "VmRSS")?;
        }
        Ok(all)
    }
}

/// A new temporary directory, where servers keep their data.
pub(crate) fn scratch(options: &Options, location: DataLocation) -> Result<TempDir> {
    scratch_beside(&binary(options)?, options, location)
}

fn scratch_beside(binary: &Path, options: &Options, location: DataLocation) -> Result<TempDir> {
    let beside = binary.parent().unwrap_or(Path::new("."));
    let dir = match location {
        DataLocation::Disk => options.dir.as_deref().unwrap_or(beside),
        DataLocation::Memory => &options.memory,
    };
    let made = tempfile::Builder::new().prefix("everspan-bench-").tempdir_in(dir);
    Ok(made.map_err(|e| format!("{}: {e}", dir.display()))?)
}

/// A size in the `status` file of a process, in bytes; 0 if the process has ended.
pub(crate) fn memory(pid: u32, name: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = |line: &str| line.strip_prefix(name)?.split_whitespace().nth(1)?.parse().ok();
    Ok(status.lines().find_map(kib).map_or(0, |kib: u64| kib * 1024))
}

/// CPU time in seconds, from the `stat` file of a process or thread.
fn cpu_s(stat: &str) -> f64 {
    // The name in the second field may contain anything, even spaces.
    let fields: Vec<&str> =
        stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    let ticks = |at: usize| fields.get(at).and_then(|f| f.parse::<f64>().ok()).unwrap_or(0.0);
    (ticks(11) + ticks(12)) / TICKS
}

/// Value of a metric without labels; 0 if it is missing.
pub(crate) fn value(http: SocketAddr, name: &str) -> f64 {
    let text = get(http, "/metrics").unwrap_or_default();
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
        .unwrap_or(0.0)
}

fn is_ready(http: SocketAddr) -> bool {
    get(http, "/readyz").is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
}

/// The running child processes of a process.
fn children(pid: u32) -> Result<Vec<u32>> {
    let mut found = Vec::new();
    for task in fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
        let text = fs::read_to_string(task.path().join("children")).unwrap_or_default();
        found.extend(text.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
    }
    Ok(found)
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = if self.stops_gently { terminate(&child) } else { child.kill() };
            let _ = child.wait();
        }
    }
}

/// Asks a server to stop in good order.
fn terminate(child: &Child) -> std::io::Result<()> {
    rustix::process::kill_process(Pid::from_child(child), Signal::TERM).map_err(Into::into)
}

/// Disk use of all files under a directory, in bytes.
pub(crate) fn bytes_in(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(m) if m.is_dir() => bytes_in(&entry.path()),
            Ok(m) => m.blocks() * 512,
            // The file was deleted meanwhile.
            Err(_) => 0,
        })
        .sum()
}

/// Ports for servers. They are below those of outgoing connections, which could take a port before the
/// server does.
const PORTS: Range<u16> = 10_000..32_000;

/// Consecutive ports that are free now.
fn free(count: u16) -> Result<Vec<SocketAddr>> {
    for _ in 0..100 {
        let drawn = uuid::Uuid::new_v4().as_u128() % PORTS.len() as u128;
        let first = PORTS.start + u16::try_from(drawn)?;
        let all: Vec<SocketAddr> =
            (0..count).map(|n| (Ipv4Addr::LOCALHOST, first + n).into()).collect();
        if all.iter().all(|address| TcpListener::bind(address).is_ok()) {
            return Ok(all);
        }
    }
    Err("no free ports that follow each other".into())
}

/// The given binary, or else a new release build.
pub(crate) fn binary(options: &Options) -> Result<PathBuf> {
    let named = options.server.clone().or_else(|| std::env::var_os("EVERSPAN_BIN").map(Into::into));
    if let Some(path) = named {
        return Ok(path);
    }
    let own = std::env::current_exe()?;
    let binary = own.parent().unwrap_or(Path::new(".")).join("everspan");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--package", "everspan-server", "--bin", "everspan"]);
    if !cfg!(debug_assertions) {
        build.arg("--release");
    }
    let status = build
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .status()
        .map_err(|e| format!("cargo build: {e}; name a binary with --server"))?;
    if !status.success() {
        return Err(format!("cargo build: {status}").into());
    }
    Ok(binary)
}

/// Sends an HTTP GET request, and returns the raw response.
fn get(address: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
