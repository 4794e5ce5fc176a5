//! Start requests of standalone executions (activities and Nexus operations without a workflow): their common
//! fields, and the check that the ID is free.

use everspan_execution::standalone::StandaloneKind;
use everspan_proto::{
    common::{Callback, Link, OnConflictOptions},
    enums::{
        ActivityIdConflictPolicy, ActivityIdReusePolicy, NexusOperationIdConflictPolicy,
        NexusOperationIdReusePolicy, WorkflowExecutionStatus as Status,
    },
    workflowservice as api,
};
use everspan_types::{Error, Result, RunId, rpc::RpcSubject};

use crate::{call::Call, rows::keys::Current};

/// When the ID of a closed execution may be used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdReuse {
    Always,
    AfterFailure,
    Never,
}

/// The fields that the start requests of standalone activities and Nexus operations have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StandaloneStart<'a> {
    pub(crate) kind: StandaloneKind,
    pub(crate) request_id: &'a str,
    pub(crate) reuse: IdReuse,
    /// True if the conflict policy is `USE_EXISTING`: an open execution with this ID is used instead of starting a new
    /// one.
    pub(crate) uses_existing: bool,
    pub(crate) options: Option<OnConflictOptions>,
    pub(crate) links: &'a [Link],
    pub(crate) callbacks: &'a [Callback],
}

impl<'a> StandaloneStart<'a> {
    pub(crate) fn of_activity(r: &'a api::StartActivityExecutionRequest) -> Self {
        Self {
            kind: StandaloneKind::Activity,
            request_id: &r.request_id,
            reuse: match r.id_reuse_policy() {
                ActivityIdReusePolicy::RejectDuplicate => IdReuse::Never,
                ActivityIdReusePolicy::AllowDuplicateFailedOnly => IdReuse::AfterFailure,
                _ => IdReuse::Always,
            },
            uses_existing: r.id_conflict_policy() == ActivityIdConflictPolicy::UseExisting,
            options: r.on_conflict_options,
            links: &r.links,
            callbacks: &r.completion_callbacks,
        }
    }

    pub(crate) fn of_operation(r: &'a api::StartNexusOperationExecutionRequest) -> Self {
        Self {
            kind: StandaloneKind::Operation,
            request_id: &r.request_id,
            reuse: match r.id_reuse_policy() {
                NexusOperationIdReusePolicy::RejectDuplicate => IdReuse::Never,
                NexusOperationIdReusePolicy::AllowDuplicateFailedOnly => IdReuse::AfterFailure,
                _ => IdReuse::Always,
            },
            uses_existing: r.id_conflict_policy() == NexusOperationIdConflictPolicy::UseExisting,
            options: r.on_conflict_options.map(|options| OnConflictOptions {
                attach_request_id: options.attach_request_id,
                attach_completion_callbacks: options.attach_completion_callbacks,
                attach_links: options.attach_links,
            }),
            links: &r.links,
            callbacks: &r.completion_callbacks,
        }
    }
}

impl Call {
    /// The start of a standalone execution, if the call is one.
    pub(crate) fn standalone_start(&self) -> Option<StandaloneStart<'_>> {
        match self {
            Call::StartActivityExecution(r) => Some(StandaloneStart::of_activity(r)),
            Call::StartNexusOperationExecution(r) => Some(StandaloneStart::of_operation(r)),
            _ => None,
        }
    }
}

/// The kind of standalone execution that an RPC is for, if it is for only one.
pub(crate) fn kind_of(subject: RpcSubject) -> Option<StandaloneKind> {
    match subject {
        RpcSubject::Activity => Some(StandaloneKind::Activity),
        RpcSubject::Operation => Some(StandaloneKind::Operation),
        RpcSubject::Nothing
        | RpcSubject::Workflow
        | RpcSubject::AnyActivity
        | RpcSubject::AnyOperation
        | RpcSubject::Schedule => None,
    }
}

/// The error if another execution of this kind already has the ID.
pub(crate) fn already_started(kind: StandaloneKind, start_request_id: &str, run: RunId) -> Error {
    let (start_request_id, run_id) = (start_request_id.to_owned(), run.to_string());
    match kind {
        StandaloneKind::Activity => Error::ActivityAlreadyStarted { start_request_id, run_id },
        StandaloneKind::Operation => Error::OperationAlreadyStarted { start_request_id, run_id },
    }
}

impl Current {
    /// Checks whether the ID of this closed execution may be used again.
    ///
    /// # Errors
    /// `ALREADY_EXISTS` with its details.
    pub(crate) fn check_standalone_reuse(&self, start: &StandaloneStart<'_>) -> Result<()> {
        let is_free = match start.reuse {
            IdReuse::Always => true,
            IdReuse::AfterFailure => self.status != Status::Completed as i32,
            IdReuse::Never => false,
        };
        let taken = || already_started(start.kind, &self.start_request_id, self.run_id);
        if is_free { Ok(()) } else { Err(taken()) }
    }
}
