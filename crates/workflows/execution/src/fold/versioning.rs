//! Applies the events that change a run's worker version, and updates the versioning search attributes.

use everspan_proto::{
    enums::VersioningBehavior as Behavior,
    history::{
        WorkflowExecutionOptionsUpdatedEventAttributes, WorkflowExecutionStartedEventAttributes,
        WorkflowTaskCompletedEventAttributes,
    },
    workflow::{VersioningOverride, versioning_override::Override},
};
use everspan_types::Version;

use crate::{
    convert::{keyword, keyword_list, normal_override},
    state::{
        State,
        versioning::{ATTRIBUTE, ATTRIBUTES, DEPLOYMENT, Notice, Pin, USED, VERSION, Versioning},
    },
};

/// Size limit in bytes of the search attribute [`USED`], which lists the run's past worker versions. The oldest
/// versions are dropped.
const USED_BYTES_MAX: usize = 2 * 1024;

/// Sets the run's initial versioning from its started event.
pub(super) fn apply_started(state: &mut State, a: &WorkflowExecutionStartedEventAttributes) {
    state.info.is_auto_upgrade = false;
    set_override(state, a.versioning_override.as_ref());
    if let Some(version) = &a.inherited_pinned_version {
        state.versioning.behavior = Behavior::Pinned as i32;
        state.versioning.version = Some(Version::from_proto(version));
        if let Some(declined) = &a.declined_target_version_upgrade {
            state.versioning.declined = Some(Notice {
                version: declined.deployment_version.as_ref().map(Version::from_proto),
                revision: declined.revision_number,
            });
        }
    }
    if let Some(inherited) = &a.inherited_auto_upgrade_info {
        let versioning = &mut *state.versioning;
        versioning.behavior = Behavior::AutoUpgrade as i32;
        versioning.version = inherited.source_deployment_version.as_ref().map(Version::from_proto);
        versioning.revision = inherited.source_deployment_revision_number;
        versioning.initial = inherited.continue_as_new_initial_versioning_behavior;
    }
    // Attributes that came with the start belong to the previous run.
    for name in ATTRIBUTES {
        state.info.search_attributes.indexed_fields.remove(name);
    }
    update_search_attributes(state, "");
    if state.versioning.lasting_version().is_some() {
        state.record_versioned_builds(None);
    }
}

/// Records the version and the versioning behavior of the worker that completed a workflow task.
pub(super) fn apply_completed(state: &mut State, a: &WorkflowTaskCompletedEventAttributes) {
    let by = a.deployment_version.as_ref().map(Version::from_proto);
    if by.is_none() && *state.versioning == Versioning::default() {
        if !a.worker_deployment_name.is_empty() {
            update_search_attributes(state, &a.worker_deployment_name);
        }
        return;
    }
    let versioning = &mut *state.versioning;
    // If the task had started on another version, the next one goes there.
    versioning.transition.take_if(|to| *to == by);
    versioning.behavior = a.versioning_behavior;
    let is_versioned = a.versioning_behavior() != Behavior::Unspecified;
    versioning.version = by.clone().filter(|_| is_versioned);
    versioning.pin.take_if(|pin| matches!(pin, Pin::Once(target) if Some(&*target) == by.as_ref()));
    if let Some(version) = by {
        record_used_version(state, &version);
    }
    update_search_attributes(state, &a.worker_deployment_name);
}

/// Applies the versioning override of an options-updated event.
pub(super) fn options_updated(
    state: &mut State,
    a: &WorkflowExecutionOptionsUpdatedEventAttributes,
) {
    if !a.unset_versioning_override && a.versioning_override.is_none() {
        return;
    }
    let before = (state.behavior(), state.version().cloned());
    set_override(state, a.versioning_override.as_ref());
    let versioning = &*state.versioning;
    if versioning.transition.is_some() && (versioning.pin.is_some() || before.0 != state.behavior())
    {
        // A caller may pin a run to end a transition that hangs.
        state.versioning.transition = None;
    }
    update_search_attributes(state, "");
    if before != (state.behavior(), state.version().cloned()) {
        state.record_versioning_change();
    }
}

fn set_override(state: &mut State, given: Option<&VersioningOverride>) {
    let given = given.map(normal_override).and_then(|given| given.r#override);
    state.info.is_auto_upgrade = matches!(given, Some(Override::AutoUpgrade(_)));
    let pin = match given {
        Some(Override::Pinned(pinned)) => {
            pinned.version.as_ref().map(|version| Pin::Lasting(Version::from_proto(version)))
        }
        Some(Override::OneTime(once)) => {
            let target = once.target_deployment_version.as_ref();
            target.map(|version| Pin::Once(Version::from_proto(version)))
        }
        _ => None,
    };
    if state.versioning.pin != pin {
        state.versioning.pin = pin;
    }
}

fn record_used_version(state: &mut State, version: &Version) {
    let version = version.to_string();
    if state.versioning.used.contains(&version) {
        return;
    }
    let used = &mut state.versioning.used;
    used.push(version);
    while used.len() > 1 && used.iter().map(String::len).sum::<usize>() > USED_BYTES_MAX {
        used.remove(0);
    }
    let payload = keyword_list(used);
    state.info.search_attributes.indexed_fields.insert(USED.to_owned(), payload);
}

/// Updates the search attributes with the run's deployment, version and versioning behavior. `named` is the deployment
/// to show if the run has no version, as reported by the worker.
fn update_search_attributes(state: &mut State, named: &str) {
    let versioning = &*state.versioning;
    // A transition does not count: it may fail.
    let behavior = match &versioning.pin {
        _ if state.info.is_auto_upgrade => Behavior::AutoUpgrade,
        Some(_) => Behavior::Pinned,
        None => Behavior::try_from(versioning.behavior).unwrap_or_default(),
    };
    let version = versioning.lasting_version();
    let deployment = version.map_or(named, |version| version.deployment.as_str()).to_owned();
    let behavior = match behavior {
        Behavior::Pinned => "Pinned",
        Behavior::AutoUpgrade => "AutoUpgrade",
        Behavior::Unspecified => "",
    };
    let version = version.map(ToString::to_string).unwrap_or_default();
    let values = [(DEPLOYMENT, deployment), (VERSION, version), (ATTRIBUTE, behavior.to_owned())];
    let fields = &mut state.info.search_attributes.indexed_fields;
    for (name, value) in values {
        if value.is_empty() {
            fields.remove(name);
        } else {
            fields.insert(name.to_owned(), keyword(&value));
        }
    }
}
