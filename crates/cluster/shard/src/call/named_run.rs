//! The run that a call names. Without one, the call is for the latest run of its workflow ID.

use everspan_proto::workflowservice as api;
use everspan_types::{CallbackToken, Error, Result, RunId};
use uuid::Uuid;

use crate::{call::Call, rows::history};

impl Call {
    /// True if the call names a run instead of the latest one of a workflow ID.
    #[must_use]
    pub fn names_run(&self) -> bool {
        !matches!(named_run(self), Ok(None))
    }
}

/// The run that a call names, if any.
pub(crate) fn named_run(call: &Call) -> Result<Option<RunId>> {
    if let Call::RespondNexusTaskCompleted(r) = call
        && let Ok(token) = CallbackToken::from_bytes(&r.task_token)
    {
        // The completion of an operation has its callback's token.
        return Ok(Some(token.run_id));
    }
    let named = call.run()?;
    // A page token keeps the reader on the run it started with.
    let page = match call {
        Call::GetWorkflowExecutionHistory(r) => &r.next_page_token,
        Call::GetWorkflowExecutionHistoryReverse(r) => &r.next_page_token,
        _ => return Ok(named),
    };
    if named.is_none() && !page.is_empty() {
        return Ok(Some(history::Token::from_bytes(page)?.run_id));
    }
    Ok(named)
}

/// The run that a reset names.
pub(crate) fn base_of(r: &api::ResetWorkflowExecutionRequest) -> Result<Option<RunId>> {
    match r.workflow_execution.as_ref().map_or("", |e| e.run_id.as_str()) {
        "" => Ok(None),
        text => Uuid::parse_str(text)
            .map(|id| Some(RunId(id)))
            .map_err(|_| Error::invalid("Invalid RunId.")),
    }
}

/// The ID of the run that a reset call names; none for other calls. That run must be refreshed after the call: the
/// reset changes its stored state, even if another run handles the call.
#[must_use]
pub fn reset_base(call: &Call) -> Option<RunId> {
    match call {
        Call::ResetWorkflowExecution(r) => base_of(r).ok().flatten(),
        _ => None,
    }
}
