//! Finds the versions that get a queue's tasks, from all deployments.

use std::{collections::BTreeSet, sync::Arc};

use everspan_types::{
    NamespaceId, QueueKey, QueueRoute, Ramp, TaskKind, Time, Version, VersionTarget,
};

use super::Deployment;
use crate::{
    queue_config::QueueName,
    state::{Meta, Snapshot},
};

/// Computes which worker versions get a task queue's tasks. Several deployments may have workers that poll the queue.
/// The one whose current version polls it gets the tasks. If there are several, the one that changed last wins. The
/// same applies separately to ramping versions. If no current version polls the queue, unversioned workers get the
/// tasks.
pub(super) fn route<'a>(
    deployments: impl Iterator<Item = (&'a str, &'a Deployment)>,
    queue: &(String, i32),
) -> Option<QueueRoute> {
    let mut route = QueueRoute::default();
    let (mut current, mut ramp) = (None, None);
    for (name, deployment) in deployments {
        let version =
            |build_id: &String| Version { deployment: name.to_owned(), build_id: build_id.clone() };
        let has = |build_id: &String| {
            deployment.versions.get(build_id).is_some_and(|v| v.queues.contains(queue))
        };
        let before = route.versions.len();
        route.versions.extend(deployment.versions.keys().filter(|id| has(id)).map(version));
        if route.versions.len() == before {
            continue;
        }
        let routing = &deployment.head.routing;
        let revision = routing.revision;
        route.changed = route.changed.max(routing.current_changed).max(routing.percentage_changed);
        if routing.current.as_ref().is_none_or(has) {
            let build_id = routing.current.as_ref();
            let rank = (build_id.is_some(), routing.current_changed);
            if current.is_none_or(|best: (bool, Option<Time>)| rank > best) {
                current = Some(rank);
                route.current = VersionTarget { version: build_id.map(version), revision };
            }
        }
        if let Some(build_id) = &routing.ramping
            && build_id.as_ref().is_none_or(has)
        {
            let rank = (build_id.is_some(), routing.percentage_changed);
            if ramp.is_none_or(|best: (bool, Option<Time>)| rank > best) {
                ramp = Some(rank);
                let target = VersionTarget { version: build_id.as_ref().map(version), revision };
                route.ramp = Some(Ramp { target, percentage: routing.percentage });
            }
        }
    }
    (!route.versions.is_empty()).then_some(route)
}

impl Snapshot {
    /// The worker versions that get a task queue's tasks. The queue's name must not include a version. `None` if no
    /// versioned worker ever polled it.
    #[must_use]
    pub fn route(&self, queue: &QueueKey) -> Option<&Arc<QueueRoute>> {
        if self.routes.is_empty() {
            return None;
        }
        let name = QueueName {
            namespace: queue.namespace,
            kind: queue_type(queue.kind),
            name: queue.name.clone(),
        };
        self.routes.get(&name)
    }

    /// The queues whose tasks go to other versions than in an older snapshot.
    #[must_use]
    pub fn rerouted_since(&self, before: &Snapshot) -> Vec<QueueKey> {
        if self.routes.ptr_eq(&before.routes) {
            return Vec::new();
        }
        let names: BTreeSet<&QueueName> = self.routes.keys().chain(before.routes.keys()).collect();
        let goes = |snapshot: &Snapshot, name: &QueueName| {
            let route = snapshot.routes.get(name);
            route.map(|route| (route.current.version.clone(), route.ramp.clone()))
        };
        let is_new = |name: &&&QueueName| goes(self, name) != goes(before, name);
        let changed = names.iter().filter(is_new);
        changed.filter_map(|name| queue_key(name)).collect()
    }
}

/// The `TaskQueueType` of a kind of task.
fn queue_type(kind: TaskKind) -> i32 {
    match kind {
        TaskKind::Workflow => 1,
        TaskKind::Activity => 2,
        TaskKind::Nexus => 3,
    }
}

fn queue_key(name: &QueueName) -> Option<QueueKey> {
    let kind = [TaskKind::Workflow, TaskKind::Activity, TaskKind::Nexus]
        .into_iter()
        .find(|kind| queue_type(*kind) == name.kind)?;
    Some(QueueKey { namespace: name.namespace, kind, name: name.name.clone() })
}

impl Meta {
    /// Recomputes which worker versions get the tasks of these task queues.
    pub(super) fn update_routes(
        &mut self,
        namespace: NamespaceId,
        queues: BTreeSet<(String, i32)>,
    ) {
        for queue in queues {
            let all = self.snapshot.deployments_of(namespace);
            let new = route(all.map(|(name, deployment)| (name, &**deployment)), &queue);
            let name = QueueName { namespace, kind: queue.1, name: queue.0 };
            match new {
                Some(new) => drop(self.snapshot.routes.insert(name, Arc::new(new))),
                None => drop(self.snapshot.routes.remove(&name)),
            }
        }
    }

    /// Computes which worker versions get the tasks of every task queue, after the metadata is loaded.
    pub(crate) fn route_all(&mut self) {
        let mut all = Vec::new();
        for (name, deployment) in &self.snapshot.deployments {
            let queues = deployment.versions.values().flat_map(|version| version.queues.clone());
            all.push((name.namespace, queues.collect()));
        }
        for (namespace, queues) in all {
            self.update_routes(namespace, queues);
        }
    }
}
