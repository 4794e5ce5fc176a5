//! Counts what the nodes of a cluster without faults send each other: while idle, and for each workflow. Each node
//! brings the same shards, workers and load, so the counts show what the cluster's size alone costs.
//!
//! `docs/internals/simulation.md` lists the traffic that is missing here.

mod echo;
pub(crate) mod idle_workers;
pub(crate) mod traffic;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use everspan_broker::PartitionLimits;
use everspan_peers::View;
use everspan_types::{Error, ShardId, Time};

use self::traffic::{Traffic, TrafficCounter};
use crate::{
    message::PollId,
    rng::Rng,
    sched::{Scheduler, SimEvent},
    setup::{FOREVER, Setup},
    world::Simulation,
};

const SHARDS_PER_NODE: u32 = 2;
/// Time for elections, and for the shards to fall asleep.
const SETTLE_TIME: Duration = Duration::from_secs(6);
/// Time in which idle traffic is counted: ten beats.
const IDLE_MEASUREMENT_TIME: Duration = Duration::from_secs(3);
/// Time in which the echoes start, and how many do for each node.
const LOAD: (Duration, u32) = (Duration::from_secs(1), 10);
/// Time limit for the echoes to end.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a cluster could not be measured.
#[derive(Debug, thiserror::Error)]
pub enum ScaleError {
    #[error("the simulation failed: {0}")]
    Violation(String),
    #[error("shard {0} has no leader")]
    NoLeader(u32),
    #[error("a call failed: {0}")]
    Call(Error),
    #[error("only {0} workflows have ended")]
    Unfinished(u32),
}

/// The traffic in a cluster of one size.
#[derive(Clone, Debug)]
pub struct ScaleReport {
    pub nodes: u32,
    /// For a workflow with one activity, by kind. A request's kind includes its answer.
    pub workflow_by_kind: BTreeMap<&'static str, Traffic>,
    /// What idle nodes send in a second: on average.
    pub idle_mean: Traffic,
    /// The same for the node that leads the meta group.
    pub idle_meta_leader: Traffic,
    /// The same for the busiest other node.
    pub idle_other_max: Traffic,
}

impl ScaleReport {
    /// The traffic for a workflow with one activity.
    #[must_use]
    pub fn workflow(&self) -> Traffic {
        sum(self.workflow_by_kind.values())
    }

    /// A table with a column for each report.
    #[must_use]
    pub fn table(reports: &[Self]) -> String {
        let line = |name: &str, cell: &dyn Fn(&Self) -> String| {
            let cells: Vec<String> = reports.iter().map(|r| format!("{:>16}", cell(r))).collect();
            format!("{name:32}{}\n", cells.concat())
        };
        let row = |name: &str, traffic: &dyn Fn(&Self) -> Traffic| {
            line(name, &|r| format!("{:.1} / {:5.0}", traffic(r).messages, traffic(r).bytes))
        };
        let kinds: BTreeSet<&str> =
            reports.iter().flat_map(|r| r.workflow_by_kind.keys().copied()).collect();
        let mut table = line("messages / bytes", &|r| format!("{} nodes", r.nodes));
        table += &row("a workflow", &Self::workflow);
        for kind in kinds {
            let of_kind = |r: &Self| r.workflow_by_kind.get(kind).copied().unwrap_or_default();
            table += &row(&format!("  {kind}"), &of_kind);
        }
        table += &row("an idle node in a second", &|r| r.idle_mean);
        table += &row("  the meta group's leader", &|r| r.idle_meta_leader);
        table + &row("  the busiest other node", &|r| r.idle_other_max)
    }
}

fn sum<'a>(parts: impl Iterator<Item = &'a Traffic>) -> Traffic {
    let mut all = Traffic::default();
    parts.for_each(|part| all.add(*part));
    all
}

/// Counts the traffic in a cluster of at least three nodes.
///
/// # Errors
/// If the cluster does not do its work.
pub fn measure_scale(nodes: u32) -> Result<ScaleReport, ScaleError> {
    let mut cluster = CountedCluster::new_running(nodes)?;

    cluster.run_for(IDLE_MEASUREMENT_TIME)?;
    let mut senders = std::mem::take(&mut cluster.traffic.by_sender);
    let seconds = IDLE_MEASUREMENT_TIME.as_secs_f64();
    let idle_mean = sum(senders.values()).divided_by(seconds * f64::from(nodes));
    let leader = cluster.world.meta_leader().and_then(|leader| senders.remove(&leader));
    let idle_meta_leader = leader.ok_or(ScaleError::NoLeader(0))?.divided_by(seconds);
    let busiest = senders.into_values().max_by(|a, b| a.bytes.total_cmp(&b.bytes));
    let idle_other_max = busiest.unwrap_or_default().divided_by(seconds);

    let echoes = LOAD.1 * nodes;
    cluster.run_echoes(echoes)?;
    let by_kind = cluster.traffic.by_kind.into_iter();
    let workflow_by_kind =
        by_kind.map(|(kind, all)| (kind, all.divided_by(echoes.into()))).collect();
    Ok(ScaleReport { nodes, workflow_by_kind, idle_mean, idle_meta_leader, idle_other_max })
}

/// Machines without faults, and about the server's default settings.
fn setup(nodes: u32) -> Setup {
    Setup {
        nodes,
        shards: SHARDS_PER_NODE * nodes,
        spare_shards: 0,
        skew: Duration::ZERO,
        link_loss: 0,
        answer_loss: 0,
        link_duplication: 0,
        loss: 0,
        duplication: 0,
        hiccup_every: 0,
        dispatch_delay_us: 50,
        log_delay_us: 1_000,
        slow_syncs: 0,
        limits: Arc::default(),
        lag_bytes_max: 256 << 20,
        checkpoint_every: Duration::from_secs(5),
        checkpoint_bytes: 16 << 20,
        checkpoint_ops: 1_000,
        idle_ticks: 10,
        table_bytes_max: 64 << 20,
        waiting_bytes_max: 64 << 20,
        file_bytes: 1 << 20,
        workers: 0,
        keepers: 0,
        versions: 0,
        partitions: PartitionLimits { max: 8, tasks_per_second: 2_000.0 },
        queue_rate: None,
        retention: FOREVER,
        upgrade: None,
        kept_bytes_max: 0,
        ..Setup::draw(&mut Rng::new(0), None)
    }
}

struct CountedCluster {
    world: Simulation,
    traffic: TrafficCounter,
    /// Echoes that have ended.
    closed: u32,
}

impl CountedCluster {
    fn new_running(nodes: u32) -> Result<Self, ScaleError> {
        let world = Simulation::new(0, Scheduler::new(0, false), setup(nodes));
        let world = world.map_err(ScaleError::Violation)?;
        let mut cluster = Self { world, traffic: TrafficCounter::default(), closed: 0 };
        cluster.start()?;
        Ok(cluster)
    }

    /// Brings the cluster to where it is after a while: nodes know all leaders, workers poll, and shards sleep.
    fn start(&mut self) -> Result<(), ScaleError> {
        let world = &mut self.world;
        world.is_winding_down = true;
        let nodes = world.setup.nodes();
        nodes.iter().for_each(|node| world.start_node(*node));
        for up in world.machines.iter().flat_map(|machine| &machine.up) {
            up.post.nodes.see(View::of(nodes.clone()));
        }
        self.run_for(SETTLE_TIME / 2)?;
        let all = || self.world.machines.iter().flat_map(|m| Some((m.id, m.up.as_ref()?)));
        for shard in (1..=self.world.setup.shards).map(ShardId) {
            let leader = all().find(|(_, up)| up.post.routes.leads(shard));
            let (leader, _) = leader.ok_or(ScaleError::NoLeader(shard.0))?;
            all().for_each(|(_, up)| up.post.routes.learn(shard, leader));
        }
        for poller in 0..echo::POLLERS * nodes.len() {
            echo::poll(&mut self.world, PollId { poller, number: 0 });
        }
        self.run_for(SETTLE_TIME)
    }

    /// Counts from now until all echoes have ended.
    fn run_echoes(&mut self, echoes: u32) -> Result<(), ScaleError> {
        self.traffic.clear();
        for number in 0..echoes {
            echo::start(&mut self.world, number, LOAD.0 * number / echoes);
        }
        let end = self.world.sched.now + LOAD_TIMEOUT;
        while self.closed < echoes {
            if !self.step(end)? {
                return Err(ScaleError::Unfinished(self.closed));
            }
        }
        Ok(())
    }

    /// Counts from now for a while.
    fn run_for(&mut self, time: Duration) -> Result<(), ScaleError> {
        self.traffic.clear();
        let end = self.world.sched.now + time;
        while self.step(end)? {}
        self.world.sched.now = end;
        Ok(())
    }

    /// Handles the next event. Returns false if there is none until `end`.
    fn step(&mut self, end: Time) -> Result<bool, ScaleError> {
        let Some(event) = self.world.sched.pop(end) else { return Ok(false) };
        match &event {
            SimEvent::Wire { from, wire, .. } => self.traffic.count(*from, wire),
            SimEvent::Answer(_, Err(error)) => return Err(ScaleError::Call(error.clone())),
            SimEvent::Answer(attempt, Ok(_)) => {
                let kind = self.world.record.ops[attempt.op].kind;
                self.closed += u32::from(kind.name == echo::CLOSE.name);
            }
            SimEvent::PollAnswer(id, _) if id.poller >= idle_workers::FIRST_POLLER => {
                idle_workers::poll(&mut self.world, PollId { number: id.number + 1, ..*id });
                return Ok(true);
            }
            SimEvent::PollAnswer(id, task) => {
                task.iter().for_each(|task| echo::work(&mut self.world, task));
                echo::poll(&mut self.world, PollId { number: id.number + 1, ..*id });
                return Ok(true);
            }
            _ => {}
        }
        self.world.handle(event);
        self.world
            .record
            .violations
            .pop()
            .map_or(Ok(true), |what| Err(ScaleError::Violation(what.to_string())))
    }
}
