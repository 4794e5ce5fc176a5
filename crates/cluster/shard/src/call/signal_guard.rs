//! Signals that reach the latest run only if it belongs to a certain chain (the runs with one first run ID).
//!
//! The API has no field for that, so the deprecated `control` carries it, which no event records.

#![allow(deprecated)]

use everspan_proto::workflowservice::SignalWorkflowExecutionRequest;

const PREFIX: &str = "everspan-if-first-run:";

/// An otherwise empty signal request that applies only to the chain that began with `first_run_id`. An empty ID allows
/// any chain.
#[must_use]
pub fn request(first_run_id: &str) -> SignalWorkflowExecutionRequest {
    SignalWorkflowExecutionRequest {
        control: format!("{PREFIX}{first_run_id}"),
        ..Default::default()
    }
}

/// The first run ID that a signal request requires. Empty if any chain is allowed.
pub(crate) fn first_run_id(request: &SignalWorkflowExecutionRequest) -> &str {
    request.control.strip_prefix(PREFIX).unwrap_or("")
}
