//! The built-in Nexus endpoint of every cluster. Its operations are API calls for which workflows have no command. The
//! server's own workers execute them, as they do external requests.

use everspan_proto::command::ScheduleNexusOperationCommandAttributes;
use everspan_types::OWN_NAMESPACE;

use crate::endpoints::Endpoint;

/// Name of the endpoint. Operators cannot create endpoints with such a name.
pub const SYSTEM_ENDPOINT: &str = "__temporal_system";
/// The task queue of the system endpoint, in [`OWN_NAMESPACE`].
pub const SYSTEM_QUEUE: &str = "/_sys/operations";
/// The only service of the system endpoint.
pub const WORKFLOW_SERVICE: &str = "temporal.api.workflowservice.v1.WorkflowService";
/// The only operation: a workflow signals another one, and starts it if necessary.
pub const SIGNAL_WITH_START: &str = "SignalWithStartWorkflowExecution";

/// The destination of requests to the system endpoint.
#[must_use]
pub fn system_endpoint() -> Endpoint {
    Endpoint { id: String::new(), namespace: OWN_NAMESPACE, queue: SYSTEM_QUEUE.to_owned() }
}

/// Validates a command that targets the system endpoint, and accepts any other. Errors have the text of the Temporal
/// server.
pub(crate) fn check(a: &ScheduleNexusOperationCommandAttributes) -> Result<(), String> {
    if a.endpoint != SYSTEM_ENDPOINT {
        return Ok(());
    }
    if !a.nexus_header.is_empty() {
        return Err(format!(
            "ScheduleNexusOperationCommandAttributes.NexusHeader must be empty when using \
             {SYSTEM_ENDPOINT} endpoint"
        ));
    }
    if a.service != WORKFLOW_SERVICE {
        return Err(format!("service {:?} not found", a.service));
    }
    if a.operation != SIGNAL_WITH_START {
        return Err(format!("operation {:?} not found", a.operation));
    }
    Ok(())
}
