//! The options of a call for which Temporal's API has no field.
//!
//! Clients carry them in strings of the API's messages. Only this module reads those. The strings
//! stay in the message, so request IDs still deduplicate.

use everspan_types::{NamespaceId, ResponseId, Time, reset_guard, retry_now::RetryScope};

use crate::call::{Call, Request, activity_reset, signal_guard};

/// Options of a call that its API message has no fields for. Give a new field the next tag.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CallOptions {
    /// A reset is refused unless the run with this ID is the latest. An empty string requires that the latest run is
    /// deleted.
    #[prost(string, optional, tag = "1")]
    pub if_latest_run: Option<String>,
    /// A signal is refused unless the run belongs to the chain that began with this run ID. An empty string allows any
    /// chain.
    #[prost(string, tag = "2")]
    pub if_first_run: String,
    /// Deduplicates a call whose message has no request ID.
    #[prost(string, tag = "3")]
    pub request_id: String,
    /// Turns an `UpdateWorkflowExecutionOptions` call into an immediate retry of the workflow task, an activity, or all
    /// of them.
    #[prost(oneof = "ImmediateRetry", tags = "4, 5, 6")]
    pub retry_now: Option<ImmediateRetry>,
    /// The response that takes the call's eager tasks to its worker.
    #[prost(message, optional, tag = "7")]
    pub response: Option<ResponseId>,
    /// The client's connection, if the call queues as new work. Connections are served in turn.
    #[prost(fixed64, optional, tag = "8")]
    pub connection: Option<u64>,
}

/// A [`RetryScope`] in its wire format.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum ImmediateRetry {
    #[prost(message, tag = "4")]
    All(()),
    #[prost(message, tag = "5")]
    WorkflowTask(()),
    #[prost(string, tag = "6")]
    Activity(String),
}

impl CallOptions {
    /// Extracts the options from a call's message. `None` if it has none, as is usual.
    pub(crate) fn parse(call: &Call) -> Option<Box<Self>> {
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        Some(Box::new(match call {
            Call::ResetWorkflowExecution(r) => Self {
                if_latest_run: Some(reset_guard::expected_run(&r.request_id)?.to_owned()),
                ..Self::default()
            },
            Call::SignalWorkflowExecution(r) => {
                Self { if_first_run: given(signal_guard::first_run_id(r))?, ..Self::default() }
            }
            Call::ResetActivity(r) => Self {
                request_id: given(activity_reset::request_id(&r.identity))?,
                ..Self::default()
            },
            Call::UpdateWorkflowExecutionOptions(r) => {
                let retry = match RetryScope::of(r)? {
                    RetryScope::All => ImmediateRetry::All(()),
                    RetryScope::WorkflowTask => ImmediateRetry::WorkflowTask(()),
                    RetryScope::Activity(id) => ImmediateRetry::Activity(id.to_owned()),
                };
                Self { retry_now: Some(retry), ..Self::default() }
            }
            _ => return None,
        }))
    }

    pub(crate) fn retry_scope(&self) -> Option<RetryScope<'_>> {
        self.retry_now.as_ref().map(|retry| match retry {
            ImmediateRetry::All(()) => RetryScope::All,
            ImmediateRetry::WorkflowTask(()) => RetryScope::WorkflowTask,
            ImmediateRetry::Activity(id) => RetryScope::Activity(id),
        })
    }
}

impl Request {
    /// The first attempt of a call without an authenticated caller, with the options that its message carries.
    #[must_use]
    pub fn new(namespace: NamespaceId, workflow_id: String, call: Call, deadline: Time) -> Self {
        let options = CallOptions::parse(&call);
        Self { namespace, workflow_id, call, deadline, attempt: None, principal: None, options }
    }

    /// Names the client's connection from which the call came. A read then queues like new work, unless a worker may
    /// need it for a task: `has_worker` is true if the connection has polled for workflow tasks.
    pub fn set_connection(&mut self, connection: u64, has_worker: bool) {
        let is_queued = match &self.call {
            Call::GetWorkflowExecutionHistory(r) if has_worker || !r.next_page_token.is_empty() => {
                false
            }
            call => call.adds_work() || call.is_read(),
        };
        if is_queued {
            self.options.get_or_insert_default().connection = Some(connection);
        }
    }

    pub(crate) fn connection(&self) -> Option<u64> {
        self.options.as_ref()?.connection
    }

    /// The response that takes the call's eager tasks to its worker, if its node tracks it.
    pub(crate) fn response(&self) -> Option<ResponseId> {
        self.options.as_ref()?.response
    }
}
