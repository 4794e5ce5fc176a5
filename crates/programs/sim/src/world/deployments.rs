//! How the metadata Raft group learns of worker versions, and routes tasks to them.

use std::{collections::VecDeque, time::Duration};

use everspan_meta::{Change, DeploymentName, DeploymentOrder, Settings};
use everspan_types::{QueueKey, TaskKind, Time};

use super::Simulation;
use crate::{
    sched::BEGIN,
    setup::{NAMESPACE, QUEUE, Setup},
    versions::DEPLOYMENT,
};

/// Time after a change of the routing until all tasks follow it.
const ROUTING_PROPAGATION_TIME: Duration = Duration::from_secs(10);

/// Worker versions that are not registered yet. They are registered one after the other.
#[derive(Debug, Default)]
pub(crate) struct Deployments {
    left: VecDeque<Change>,
    /// Number of the change that registers the first of them.
    requested: Option<usize>,
}

impl Deployments {
    /// All versions of the seed, with their workers' queues.
    pub(crate) fn new(setup: &Setup) -> Self {
        let mut left = VecDeque::new();
        for build_id in (1..=setup.versions).map(|build| build.to_string()) {
            for kind in 1..=3 {
                let queue = (QUEUE.to_owned(), kind);
                left.push_back(deploy(BEGIN, DeploymentOrder::Register(build_id.clone(), queue)));
            }
        }
        if !left.is_empty() {
            left.push_front(Change::Ensure(NAMESPACE, "simulated".into()));
        }
        Self { left, requested: None }
    }
}

fn deploy(now: Time, order: DeploymentOrder) -> Change {
    let name = DeploymentName { namespace: NAMESPACE, name: DEPLOYMENT.into() };
    Change::Deploy(now, name, order)
}

fn work() -> QueueKey {
    QueueKey { namespace: NAMESPACE, kind: TaskKind::Workflow, name: QUEUE.into() }
}

impl Simulation {
    /// Registers the next version, as its first worker would. Returns false if all are registered.
    pub(crate) fn register_versions(&mut self, node: u64) -> bool {
        if let Some(requested) = self.deployments.requested {
            match self.record.changes.is_made(requested) {
                // The change is still pending.
                None => return true,
                Some(is_made) => {
                    self.deployments.requested = None;
                    if is_made {
                        self.deployments.left.pop_front();
                    }
                }
            }
        }
        let Some(change) = self.deployments.left.front().cloned() else { return false };
        self.deployments.requested = Some(self.request_change(node, None, change));
        true
    }

    /// Makes another version the current one, or changes the percentage of a ramp.
    pub(crate) fn versions_change(&mut self, node: u64) {
        let Self { sched, setup, deployments, .. } = self;
        if setup.versions == 0 || !deployments.left.is_empty() {
            return;
        }
        let build = sched.rng.below(setup.versions + 1);
        let build = (build > 0).then(|| build.to_string());
        let settings = Settings { identity: "somebody".into(), ..Settings::default() };
        let order = if sched.rng.chance(40) {
            DeploymentOrder::SetCurrent(build, settings)
        } else {
            let part = [0.0, 10.0, 30.0, 50.0, 90.0, 100.0_f32][sched.rng.below(6)];
            DeploymentOrder::SetRamping(Some(build), part, settings)
        };
        let now = sched.now;
        self.request_change(node, None, deploy(now, order));
    }

    /// Records the routing that all tasks follow now, if all nodes agree on one.
    pub(crate) fn record_versions(&mut self) {
        if self.setup.versions == 0 || self.record.route.is_some() {
            return;
        }
        let is_followed = self.sched.now.since(self.record.rerouted_at) > ROUTING_PROPAGATION_TIME;
        let mut routes =
            self.machines.iter().map(|m| m.versions.snapshot().route(&work()).cloned());
        let route = routes.next().flatten();
        self.record.route = route.filter(|one| {
            is_followed && routes.all(|other| other.is_some_and(|other| other == *one))
        });
    }
}
