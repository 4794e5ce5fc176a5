//! Reasons for a refusal that apply to every RPC, and that the RPC's own method does not check.

use everspan_meta::MetaHandle;
use everspan_proto::workflowservice::RegisterNamespaceRequest;
use everspan_types::{
    Error,
    rpc::{Request, RpcState, Scope},
};

const RESTORED: &str = "This cluster was restored from a backup, and task tokens from after that backup are \
     invalid. If the task is still needed, a worker gets it again: respond with its new token.";

/// What a request contributes to the reason for its refusal.
pub(super) struct RefusalContext {
    /// The namespace that it names, if this node knew none of that name when the call arrived.
    unknown_namespace: Option<String>,
    has_task_token: bool,
}

impl RefusalContext {
    pub(super) fn of<R: Request>(request: &R, meta: &MetaHandle) -> Self {
        let needs_namespace =
            R::RPC.state != RpcState::NotYet && R::RPC.name != RegisterNamespaceRequest::RPC.name;
        let unknown_namespace = match request.scope() {
            Scope::Namespace { name, .. } if needs_namespace && !name.is_empty() => {
                (!meta.snapshot().by_name.contains_key(name)).then(|| name.to_owned())
            }
            _ => None,
        };
        Self { unknown_namespace, has_task_token: request.task_token().is_some() }
    }

    /// The error for the caller. A missing namespace comes before anything else that is wrong with a request.
    /// The method has run nevertheless, because it may ask the meta group's leader, which knows more than this node.
    pub(super) fn explain(self, error: Error, meta: &MetaHandle) -> Error {
        let snapshot = meta.snapshot();
        let missing = self.unknown_namespace.filter(|name| !snapshot.by_name.contains_key(name));
        match (error, missing) {
            (
                error
                @ (Error::Unavailable(_) | Error::OutcomeUnknown | Error::DeadlineExceeded(_)),
                _,
            ) => error,
            (_, Some(name)) => Error::NamespaceNotFound(name),
            (Error::NotFound(what), None) if self.has_task_token && snapshot.restore.is_some() => {
                Error::NotFound(format!("{}. {RESTORED}", what.trim_end_matches('.')))
            }
            (error, None) => error,
        }
    }
}
