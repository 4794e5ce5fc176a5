//! Standalone executions: a client starts a single activity or Nexus operation without a workflow.
//!
//! Each is a built-in type of execution. Its workflow ID is a prefix for the type, followed by the client's
//! ID. It uses the same code as the activities and operations of workflows. The event that closes the
//! activity or operation closes the execution. These files have the rest:
//!
//! | file | content |
//! |---|---|
//! | `endings.rs` | clients cancel or terminate the execution |
//! | `attach.rs` | start requests attach links and callbacks to the open execution |
//! | `callbacks.rs` | callbacks get the result |
//! | `seen.rs` | clients watch the execution |
//! | `activity/`, `operation/` | start and description of each type |

pub mod activity;
mod attach;
mod callbacks;
mod endings;
pub mod operation;
mod seen;

use everspan_proto::common::SearchAttributes;
use everspan_types::{NamespaceId, RunId, Time};

pub use self::{attach::ATTACHED_MAX, seen::LongPollToken};
pub use crate::standalone_id::{SCHEDULED_EVENT_ID, StandaloneKind, id_of, not_found_error};

use crate::{convert::attributes_without_nil, state::Info};

/// Data from the call that starts an execution.
#[derive(Clone, Copy, Debug)]
struct StartContext<'a> {
    namespace: NamespaceId,
    namespace_name: &'a str,
    run_id: RunId,
    request_id: &'a str,
    search_attributes: Option<&'a SearchAttributes>,
}

impl StartContext<'_> {
    /// Builds the `Info` record of a new standalone execution.
    fn info(self, now: Time, workflow_id: String) -> Info {
        Info {
            namespace: self.namespace,
            namespace_name: self.namespace_name.to_owned(),
            workflow_id,
            run_id: self.run_id,
            first_run_id: self.run_id,
            start_time: now,
            execution_time: now,
            start_request_id: self.request_id.to_owned(),
            search_attributes: attributes_without_nil(self.search_attributes).unwrap_or_default(),
            ..Info::default()
        }
    }
}
