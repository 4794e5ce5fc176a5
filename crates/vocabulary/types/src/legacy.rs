//! Encodings from before [`crate::wire::TAGGED_OPTIONS`] that several crates send. Never change them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Poller, Principal, Sdk};

/// `#[serde(with = "PlainPoller")]` encodes a poller without its options.
pub type PlainPoller = Poller;

/// A [`Poller`] with a control queue, on its way to another node. Since [`crate::wire::WORKER_COMMANDS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ControlledPoller {
    #[serde(with = "PlainPoller")]
    poller: Poller,
    sdk: Sdk,
    is_sticky: bool,
    principal: Option<Principal>,
    control_queue: String,
}

impl From<Poller> for ControlledPoller {
    fn from(poller: Poller) -> Self {
        Self {
            sdk: poller.sdk.clone(),
            is_sticky: poller.is_sticky,
            principal: poller.principal.as_deref().cloned(),
            control_queue: poller.control_queue.clone(),
            poller,
        }
    }
}

impl From<ControlledPoller> for Poller {
    fn from(sent: ControlledPoller) -> Self {
        let ControlledPoller { poller, sdk, is_sticky, principal, control_queue } = sent;
        Self { sdk, is_sticky, principal: principal.map(Arc::new), control_queue, ..poller }
    }
}
