//! Fetches a workflow's query, signal and update handlers, as its SDK reports them.

use std::time::Duration;

use everspan_proto::{
    common::{Payload, Payloads},
    query::WorkflowQuery,
    workflowservice::{QueryWorkflowRequest, QueryWorkflowResponse},
};
use maud::{Html, html};
use tonic::Status;

use crate::{
    pieces::{encoded::PayloadFormat, form::FormFields, payload},
    run::RunName,
    visit::Visit,
};

/// The built-in query with which SDKs report a workflow's handlers and current details.
use everspan_history::METADATA_QUERY as METADATA;
/// How long a form waits for the handler names. If they take longer, the page's script asks for them again.
const FORM_WAIT: Duration = Duration::from_millis(300);
/// Timeout of a query that delays no page. It is longer than the timeout of a sticky queue whose worker is gone.
pub(super) const QUERY_MAX: Duration = Duration::from_secs(15);
/// The URL parameter with which the script asks for a form with its handler names.
const SUGGEST: &str = "suggest";

/// The JSON key of the list of query handlers in a `WorkflowMetadata`.
pub(crate) const QUERIES: &str = "queryDefinitions";
pub(crate) const SIGNALS: &str = "signalDefinitions";
pub(crate) const UPDATES: &str = "updateDefinitions";

/// A workflow's `WorkflowMetadata` from its SDK, as a JSON or codec-encoded payload. Empty if no worker replied.
#[derive(Debug, Default)]
pub(crate) struct CodeMetadata(Payload);

impl CodeMetadata {
    fn value(&self) -> serde_json::Value {
        serde_json::from_slice(&self.0.data).unwrap_or_default()
    }

    fn names(&self, list: &str) -> Vec<String> {
        let value = self.value();
        let all = value["definition"][list].as_array().into_iter().flatten();
        all.filter_map(|one| Some(one["name"].as_str()?.to_owned())).collect()
    }

    /// Renders the handlers in `list` as the options of a `datalist`, without the SDK's built-in ones.
    pub(crate) fn options(&self, list: &str) -> Html {
        html! {
            @for name in self.names(list) { @if !name.starts_with("__") { option value=(name) {} } }
            (payload::decoded_or(&self.0, PayloadFormat::Handlers(list), String::new()))
        }
    }

    /// Returns `name` if the workflow has an update handler with that name, and otherwise an empty string.
    pub(crate) fn handler(&self, name: &str) -> String {
        let found = self.names(UPDATES).into_iter().find(|known| known == name);
        payload::decoded_or(&self.0, PayloadFormat::Handler(name), found.unwrap_or_default())
    }

    /// The "current details" text that the workflow's code has set, in Markdown; empty if there is none.
    pub(crate) fn details(&self) -> String {
        payload::decoded_or(
            &self.0,
            PayloadFormat::Details,
            everspan_history::current_details(&self.0),
        )
    }
}

/// Sends a query to a workflow.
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

/// The workflow's metadata, if a worker replies in time.
pub(super) async fn metadata(visit: &Visit, run: &RunName, wait: Duration) -> Option<CodeMetadata> {
    let response = tokio::time::timeout(wait, query(visit, run, METADATA, None)).await;
    let result = response.ok()?.ok()?.query_result?;
    // Without a codec, encoded metadata would only leave empty places on the page.
    let is_readable =
        |one: &Payload| visit.site.options.codec.is_some() || !payload::needs_codec(one);
    Some(CodeMetadata(result.payloads.into_iter().next().filter(is_readable).unwrap_or_default()))
}

/// The `datalist` of a form, with the `options` of a workflow's handlers. `params` are those of the form's URL.
pub(crate) async fn suggestions(
    visit: &Visit,
    run: &RunName,
    params: &FormFields,
    options: impl FnOnce(&CodeMetadata) -> Html,
) -> Html {
    let wait = if params.get(SUGGEST).is_empty() { FORM_WAIT } else { QUERY_MAX };
    match metadata(visit, run, wait).await {
        Some(known) => html! { datalist #names { (options(&known)) } },
        None => html! { datalist #names data-from=(format!("?{SUGGEST}=1")) {} },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handler_names_are_parsed_from_sdk_workflow_metadata() {
        let text = r#"{"definition":{"type":"Order","queryDefinitions":[{"name":"state"},{"name":"__stack_trace"}],
                       "signalDefinitions":[{"name":"go"}]}}"#;
        let of =
            |text: &'static str| CodeMetadata(Payload { data: text.into(), ..Payload::default() });
        assert_eq!(of(text).options(QUERIES).into_string(), r#"<option value="state"></option>"#);
        assert_eq!(of(text).names(SIGNALS), ["go"]);
        assert!(of(text).names(UPDATES).is_empty() && of("no JSON").names(QUERIES).is_empty());
    }
}
