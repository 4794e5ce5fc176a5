//! What a workflow's code says about itself when it is queried.

use everspan_proto::common::Payload;

/// The SDKs' query that returns a `WorkflowMetadata`.
pub const METADATA_QUERY: &str = "__temporal_workflow_metadata";

/// The current details in that query's result, in Markdown. Empty if there are none, or if the result is encoded.
pub fn current_details(result: &Payload) -> String {
    let value: serde_json::Value = serde_json::from_slice(&result.data).unwrap_or_default();
    let details = value["currentDetails"].as_str().or(value["current_details"].as_str());
    details.unwrap_or_default().trim().to_owned()
}
