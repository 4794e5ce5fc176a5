//! Shared code of the RPCs for standalone activities and Nexus operations.

use bytes::Bytes;
use everspan_clock::now;
use everspan_execution::standalone::StandaloneKind;
use everspan_meta::Namespace;
use everspan_proto::{
    common::SearchAttributes, workflow::WorkflowExecutionInfo,
    workflowservice::CountWorkflowExecutionsResponse,
};
use everspan_shard::call::ShardCall;
use everspan_types::{Error, Result, Time};
use everspan_visibility::{AttributeType, Division, Query};
use uuid::Uuid;

use super::{CallContext, Frontend, visibility::list_time};
use crate::validate;

impl Frontend {
    /// Sends a request to the shard of an execution.
    pub(super) async fn send_to_standalone<C: ShardCall>(
        &self,
        cx: &CallContext,
        kind: StandaloneKind,
        (namespace, id): (&str, &str),
        call: C,
    ) -> Result<C::Response> {
        let namespace = self.namespace(namespace)?;
        self.send_request(cx, &namespace, &kind.workflow_id(id), call).await
    }

    /// Lists a page of a division's executions. Also returns the next page token.
    pub(super) async fn page_within(
        &self,
        cx: &CallContext,
        division: &Division<'_>,
        (namespace, filter): (&str, &str),
        size: i32,
        token: &[u8],
    ) -> Result<(Vec<WorkflowExecutionInfo>, Bytes)> {
        let namespace = self.namespace(namespace)?;
        let types = attribute_types(division, &namespace);
        let query = Query::parse_list(filter, &types, list_time(cx, token))?.within(division);
        self.page(cx, &namespace, query, size, token).await
    }

    /// Counts the executions of a division that match a filter.
    pub(super) async fn count_within(
        &self,
        cx: &CallContext,
        division: &Division<'_>,
        (namespace, filter): (&str, &str),
    ) -> Result<CountWorkflowExecutionsResponse> {
        let namespace = self.namespace(namespace)?;
        let query = Query::parse_count(filter, &attribute_types(division, &namespace), now())?;
        self.count_runs(cx, &namespace, query.within(division)).await
    }
}

/// Limits a client's filter to a division.
pub(super) fn query_within(
    division: &Division<'_>,
    namespace: &Namespace,
    text: &str,
) -> Result<Query> {
    Ok(Query::parse_at(text, &attribute_types(division, namespace), now())?.within(division))
}

/// The types of a division's own names, and of a namespace's custom attributes.
fn attribute_types(
    division: &Division<'_>,
    namespace: &Namespace,
) -> impl Fn(&str) -> Option<AttributeType> {
    move |name| {
        if division.names(name) {
            return Some(AttributeType::Keyword);
        }
        AttributeType::from_name(validate::type_name(*namespace.attributes.get(name)?)?)
    }
}

/// Custom search attributes of a listed execution.
pub(super) fn custom_attributes(found: &WorkflowExecutionInfo) -> SearchAttributes {
    let mut attributes = found.search_attributes.clone().unwrap_or_default();
    attributes.indexed_fields.retain(|name, _| !everspan_visibility::is_system_attribute(name));
    attributes
}

/// Duration of a listed execution, if it has closed.
pub(super) fn duration(found: &WorkflowExecutionInfo) -> Option<prost_types::Duration> {
    let (closed, start) = (found.close_time.as_ref()?, found.start_time.as_ref()?);
    let took = Time::from_proto(closed).since(Time::from_proto(start));
    Some(everspan_execution::convert::proto_duration(took))
}

pub(super) fn check_length(name: &str, text: &str, limit: usize) -> Result<()> {
    if text.len() > limit {
        return Err(Error::invalid(format!(
            "{name} exceeds length limit. Length={} Limit={limit}",
            text.len()
        )));
    }
    Ok(())
}

/// Checks a run ID, if there is one. `refusal` is the error message.
pub(super) fn check_run(run_id: &str, refusal: &str) -> Result<()> {
    if !run_id.is_empty() && Uuid::parse_str(run_id).is_err() {
        return Err(Error::invalid(refusal));
    }
    Ok(())
}
