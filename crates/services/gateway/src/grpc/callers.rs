//! What executions record of their callers: the principal, and the context of a Nexus caller.

use std::sync::Arc;

use everspan_proto::nexus_api::PropagatedSerializationContext;
use everspan_types::{Error, Principal, Result};

use super::{CallContext, Frontend};

impl Frontend {
    /// The principal of a call, from its credentials. None without access control.
    pub(super) fn principal(&self, cx: &CallContext) -> Option<Arc<Principal>> {
        let Some(caller) = cx.who.caller() else { return cx.job_creator.clone() };
        Some(Arc::new(Principal::new(caller.method.as_str(), &caller.name)))
    }

    /// Checks the context of a Nexus caller.
    pub(super) fn check_nexus_context(
        &self,
        context: &mut Option<PropagatedSerializationContext>,
    ) -> Result<()> {
        let Some(given) = context else { return Ok(()) };
        let names = [&given.endpoint, &given.service, &given.operation];
        if names.iter().any(|name| name.len() > self.limits().id_length_max) {
            return Err(Error::invalid(
                "A name in PropagatedNexusSerializationContext exceeds the length limit.",
            ));
        }
        Ok(())
    }
}
