#![allow(clippy::unwrap_used)]

use everspan_types::{Error, QueueKey, TaskKind};
use uuid::Uuid;

use super::*;

const NAMESPACE: NamespaceId = NamespaceId(Uuid::nil());

fn name(name: &str) -> DeploymentName {
    DeploymentName { namespace: NAMESPACE, name: name.into() }
}

/// Cluster metadata for tests, with its database records and a clock that advances with each deployment change.
struct DeploymentHarness {
    meta: Meta,
    rows: BTreeMap<bytes::Bytes, bytes::Bytes>,
    now: Time,
}

impl DeploymentHarness {
    fn new() -> Self {
        let mut world =
            Self { meta: Meta::default(), rows: BTreeMap::new(), now: Time::from_millis(1_000) };
        let founded = world.meta.ensure(NAMESPACE, "default").unwrap();
        world.keep(founded);
        world
    }

    fn keep(&mut self, batch: Batch) {
        for (key, value) in batch.ops {
            match value {
                Some(value) => drop(self.rows.insert(key, value)),
                None => drop(self.rows.remove(&key)),
            }
        }
    }

    /// Applies a change to a deployment, and checks that the stored records then match the state in memory.
    fn order(&mut self, deployment: &str, order: DeploymentOrder) -> everspan_types::Result<()> {
        self.now = self.now + std::time::Duration::from_secs(1);
        let batch = self.meta.deploy(self.now, &name(deployment), order)?;
        self.keep(batch);
        let rows: Vec<_> = self.rows.clone().into_iter().collect();
        let loaded = Meta::load(&rows).unwrap();
        assert_eq!(loaded.snapshot.deployments, self.meta.snapshot.deployments);
        assert_eq!(loaded.snapshot.routes, self.meta.snapshot.routes);
        Ok(())
    }

    fn poll(&mut self, deployment: &str, build_id: &str, queue: &str) {
        let queue = (queue.to_owned(), 1);
        self.order(deployment, DeploymentOrder::Register(build_id.into(), queue)).unwrap();
    }

    fn set_current(&mut self, deployment: &str, build_id: &str) -> everspan_types::Result<()> {
        let build_id = (!build_id.is_empty()).then(|| build_id.to_owned());
        self.order(deployment, DeploymentOrder::SetCurrent(build_id, by("cli")))
    }

    fn current(&self, queue: &str) -> String {
        let key = QueueKey { namespace: NAMESPACE, kind: TaskKind::Workflow, name: queue.into() };
        let route = self.meta.snapshot.route(&key);
        let version = route.and_then(|route| route.current.version.as_ref());
        version.map(ToString::to_string).unwrap_or_default()
    }

    fn deployment(&self, deployment: &str) -> &Deployment {
        self.meta.snapshot.deployment(NAMESPACE, deployment).unwrap()
    }
}

fn by(identity: &str) -> Settings {
    Settings { identity: identity.into(), ..Settings::default() }
}

#[test]
fn a_version_has_no_tasks_until_it_is_made_current() {
    let mut world = DeploymentHarness::new();
    world.poll("orders", "1", "q");
    assert_eq!(world.current("q"), "");
    assert!(matches!(world.set_current("orders", "2"), Err(Error::NotFound(_))));
    assert!(matches!(world.set_current("bills", "1"), Err(Error::NotFound(_))));
    world.set_current("orders", "1").unwrap();
    assert_eq!(world.current("q"), "orders:1");
    world.poll("orders", "2", "q");
    assert_eq!(world.current("q"), "orders:1");
    world.set_current("orders", "").unwrap();
    assert_eq!(world.current("q"), "");
}

#[test]
fn deployment_change_with_a_stale_conflict_token_is_rejected() {
    let mut world = DeploymentHarness::new();
    world.poll("orders", "1", "q");
    let token = world.deployment("orders").conflict_token();
    world.set_current("orders", "1").unwrap();
    let late = Settings { token, ..by("other") };
    let order = DeploymentOrder::SetCurrent(None, late);
    assert!(matches!(world.order("orders", order), Err(Error::FailedPrecondition(_))));
    let seen = Settings { token: world.deployment("orders").conflict_token(), ..by("other") };
    world.order("orders", DeploymentOrder::SetCurrent(None, seen)).unwrap();
}

#[test]
fn only_the_manager_changes_a_managed_deployment() {
    let mut world = DeploymentHarness::new();
    world.poll("orders", "1", "q");
    world.order("orders", DeploymentOrder::SetManager("boss".into(), by("cli"))).unwrap();
    assert!(matches!(world.set_current("orders", "1"), Err(Error::FailedPrecondition(_))));
    let order = DeploymentOrder::SetCurrent(Some("1".into()), by("boss"));
    world.order("orders", order).unwrap();
}

#[test]
fn ramp_ends_when_the_ramping_version_becomes_current() {
    let mut world = DeploymentHarness::new();
    for build_id in ["1", "2"] {
        world.poll("orders", build_id, "q");
    }
    world.set_current("orders", "1").unwrap();
    let ramp = |build_id: &str, percentage| {
        DeploymentOrder::SetRamping(Some(Some(build_id.into())), percentage, by("cli"))
    };
    assert!(matches!(world.order("orders", ramp("1", 5.0)), Err(Error::FailedPrecondition(_))));
    world.order("orders", ramp("2", 5.0)).unwrap();
    let since = world.deployment("orders").versions["2"].ramping_since;
    world.order("orders", ramp("2", 50.0)).unwrap();
    assert_eq!(world.deployment("orders").versions["2"].ramping_since, since);
    world.set_current("orders", "2").unwrap();
    let deployment = world.deployment("orders");
    assert_eq!(deployment.head.routing.ramping, None);
    assert!(deployment.versions["1"].drainage.is_some_and(|drainage| !drainage.is_drained));
    assert!(deployment.versions["2"].drainage.is_none());
}

#[test]
fn task_queue_routes_to_the_latest_current_version_that_polls_it() {
    let mut world = DeploymentHarness::new();
    world.poll("old", "1", "q");
    world.poll("old", "1", "rest");
    world.set_current("old", "1").unwrap();
    world.poll("new", "1", "q");
    assert_eq!(world.current("q"), "old:1");
    world.set_current("new", "1").unwrap();
    assert_eq!((world.current("q").as_str(), world.current("rest").as_str()), ("new:1", "old:1"));
    // If the current version does not poll the queue, unversioned workers get its tasks.
    world.poll("old", "2", "other");
    assert_eq!(missing_queues(world.deployment("old"), "2").len(), 2);
    world.set_current("old", "2").unwrap();
    assert_eq!(world.current("rest"), "");
}

#[test]
fn versions_and_deployments_in_use_cannot_be_deleted() {
    let mut world = DeploymentHarness::new();
    world.poll("orders", "1", "q");
    world.poll("orders", "2", "q");
    world.set_current("orders", "1").unwrap();
    let delete = |build_id: &str, drains| {
        DeploymentOrder::DeleteVersion(build_id.into(), "cli".into(), drains)
    };
    assert!(matches!(world.order("orders", delete("1", true)), Err(Error::FailedPrecondition(_))));
    world.set_current("orders", "2").unwrap();
    assert!(matches!(world.order("orders", delete("1", false)), Err(Error::FailedPrecondition(_))));
    world.order("orders", DeploymentOrder::Drainage("1".into(), true)).unwrap();
    world.order("orders", delete("1", false)).unwrap();
    world.order("orders", delete("1", false)).unwrap();
    let delete_all = || DeploymentOrder::Delete;
    assert!(matches!(world.order("orders", delete_all()), Err(Error::FailedPrecondition(_))));
    world.set_current("orders", "").unwrap();
    world.order("orders", delete("2", true)).unwrap();
    world.order("orders", delete_all()).unwrap();
    assert!(world.meta.snapshot.routes.is_empty());
    world.order("orders", delete_all()).unwrap();
}

#[test]
fn deployments_versions_and_task_queues_are_limited_in_number() {
    let mut world = DeploymentHarness::new();
    for n in 0..VERSIONS_MAX {
        world.poll("orders", &n.to_string(), "q");
    }
    let one_more = |queue: &str| DeploymentOrder::Register("more".into(), (queue.into(), 1));
    let refused = world.order("orders", one_more("q"));
    assert!(matches!(refused, Err(Error::ResourceExhausted { .. })), "{refused:?}");
    for n in 0..VERSION_QUEUES_MAX {
        world.poll("bills", "1", &n.to_string());
    }
    let order = DeploymentOrder::Register("1".into(), ("more".into(), 1));
    assert!(matches!(world.order("bills", order), Err(Error::ResourceExhausted { .. })));
    // A queue of activities is another queue, even with the same name.
    world.order("bills", DeploymentOrder::Register("1".into(), ("0".into(), 2))).unwrap();
    for n in 2..DEPLOYMENTS_MAX {
        world.poll(&format!("d{n}"), "1", "q");
    }
    let order = DeploymentOrder::Create("cli".into(), "r".into());
    assert!(matches!(world.order("last", order), Err(Error::ResourceExhausted { .. })));
}
