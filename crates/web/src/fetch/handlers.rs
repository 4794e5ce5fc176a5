//! What a workflow's code answers to: its queries, signals and updates, as its SDK tells.

use std::time::Duration;

use everspan_proto::{
    common::Payloads,
    query::WorkflowQuery,
    workflowservice::{QueryWorkflowRequest, QueryWorkflowResponse},
};
use tonic::Status;

use crate::{pieces::payload, run::RunName, visit::Visit};

/// The query by which SDKs tell what a workflow answers to.
const METADATA: &str = "__temporal_workflow_metadata";
/// How long a form waits for these names. They are only suggestions.
const WAIT: Duration = Duration::from_millis(300);

/// Names of handlers.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Handlers {
    pub(crate) queries: Vec<String>,
    pub(crate) signals: Vec<String>,
    pub(crate) updates: Vec<String>,
}

impl Handlers {
    /// Reads the answer of an SDK, which is a `WorkflowMetadata` as JSON.
    fn read(text: &str) -> Self {
        let value: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
        let names = |kind: &str| {
            let all = value["definition"][kind].as_array().map_or(&[][..], Vec::as_slice);
            let names = all.iter().filter_map(|one| Some(one["name"].as_str()?.to_owned()));
            names.filter(|name| !name.starts_with("__")).collect()
        };
        Self {
            queries: names("queryDefinitions"),
            signals: names("signalDefinitions"),
            updates: names("updateDefinitions"),
        }
    }
}

/// Asks a workflow.
pub(crate) async fn query(
    visit: &Visit,
    run: &RunName,
    name: &str,
    arguments: Option<Payloads>,
) -> Result<QueryWorkflowResponse, Status> {
    let query = WorkflowQuery {
        query_type: name.to_owned(),
        query_args: arguments,
        ..WorkflowQuery::default()
    };
    let request = QueryWorkflowRequest {
        namespace: run.namespace.clone(),
        execution: Some(run.execution()),
        query: Some(query),
        ..QueryWorkflowRequest::default()
    };
    visit.call(&request).await
}

/// The workflow's `WorkflowMetadata` as JSON, if a worker replies in time.
pub(super) async fn metadata(visit: &Visit, run: &RunName, wait: Duration) -> Option<String> {
    let response = tokio::time::timeout(wait, query(visit, run, METADATA, None)).await;
    let result = response.ok()?.ok()?.query_result?;
    Some(payload::whole(result.payloads.get(..1)?))
}

/// What a workflow answers to, if a worker tells it soon.
pub(crate) async fn handlers(visit: &Visit, run: &RunName) -> Handlers {
    metadata(visit, run, WAIT).await.map(|text| Handlers::read(&text)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_sdk_names_its_handlers() {
        let text = r#"{"definition":{"type":"Order","queryDefinitions":[{"name":"state"},{"name":"__stack_trace"}],
                       "signalDefinitions":[{"name":"go"}]}}"#;
        let wanted =
            Handlers { queries: vec!["state".into()], signals: vec!["go".into()], updates: vec![] };
        assert_eq!(Handlers::read(text), wanted);
        assert_eq!(Handlers::read("no JSON"), Handlers::default());
    }
}
