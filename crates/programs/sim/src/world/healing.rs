//! Causes gray faults, lets the server's own types react to them, and checks that the cluster heals.
//!
//! Any seed may have these faults. The checks need a seed with one fault alone: see `Setup::has_lone_fault`.

use std::time::Duration;

use everspan_peers::{DelaySample, Health, Nodes, PeerHealth, RouteChoice, SlowCause};
use everspan_types::{Offer, ShardId, Time, wire};

use super::Simulation;
use crate::{gray::TroubledLink, message::NodeProcessId, setup::Mutation, violation::Check};

/// Time after which callers must be back to normal.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(15);

impl Simulation {
    /// The end of a gray fault that strikes now; `None` if none may.
    fn begin_gray(&mut self) -> Option<Time> {
        let (now, is_lone) = (self.sched.now, self.setup.has_lone_fault);
        let since = &mut self.sched.network.gray.since;
        if self.setup.nodes == 1 || is_lone && since.is_some() {
            return None;
        }
        since.get_or_insert(now);
        Some(now + if is_lone { self.setup.turmoil } else { self.sched.rng.millis(2_000, 30_000) })
    }

    fn slow_down(&mut self, nodes: &[u64]) {
        let Some(until) = self.begin_gray() else { return };
        let cause =
            [SlowCause::Disk, SlowCause::Processor, SlowCause::Network][self.sched.rng.below(3)];
        self.sched.network.gray.lags.extend(nodes.iter().map(|node| (*node, (cause, until))));
    }

    pub(super) fn node_is_slow(&mut self, node: u64) {
        self.slow_down(&[node]);
    }

    pub(super) fn all_are_slow(&mut self, _: u64) {
        self.slow_down(&self.setup.nodes());
    }

    pub(super) fn link_is_down(&mut self, node: u64) {
        let Some(until) = self.begin_gray() else { return };
        let (other, network) = (node % u64::from(self.setup.nodes) + 1, &mut self.sched.network);
        network.cut(node, other, until);
        network.cut(other, node, until);
        network.gray.links.entry((node.min(other), node.max(other))).or_default();
    }

    pub(super) fn broker_dies(&mut self, _: u64) {
        if self.begin_gray().is_some() {
            self.sched.network.gray.kills_broker = true;
        }
    }

    fn health(&self, node: u64) -> Health {
        self.machines[node as usize - 1].up.as_ref().map(|up| up.post.health).unwrap_or_default()
    }

    /// The nodes that give up their work.
    pub(super) fn slow_nodes(&self) -> Vec<u64> {
        self.setup.nodes().into_iter().filter(|node| self.health(*node).gives_up_work()).collect()
    }

    /// The round trip over a direct link.
    fn round_trip(&self, one: u64, other: u64) -> Option<Duration> {
        let (network, now) = (&self.sched.network, self.sched.now);
        let way = |from: u64, to: u64| {
            let is_open =
                self.machines[to as usize - 1].up.is_some() && !network.is_link_cut(from, to, now);
            is_open.then(|| network.delay(from, to, now))
        };
        Some(way(one, other)? + way(other, one)?)
    }

    /// Does what a node does with each heartbeat.
    pub(super) fn heal(&mut self, node: u64) {
        if self.machines[node as usize - 1].up.is_none() {
            return;
        }
        self.choose_routes(node);
        self.review_health(node);
        if self.setup.has_lone_fault {
            self.check_healing(node);
        }
    }

    fn choose_routes(&mut self, node: u64) {
        let mut links = std::mem::take(&mut self.sched.network.gray.links);
        for (&(_, other), link) in links.range_mut((node, 0)..(node + 1, 0)) {
            let via = Some(link.via).filter(|via| ![0, node, other].contains(via));
            let relayed = via
                .and_then(|via| Some(self.round_trip(node, via)? + self.round_trip(via, other)?));
            match link.trial.record(self.round_trip(node, other), relayed) {
                RouteChoice::Undecided => {}
                RouteChoice::Relay => {
                    link.is_relayed = self.setup.mutation != Some(Mutation::NeverRelay)
                }
                RouteChoice::Direct => {
                    let via = link.via % u64::from(self.setup.nodes) + 1;
                    *link = TroubledLink { via, ..TroubledLink::default() };
                }
            }
        }
        self.sched.network.gray.links = links;
    }

    fn review_health(&mut self, node: u64) {
        let (now, is_blind) =
            (self.sched.now, self.setup.mutation == Some(Mutation::IgnorePeerDelays));
        let lag = |of| self.sched.network.gray.lag(node, of, now);
        let sample = DelaySample {
            disk: lag(SlowCause::Disk),
            processor: lag(SlowCause::Processor),
            queueing: Duration::ZERO,
        };
        let peer = |other| PeerHealth {
            health: if is_blind { Health::default() } else { self.health(other) },
            round_trip: self.round_trip(node, other),
        };
        let others = self
            .setup
            .nodes()
            .into_iter()
            .filter(|other| *other != node && self.is_reachable(*other, node));
        let peers: Vec<PeerHealth> = others.map(peer).collect();
        let has_wrong_clock = self.compare_clocks(node);
        let (machine, cx) = self.at(node);
        if !sample.processor.is_zero() {
            machine.paused_until = now + sample.processor;
        }
        let Some(up) = &mut machine.up else { return };
        let mut health = up.post.monitor.review(now, sample, &peers);
        if has_wrong_clock {
            health.give_up_work();
        }
        if std::mem::replace(&mut up.post.health, health).slow() != health.slow() {
            cx.sched.log(|| format!("node {node} is slow: {:?}", health.slow()));
        }
        if health.gives_up_work() {
            up.log.resign(everspan_meta::GROUP);
        }
    }

    fn check_healing(&mut self, node: u64) {
        let gray = &self.sched.network.gray;
        let (Some(since), Some(up)) = (gray.since, &self.machines[node as usize - 1].up) else {
            return;
        };
        let struck = gray.lags.keys().next().copied().filter(|_| gray.lags.len() == 1);
        if up.post.health.slow().is_some() && struck != Some(node) {
            let what = format!("node {node} gives up its work, but is no slower than the others");
            self.record.fail(Check::Stability, what);
        }
        if self.sched.now.since(since) < RECOVERY_TIME_MAX
            || struck.is_none() && gray.links.is_empty()
        {
            return;
        }
        let view = up.post.nodes.view();
        let serves = |other: u64| view.has(other) && Some(other) != struck;
        for shard in (1..=self.setup.all_shards()).map(ShardId) {
            let (leader, broker) = (up.post.routes.leader(shard), view.owner(shard.0));
            if !serves(leader) || !broker.is_some_and(serves) {
                let what =
                    format!("node {node} uses leader {leader} of shard {shard}, broker {broker:?}");
                self.record.fail(Check::Healing, what);
            }
        }
    }

    /// Searches the logs of all reachable nodes for the task that a poll took, like `Shards::recover_started_task`.
    pub(super) fn find_task(&mut self, at: NodeProcessId, number: u64, poll: &str) {
        let there = self
            .machines
            .iter()
            .filter(|machine| machine.id == at.node || self.is_reachable(machine.id, at.node));
        let notes = there.filter_map(|machine| machine.up.as_ref()?.log.find_note(poll.as_bytes()));
        let offer: Option<Offer> =
            notes.min_by_key(|(age, _)| *age).and_then(|(_, raw)| wire::from_bytes(&raw).ok());
        let (machine, mut cx) = self.at(at.node);
        if let Some(up) = machine.up.as_mut().filter(|_| cx.at == at) {
            up.post.start_again(&mut cx, number, offer);
        }
    }
}
