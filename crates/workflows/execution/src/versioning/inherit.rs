//! Decides which worker version the next run of a chain, or a child, inherits.

use everspan_proto::{
    enums::{
        ContinueAsNewInitiator as Initiator, ContinueAsNewVersioningBehavior as Initial,
        VersioningBehavior as Behavior,
    },
    history::WorkflowExecutionStartedEventAttributes,
    workflow::VersioningOverride,
};
use everspan_types::{QueueKey, TaskKind, Version};

use crate::{
    state::versioning::{InheritedVersion, Pin, pinned_to},
    transaction::Transaction,
};

impl Transaction<'_> {
    /// True if workers of `version` poll the workflow task queue `queue`. That is assumed for the run's own queue.
    fn polls(&self, queue: &str, version: &Version) -> bool {
        let info = &self.state.info;
        let name = queue.to_owned();
        let key = QueueKey { namespace: info.namespace, kind: TaskKind::Workflow, name };
        queue == info.task_queue || self.ctx.routing.has(&key, version)
    }

    /// The version and the versioning override that a child on task queue `queue` inherits.
    pub(crate) fn inherited_by_child(
        &self,
        queue: &str,
    ) -> (InheritedVersion, Option<VersioningOverride>) {
        let state = &*self.state;
        let pin = state.versioning.pin.as_ref().filter(|pin| self.polls(queue, pin.version()));
        (self.inherited_version(queue, 0), pin.map(pinned_to))
    }

    /// What the next run inherits after continue-as-new on a task queue. `initial` is a
    /// `ContinueAsNewVersioningBehavior` from the command, for the first task.
    pub(crate) fn inherited_by_next(
        &self,
        queue: &str,
        initial: i32,
    ) -> (InheritedVersion, Option<VersioningOverride>) {
        let mut inherited = self.inherited_version(queue, initial);
        if inherited.pinned.is_some() {
            let versioning = &*self.state.versioning;
            inherited.declined =
                versioning.notified.clone().or_else(|| versioning.declined.clone());
        }
        (inherited, self.lasting_override(queue))
    }

    fn lasting_override(&self, queue: &str) -> Option<VersioningOverride> {
        let pin = self.state.versioning.pin.as_ref()?;
        let lasts = matches!(pin, Pin::Lasting(version) if self.polls(queue, version));
        lasts.then(|| pinned_to(pin))
    }

    fn inherited_version(&self, queue: &str, initial: i32) -> InheritedVersion {
        let state = &*self.state;
        let Some(version) = state.version().filter(|version| self.polls(queue, version)) else {
            return InheritedVersion::default();
        };
        let revision = state.versioning.revision;
        match state.behavior() {
            Behavior::Pinned if initial == 0 => {
                InheritedVersion { pinned: Some(version.clone()), ..InheritedVersion::default() }
            }
            Behavior::Unspecified => InheritedVersion::default(),
            // No routing led to this version, so the next run does not start from one. It still may ask for
            // the ramping version.
            _ if revision == 0 && initial != Initial::UseRampingVersion as i32 => {
                InheritedVersion::default()
            }
            _ => InheritedVersion {
                auto_upgrade: Some((version.clone(), revision, initial)),
                ..InheritedVersion::default()
            },
        }
    }

    /// The version and the override that a retry or the next cron run inherits. `began` is this run's started event.
    pub(crate) fn inherited_by_repetition(
        &self,
        initiator: Initiator,
        began: &WorkflowExecutionStartedEventAttributes,
    ) -> (InheritedVersion, Option<VersioningOverride>) {
        let queue = &self.state.info.task_queue;
        let given = self.lasting_override(queue);
        let was_pinned = began.inherited_pinned_version.is_some();
        let inherited = match self.state.behavior() {
            // Cron runs start on the current version.
            _ if initiator != Initiator::Retry => InheritedVersion::default(),
            Behavior::Pinned if !was_pinned => InheritedVersion::default(),
            _ => {
                let mut inherited = self.inherited_version(queue, 0);
                if let Some((.., initial)) = &mut inherited.auto_upgrade {
                    *initial = self.state.versioning.initial;
                }
                if inherited.pinned.is_some() {
                    inherited.declined.clone_from(&self.state.versioning.declined);
                }
                inherited
            }
        };
        (inherited, given)
    }
}
