//! Attaches conflicting start requests to an open standalone execution.

use everspan_proto::{
    common::{Callback, Link, OnConflictOptions},
    history::WorkflowExecutionOptionsUpdatedEventAttributes,
};
use everspan_types::{Error, Result};

use crate::{
    nexus::callback::CALLBACKS_MAX, standalone_id::StandaloneKind, transaction::Transaction,
};

/// Most start requests that may attach to one execution.
pub const ATTACHED_MAX: usize = 100;

impl Transaction<'_> {
    /// Attaches the links and callbacks of a start request to the open execution, as the request's options
    /// say. The execution then remembers the request ID.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the execution is closed, or has too many attached requests or callbacks.
    pub fn attach_to_standalone(
        &mut self,
        request_id: &str,
        options: Option<OnConflictOptions>,
        links: &[Link],
        callbacks: &[Callback],
    ) -> Result<()> {
        let is_known = self.state.attached_requests.contains(request_id);
        let options = options.unwrap_or_default();
        let links = if options.attach_links { links } else { &[] };
        let callbacks = if options.attach_completion_callbacks { callbacks } else { &[] };
        if is_known || (links.is_empty() && callbacks.is_empty()) {
            self.is_soft = true;
            return Ok(());
        }
        let refuse = |why: String| Err(Error::FailedPrecondition(why));
        let name = self.state.kind().map_or("workflow", StandaloneKind::name);
        if !self.state.is_running() {
            let what = if callbacks.is_empty() { "links" } else { "callbacks" };
            return refuse(format!("cannot attach {what} to a closed {name}"));
        }
        if self.state.attached_requests.len() >= ATTACHED_MAX {
            return refuse(format!("cannot attach the links of more than {ATTACHED_MAX} starts"));
        }
        let (attached, _) = self.state.count_callbacks();
        if attached + callbacks.len() > CALLBACKS_MAX {
            return refuse(format!(
                "cannot attach more than {CALLBACKS_MAX} callbacks to an {name} ({attached} callbacks \
                 already attached)"
            ));
        }
        let attributes = WorkflowExecutionOptionsUpdatedEventAttributes {
            attached_request_id: request_id.to_owned(),
            attached_completion_callbacks: callbacks.to_vec(),
            ..Default::default()
        };
        self.hold_options(attributes, links.to_vec());
        Ok(())
    }
}
