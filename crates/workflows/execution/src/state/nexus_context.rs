//! Records the Nexus operation for which a handler started an execution or an update. SDKs use it to choose the payload
//! codec.

use everspan_proto::{nexus_api::PropagatedSerializationContext, update::Request};
use serde::{Deserialize, Serialize};

use super::{State, tracked::Entry};
use crate::proto_serde;

/// The key of the execution's own context. No update has an empty ID.
const OWN: &str = "";

/// The serialization context that a Nexus caller passed on, which SDKs use to choose the payload codec.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NexusContext(#[serde(with = "proto_serde")] pub PropagatedSerializationContext);

impl Entry for NexusContext {}

impl State {
    /// The context of the Nexus caller that started the execution.
    #[must_use]
    pub fn nexus_context(&self) -> Option<PropagatedSerializationContext> {
        self.nexus_contexts.get(OWN).map(|context| context.0.clone())
    }

    /// The context of the Nexus caller that started an update.
    #[must_use]
    pub fn nexus_context_of_update(&self, id: &str) -> Option<PropagatedSerializationContext> {
        match self.registry.get(id).and_then(|pending| pending.request.as_ref()) {
            Some(request) => request.propagated_nexus_serialization_context.clone(),
            None => self.nexus_contexts.get(id).filter(|_| id != OWN).map(|known| known.0.clone()),
        }
    }

    pub(crate) fn set_nexus_context(&mut self, context: Option<&PropagatedSerializationContext>) {
        if let Some(context) = context {
            self.nexus_contexts.insert(OWN.to_owned(), NexusContext(context.clone()));
        }
    }

    pub(crate) fn set_nexus_context_of_update(&mut self, id: &str, request: &Request) {
        if let Some(context) = &request.propagated_nexus_serialization_context
            && id != OWN
        {
            self.nexus_contexts.insert(id.to_owned(), NexusContext(context.clone()));
        }
    }
}
