//! Versions of workers, and the version that gets the tasks of a queue.
//!
//! Workers of a version poll a queue of their own, next to the queue that they named: see [`Version::queue`].
//! The tasks of pinned runs wait there. All other tasks wait in the plain queue. [`QueueRoute::target`] picks
//! their version as late as possible, so a change of the current version moves no task.

use std::{collections::BTreeSet, fmt, sync::Arc};

use everspan_proto::{
    deployment::{WorkerDeploymentOptions, WorkerDeploymentVersion},
    enums::WorkerVersioningMode,
};
use serde::{Deserialize, Serialize};

use crate::{QueueKey, RESERVED_QUEUE, Time, splitmix};

/// Stands for workers without a version in the API's text fields.
pub const UNVERSIONED: &str = "__unversioned__";
/// Separates a deployment's name from a build ID.
const DELIMITER: char = ':';
/// The same in the API's older fields.
const OLD_DELIMITER: char = '.';

/// A version of a deployment: workers that run the same code.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Version {
    /// The deployment's name, which contains no `:` or `.`.
    pub deployment: String,
    /// The build ID within it.
    pub build_id: String,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{DELIMITER}{}", self.deployment, self.build_id)
    }
}

impl Version {
    /// The version in a worker's deployment options; `None` if the worker is not versioned.
    #[must_use]
    pub fn of_worker(options: Option<&WorkerDeploymentOptions>) -> Option<Self> {
        let options =
            options.filter(|o| o.worker_versioning_mode() == WorkerVersioningMode::Versioned)?;
        Some(Self {
            deployment: options.deployment_name.clone(),
            build_id: options.build_id.clone(),
        })
    }

    /// From the API's message.
    #[must_use]
    pub fn from_proto(version: &WorkerDeploymentVersion) -> Self {
        Self { deployment: version.deployment_name.clone(), build_id: version.build_id.clone() }
    }

    /// The API's message.
    #[must_use]
    pub fn to_proto(&self) -> WorkerDeploymentVersion {
        WorkerDeploymentVersion {
            deployment_name: self.deployment.clone(),
            build_id: self.build_id.clone(),
        }
    }

    /// The version as text, in the format of the API's older fields.
    #[must_use]
    pub fn old_text(version: Option<&Self>) -> String {
        match version {
            Some(v) => format!("{}{OLD_DELIMITER}{}", v.deployment, v.build_id),
            None => UNVERSIONED.to_owned(),
        }
    }

    /// Parses the text of an older or a current field. The first delimiter counts.
    #[must_use]
    pub fn from_text(text: &str) -> Option<Self> {
        let (deployment, build_id) = text.split_once([DELIMITER, OLD_DELIMITER])?;
        let is_whole = !deployment.is_empty() && !build_id.is_empty();
        is_whole.then(|| Self { deployment: deployment.into(), build_id: build_id.into() })
    }

    /// The name of this version's queue next to the plain queue `queue`. Users cannot name it.
    #[must_use]
    pub fn queue(&self, queue: &str) -> String {
        let Self { deployment, build_id } = self;
        // The length separates the build ID from the rest, whatever characters it has.
        format!("{RESERVED_QUEUE}{deployment}{DELIMITER}{}/{build_id}/{queue}", build_id.len())
    }

    /// The version and the plain name of such a queue; `None` for any other.
    #[must_use]
    pub fn of_queue(name: &str) -> Option<(Self, &str)> {
        let (deployment, rest) = name.strip_prefix(RESERVED_QUEUE)?.split_once(DELIMITER)?;
        let (length, rest) = rest.split_once('/')?;
        let length: usize = length.parse().ok()?;
        let build_id = rest.get(..length)?;
        let queue = rest.get(length..)?.strip_prefix('/')?;
        let version = Self { deployment: deployment.to_owned(), build_id: build_id.to_owned() };
        Some((version, queue))
    }
}

/// The plain name of a queue, which may belong to a version.
#[must_use]
pub fn plain_queue(name: &str) -> &str {
    Version::of_queue(name).map_or(name, |(_, queue)| queue)
}

/// The workers that get a task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionTarget {
    /// Their version; `None` if they have none.
    pub version: Option<Version>,
    /// Revision of the deployment's routing that decided this; 0 if none did.
    pub revision: i64,
}

/// The workers that get part of the workflow IDs in place of the current version's.
#[derive(Clone, Debug, PartialEq)]
pub struct Ramp {
    pub target: VersionTarget,
    /// The part in percent, 0 to 100.
    pub percentage: f32,
}

/// The versions that get a queue's tasks, except those of pinned runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueRoute {
    /// The current version.
    pub current: VersionTarget,
    /// The ramping one.
    pub ramp: Option<Ramp>,
    /// All versions whose workers ever polled the queue, without deleted ones.
    pub versions: BTreeSet<Version>,
    /// When the routing of one of their deployments last changed.
    pub changed: Option<Time>,
}

impl QueueRoute {
    /// The workers that get a workflow's tasks. With `ramps`, these are the ramping version's, if there is
    /// one, whatever its percentage.
    #[must_use]
    pub fn target(&self, workflow_id: &str, ramps: bool) -> &VersionTarget {
        match &self.ramp {
            Some(ramp)
                if ramps && ramp.target.version.is_some()
                    || share_of(workflow_id) < f64::from(ramp.percentage) =>
            {
                &ramp.target
            }
            _ => &self.current,
        }
    }

    /// True if any workflow's tasks may go to a version, even if its ramp is still at 0.
    #[must_use]
    pub fn leads_to(&self, version: Option<&Version>) -> bool {
        let is_ramping = |ramp: &Ramp| ramp.target.version.as_ref() == version;
        self.part_of(version) > 0.0 || self.ramp.as_ref().is_some_and(is_ramping)
    }

    /// The share of the workflows whose tasks go to a version, from 0 to 1.
    #[must_use]
    pub fn part_of(&self, version: Option<&Version>) -> f64 {
        let ramp = self.ramp.as_ref();
        let ramped = ramp.map_or(0.0, |ramp| f64::from(ramp.percentage) / 100.0);
        let mut part = 0.0;
        if self.current.version.as_ref() == version {
            part += 1.0 - ramped;
        }
        if ramp.is_some_and(|ramp| ramp.target.version.as_ref() == version) {
            part += ramped;
        }
        part
    }
}

/// The position of a workflow ID among all, from 0 to below 100. Never changes: a growing ramp keeps its
/// workflows.
fn share_of(workflow_id: &str) -> f64 {
    // Mix the checksum again: the slot comes from it too, and must not decide the share.
    let seed = u64::from(crc32fast::hash(workflow_id.as_bytes())).wrapping_add(1);
    let hash = splitmix::scramble(seed.wrapping_mul(splitmix::GAMMA));
    f64::from((hash >> 32) as u32) / (f64::from(u32::MAX) + 1.0) * 100.0
}

type RouteLookup = dyn Fn(&QueueKey) -> Option<Arc<QueueRoute>> + Send + Sync;

/// Looks up the current route of a queue.
#[derive(Clone)]
pub struct Routing {
    lookup: Arc<RouteLookup>,
}

impl Routing {
    /// Calls `lookup` each time, with the queue's plain name. `None` means that no versioned worker ever
    /// polled the queue.
    #[must_use]
    pub fn new(
        lookup: impl Fn(&QueueKey) -> Option<Arc<QueueRoute>> + Send + Sync + 'static,
    ) -> Self {
        Self { lookup: Arc::new(lookup) }
    }

    /// The route of a queue.
    #[must_use]
    pub fn of(&self, queue: &QueueKey) -> Option<Arc<QueueRoute>> {
        (self.lookup)(queue)
    }

    /// The workers that get a workflow's tasks in a queue.
    #[must_use]
    pub fn target(&self, queue: &QueueKey, workflow_id: &str, ramps: bool) -> VersionTarget {
        let route = self.of(queue);
        route.map_or_else(VersionTarget::default, |route| route.target(workflow_id, ramps).clone())
    }

    /// True if workers of a version polled a queue.
    #[must_use]
    pub fn has(&self, queue: &QueueKey, version: &Version) -> bool {
        self.of(queue).is_some_and(|route| route.versions.contains(version))
    }
}

impl Default for Routing {
    /// No worker has a version.
    fn default() -> Self {
        Self::new(|_| None)
    }
}

impl fmt::Debug for Routing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Routing")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(build_id: &str) -> Version {
        Version { deployment: "orders".into(), build_id: build_id.into() }
    }

    fn target(build_id: &str) -> VersionTarget {
        VersionTarget { version: Some(version(build_id)), revision: 1 }
    }

    #[test]
    fn versioned_queue_name_round_trips_with_special_characters() {
        for build_id in ["1.0", "a/b:c", "é", "7/x", " "] {
            for queue in ["queue", "a/1", "/x", "", "ü"] {
                let name = version(build_id).queue(queue);
                assert_eq!(Version::of_queue(&name), Some((version(build_id), queue)));
                assert_eq!(plain_queue(&name), queue);
            }
        }
        for plain in ["queue", "/_sys/queue/1", "/_sys/a:b", "/_sys/a:9/b/c", ""] {
            assert_eq!(Version::of_queue(plain), None, "{plain}");
            assert_eq!(plain_queue(plain), plain);
        }
    }

    #[test]
    fn version_parses_with_colon_or_legacy_dot_separator() {
        assert_eq!(Version::from_text("orders:1.0"), Some(version("1.0")));
        assert_eq!(Version::from_text("orders.1:0"), Some(version("1:0")));
        assert_eq!(Version::old_text(Some(&version("1.0"))), "orders.1.0");
        for bad in ["", "orders", ":1", "orders:", UNVERSIONED] {
            assert_eq!(Version::from_text(bad), None);
        }
    }

    #[test]
    fn ramping_version_gets_its_percentage_of_workflows_and_keeps_them_as_it_grows() {
        let ids: Vec<String> = (0..20_000).map(|n| format!("order-{n}")).collect();
        let mut before = BTreeSet::new();
        for percentage in [0.0, 0.5, 10.0, 50.0, 90.0, 100.0_f32] {
            let ramp = Some(Ramp { target: target("2"), percentage });
            let route = QueueRoute { current: target("1"), ramp, ..QueueRoute::default() };
            let moved: BTreeSet<&str> = ids
                .iter()
                .filter(|id| route.target(id, false) == &target("2"))
                .map(String::as_str)
                .collect();
            let share = moved.len() as f64 / 200.0;
            assert!((share - f64::from(percentage)).abs() < 1.0, "{share} of {percentage}");
            assert!(before.is_subset(&moved), "whoever was moved stays there");
            assert!(route.leads_to(Some(&version("2"))));
            assert_eq!(route.leads_to(Some(&version("1"))), percentage < 100.0);
            before = moved;
        }
    }

    #[test]
    fn ramp_hash_of_workflow_id_is_stable() {
        for (id, share) in [("", 88), ("order-1", 95), ("order-2", 41)] {
            assert_eq!(share_of(id) as u32, share, "{id}");
        }
    }

    #[test]
    fn run_that_requests_ramping_version_gets_it_even_at_zero_percent() {
        let ramp = |version: Option<Version>| {
            Some(Ramp { target: VersionTarget { version, revision: 2 }, percentage: 0.0 })
        };
        let mut route = QueueRoute {
            current: target("1"),
            ramp: ramp(Some(version("2"))),
            ..QueueRoute::default()
        };
        assert_eq!(route.target("a", true).version, Some(version("2")));
        assert_eq!(route.target("a", false), &target("1"));
        route.ramp = ramp(None);
        assert_eq!(route.target("a", true), &target("1"), "none is ramping");
    }
}
