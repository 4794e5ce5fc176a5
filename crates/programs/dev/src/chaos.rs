//! `everspan dev --chaos`: keeps injecting faults into the local cluster, and checks at the end that nothing
//! acknowledged was lost.
//!
//! [`everspan_chaos`] chooses the faults and judges the result. This module applies the faults: it kills and pauses
//! processes from outside, and the nodes inject all other faults themselves ([`everspan_admin::faults`]).

mod ack_log;
mod disks;
mod pulses;
mod verify;

use std::{
    path::{Path, PathBuf},
    process::Child,
    time::Duration,
};

use clap::Args;
use everspan_admin_api::{
    Cluster, EndFaultRequest, MergeShardsRequest, SplitShardsRequest, StartFaultRequest,
    TransferLeaderRequest,
};
use everspan_chaos::{Breakage, ChaosReport, Course, FaultKind, PlannedFault, is_whole};
use everspan_clock::now;
use everspan_types::duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use uuid::Uuid;

pub use self::ack_log::AckLogWriter;
pub(crate) use self::pulses::NAMESPACE;
use self::pulses::Pulses;
use crate::clients::{self, NodeClient};
use crate::local_cluster::LocalCluster;
use everspan_client::connect::NodeArgs;
use everspan_client::output::say;

/// Fewest nodes of which one can be broken.
pub(crate) const NODES_MIN: u64 = 3;
/// How long the cluster may take to be whole again after a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);
/// Interval between checks of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After the end of a fault: calls that waited for it get their answers.
const SETTLE_TIME: Duration = Duration::from_millis(300);

/// The flags of `everspan dev` for faults.
#[derive(Clone, Debug, Default, Args)]
pub struct ChaosArgs {
    /// Inject faults continuously, and check at the end that no acknowledged write was lost. Needs --nodes 3 or more
    #[arg(long = "chaos")]
    pub is_on: bool,
    /// Repeat the faults of this seed
    #[arg(long = "chaos-seed", value_name = "N", requires = "is_on")]
    pub seed: Option<u64>,
    /// Only these faults: kill, pause, cut, mute, deaf, link, lossy, starve, slow-disk, full-disk,
    /// empty-disk, damaged-log, old-disk, damaged-rows, clock, leader, split [default: all]
    #[arg(
        long = "chaos-faults",
        value_name = "FAULT,…",
        value_delimiter = ',',
        requires = "is_on"
    )]
    pub faults: Vec<FaultKind>,
    /// Time from one fault to the next, such as 5s or 1m; one second at least [default: 10s]
    #[arg(long = "chaos-every", value_name = "TIME", value_parser = duration::flag, requires = "is_on")]
    pub every: Option<Duration>,
    /// End after this time, such as 10m [default: at Ctrl-C]
    #[arg(long = "chaos-for", value_name = "TIME", value_parser = nonzero_duration, requires = "is_on")]
    pub lasts: Option<Duration>,
}

fn nonzero_duration(text: &str) -> Result<Duration, String> {
    match duration::flag(text).map_err(|e| e.to_string())? {
        Duration::ZERO => Err("the duration must be above 0, or no fault would be injected".into()),
        time => Ok(time),
    }
}

/// Flags of the hidden command that only checks.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Files in which nodes recorded acknowledged writes
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
}

/// Checks the nodes' logs of acknowledgements, and prints the report.
///
/// # Errors
/// The first broken promise.
pub fn check(args: &CheckArgs) -> Result<(), crate::DevError> {
    args.node
        .run(async {
            let client = NodeClient::of(0, &args.node).await?;
            let mut report = ChaosReport::default();
            verify::verify(&client, &args.files, &mut report).await;
            say(&report.to_string());
            report.verdict().map_or(Ok(()), Err)
        })
        .map_err(crate::DevError::Chaos)
}

/// A local cluster that breaks.
pub(crate) struct Chaos<'c> {
    cluster: &'c mut LocalCluster,
    clients: Vec<NodeClient>,
    course: Course,
    pulses: Pulses,
    report: ChaosReport,
    every: Duration,
    /// The process that holds a paused node.
    pause: Option<Child>,
    /// True while a node is killed on purpose.
    is_killing: bool,
}

impl<'c> Chaos<'c> {
    /// Prepares to break a cluster that is ready. `authority` has signed its certificates for clients.
    ///
    /// # Errors
    /// If a node does not let this process in.
    pub(crate) async fn prepare(
        cluster: &'c mut LocalCluster,
        args: &ChaosArgs,
        authority: Option<&Path>,
    ) -> Result<Self, String> {
        let mut clients = Vec::new();
        for node in &cluster.nodes {
            clients.push(NodeClient::connect(node.id, node.grpc, authority).await?);
        }
        let seed = args.seed.unwrap_or_else(|| Uuid::new_v4().as_u64_pair().0 >> 32);
        let kinds =
            if args.faults.is_empty() { FaultKind::ALL.to_vec() } else { args.faults.clone() };
        let every = args.every.unwrap_or(Duration::from_secs(10)).max(Duration::from_secs(1));
        say(&format!(
            "A fault is injected every {} s. --chaos-seed {seed} repeats it.\n\n",
            every.as_secs_f64()
        ));
        Ok(Self {
            course: Course::new(seed, kinds, every),
            pulses: Pulses::start(&clients),
            report: ChaosReport { seed, ..ChaosReport::default() },
            cluster,
            clients,
            every,
            pause: None,
            is_killing: false,
        })
    }

    /// Breaks the cluster until it does not recover.
    pub(crate) async fn run(&mut self) {
        loop {
            let Some(fault) = self.next_fault().await else { return };
            let began = Instant::now();
            self.pulses.measure(fault.broken_node());
            announce(&fault.to_string());
            if let Err(reason) = self.begin(&fault).await {
                announce(&format!("the fault was not injected: {reason}"));
            }
            sleep_until(began + fault.lasts).await;
            self.repair().await;
            if !self.await_whole(&fault.to_string()).await {
                return;
            }
            sleep(SETTLE_TIME).await;
            self.report.waits.entry(fault.kind).or_default().push(self.pulses.longest());
            let suffered = self.report.suffered.entry(fault.kind).or_default();
            *suffered = self.pulses.disruption_time().max(*suffered);
            sleep_until(began + self.every).await;
        }
    }

    /// Ends all faults, reads all histories, and gives the report.
    pub(crate) async fn finish(mut self) -> ChaosReport {
        self.repair().await;
        self.await_whole("the last fault").await;
        self.pulses.stop();
        announce("no more faults: reading the histories of all workflows");
        let files: Vec<PathBuf> =
            self.cluster.nodes.iter().filter_map(|node| node.acknowledged.clone()).collect();
        if let Some(client) = self.clients.first() {
            verify::verify(client, &files, &mut self.report).await;
            self.pulses.clear(client).await;
        }
        self.report
    }

    /// Waits until the cluster can bear the next fault; `None` if it does not recover.
    async fn next_fault(&mut self) -> Option<PlannedFault> {
        let until = Instant::now() + RECOVERY_TIMEOUT;
        while Instant::now() < until {
            if let Some(cluster) = self.fetch_cluster().await
                && let Some(fault) = self.course.next(&cluster)
            {
                return Some(fault);
            }
            sleep(POLL_INTERVAL).await;
        }
        self.breach("it can no longer tolerate any fault");
        None
    }

    fn breach(&mut self, what: &str) {
        self.report.breaches.push(("the cluster".into(), what.into()));
    }

    /// The cluster, as the first node sees it that answers.
    async fn fetch_cluster(&self) -> Option<Cluster> {
        for client in &self.clients {
            if let Some(cluster) = client.cluster().await {
                return Some(cluster);
            }
        }
        None
    }

    async fn begin(&mut self, fault: &PlannedFault) -> Result<(), String> {
        let n = self.cluster.nodes.iter().position(|node| node.id == fault.node).unwrap_or(0);
        let others = || {
            let nodes = self.cluster.nodes.iter().map(|node| node.id);
            nodes.filter(|id| *id != fault.node).collect::<Vec<u64>>()
        };
        let lasts_ms = u64::try_from(fault.lasts.as_millis()).unwrap_or(0);
        let request = StartFaultRequest { lasts_ms, ..StartFaultRequest::default() };
        let millis = |time: &Duration| u64::try_from(time.as_millis()).unwrap_or(0);
        let request = match &fault.breakage {
            Breakage::Kill => {
                self.is_killing = true;
                self.cluster.kill(n);
                return Ok(());
            }
            Breakage::EmptyDisk | Breakage::DamagedLog | Breakage::OldDisk => {
                return self.harm_disk(n, &fault.breakage).await.map_err(|e| e.to_string());
            }
            Breakage::Pause | Breakage::Starve => {
                let stutters = fault.breakage == Breakage::Starve;
                let pause =
                    self.cluster.pause(n, fault.lasts, stutters).map_err(|e| e.to_string())?;
                self.pause = Some(pause);
                return Ok(());
            }
            Breakage::Lead(shard) => {
                let request = TransferLeaderRequest { shard: *shard, node: fault.node };
                return command(self.clients[n].admin.transfer_leader(request)).await;
            }
            Breakage::Split(shard) => {
                let request = SplitShardsRequest { shard: *shard };
                return command(self.clients[n].admin.split_shards(request)).await;
            }
            Breakage::Merge(shard) => {
                let request = MergeShardsRequest { shard: *shard };
                return command(self.clients[n].admin.merge_shards(request)).await;
            }
            Breakage::Cut { can_receive, can_send } => StartFaultRequest {
                cut_from: if *can_receive { Vec::new() } else { others() },
                cut_to: if *can_send { Vec::new() } else { others() },
                ..request
            },
            Breakage::Link(other) => {
                StartFaultRequest { cut_from: vec![*other], cut_to: vec![*other], ..request }
            }
            Breakage::Lossy => StartFaultRequest {
                cut_from: others(),
                cut_to: others(),
                is_lossy: true,
                ..request
            },
            Breakage::SlowDisk(delay) => {
                StartFaultRequest { sync_delay_ms: millis(delay), ..request }
            }
            Breakage::DamagedRows => StartFaultRequest { has_damaged_rows: true, ..request },
            Breakage::FullDisk => StartFaultRequest { is_disk_full: true, ..request },
            Breakage::ClockAhead(by) => StartFaultRequest { clock_ahead_ms: millis(by), ..request },
        };
        command(self.clients[n].admin.start_fault(request)).await
    }

    /// Kills a node, and changes its files.
    async fn harm_disk(&mut self, n: usize, breakage: &Breakage) -> std::io::Result<()> {
        let dir = self.cluster.nodes[n].data_dir().to_owned();
        self.is_killing = true;
        self.cluster.kill(n);
        // What earlier faults left would fill the disk.
        disks::remove(&dir.join("set-aside"))?;
        match breakage {
            Breakage::DamagedLog => everspan_node::damage_log(&dir.join("log")),
            Breakage::OldDisk => {
                let older = dir.with_extension("older");
                disks::copy(&dir, &older)?;
                if !self.await_whole("a copy of a disk").await {
                    return disks::remove(&older);
                }
                self.cluster.kill(n);
                disks::remove(&dir).and_then(|()| std::fs::rename(older, dir))
            }
            _ => disks::remove(&dir),
        }
    }

    /// Ends whatever is broken. Faults that the nodes keep themselves may have ended already.
    async fn repair(&mut self) {
        if let Some(mut pause) = self.pause.take() {
            drop(pause.stdin.take());
            // It ends with its input.
            let _ = pause.wait();
        }
        if self.is_killing {
            self.start_ended();
        } else {
            for client in &mut self.clients {
                // A node that does not answer ends its fault by itself.
                let _ = timeout(POLL_INTERVAL, client.admin.end_fault(EndFaultRequest {})).await;
            }
        }
        self.is_killing = false;
    }

    fn start_ended(&mut self) {
        if let Err(error) = self.cluster.start_ended() {
            self.breach(&format!("a node failed to restart: {error}"));
        }
    }

    /// Waits until all nodes serve and have everything; false if that takes too long.
    async fn await_whole(&mut self, after: &str) -> bool {
        let until = Instant::now() + RECOVERY_TIMEOUT;
        while Instant::now() < until {
            for n in self.cluster.take_exited_nodes() {
                let node = &self.cluster.nodes[n];
                let what =
                    format!("node {} exited unexpectedly; see {}", node.id, node.log.display());
                announce(&what);
                self.breach(&what);
            }
            self.start_ended();
            // The others may not have missed a node that has yet to notice the loss of its disk.
            let have_started = self.cluster.nodes.iter().all(|node| node.is_ready());
            if have_started && self.fetch_cluster().await.is_some_and(|cluster| is_whole(&cluster))
            {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.breach(&format!(
            "it did not recover within {} s after: {after}",
            RECOVERY_TIMEOUT.as_secs()
        ));
        false
    }
}

async fn command<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> Result<(), String> {
    match timeout(clients::ANSWER_TIMEOUT, call).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err("no answer".into()),
    }
}

/// Prints a line with the time.
fn announce(what: &str) {
    let time = now().to_proto().to_string();
    say(&format!("{} {what}\n", time.get(11..19).unwrap_or_default()));
}
