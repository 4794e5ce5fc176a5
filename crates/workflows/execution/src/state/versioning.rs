//! The worker version that a run uses, and the versions that it may pass on.

use std::collections::BTreeSet;

use everspan_proto::{
    deployment::InheritedAutoUpgradeInfo,
    enums::{ContinueAsNewVersioningBehavior as Initial, VersioningBehavior as Behavior},
    history::{
        DeclinedTargetVersionUpgrade, WorkflowExecutionStartedEventAttributes,
        WorkflowTaskCompletedEventAttributes,
    },
    workflow::{
        VersioningOverride,
        versioning_override::{OneTimeOverride, Override, PinnedOverride, PinnedOverrideBehavior},
    },
};
use everspan_types::{QueueKey, TaskKind, Version, VersionTarget};
use serde::{Deserialize, Serialize};

use super::State;

/// Search attribute with the versioning behavior of a run.
pub const ATTRIBUTE: &str = "TemporalWorkflowVersioningBehavior";
/// Search attribute with the run's deployment.
pub(crate) const DEPLOYMENT: &str = "TemporalWorkerDeployment";
/// Search attribute with the run's version.
pub const VERSION: &str = "TemporalWorkerDeploymentVersion";
/// Search attribute with all versions that completed a task of the run.
pub(crate) const USED: &str = "TemporalUsedWorkerDeploymentVersions";

/// The versioning search attributes. They change without an upsert event, which would otherwise trigger the update of
/// lists.
pub const ATTRIBUTES: [&str; 4] = [ATTRIBUTE, DEPLOYMENT, VERSION, USED];

/// A version that a caller sets for a run. It overrides what the workers report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pin {
    /// The run stays on this version until the caller changes the override.
    Lasting(Version),
    /// The run uses this version until it has completed one workflow task.
    Once(Version),
}

impl Pin {
    /// The version that the caller set.
    #[must_use]
    pub fn version(&self) -> &Version {
        match self {
            Pin::Lasting(version) | Pin::Once(version) => version,
        }
    }
}

/// A notice to a pinned run that a different worker version is now the target of its task queue. It was either sent to
/// the run's workers, or received by a previous run that did not upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The other version; none for workers without a version.
    pub version: Option<Version>,
    /// Revision of the routing that caused it.
    pub revision: i64,
}

impl From<&VersionTarget> for Notice {
    fn from(target: &VersionTarget) -> Self {
        Notice { version: target.version.clone(), revision: target.revision }
    }
}

/// Version data of a run. It stays empty for a run without versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioning {
    /// [`Behavior`] from the last workflow task, or inherited.
    pub behavior: i32,
    /// Version that completed the last workflow task, or inherited.
    pub version: Option<Version>,
    /// Revision of the routing that moved the run to this version.
    pub revision: i64,
    /// The caller's override. An override to auto-upgrade is in [`crate::state::Info::is_auto_upgrade`].
    pub pin: Option<Pin>,
    /// The version that the run moves to. The inner option is none for workers without a version.
    pub transition: Option<Option<Version>>,
    /// How the first task of the run finds its version: a `ContinueAsNewVersioningBehavior`.
    pub initial: i32,
    /// The last notice of a new target version that the run's workers got.
    pub notified: Option<Notice>,
    /// The last notice of a new target version that the previous run received without upgrading.
    pub declined: Option<Notice>,
    /// All versions that completed a task of the run, latest last, formatted as in the search attribute.
    pub used: Vec<String>,
    /// The activity task queues that the run's version does not poll. Tasks on those queues go to their current
    /// version.
    pub elsewhere: BTreeSet<String>,
}

impl Versioning {
    /// The version in lists and descriptions: the caller's override, or the run's own. A transition does not
    /// count, since it may fail.
    pub(crate) fn lasting_version(&self) -> Option<&Version> {
        self.pin.as_ref().map(Pin::version).or(self.version.as_ref())
    }

    /// True if a completed workflow task leaves the run on the same version with the same behavior.
    pub(crate) fn stays_with(&self, a: &WorkflowTaskCompletedEventAttributes) -> bool {
        let by = a.deployment_version.as_ref().map(Version::from_proto);
        let by = by.filter(|_| a.versioning_behavior() != Behavior::Unspecified);
        self.transition.is_none()
            && !matches!(self.pin, Some(Pin::Once(_)))
            && self.behavior == a.versioning_behavior
            && self.version == by
    }
}

/// The version that a run inherits at its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedVersion {
    /// The run is pinned to this version until it completes its first workflow task.
    pub pinned: Option<Version>,
    /// Set if the run inherits auto-upgrade. The tuple has the version that the run comes from, that version's routing
    /// revision, and the `ContinueAsNewVersioningBehavior` that selects the first task's version.
    pub auto_upgrade: Option<(Version, i64, i32)>,
    /// The last notice of a new target version that the previous run received without upgrading.
    pub declined: Option<Notice>,
}

impl InheritedVersion {
    /// Writes the fields into the event that starts the run.
    pub(crate) fn fill(&self, a: &mut WorkflowExecutionStartedEventAttributes) {
        a.inherited_pinned_version = self.pinned.as_ref().map(Version::to_proto);
        a.inherited_auto_upgrade_info =
            self.auto_upgrade.as_ref().map(|(version, revision, initial)| {
                InheritedAutoUpgradeInfo {
                    source_deployment_version: Some(version.to_proto()),
                    source_deployment_revision_number: *revision,
                    continue_as_new_initial_versioning_behavior: *initial,
                }
            });
        a.declined_target_version_upgrade =
            self.declined.as_ref().map(|notice| DeclinedTargetVersionUpgrade {
                deployment_version: notice.version.as_ref().map(Version::to_proto),
                revision_number: notice.revision,
            });
    }
}

impl State {
    /// The effective versioning behavior. A transition takes precedence over an override, and an override over the
    /// behavior that workers report.
    #[must_use]
    pub fn behavior(&self) -> Behavior {
        let versioning = &*self.versioning;
        if versioning.transition.is_some() || self.info.is_auto_upgrade {
            return Behavior::AutoUpgrade;
        }
        if versioning.pin.is_some() {
            return Behavior::Pinned;
        }
        Behavior::try_from(versioning.behavior).unwrap_or_default()
    }

    /// The version that the run uses or moves to; none for workers without one.
    #[must_use]
    pub fn version(&self) -> Option<&Version> {
        let versioning = &*self.versioning;
        if let Some(to) = &versioning.transition {
            return to.as_ref();
        }
        if let Some(pin) = &versioning.pin {
            return Some(pin.version());
        }
        versioning.version.as_ref().filter(|_| self.behavior() != Behavior::Unspecified)
    }

    /// True if the run uses the version that completed its last workflow task, and no transition is in progress.
    pub(crate) fn is_settled(&self) -> bool {
        let versioning = &*self.versioning;
        versioning.transition.is_none() && self.version() == versioning.version.as_ref()
    }

    /// True if workers get a notice that the run's tasks would go to another version if it were not pinned.
    pub(crate) fn is_notified_of_target(&self) -> bool {
        self.versioning.notified.is_some() && self.behavior() == Behavior::Pinned
    }

    /// The only version that may run the tasks, if the run is pinned.
    #[must_use]
    pub fn pinned_version(&self) -> Option<&Version> {
        self.version().filter(|_| self.behavior() == Behavior::Pinned)
    }

    /// The run's workflow task queue, without a version in its name.
    #[must_use]
    pub fn workflow_queue(&self) -> QueueKey {
        QueueKey {
            namespace: self.info.namespace,
            kind: TaskKind::Workflow,
            name: self.info.task_queue.clone(),
        }
    }

    /// Name of the queue where the run's workflow tasks wait, unless they wait on a sticky queue.
    #[must_use]
    pub fn waiting_queue(&self) -> String {
        self.queue_of(&self.info.task_queue, false)
    }

    /// True if the next workflow task goes to the ramping version, whatever the ramp percentage. That is the case for a
    /// run's first task if the previous run asked for it.
    #[must_use]
    pub fn ramps(&self) -> bool {
        self.info.previous_started_event_id == 0
            && self.versioning.initial == Initial::UseRampingVersion as i32
            && self.pinned_version().is_none()
    }

    /// The name of the queue in which a task for `queue` waits: that of the pinned version if it applies, or else
    /// `queue` itself.
    pub(crate) fn queue_of(&self, queue: &str, is_activity: bool) -> String {
        match self.pinned_version() {
            Some(version) if !is_activity || !self.versioning.elsewhere.contains(queue) => {
                version.queue(queue)
            }
            _ => queue.to_owned(),
        }
    }

    /// The current versioning override in its protobuf form.
    pub(crate) fn versioning_override(&self) -> Option<VersioningOverride> {
        if self.info.is_auto_upgrade {
            return Some(auto_upgrade());
        }
        Some(pinned_to(self.versioning.pin.as_ref()?))
    }
}

/// Builds the protobuf override that makes a run auto-upgrade.
#[must_use]
pub fn auto_upgrade() -> VersioningOverride {
    VersioningOverride { r#override: Some(Override::AutoUpgrade(true)), ..Default::default() }
}

pub(crate) fn pinned_to(pin: &Pin) -> VersioningOverride {
    let given = match pin {
        Pin::Lasting(version) => Override::Pinned(PinnedOverride {
            behavior: PinnedOverrideBehavior::Pinned as i32,
            version: Some(version.to_proto()),
        }),
        Pin::Once(version) => Override::OneTime(OneTimeOverride {
            target_deployment_version: Some(version.to_proto()),
        }),
    };
    VersioningOverride { r#override: Some(given), ..Default::default() }
}
