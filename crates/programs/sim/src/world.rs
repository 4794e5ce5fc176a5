//! A seed from start to end: nodes, clients, workers and faults.

mod calls;
mod changes;
mod clocks;
mod concurrency;
mod cuts;
mod deployments;
mod disks;
mod driver;
mod ending;
mod faults;
mod freezing;
mod healing;
mod kept_entries;
mod matching;
mod members;
mod polls;
mod refusals;
mod schedules;
mod slots;
mod stranger;
mod successors;
mod timeline;
mod upgrades;
mod usage;

use std::{collections::BTreeMap, panic::catch_unwind, sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_peers::View;
use everspan_replication::Error as LogError;
use everspan_shard::FreezeOrder;
use everspan_types::Error;

use self::{
    cuts::CutCoordinator, deployments::Deployments, driver::PlacementDriver, faults::FAULTS,
    schedules::ScheduleClient,
};
use crate::{
    message::{Packet, PeerMessage},
    node::{Machine, NodeContext, NodeProcess, OpenError, meta::META},
    record::{
        Observations,
        lists::{FILTERS, RunFilter},
    },
    rng::Rng,
    sched::{BEGIN, BackupEvent, NodeEvent, Scheduler, SimEvent},
    setup::{Mutation, Setup},
    violation::{Check, Violation},
    worker::Workers,
};

/// Time limit for all runs to end after the faults. Workflow tasks that keep failing get timeouts of
/// minutes.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(3_000);
/// Events for each node after which the seed counts as an endless loop.
const EVENTS_MAX: u64 = 1_000_000;
/// Interval at which replicas are compared.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which a node checks which others answer.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// After a pause of this length a node counts as absent.
const SILENCE_MAX: Duration = Duration::from_millis(1_500);

/// The result of a seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub seed: u64,
    /// Empty if the seed passed.
    pub violations: Vec<Violation>,
    /// A hash of the trace. It is the same each time the seed runs.
    pub digest: u64,
    /// The trace, line by line, if it was requested.
    pub lines: Vec<String>,
    /// Totals of runs, calls and crashes.
    pub counts: Counts,
}

impl Report {
    fn from_failure(seed: u64, what: String) -> Self {
        let counts = Counts::default();
        let violations = vec![Violation { check: Check::NodeFailures, what }];
        Self { seed, violations, digest: 0, lines: Vec::new(), counts }
    }
}

/// Totals of a seed, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Runs of workflows.
    pub runs: u64,
    /// Calls that were made.
    pub calls: u64,
    /// Calls with at least one successful answer.
    pub acknowledged: u64,
    /// Crashes of all nodes.
    pub crashes: u64,
    /// Attempts of activities that workers received.
    pub activities: u64,
    /// Valid cuts by holding.
    pub cuts: u64,
    /// Restore points that were restored, and compared with the shards' rows.
    pub restores: u64,
    /// Starts that took the last permit of a concurrency limit.
    pub last_permits: u64,
}

impl Counts {
    /// Adds the totals of another seed.
    pub fn add(&mut self, other: &Counts) {
        self.runs += other.runs;
        self.calls += other.calls;
        self.acknowledged += other.acknowledged;
        self.crashes += other.crashes;
        self.activities += other.activities;
        self.cuts += other.cuts;
        self.restores += other.restores;
        self.last_permits += other.last_permits;
    }
}

/// The whole state of a simulated seed.
pub(crate) struct Simulation {
    seed: u64,
    pub(crate) sched: Scheduler,
    pub(crate) setup: Setup,
    pub(crate) record: Observations,
    /// Ordered by number, from 1.
    pub(crate) machines: Vec<Machine>,
    pub(crate) driver: PlacementDriver,
    pub(crate) workers: Workers,
    /// The node that each polling loop polled last.
    pub(crate) polled: BTreeMap<usize, u64>,
    pub(crate) keepers: Vec<ScheduleClient>,
    pub(crate) deployments: Deployments,
    backup: CutCoordinator,
    role: FreezeOrder,
    /// Faults so far.
    faults: u32,
    /// The last step of the settlement in which all shards had leaders.
    led_step: u32,
    pub(crate) is_winding_down: bool,
    /// True at the end, when clients and workers stop.
    pub(crate) is_over: bool,
}

/// Runs one seed. A panic in the simulated code counts as a violation.
#[must_use]
pub fn run(seed: u64, mutation: Option<Mutation>, keeps_lines: bool) -> Report {
    catch_unwind(|| simulate(seed, mutation, keeps_lines)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no reason");
        Report::from_failure(seed, format!("panic: {text}"))
    })
}

fn simulate(seed: u64, mutation: Option<Mutation>, keeps_lines: bool) -> Report {
    let mut sched = Scheduler::new(seed, keeps_lines);
    let mut rng = Rng::new(seed ^ 0x5EED);
    let mut setup = Setup::draw(&mut rng, mutation);
    setup.has_concurrency_limits |= mutation.is_none() && seed % 4 == 3;
    setup.has_rates |= mutation.is_none() && seed % 12 == 7;
    setup.has_segments = mutation.is_none() && seed % 7 < 3;
    setup.debounces |= mutation.is_none() && seed % 8 == 7;
    if mutation.is_none() && seed % 16 == 6 {
        setup.any_lone_fault();
    }
    if mutation.is_none() && seed % 16 == 10 {
        setup.lose_disks();
    }
    if mutation.is_none() && seed % 16 == 12 {
        setup.any_lag();
    }
    if mutation.is_none() && seed % 8 == 1 {
        setup.contend(&mut rng);
    }
    sched.log(|| format!("{setup:?}"));
    let mut world = match Simulation::new(seed, sched, setup) {
        Ok(world) => world,
        Err(error) => return Report::from_failure(seed, error),
    };
    world.live();
    world.report()
}

impl Simulation {
    /// Machines that have not started yet.
    pub(crate) fn new(seed: u64, mut sched: Scheduler, setup: Setup) -> Result<Self, String> {
        let machines: Result<Vec<Machine>, String> =
            setup.nodes().into_iter().map(|node| Machine::new(node, &setup)).collect();
        let machines = machines?;
        sched.trace.hide(machines.iter().map(Machine::directory).collect());
        sched.network.loss = setup.link_loss;
        sched.network.answer_loss = setup.answer_loss;
        sched.network.duplication = setup.link_duplication;
        let workers = Workers::new(&setup, &mut sched);
        let mut record = Observations::new(setup.loss, setup.skew);
        record.old_nodes.extend(setup.nodes().into_iter().filter(|_| setup.upgrade.is_some()));
        record.has_versions = setup.versions > 0;
        let (polled, is_winding_down, is_over) = (BTreeMap::new(), false, false);
        let driver = PlacementDriver::new();
        let deployments = Deployments::new(&setup);
        let keepers = (0..setup.keepers).map(|_| ScheduleClient::default()).collect();
        Ok(Self {
            seed,
            sched,
            setup,
            record,
            machines,
            driver,
            workers,
            polled,
            keepers,
            deployments,
            backup: CutCoordinator::default(),
            role: FreezeOrder::default(),
            faults: 0,
            led_step: 0,
            is_winding_down,
            is_over,
        })
    }

    fn live(&mut self) {
        for node in self.setup.nodes() {
            self.start_node(node);
            if self.setup.nodes > 1 {
                self.sched.after(Duration::ZERO, SimEvent::Probe(node));
            }
        }
        self.sched.after(Duration::ZERO, SimEvent::Place);
        self.sched.after(Duration::ZERO, SimEvent::List);
        self.sched.after(Duration::ZERO, SimEvent::Administrate);
        self.sched.after(COMPARE_INTERVAL, SimEvent::Compare);
        if self.setup.has_backup() {
            self.sched.after(Duration::ZERO, SimEvent::Backup(BackupEvent::CollectLogReports));
        }
        for client in 0..self.setup.clients {
            self.sched.after(Duration::ZERO, SimEvent::Client(client));
        }
        for keeper in 0..self.setup.keepers {
            self.sched.after(Duration::ZERO, SimEvent::Keep(keeper));
        }
        let wait = self.sched.rng.millis(100, self.setup.fault_every_ms);
        self.sched.after(wait, SimEvent::Fault);
        self.sched.after(self.setup.turmoil, SimEvent::Settle(0));
        let end = BEGIN + self.setup.turmoil + SETTLE_TIMEOUT + Duration::from_secs(60);
        let mut events = 0;
        while !self.is_over && !self.has_failed() {
            let Some(event) = self.sched.pop(end) else { break };
            events += 1;
            if events > EVENTS_MAX * u64::from(self.setup.nodes) {
                return self.record.fail(Check::Progress, format!("it runs in circles: {event:?}"));
            }
            self.handle(event);
            if !self.record.refused.is_empty() {
                self.check_refusals();
            }
        }
        if !self.has_failed() {
            self.audit();
        }
    }

    /// True after any violation or, with a planted bug, once all its checks have found it.
    fn has_failed(&self) -> bool {
        let found = &self.record.violations;
        let sought = self.setup.mutation.map_or(&[][..], Mutation::checks);
        !found.is_empty() && sought.iter().all(|check| found.iter().any(|v| v.check == *check))
    }

    /// A machine, and the context for its parts.
    pub(crate) fn at(&mut self, node: u64) -> (&mut Machine, NodeContext<'_>) {
        let Self { sched, setup, record, machines, .. } = self;
        let machine = &mut machines[node as usize - 1];
        let (at, clock_ahead) = (machine.at(), machine.clock_ahead);
        (machine, NodeContext { sched, record, setup, at, clock_ahead })
    }

    pub(crate) fn start_node(&mut self, node: u64) {
        let (machine, mut cx) = self.at(node);
        let placing = machine.versions.snapshot().placements.clone();
        if machine.up.is_some() {
            return;
        }
        let generation = machine.generation;
        cx.sched.log(|| format!("life {generation} of node {node} begins"));
        match machine.start(&mut cx, placing) {
            Ok(()) => {}
            Err(error) if machine.is_broken => {
                cx.sched.log(|| format!("node {node} does not start: {error}"));
                self.lose_power(node);
            }
            Err(OpenError::Log(LogError::Corrupt(_))) if machine.identity.has_forgotten => {
                self.lose_power(node);
                self.await_incarnation(node);
            }
            Err(error) => cx.record.fail(Check::NodeFailures, error.to_string()),
        }
    }

    fn lose_power(&mut self, node: u64) {
        let (machine, cx) = self.at(node);
        for (id, table) in machine.up.iter().flat_map(NodeProcess::tables) {
            // The disk may have half of a checkpoint, so its rows are newer than the position from which
            // the node restarts.
            let until = cx.record.copied.entry((node, id)).or_default();
            *until = table.applied().max(*until);
        }
        cx.record.task_waits.disturb(cx.sched.now);
        machine.power_off(cx.sched);
        let wait = cx.sched.rng.millis(1, 8_000);
        cx.sched.after(wait, SimEvent::Restart(machine.at()));
        // The other nodes notice later that their connections broke.
        for other in self.machines.iter().filter(|m| m.up.is_some()) {
            let wait = self.sched.rng.millis(1, 1_500);
            self.sched.after(wait, SimEvent::Node(other.at(), NodeEvent::Gone(node)));
        }
    }

    pub(crate) fn power_off(&mut self, node: u64) {
        if self.at(node).0.up.is_some() {
            self.lose_power(node);
        }
    }

    /// The node on which an event happens, if it has one.
    fn node_of(event: &SimEvent) -> Option<u64> {
        match event {
            SimEvent::Node(at, _) | SimEvent::FindTask(at, ..) => Some(at.node),
            SimEvent::Arrive(node, _) | SimEvent::Probe(node) => Some(*node),
            SimEvent::Wire { to, .. } => Some(*to),
            _ => None,
        }
    }

    pub(crate) fn handle(&mut self, event: SimEvent) {
        if let Some(node) = Self::node_of(&event) {
            let (machine, cx) = self.at(node);
            if machine.paused_until > cx.sched.now {
                let wait = machine.paused_until.since(cx.sched.now);
                return cx.sched.after(wait, event);
            }
        }
        match event {
            SimEvent::Node(at, event) => {
                if at == self.at(at.node).0.at() {
                    self.node_event(at.node, event);
                }
            }
            SimEvent::Wire { from, to, wire } => self.receive(from, to, *wire),
            SimEvent::Probe(node) => self.update_view(node),
            SimEvent::FindTask(at, number, poll) => self.find_task(at, number, &poll),
            SimEvent::Place => {
                self.activate_limits();
                self.place();
                self.upgrade();
                self.check_matching();
                self.check_wake_ups();
                self.check_stranded_tasks();
            }
            SimEvent::List => self.list(),
            SimEvent::Compare => self.compare(),
            SimEvent::Backup(event) => self.back_up(event),
            SimEvent::Arrive(node, packet) => self.arrive(node, *packet),
            SimEvent::Answer(attempt, result) => self.answer(attempt, result),
            SimEvent::PollAnswer(id, task) => self.poll_answer(id, task.map(|t| *t)),
            SimEvent::GiveUp(attempt) => {
                if self.record.is_waiting(attempt) {
                    self.again(attempt.op);
                }
            }
            SimEvent::Send(op) => self.send(op),
            SimEvent::Client(client) => self.client(client),
            SimEvent::Keep(keeper) => self.keep(keeper),
            SimEvent::Administrate => self.administrate(),
            SimEvent::Poll(id) => self.poll(id),
            SimEvent::PollGiveUp(id) => self.poll_give_up(id),
            SimEvent::Fault => self.fault(),
            SimEvent::Repair(node) => self.repair(node),
            SimEvent::Restart(at) => {
                if at == self.at(at.node).0.at() {
                    self.start_node(at.node);
                }
            }
            SimEvent::PowerOff(at) => {
                if at == self.at(at.node).0.at() {
                    self.power_off(at.node);
                }
            }
            SimEvent::Settle(step) => self.settle(step),
        }
    }

    fn node_event(&mut self, node: u64, event: NodeEvent) {
        let (machine, mut cx) = self.at(node);
        let Some(up) = &mut machine.up else { return };
        match up.handle(&mut cx, event) {
            Ok(true) => {}
            Ok(false) if machine.dies_on_error => self.power_off(node),
            Ok(false) => {}
            Err(panic) => {
                cx.record.fail(Check::NodeFailures, format!("node {node} panics: {panic}"))
            }
        }
    }

    fn receive(&mut self, from: u64, to: u64, wire: PeerMessage) {
        let (machine, mut cx) = self.at(to);
        match &mut machine.up {
            Some(up) => up.post.receive(&mut cx, from, wire),
            None => {
                if let PeerMessage::PeerRequest(peer_request_id, _) = wire {
                    let refused =
                        NodeEvent::Broken { number: peer_request_id.number, was_sent: false };
                    let wait = cx.sched.rng.micros(50, 2_000);
                    cx.sched.after(wait, SimEvent::Node(peer_request_id.at, refused));
                }
            }
        }
    }

    /// A client lists runs.
    fn list(&mut self) {
        if self.is_over || self.is_winding_down {
            return;
        }
        let node = self.pick_node();
        let (machine, mut cx) = self.at(node);
        if let Some(up) = &mut machine.up
            && let Some(query) = cx.sched.rng.pick(FILTERS).and_then(RunFilter::query)
        {
            up.post.list(&mut cx, Arc::new(query));
        }
        let wait = self.sched.rng.millis(100, 3_000);
        self.sched.after(wait, SimEvent::List);
    }

    /// Checks that replicas with the same applied entry have the same rows.
    pub(crate) fn compare(&mut self) {
        if self.setup.nodes == 1 {
            return;
        }
        for shard in META..=self.setup.all_shards() {
            let mut rows: BTreeMap<u64, (u64, Vec<(Bytes, Bytes)>)> = BTreeMap::new();
            for machine in &self.machines {
                let up = machine.up.as_ref().filter(|up| !up.is_copying(shard));
                let Some(table) = up.and_then(|up| up.table(shard)) else { continue };
                if machine.store.is_damaged(shard) {
                    // A replica must notice the damage itself.
                    continue;
                }
                if let Some(until) = self.record.copied.get(&(machine.id, shard)) {
                    if table.applied() < *until {
                        continue;
                    }
                    self.record.copied.remove(&(machine.id, shard));
                }
                let Ok(found) = table.scan_committed(&[1], &[u8::MAX], usize::MAX) else {
                    continue;
                };
                let (other, known) =
                    rows.entry(table.applied()).or_insert_with(|| (machine.id, found.clone()));
                if let Some(row) = known
                    .iter()
                    .zip(&found)
                    .find(|(one, two)| one != two)
                    .map(|(row, _)| row.0.escape_ascii().to_string())
                    .or((known.len() != found.len()).then(|| "one more".to_owned()))
                {
                    self.record.fail(Check::EqualReplicas, format!(
                        "shard {shard} is not the same on nodes {other} and {} at entry {}: {row}",
                        machine.id,
                        table.applied()
                    ));
                }
            }
        }
        self.sched.after(COMPARE_INTERVAL, SimEvent::Compare);
    }

    /// True if a node would answer another one.
    pub(crate) fn is_reachable(&self, node: u64, for_other: u64) -> bool {
        let machine = &self.machines[node as usize - 1];
        let now = self.sched.now;
        machine.up.is_some()
            && machine.paused_until.since(now) < SILENCE_MAX
            && self.sched.network.connects(node, for_other, now)
    }

    /// Updates a node's view of the other nodes.
    fn update_view(&mut self, node: u64) {
        self.heal(node);
        let others = self.setup.nodes().into_iter();
        let view =
            View::of(others.filter(|other| *other == node || self.is_reachable(*other, node)))
                .with_slow(self.slow_nodes());
        let (machine, mut cx) = self.at(node);
        if let Some(up) = &mut machine.up {
            up.post.see(&mut cx, view);
        }
        self.lead_elsewhere(node);
        self.sched.after(PROBE_INTERVAL, SimEvent::Probe(node));
    }

    fn arrive(&mut self, node: u64, packet: Packet) {
        let (machine, mut cx) = self.at(node);
        if let Some(up) = &mut machine.up {
            return up.arrive(&mut cx, packet);
        }
        let sched = cx.sched;
        // The caller learns that no server listens.
        let wait = sched.rng.micros(50, 2_000);
        match packet {
            Packet::Call { attempt, .. } => {
                let error = Error::unavailable("connection refused");
                sched.after(wait, SimEvent::Answer(attempt, Err(error)));
            }
            Packet::Poll { id, .. } => {
                sched.after(wait + Duration::from_secs(1), SimEvent::PollAnswer(id, None));
            }
            Packet::CancelPoll { .. } => {}
        }
    }

    /// A random node.
    pub(crate) fn pick_node(&mut self) -> u64 {
        1 + self.sched.rng.below(self.machines.len()) as u64
    }

    fn fault(&mut self) {
        if self.is_winding_down {
            return;
        }
        let is_chosen = |name| self.setup.faults.is_none_or(|names| names.contains(&name));
        let chosen: Vec<_> = FAULTS.iter().filter(|fault| is_chosen(fault.name)).collect();
        if chosen.is_empty() || self.faults == self.setup.faults_max {
            return;
        }
        self.faults += 1;
        let kind = self.sched.rng.weighted(&chosen, |f| f.weight);
        let node = self.pick_node();
        self.sched.log(|| format!("fault: {}, {node}", kind.name));
        (kind.strike)(self, node);
        let wait = self.sched.rng.millis(10, self.setup.fault_every_ms);
        self.sched.after(wait, SimEvent::Fault);
    }

    pub(crate) fn repair(&mut self, node: u64) {
        let machine = self.at(node).0;
        machine.fs.set_capacity(None);
        machine.fs.fail_writes(None);
        machine.fs.fail_syncs(None);
        machine.store.clear_faults();
        machine.is_broken = machine.dies_on_error;
    }

    fn report(mut self) -> Report {
        let mut violations = std::mem::take(&mut self.record.violations);
        violations.dedup();
        for Violation { what, .. } in &mut violations {
            *what = self.sched.trace.clean(what);
        }
        for what in &violations {
            self.sched.log(|| format!("violation: {what}"));
        }
        let ops = &self.record.ops;
        let runs: usize = self.record.known_runs.values().map(Vec::len).sum();
        let counts = Counts {
            runs: runs as u64,
            calls: ops.iter().filter(|op| op.attempts > 0).count() as u64,
            acknowledged: ops.iter().filter(|op| op.successful_replies().next().is_some()).count()
                as u64,
            crashes: self.machines.iter().map(|m| m.generation).sum(),
            activities: self.record.attempts.values().flatten().count() as u64,
            cuts: self.backup.cuts,
            restores: self.backup.timeline.restores,
            last_permits: self.record.permits.last_permits,
        };
        let digest = self.sched.trace.digest();
        let lines = self.sched.trace.take_lines();
        Report { seed: self.seed, violations, digest, lines, counts }
    }
}
