//! Changes to a run's options after its start. They come from explicit requests, and from start requests that attach to
//! an open run.

use std::collections::BTreeSet;

use everspan_proto::{
    common::{Link, Priority, TimeSkippingConfig},
    enums::EventType,
    history::{
        HistoryEvent, WorkflowExecutionOptionsUpdatedEventAttributes, history_event::Attributes,
    },
    workflow::{VersioningOverride, WorkflowExecutionOptions, versioning_override::Override},
    workflowservice::{
        StartWorkflowExecutionRequest, UpdateWorkflowExecutionOptionsRequest,
        UpdateWorkflowExecutionOptionsResponse,
    },
};
use everspan_types::{Error, Result, Version};
use prost_types::FieldMask;

use crate::{
    convert::{camel, normal_override},
    errors::run_closed_error,
    field_mask,
    nexus::{callback::CALLBACKS_MAX, link},
    state::State,
    transaction::Transaction,
    versioning,
};

/// A validated change to a run's options.
#[derive(Clone, Debug)]
pub struct OptionsUpdate {
    given: WorkflowExecutionOptions,
    mask: BTreeSet<String>,
    identity: String,
}

impl OptionsUpdate {
    /// Builds the change from a mask and the values of the fields in it.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the mask names only a part of a versioning override or of a time skipping
    /// config.
    pub fn new(
        given: Option<&WorkflowExecutionOptions>,
        mask: Option<&FieldMask>,
        identity: &str,
    ) -> Result<Self> {
        let mask = mask.map(field_mask::paths).unwrap_or_default();
        // These two deprecated fields together stand for the whole override.
        let parts = ["versioningOverride.behavior", "versioningOverride.deployment"];
        let of_override = |path: &&String| path.starts_with("versioningOverride.");
        let refused = match mask.iter().filter(|path| parts.contains(&path.as_str())).count() {
            1 => Some("versioning_override fields must be updated together"),
            n if mask.iter().filter(of_override).count() > n => {
                Some("versioning_override doesn't support partial updates")
            }
            _ if mask.iter().any(|path| path.starts_with("timeSkippingConfig.")) => {
                Some("time_skipping_config doesn't support partial update")
            }
            _ => None,
        };
        if let Some(why) = refused {
            return Err(Error::invalid(format!("error applying update_options: {why}")));
        }
        Ok(Self { given: given.cloned().unwrap_or_default(), mask, identity: identity.into() })
    }
}

impl OptionsUpdate {
    /// The new versioning override, if the mask names it.
    fn versioning_override(&self) -> Option<Option<&VersioningOverride>> {
        let is_named = self.mask.iter().any(|p| p.split('.').next() == Some("versioningOverride"));
        is_named.then_some(self.given.versioning_override.as_ref())
    }

    /// The new time skipping config, if the mask names it.
    fn time_skipping_config(&self) -> Option<Option<&TimeSkippingConfig>> {
        let is_named = self.mask.contains("timeSkippingConfig");
        is_named.then_some(self.given.time_skipping_config.as_ref())
    }

    /// Validates the change's versioning override for a run on task queue `queue`. `has` tells whether that queue has a
    /// given worker version.
    ///
    /// # Errors
    /// Same as [`versioning::check`].
    pub fn check(&self, queue: &str, has: impl Fn(&Version) -> bool) -> Result<()> {
        let given = self.versioning_override().flatten();
        given.map_or(Ok(()), |given| versioning::check(given, queue, has))
    }

    /// If the override pins the run without naming a version, fills in the version that the run is pinned to now.
    fn complete(&mut self, state: &State) -> Result<()> {
        let given = self.given.versioning_override.as_mut();
        let Some(given) = given.filter(|given| given.r#override.is_some()) else { return Ok(()) };
        *given = normal_override(given);
        let Some(Override::Pinned(pinned)) = &mut given.r#override else { return Ok(()) };
        if pinned.version.is_some() || pinned.behavior == 0 {
            return Ok(());
        }
        let Some(version) = state.pinned_version() else {
            return Err(Error::FailedPrecondition(format!(
                "must specify a specific pinned override version because workflow with id {} has \
                 behavior {} and is not yet pinned to any version",
                state.info.workflow_id,
                camel(state.behavior().as_str_name(), "VERSIONING_BEHAVIOR_")
            )));
        };
        pinned.version = Some(version.to_proto());
        Ok(())
    }
}

impl Transaction<'_> {
    /// Changes the run's options that the request's field mask names, and returns all of its options.
    ///
    /// # Errors
    /// `NOT_FOUND` on a closed run; those of [`OptionsUpdate::new`].
    pub fn update_options(
        &mut self,
        request: &UpdateWorkflowExecutionOptionsRequest,
    ) -> Result<UpdateWorkflowExecutionOptionsResponse> {
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        let mut update = OptionsUpdate::new(
            request.workflow_execution_options.as_ref(),
            request.update_mask.as_ref(),
            &request.identity,
        )?;
        update.complete(self.state)?;
        let queue = self.state.workflow_queue();
        update.check(&queue.name, |version| self.ctx.routing.has(&queue, version))?;
        let (options, is_changed) = self.apply_options(&update);
        #[expect(deprecated, reason = "clients of earlier releases read it")]
        Ok(UpdateWorkflowExecutionOptionsResponse {
            workflow_execution_options: Some(options),
            update_time: is_changed.then(|| self.ctx.now.to_proto()),
        })
    }

    /// Applies a change of options. Returns all options, and whether any changed.
    pub(crate) fn apply_options(
        &mut self,
        update: &OptionsUpdate,
    ) -> (WorkflowExecutionOptions, bool) {
        let current = self.state.info.priority.clone();
        let merged = change_priority(current.clone(), update.given.priority.as_ref(), &update.mask);
        let before = self.state.versioning_override();
        let versioning_override = match update.versioning_override() {
            Some(given) => given.map(normal_override),
            None => before.clone(),
        };
        let known = self.state.time_skipping.config.clone();
        let given = update.time_skipping_config();
        let time_skipping_config = given.map_or(known.clone(), |given| given.cloned());
        // Repeating the same fast-forward starts a new one: it counts from now.
        let is_forwarded =
            given.flatten().is_some_and(|config| config.fast_forward_config.is_some());
        let time_skipping_config_updated = is_forwarded || time_skipping_config != known;
        let options = WorkflowExecutionOptions {
            priority: merged.clone(),
            versioning_override: versioning_override.clone(),
            time_skipping_config: time_skipping_config.clone(),
        };
        if merged == current && versioning_override == before && !time_skipping_config_updated {
            return (options, false);
        }
        let attributes = WorkflowExecutionOptionsUpdatedEventAttributes {
            unset_versioning_override: versioning_override.is_none(),
            versioning_override,
            identity: update.identity.clone(),
            priority: merged,
            time_skipping_config,
            time_skipping_config_updated,
            ..Default::default()
        };
        self.hold_options(attributes, Vec::new());
        (options, true)
    }

    /// Attaches the request ID, callbacks and links of a conflicting start request to this open run, as its options
    /// say.
    ///
    /// # Errors
    /// `NOT_FOUND` on a closed run; `FAILED_PRECONDITION` for too many callbacks.
    pub fn attach_start(&mut self, request: &StartWorkflowExecutionRequest) -> Result<()> {
        if !self.state.is_running() {
            return Err(run_closed_error());
        }
        let Some(options) = &request.on_conflict_options else { return Ok(()) };
        let (attached, _) = self.state.count_callbacks();
        if options.attach_completion_callbacks
            && attached + request.completion_callbacks.len() > CALLBACKS_MAX
        {
            return Err(Error::FailedPrecondition(format!(
                "cannot attach more than {CALLBACKS_MAX} callbacks to a workflow ({attached} callbacks \
                 already attached)"
            )));
        }
        let attributes = WorkflowExecutionOptionsUpdatedEventAttributes {
            attached_request_id: if options.attach_request_id {
                request.request_id.clone()
            } else {
                String::new()
            },
            attached_completion_callbacks: if options.attach_completion_callbacks {
                request.completion_callbacks.clone()
            } else {
                Vec::new()
            },
            ..Default::default()
        };
        let links = match (options.attach_links, options.attach_completion_callbacks) {
            (false, _) => Vec::new(),
            (true, true) => request.links.clone(),
            // Leave out links that the request has only with its callbacks.
            (true, false) => {
                link::with_callbacks(request.links.clone(), &request.completion_callbacks)
            }
        };
        self.hold_options(attributes, links);
        Ok(())
    }

    pub(crate) fn hold_options(
        &mut self,
        attributes: WorkflowExecutionOptionsUpdatedEventAttributes,
        links: Vec<Link>,
    ) {
        // The event turns a speculative task into an ordinary one.
        self.settle_speculative_workflow_task();
        // Offer waiting tasks again with the new priority and version, since both determine the position of a
        // task's row. An activity without a priority uses the run's.
        let has_other_priority =
            attributes.priority.is_some() && attributes.priority != self.state.info.priority;
        let moves = has_other_priority
            || attributes.unset_versioning_override
            || attributes.versioning_override.is_some();
        let event = HistoryEvent {
            event_time: Some(self.ctx.now.to_proto()),
            event_type: EventType::WorkflowExecutionOptionsUpdated as i32,
            links,
            worker_may_ignore: true,
            attributes: Some(Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(
                attributes,
            )),
            ..HistoryEvent::default()
        };
        if !moves {
            return self.hold_event(event);
        }
        self.with_rerouting(|tx| {
            let versioning_before = (tx.state.behavior(), tx.state.version().cloned());
            tx.hold_event(event);
            let versioning_after = (tx.state.behavior(), tx.state.version().cloned());
            if versioning_before != versioning_after {
                tx.leave_worker();
                tx.settle_activities(None);
            }
            if has_other_priority || versioning_before != versioning_after {
                tx.restamp_waiting_tasks();
            }
        });
    }

    /// Increments the stamps of the tasks that wait for a worker, so that their existing task queue entries become
    /// stale.
    fn restamp_waiting_tasks(&mut self) {
        let info = &mut self.state.info;
        if let Some(task) = info.workflow_task.as_mut().filter(|task| !task.is_started()) {
            info.workflow_task_stamp += 1;
            task.stamp = info.workflow_task_stamp;
        }
        let waiting = self.state.activities.iter().filter(|(_, activity)| activity.is_offered());
        let ids: Vec<i64> = waiting.map(|(id, _)| *id).collect();
        for id in ids {
            if let Some(activity) = self.state.activities.get_mut(&id) {
                activity.stamp += 1;
            }
        }
    }
}

/// Returns the priority with the fields of the mask replaced.
pub(crate) fn change_priority(
    current: Option<Priority>,
    given: Option<&Priority>,
    mask: &BTreeSet<String>,
) -> Option<Priority> {
    let mut merged = current;
    if mask.contains("priority") {
        merged = given.cloned();
    }
    let from = given.cloned().unwrap_or_default();
    if mask.contains("priority.priorityKey") {
        merged.get_or_insert_default().priority_key = from.priority_key;
    }
    if mask.contains("priority.fairnessKey") {
        merged.get_or_insert_default().fairness_key.clone_from(&from.fairness_key);
    }
    if mask.contains("priority.fairnessWeight") {
        merged.get_or_insert_default().fairness_weight = from.fairness_weight;
    }
    merged
}
