//! The keys that say what a schedule starts.

use everspan_proto::{
    common::{Header, Memo, Payloads, Priority, RetryPolicy, SearchAttributes, WorkflowType},
    sdk::UserMetadata,
    workflow::NewWorkflowExecutionInfo,
};
use everspan_types::duration;
use serde_json::{Value, json};

use super::{AttributeCheck, any_field, read_fields, unless_default};
use crate::{
    api_client::new_workflow::{normal_queue, proto_duration},
    namespace_file::{
        entry::TomlEntry,
        payloads,
        section::{FileResult, Section},
    },
};

pub(super) const KEYS: &str = "type task_queue workflow_id input execution_timeout run_timeout task_timeout retry \
    static_summary static_details priority_key fairness_key fairness_weight memo search_attributes headers";

fn count(value: Value) -> Result<i32, &'static str> {
    value.as_u64().and_then(|count| count.try_into().ok()).ok_or("must be a whole number")
}

fn read_retry(section: Section<'_>) -> FileResult<Option<RetryPolicy>> {
    section.allow("initial_interval backoff_coefficient maximum_interval maximum_attempts non_retryable_error_types")?;
    let coefficient = section.get("backoff_coefficient", |value| {
        value.as_f64().filter(|factor| *factor >= 1.0).ok_or("must be a number of 1 or more")
    })?;
    let policy = RetryPolicy {
        initial_interval: proto_duration(section.duration("initial_interval")?),
        backoff_coefficient: coefficient.unwrap_or_default(),
        maximum_interval: proto_duration(section.duration("maximum_interval")?),
        maximum_attempts: section.get("maximum_attempts", count)?.unwrap_or_default(),
        non_retryable_error_types: section
            .parse_list("non_retryable_error_types", |name| Ok::<_, String>(name.into()))?,
    };
    Ok(section.exists().then_some(policy))
}

fn retry_value(policy: RetryPolicy) -> Value {
    let interval = |interval| duration::positive(interval).map(duration::compact);
    let mut fields = json!({
        "initial_interval": interval(policy.initial_interval),
        "backoff_coefficient": unless_default(policy.backoff_coefficient),
        "maximum_interval": interval(policy.maximum_interval),
        "maximum_attempts": Some(policy.maximum_attempts).filter(|count| *count > 0),
        "non_retryable_error_types": unless_default(policy.non_retryable_error_types),
    });
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    fields
}

/// Adds the keys to `extra`.
pub(super) fn read(
    section: Section<'_>,
    id: &str,
    extra: NewWorkflowExecutionInfo,
    check: AttributeCheck<'_>,
) -> FileResult<NewWorkflowExecutionInfo> {
    let input = section.get("input", |value| match value {
        Value::Array(arguments) => arguments.into_iter().map(payloads::read).collect(),
        _ => {
            Err("must be a list with one value for each argument, such as [\"tea\", 2]".to_owned())
        }
    })?;
    let metadata = UserMetadata {
        summary: section.get("static_summary", payloads::read)?,
        details: section.get("static_details", payloads::read)?,
    };
    let priority = Priority {
        priority_key: section.get("priority_key", count)?.unwrap_or_default(),
        fairness_key: section.text("fairness_key")?.unwrap_or_default(),
        fairness_weight: section.parse("fairness_weight", str::parse::<f32>)?.unwrap_or_default(),
    };
    let fields =
        |key, check: AttributeCheck<'_>| read_fields(section, key, check).map(unless_default);
    Ok(NewWorkflowExecutionInfo {
        workflow_id: section.name("workflow_id")?.unwrap_or_else(|| id.to_owned()),
        workflow_type: Some(WorkflowType { name: section.required_name("type")? }),
        task_queue: Some(normal_queue(&section.required_name("task_queue")?)),
        input: input.map(|payloads| Payloads { payloads }),
        workflow_execution_timeout: proto_duration(section.duration("execution_timeout")?),
        workflow_run_timeout: proto_duration(section.duration("run_timeout")?),
        workflow_task_timeout: proto_duration(section.duration("task_timeout")?),
        retry_policy: read_retry(section.section("retry")?)?,
        memo: fields("memo", &any_field)?.map(|fields| Memo { fields }),
        search_attributes: fields("search_attributes", check)?
            .map(|indexed_fields| SearchAttributes { indexed_fields }),
        header: fields("headers", &any_field)?.map(|fields| Header { fields }),
        user_metadata: unless_default(metadata),
        priority: unless_default(priority),
        ..extra
    })
}

/// Returns what the keys cannot hold.
pub(super) fn write(
    entry: &mut TomlEntry,
    id: &str,
    mut info: NewWorkflowExecutionInfo,
) -> NewWorkflowExecutionInfo {
    let (metadata, priority) =
        (info.user_metadata.take().unwrap_or_default(), info.priority.take().unwrap_or_default());
    let input = info.input.take().unwrap_or_default().payloads;
    // The shortest text of the 32-bit number, not of its 64-bit value.
    let weight = unless_default(priority.fairness_weight)
        .and_then(|weight| weight.to_string().parse::<f64>().ok());
    entry
        .put("type", info.workflow_type.take().unwrap_or_default().name)
        .put("task_queue", info.task_queue.take().unwrap_or_default().name)
        .put("workflow_id", Some(std::mem::take(&mut info.workflow_id)).filter(|own| own != id))
        .put("input", input.iter().map(payloads::write).collect::<Vec<_>>())
        .put_duration(
            "execution_timeout",
            duration::positive(info.workflow_execution_timeout.take()),
        )
        .put_duration("run_timeout", duration::positive(info.workflow_run_timeout.take()))
        .put_duration("task_timeout", duration::positive(info.workflow_task_timeout.take()))
        .put("retry", info.retry_policy.take().map(retry_value))
        .put("static_summary", metadata.summary.as_ref().map(payloads::write))
        .put("static_details", metadata.details.as_ref().map(payloads::write))
        .put("priority_key", unless_default(priority.priority_key))
        .put("fairness_key", priority.fairness_key)
        .put("fairness_weight", weight);
    payloads::put_fields(entry, "memo", &info.memo.take().unwrap_or_default().fields);
    payloads::put_attributes(
        entry,
        "search_attributes",
        info.search_attributes.take().unwrap_or_default().indexed_fields,
    );
    payloads::put_fields(entry, "headers", &info.header.take().unwrap_or_default().fields);
    // A schedule allows only the default reuse policy.
    NewWorkflowExecutionInfo { workflow_id_reuse_policy: 0, ..info }
}
