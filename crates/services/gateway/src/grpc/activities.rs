//! Standalone activities. Operators' calls for them are in `operations.rs`.

use everspan_execution::{
    UNDO_LEASE_ID,
    convert::checked_duration,
    retry::RetryPolicy,
    standalone::{StandaloneKind, activity, id_of},
};
use everspan_meta::Namespace;
use everspan_proto::{
    activity::ActivityExecutionListInfo,
    common::{ActivityType, Link, link},
    enums::{ActivityIdConflictPolicy, ActivityIdReusePolicy},
    workflow::WorkflowExecutionInfo,
    workflowservice::{self as api, count_activity_executions_response::AggregationGroup},
};
use everspan_shard::call::ShardCall;
use everspan_types::{
    Error, Limits, QueueKey, Result, TaskKind,
    rpc::{Needs, Request},
};
use everspan_visibility::{Division, Query};
use uuid::Uuid;

use super::{
    CallContext, Frontend,
    standalone::{check_length, check_run, custom_attributes, duration, query_within},
};
use crate::{call_tracking, validate};

/// Error for an invalid run ID.
const BAD_RUN: &str = "invalid run id: must be a valid UUID";

const LISTS: Division<'_> = Division {
    name: StandaloneKind::Activity.division(),
    id: "ActivityId",
    id_prefix: StandaloneKind::Activity.id_prefix(),
    kind: "ActivityType",
    attributes: &[],
};

impl Frontend {
    /// Sends a request to the shard of an activity.
    pub(super) async fn send_to_activity<C: ShardCall>(
        &self,
        cx: &CallContext,
        namespace: &str,
        activity_id: &str,
        call: C,
    ) -> Result<C::Response> {
        self.send_to_standalone(cx, StandaloneKind::Activity, (namespace, activity_id), call).await
    }

    pub(crate) async fn start_activity_execution(
        &self,
        cx: CallContext,
        mut r: api::StartActivityExecutionRequest,
    ) -> Result<api::StartActivityExecutionResponse> {
        let namespace = self.namespace_for_start(&r.namespace)?;
        self.check_activity_start(&mut r, &namespace)?;
        if r.activity_id == UNDO_LEASE_ID {
            cx.who.check(Needs::Admin, None)?;
        }
        let activity_id = r.activity_id.clone();
        let workflow_id = StandaloneKind::Activity.workflow_id(&activity_id);
        if r.request_eager_execution {
            let name = r.task_queue.as_ref().map(|queue| queue.name.clone()).unwrap_or_default();
            let queue = QueueKey { namespace: namespace.id, kind: TaskKind::Activity, name };
            r.request_eager_execution = self.may_skip_queue(&queue);
        }
        let mut response = self.send_request(&cx, &namespace, &workflow_id, r).await?;
        if let Some(task) = &mut response.eager_activity_task {
            cx.add_task(&task.task_token);
            everspan_broker::count_eager(TaskKind::Activity, 1);
            task.workflow_namespace.clone_from(&namespace.name);
            call_tracking::record_given(&task.task_token);
        }
        let (namespace, run_id) = (namespace.name.clone(), response.run_id.clone());
        let activity = link::Activity { namespace, activity_id, run_id };
        response.link = Some(Link { variant: Some(link::Variant::Activity(activity)) });
        Ok(response)
    }

    fn check_activity_start(
        &self,
        r: &mut api::StartActivityExecutionRequest,
        namespace: &Namespace,
    ) -> Result<()> {
        let limits = &*self.limits_of(namespace.id);
        if r.request_id.is_empty() {
            r.request_id = Uuid::new_v4().to_string();
        }
        validate::task_queue(r.task_queue.as_ref(), true, limits)?;
        activity::prepare(r, limits)?;
        self.check_nexus_context(&mut r.propagated_nexus_serialization_context)?;
        for (text, name) in [(&r.request_id, "request ID"), (&r.identity, "identity")] {
            check_length(name, text, limits.id_length_max)?;
        }
        match r.id_reuse_policy() {
            _ if ActivityIdReusePolicy::try_from(r.id_reuse_policy).is_err() => {
                let what = format!("unsupported ID reuse policy: {}", r.id_reuse_policy);
                return Err(Error::invalid(what));
            }
            ActivityIdReusePolicy::Unspecified => {
                r.set_id_reuse_policy(ActivityIdReusePolicy::AllowDuplicate);
            }
            _ => {}
        }
        match r.id_conflict_policy() {
            _ if ActivityIdConflictPolicy::try_from(r.id_conflict_policy).is_err() => {
                let what = format!("unsupported ID conflict policy: {}", r.id_conflict_policy);
                return Err(Error::invalid(what));
            }
            ActivityIdConflictPolicy::Unspecified => {
                r.set_id_conflict_policy(ActivityIdConflictPolicy::Fail);
            }
            _ => {}
        }
        if let Some(text) =
            self.oversize_message(&namespace.name, r.input.as_ref(), "input exceeds length limit")
        {
            return Err(Error::invalid(text));
        }
        validate::user_metadata(r.user_metadata.as_ref(), limits)?;
        if let Some(attributes) = &mut r.search_attributes {
            validate::search_attributes(attributes, namespace)?;
        }
        self.callback_rules().check_start(&mut r.completion_callbacks)?;
        validate::links_beside(&r.links, &r.completion_callbacks)?;
        if let Some(options) = &r.on_conflict_options {
            let refuse = |why: &str| Err(Error::invalid(format!("on_conflict_options: {why}")));
            if options.attach_completion_callbacks && !options.attach_request_id {
                return refuse("attach_completion_callbacks requires attach_request_id to be set");
            }
            let has_any = !r.links.is_empty() || !r.completion_callbacks.is_empty();
            if options.attach_request_id && !has_any {
                return refuse(
                    "attach_request_id requires at least one completion callback or link",
                );
            }
        }
        Ok(())
    }

    pub(crate) async fn describe_activity_execution(
        &self,
        cx: CallContext,
        r: api::DescribeActivityExecutionRequest,
    ) -> Result<api::DescribeActivityExecutionResponse> {
        self.check_activity(&r.activity_id)?;
        let waits = r.waits();
        if waits && r.run_id.is_empty() {
            return Err(Error::invalid("run id is required when long poll token is provided"));
        }
        check_run(&r.run_id, BAD_RUN)?;
        let (name, id) = (r.namespace.clone(), r.activity_id.clone());
        self.send_to_activity(&cx, &name, &id, r).await
    }

    pub(crate) async fn poll_activity_execution(
        &self,
        cx: CallContext,
        r: api::PollActivityExecutionRequest,
    ) -> Result<api::PollActivityExecutionResponse> {
        self.check_activity(&r.activity_id)?;
        check_run(&r.run_id, BAD_RUN)?;
        let (name, id) = (r.namespace.clone(), r.activity_id.clone());
        self.send_to_activity(&cx, &name, &id, r).await
    }

    pub(crate) async fn request_cancel_activity_execution(
        &self,
        cx: CallContext,
        mut r: api::RequestCancelActivityExecutionRequest,
    ) -> Result<api::RequestCancelActivityExecutionResponse> {
        let ending = (&mut r.request_id, r.identity.as_str(), r.reason.as_str());
        self.check_ending(&r.activity_id, &r.run_id, ending)?;
        let (name, id) = (r.namespace.clone(), r.activity_id.clone());
        self.send_to_activity(&cx, &name, &id, r).await
    }

    pub(crate) async fn terminate_activity_execution(
        &self,
        cx: CallContext,
        mut r: api::TerminateActivityExecutionRequest,
    ) -> Result<api::TerminateActivityExecutionResponse> {
        let ending = (&mut r.request_id, r.identity.as_str(), r.reason.as_str());
        self.check_ending(&r.activity_id, &r.run_id, ending)?;
        let (name, id) = (r.namespace.clone(), r.activity_id.clone());
        self.send_to_activity(&cx, &name, &id, r).await
    }

    pub(crate) async fn delete_activity_execution(
        &self,
        cx: CallContext,
        r: api::DeleteActivityExecutionRequest,
    ) -> Result<api::DeleteActivityExecutionResponse> {
        self.check_activity(&r.activity_id)?;
        check_run(&r.run_id, BAD_RUN)?;
        let (name, id) = (r.namespace.clone(), r.activity_id.clone());
        self.send_to_activity(&cx, &name, &id, r).await
    }

    fn check_activity(&self, activity_id: &str) -> Result<()> {
        if activity_id.is_empty() {
            return Err(Error::invalid("activity ID is required"));
        }
        check_length("activity ID", activity_id, self.limits().id_length_max)
    }

    /// Checks a request to end an activity, and adds a request ID if it has none.
    fn check_ending(
        &self,
        activity_id: &str,
        run_id: &str,
        (request_id, identity, reason): (&mut String, &str, &str),
    ) -> Result<()> {
        self.check_activity(activity_id)?;
        if request_id.is_empty() {
            *request_id = Uuid::new_v4().to_string();
        }
        check_length("request ID", request_id, self.limits().id_length_max)?;
        check_length("identity", identity, self.limits().id_length_max)?;
        check_run(run_id, BAD_RUN)?;
        if reason.len() > self.limits().blob_size_max {
            return Err(Error::invalid("reason exceeds length limit"));
        }
        Ok(())
    }

    pub(crate) async fn list_activity_executions(
        &self,
        cx: CallContext,
        r: api::ListActivityExecutionsRequest,
    ) -> Result<api::ListActivityExecutionsResponse> {
        let selection = (r.namespace.as_str(), r.query.as_str());
        let (found, next_page_token) =
            self.page_within(&cx, &LISTS, selection, r.page_size, &r.next_page_token).await?;
        let executions = found.into_iter().map(entry).collect();
        Ok(api::ListActivityExecutionsResponse { executions, next_page_token })
    }

    pub(crate) async fn count_activity_executions(
        &self,
        cx: CallContext,
        r: api::CountActivityExecutionsRequest,
    ) -> Result<api::CountActivityExecutionsResponse> {
        let counted = self.count_within(&cx, &LISTS, (&r.namespace, &r.query)).await?;
        let groups = counted.groups.into_iter();
        let groups = groups
            .map(|group| AggregationGroup { group_values: group.group_values, count: group.count });
        Ok(api::CountActivityExecutionsResponse { count: counted.count, groups: groups.collect() })
    }
}

/// Limits a client's filter to activities.
pub(crate) fn activity_query(namespace: &Namespace, text: &str) -> Result<Query> {
    query_within(&LISTS, namespace, text)
}

/// An activity's entry in a list.
fn entry(found: WorkflowExecutionInfo) -> ActivityExecutionListInfo {
    let execution = found.execution.clone().unwrap_or_default();
    let (search_attributes, duration) = (custom_attributes(&found), duration(&found));
    ActivityExecutionListInfo {
        activity_id: id_of(&execution.workflow_id).to_owned(),
        run_id: execution.run_id,
        activity_type: found.r#type.as_ref().map(|kind| ActivityType { name: kind.name.clone() }),
        schedule_time: found.start_time,
        close_time: found.close_time,
        status: activity::status(found.status()) as i32,
        search_attributes: Some(search_attributes),
        task_queue: found.task_queue,
        state_transition_count: found.state_transition_count,
        state_size_bytes: found.history_size_bytes,
        execution_duration: duration,
        execution_time: found.execution_time,
    }
}

/// Activity options that a field mask may name.
const OPTIONS: [&str; 15] = [
    "task_queue.name",
    "schedule_to_close_timeout",
    "schedule_to_start_timeout",
    "start_to_close_timeout",
    "heartbeat_timeout",
    "priority",
    "priority.priority_key",
    "priority.fairness_key",
    "priority.fairness_weight",
    "retry_policy",
    "retry_policy.initial_interval",
    "retry_policy.backoff_coefficient",
    "retry_policy.maximum_interval",
    "retry_policy.maximum_attempts",
    "start_delay",
];

/// Checks an activity's new options, and fills in missing parts of the retry policy.
pub(super) fn check_options(
    r: &mut api::UpdateActivityExecutionOptionsRequest,
    limits: &Limits,
) -> Result<()> {
    if r.restore_original {
        return Ok(());
    }
    let paths = r.update_mask.as_ref().map(|mask| mask.paths.clone()).unwrap_or_default();
    let known = |path: &str| OPTIONS.into_iter().find(|option| is_same_path(option, path));
    let mut named = Vec::with_capacity(paths.len());
    for path in &paths {
        let unsupported = || Error::invalid(format!("unsupported update_mask path: {path:?}"));
        named.push(known(path).ok_or_else(unsupported)?);
    }
    let has = |option: &str| named.contains(&option);
    let options = r.activity_options.get_or_insert_default();
    if has("task_queue.name") {
        validate::task_queue(options.task_queue.as_ref(), true, limits)?;
    }
    for (option, given, name) in [
        ("schedule_to_close_timeout", options.schedule_to_close_timeout, "ScheduleToCloseTimeout"),
        ("schedule_to_start_timeout", options.schedule_to_start_timeout, "ScheduleToStartTimeout"),
        ("start_to_close_timeout", options.start_to_close_timeout, "StartToCloseTimeout"),
        ("heartbeat_timeout", options.heartbeat_timeout, "HeartbeatTimeout"),
        ("start_delay", options.start_delay, "StartDelay"),
    ] {
        if has(option) {
            checked_duration(given.as_ref())
                .map_err(|e| Error::invalid(format!("invalid {name}: {e}")))?;
        }
    }
    if named.iter().any(|option| option.starts_with("priority")) {
        validate::priority(options.priority.as_ref())?;
    }
    let coefficient = options.retry_policy.as_ref().map_or(0.0, |p| p.backoff_coefficient);
    if has("retry_policy.backoff_coefficient") && coefficient < 1.0 {
        let what = "BackoffCoefficient cannot be less than 1 on retry policy.";
        return Err(Error::invalid(what));
    }
    if has("retry_policy") {
        let policy = options.retry_policy.clone().unwrap_or_default();
        options.retry_policy = Some(RetryPolicy::from_proto(&policy)?.to_proto());
    }
    Ok(())
}

/// True if a mask's path names an option, in snake case or in camel case.
fn is_same_path(option: &str, path: &str) -> bool {
    let plain = |text: &str| text.replace('_', "").to_lowercase();
    plain(option) == plain(path)
}
