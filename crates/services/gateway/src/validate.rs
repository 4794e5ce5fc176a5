//! Validates requests, with the Temporal server's error messages.

use everspan_execution::{
    convert::{checked_duration, is_internal_queue},
    retry::RetryPolicy,
    validate_cron, versioning,
};
use everspan_meta::Namespace;
use everspan_proto::{
    common::{Callback, Link, Payload, SearchAttributes, WorkflowExecution},
    enums::{IndexedValueType, TaskQueueKind, WorkflowIdConflictPolicy, WorkflowIdReusePolicy},
    sdk::UserMetadata,
    taskqueue::TaskQueue,
    worker::WorkerHeartbeat,
    workflowservice as api,
};
use everspan_types::{Error, Limits, Poller, RESERVED_QUEUE, Result, Time, Version};
use prost::Message;
use uuid::Uuid;

/// Temporal's text for an oversized payload.
pub(crate) const BLOB_TOO_LARGE: &str = "Blob data size exceeds limit.";
/// Most links in a request.
const LINKS_MAX: usize = 10;
/// Largest link, in bytes; the Temporal server's default.
const LINK_SIZE_MAX: usize = 4_000;
/// Most search attributes in a request. This and the next two limits are as in the Temporal server.
const ATTRIBUTES_MAX: usize = 100;
/// Largest value of a search attribute, in bytes.
const ATTRIBUTE_BYTES_MAX: usize = 2 << 10;
/// Largest total size of search attributes in a request, in bytes.
const ATTRIBUTES_BYTES_MAX: usize = 40 << 10;
/// Largest heartbeat of a worker, in bytes. Those of SDKs are a hundredth of it.
const HEARTBEAT_MAX: usize = 64 << 10;

fn invalid<T>(text: impl Into<String>) -> Result<T> {
    Err(Error::invalid(text))
}

pub(crate) fn workflow_id(id: &str, limits: &Limits) -> Result<()> {
    if id.is_empty() {
        return invalid("WorkflowId is not set on request.");
    }
    if id.len() > limits.id_length_max {
        return invalid("WorkflowId length exceeds limit.");
    }
    Ok(())
}

/// Checks an execution, and returns its workflow ID.
pub(crate) fn execution(e: Option<&WorkflowExecution>) -> Result<&str> {
    let Some(e) = e else { return invalid("Execution is not set on request.") };
    if e.workflow_id.is_empty() {
        return invalid("WorkflowId is not set on request.");
    }
    if !e.run_id.is_empty() && Uuid::parse_str(&e.run_id).is_err() {
        return invalid("Invalid RunId.");
    }
    Ok(&e.workflow_id)
}

/// Checks a worker's instance key, which is kept in memory.
pub(crate) fn instance_key(key: &str, limits: &Limits) -> Result<()> {
    if key.len() > limits.id_length_max {
        return Err(Error::invalid("WorkerInstanceKey exceeds length limit."));
    }
    Ok(())
}

/// Checks a worker's heartbeat, which is kept in memory.
pub(crate) fn heartbeat(h: &WorkerHeartbeat, limits: &Limits) -> Result<()> {
    instance_key(&h.worker_instance_key, limits)?;
    if h.encoded_len() > HEARTBEAT_MAX {
        return Err(Error::invalid(format!(
            "WorkerHeartbeat exceeds size limit of {HEARTBEAT_MAX} bytes."
        )));
    }
    Ok(())
}

pub(crate) fn identity(text: &str, limits: &Limits) -> Result<()> {
    if text.len() > limits.id_length_max {
        return invalid("Identity length exceeds limit.");
    }
    Ok(())
}

/// Checks a poller's description, which is kept for a while.
pub(crate) fn worker(poller: &Poller, limits: &Limits) -> Result<()> {
    let build = poller.worker_version.as_ref().map(|version| version.build_id.as_str());
    let deployment = poller.deployment_options.as_ref();
    let deployment = deployment.map(|d| [d.deployment_name.as_str(), d.build_id.as_str()]);
    let texts = [Some(poller.worker_instance_key.as_str()), build];
    let mut texts = texts.into_iter().flatten().chain(deployment.into_iter().flatten());
    if texts.any(|text| text.len() > limits.id_length_max) {
        return invalid("Worker's instance key, deployment name or build ID length exceeds limit.");
    }
    Ok(())
}

/// Length of the prefix of version names in the Temporal server. It reduces the limit for names, here as there.
const VERSION_NAME_PREFIX: usize = 39;

fn version_part(what: &str, text: &str, limits: &Limits) -> Result<()> {
    if text.len() > limits.id_length_max.saturating_sub(VERSION_NAME_PREFIX) / 2 {
        return invalid(format!("size of {what} larger than the maximum allowed"));
    }
    if text.starts_with("__") {
        return invalid(format!("{what} cannot start with '__'"));
    }
    Ok(())
}

/// Checks the name of a worker deployment.
pub(crate) fn deployment(name: &str, limits: &Limits) -> Result<()> {
    if name.is_empty() {
        return invalid("deployment name cannot be empty");
    }
    if let Some(delimiter) = ['.', ':'].into_iter().find(|c| name.contains(*c)) {
        return invalid(format!("worker deployment name cannot contain '{delimiter}'"));
    }
    version_part("WorkerDeploymentName", name, limits)
}

/// Checks the build ID of a version.
pub(crate) fn build_id(id: &str, limits: &Limits) -> Result<()> {
    if id.is_empty() {
        return invalid("build ID cannot be empty");
    }
    version_part("BuildID", id, limits)
}

/// Checks a worker's version.
pub(crate) fn version(version: &Version, limits: &Limits) -> Result<()> {
    if version.deployment.is_empty() || version.build_id.is_empty() {
        return invalid("Deployment name and build id must be set together.");
    }
    deployment(&version.deployment, limits)?;
    build_id(&version.build_id, limits)
}

pub(crate) fn request_id(id: &mut String, limits: &Limits) -> Result<()> {
    if id.is_empty() {
        *id = Uuid::new_v4().to_string();
    }
    if id.len() > limits.id_length_max {
        return invalid("RequestId length exceeds limit.");
    }
    Ok(())
}

/// Checks a task queue's name. With `user_defined`, refuses names that are reserved for the server.
pub(crate) fn task_queue(
    queue: Option<&TaskQueue>,
    user_defined: bool,
    limits: &Limits,
) -> Result<String> {
    let Some(queue) = queue else { return invalid("taskQueue is not set") };
    if queue.name.is_empty() {
        return invalid("missing task queue name");
    }
    if queue.name.len() > limits.id_length_max {
        return invalid("taskQueue length exceeds limit");
    }
    if user_defined && queue.name.starts_with(RESERVED_QUEUE) {
        return invalid(format!(
            "task queue name cannot start with reserved prefix {RESERVED_QUEUE}"
        ));
    }
    if user_defined && is_internal_queue(&queue.name) {
        return invalid(format!("cannot use internal per-namespace task queue:{}", queue.name));
    }
    if queue.kind() == TaskQueueKind::Sticky && user_defined {
        return invalid("sticky task queues cannot be used here");
    }
    Ok(queue.name.clone())
}

pub(crate) fn links<'a>(links: impl IntoIterator<Item = &'a Link>) -> Result<()> {
    let sizes: Vec<usize> = links.into_iter().map(Message::encoded_len).collect();
    if sizes.len() > LINKS_MAX {
        return invalid(format!(
            "cannot attach more than {LINKS_MAX} links per request, got {}",
            sizes.len()
        ));
    }
    match sizes.into_iter().find(|size| *size > LINK_SIZE_MAX) {
        Some(size) => invalid(format!("link exceeds allowed size of {LINK_SIZE_MAX}, got {size}")),
        None => Ok(()),
    }
}

pub(crate) fn user_metadata(m: Option<&UserMetadata>, limits: &Limits) -> Result<()> {
    let size = |p: &Option<Payload>| p.as_ref().map_or(0, |p| p.data.len());
    let Some(m) = m else { return Ok(()) };
    if size(&m.summary) > limits.user_metadata_summary_max {
        return invalid("UserMetadata.Summary exceeds size limit.");
    }
    if size(&m.details) > limits.user_metadata_details_max {
        return invalid("UserMetadata.Details exceeds size limit.");
    }
    Ok(())
}

fn bad_duration(name: &str, error: &impl std::fmt::Display) -> Error {
    Error::invalid(format!("An invalid {name}Seconds is set on request. cause: {error}"))
}

/// Fills in defaults, and validates a start. [`crate::callbacks`] validates its callbacks.
pub(crate) fn start(
    r: &mut api::StartWorkflowExecutionRequest,
    now: Time,
    limits: &Limits,
    namespace: &Namespace,
    has_version: impl Fn(&str, &Version) -> bool,
) -> Result<()> {
    if r.time_skipping_state_propagation.is_some() {
        let what =
            "time_skipping_state_propagation is experimental, and only the server may set it";
        return Err(Error::Unimplemented(what.into()));
    }
    policies(&mut r.workflow_id_reuse_policy, &mut r.workflow_id_conflict_policy, false)?;
    if r.workflow_id.len() > limits.id_length_max {
        return invalid(format!(
            "WorkflowId exceeds maximum allowed length ({}/{})",
            r.workflow_id.len(),
            limits.id_length_max
        ));
    }
    workflow_id(&r.workflow_id, limits)?;
    if let Some(policy) = &r.retry_policy {
        RetryPolicy::from_proto(policy)?;
    }
    if r.workflow_start_delay.is_some() {
        if !r.cron_schedule.is_empty() {
            return invalid("CronSchedule and WorkflowStartDelay may not be used together.");
        }
        checked_duration(r.workflow_start_delay.as_ref())
            .map_err(|e| bad_duration("WorkflowStartDelay", &e))?;
    }
    validate_cron(&r.cron_schedule, now).map_err(|e| Error::InvalidArgument(e.to_string()))?;
    let kind = r.workflow_type.as_ref().map_or("", |t| t.name.as_str());
    if kind.is_empty() {
        return invalid("WorkflowType is not set on request.");
    }
    if kind.len() > limits.id_length_max {
        return invalid("WorkflowType length exceeds limit.");
    }
    task_queue(r.task_queue.as_ref(), true, limits)?;
    for (d, name) in [
        (&r.workflow_execution_timeout, "WorkflowExecutionTimeout"),
        (&r.workflow_run_timeout, "WorkflowRunTimeout"),
        (&r.workflow_task_timeout, "WorkflowTaskTimeout"),
    ] {
        checked_duration(d.as_ref()).map_err(|e| bad_duration(name, &e))?;
    }
    request_id(&mut r.request_id, limits)?;
    identity(&r.identity, limits)?;
    if let Some(attributes) = &mut r.search_attributes {
        search_attributes(attributes, namespace)?;
    }
    priority(r.priority.as_ref())?;
    links_beside(&r.links, &r.completion_callbacks)?;
    // The start event contains the callbacks with their links, so do not repeat these.
    let callbacks = r.completion_callbacks.iter();
    let of_callbacks: Vec<&Link> = callbacks.flat_map(|callback| &callback.links).collect();
    r.links.retain(|link| !of_callbacks.contains(&link));
    if let Some(exceeded) =
        limits.exceeded_payload(r.input.as_ref().map_or(0, Message::encoded_len))
    {
        return Err(Error::invalid(exceeded.message(BLOB_TOO_LARGE, &namespace.name)));
    }
    if r.memo.as_ref().map_or(0, Message::encoded_len) > limits.memo_size_max {
        return invalid("Memo size exceeds limit.");
    }
    user_metadata(r.user_metadata.as_ref(), limits)?;
    let queue = r.task_queue.as_ref().map_or("", |q| q.name.as_str());
    let given = r.versioning_override.as_ref();
    given.map_or(Ok(()), |given| versioning::check(given, queue, |v| has_version(queue, v)))
}

/// Checks the links of a start together with those of its callbacks. SDKs may put the same link in both.
pub(crate) fn links_beside(own: &[Link], callbacks: &[Callback]) -> Result<()> {
    let of_callbacks: Vec<&Link> = callbacks.iter().flat_map(|callback| &callback.links).collect();
    links(
        own.iter().filter(|link| !of_callbacks.contains(link)).chain(of_callbacks.iter().copied()),
    )
}

/// Refuses invalid priorities.
pub(crate) fn priority(p: Option<&everspan_proto::common::Priority>) -> Result<()> {
    everspan_types::check_priority(p).map_err(Error::invalid)
}

/// Fills in defaults for the two ID policies, and refuses forbidden combinations.
pub(crate) fn policies(reuse: &mut i32, conflict: &mut i32, signals: bool) -> Result<()> {
    #[allow(deprecated)]
    let terminate_if_running = WorkflowIdReusePolicy::TerminateIfRunning as i32;
    if *reuse == WorkflowIdReusePolicy::Unspecified as i32 {
        *reuse = WorkflowIdReusePolicy::AllowDuplicate as i32;
    }
    if *reuse == terminate_if_running {
        if *conflict != WorkflowIdConflictPolicy::Unspecified as i32 {
            return invalid(
                "Invalid WorkflowIDReusePolicy: WORKFLOW_ID_REUSE_POLICY_TERMINATE_IF_RUNNING \
                 cannot be used together with a WorkflowIDConflictPolicy",
            );
        }
        *reuse = WorkflowIdReusePolicy::AllowDuplicate as i32;
        *conflict = WorkflowIdConflictPolicy::TerminateExisting as i32;
    }
    if *conflict == WorkflowIdConflictPolicy::Unspecified as i32 {
        *conflict = if signals {
            WorkflowIdConflictPolicy::UseExisting as i32
        } else {
            WorkflowIdConflictPolicy::Fail as i32
        };
    }
    if signals && *conflict == WorkflowIdConflictPolicy::Fail as i32 {
        return invalid(
            "Invalid WorkflowIDConflictPolicy: WORKFLOW_ID_CONFLICT_POLICY_FAIL is not supported \
             for this operation.",
        );
    }
    if *conflict == WorkflowIdConflictPolicy::TerminateExisting as i32
        && *reuse == WorkflowIdReusePolicy::RejectDuplicate as i32
    {
        return invalid(
            "Invalid WorkflowIDReusePolicy: WORKFLOW_ID_REUSE_POLICY_REJECT_DUPLICATE cannot be \
             used together with WorkflowIdConflictPolicy \
             WORKFLOW_ID_CONFLICT_POLICY_TERMINATE_EXISTING",
        );
    }
    Ok(())
}

/// Checks the names and values of search attributes, and adds each one's type to its metadata. A type
/// that the client gave stays if it suits, since SDKs compare typed attributes by it.
pub(crate) fn search_attributes(
    attributes: &mut SearchAttributes,
    namespace: &Namespace,
) -> Result<()> {
    let count = attributes.indexed_fields.len();
    if count > ATTRIBUTES_MAX {
        return invalid(format!(
            "number of search attributes {count} exceeds limit {ATTRIBUTES_MAX}"
        ));
    }
    for (name, payload) in &mut attributes.indexed_fields {
        let kind = everspan_visibility::settable_system_attribute(name)
            .or_else(|| namespace.attributes.get(name).and_then(|k| type_name(*k)));
        let Some(kind) = kind else {
            if everspan_visibility::is_system_attribute(name) {
                return invalid(format!("{name} attribute can't be set in SearchAttributes"));
            }
            return invalid(format!(
                "Namespace {} has no mapping defined for search attribute {name}",
                namespace.name
            ));
        };
        let is_list = kind == "Keyword"
            && everspan_visibility::is_several_keywords(payload)
            && !everspan_visibility::is_system_attribute(name);
        let kind = if is_list { "KeywordList" } else { kind };
        let registered = everspan_visibility::AttributeType::from_name(kind);
        let keeps = registered.is_some_and(|r| everspan_visibility::keeps_type(name, payload, r));
        let given = payload.metadata.insert("type".into(), kind.into()).filter(|_| keeps);
        let is_unset = payload.metadata.get("encoding").is_some_and(|e| e == "binary/null")
            || payload.data.is_empty()
            || payload.data.as_ref() == b"null"
            || payload.data.as_ref() == b"[]";
        if !is_unset && !everspan_visibility::is_valid(payload) {
            let value = serde_json::from_slice(&payload.data).map_or_else(
                |_| String::from_utf8_lossy(&payload.data).into_owned(),
                |v| format_value(&v),
            );
            return invalid(format!(
                "invalid value for search attribute {name} of type {kind}: {value}"
            ));
        }
        payload.metadata.extend(given.map(|kind| ("type".into(), kind)));
    }
    for (name, payload) in &attributes.indexed_fields {
        let size = payload.data.len();
        if size > ATTRIBUTE_BYTES_MAX {
            return invalid(format!(
                "search attribute {name} value size {size} exceeds size limit {ATTRIBUTE_BYTES_MAX}"
            ));
        }
    }
    let size = attributes.encoded_len();
    if size > ATTRIBUTES_BYTES_MAX {
        return invalid(format!(
            "total size of search attributes {size} exceeds size limit {ATTRIBUTES_BYTES_MAX}"
        ));
    }
    Ok(())
}

/// Formats a value as in the Temporal server's errors.
fn format_value(value: &serde_json::Value) -> String {
    use serde_json::Value;
    match value {
        Value::String(text) => text.clone(),
        Value::Array(all) => {
            format!("[{}]", all.iter().map(format_value).collect::<Vec<_>>().join(" "))
        }
        Value::Null => "<nil>".into(),
        other => other.to_string(),
    }
}

/// Name of an attribute type, such as `Keyword`. `None` for an unknown type.
pub(crate) fn type_name(kind: i32) -> Option<&'static str> {
    let kind = IndexedValueType::try_from(kind).ok()?;
    (kind != IndexedValueType::Unspecified).then(|| everspan_meta::type_name(kind))
}

pub(crate) fn signal_name(name: &str, limits: &Limits) -> Result<()> {
    if name.is_empty() {
        return invalid("SignalName is not set on request.");
    }
    if name.len() > limits.id_length_max {
        return invalid("SignalName length exceeds limit.");
    }
    Ok(())
}
