//! Judges the calls of Temporal's API that `everspan apply` plans, within a dry run of the metadata.

use everspan_proto::{operatorservice as operator, workflowservice as api};
use everspan_rpcs::CallerIdentity;
use everspan_types::{
    Error, Result,
    rpc::{Request, Rpc},
};
use prost::Message;

use super::{CallContext, Frontend};

/// The RPCs that a dry run can judge.
const CHECKED: [&Rpc; 6] = [
    api::RegisterNamespaceRequest::RPC,
    api::UpdateNamespaceRequest::RPC,
    operator::AddSearchAttributesRequest::RPC,
    operator::RemoveSearchAttributesRequest::RPC,
    api::CreateScheduleRequest::RPC,
    api::DeleteScheduleRequest::RPC,
];

/// Decodes the request of a planned call.
///
/// # Errors
/// `INVALID_ARGUMENT` if it is malformed.
pub fn decode_planned<M: Message + Default>(request: &[u8]) -> Result<M> {
    M::decode(request).map_err(|error| Error::invalid(error.to_string()))
}

impl Frontend {
    /// Checks the role for the RPC with this path.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`. A path that a dry run does not know needs no role: [`Self::check_planned_call`] rejects it.
    pub fn check_planned_role(who: &CallerIdentity, namespace: &str, path: &str) -> Result<()> {
        let Some(rpc) = CHECKED.iter().find(|rpc| rpc.path == path) else { return Ok(()) };
        who.check(rpc.needs, rpc.is_in_namespace.then_some(namespace))
    }

    /// Validates a call as if it were made in `namespace`. Call this only within [`everspan_meta::MetaHandle::dry_run`].
    /// It ignores archive settings, whose check would write to the archive.
    ///
    /// # Errors
    /// Those of the call, or `UNIMPLEMENTED` for another RPC.
    pub async fn check_planned_call(
        &self,
        namespace: &str,
        path: &str,
        request: &[u8],
    ) -> Result<()> {
        let (meta, namespace) = (self.meta(), namespace.to_owned());
        let cx = || CallContext::new(&http::HeaderMap::new(), CallerIdentity::Anyone);
        match CHECKED.iter().find(|rpc| rpc.path == path).map(|rpc| rpc.name) {
            Some("RegisterNamespace") => {
                let r = api::RegisterNamespaceRequest { namespace, ..decode_planned(request)? };
                meta.register(&r, self.limits().namespaces_max).await
            }
            Some("UpdateNamespace") => {
                let r = api::UpdateNamespaceRequest { namespace, ..decode_planned(request)? };
                meta.update(&r, None, Default::default()).await.map(drop)
            }
            Some("AddSearchAttributes") => {
                let r =
                    operator::AddSearchAttributesRequest { namespace, ..decode_planned(request)? };
                self.add_search_attributes(cx(), r).await.map(drop)
            }
            Some("RemoveSearchAttributes") => {
                let r = operator::RemoveSearchAttributesRequest {
                    namespace,
                    ..decode_planned(request)?
                };
                self.remove_search_attributes(cx(), r).await.map(drop)
            }
            Some("CreateSchedule") => {
                let mut r = api::CreateScheduleRequest { namespace, ..decode_planned(request)? };
                self.check_new_schedule(&mut r, everspan_clock::now()).map(drop)
            }
            Some("DeleteSchedule") => self.namespace(&namespace).map(drop),
            _ => Err(Error::Unimplemented(format!("a dry run cannot check {path}"))),
        }
    }
}
