//! The encodings of a poll before [`TAGGED_OPTIONS`]. Never change them.

use everspan_types::{
    Poller, Principal, Sdk,
    legacy::{ControlledPoller, PlainPoller},
    wire::TAGGED_OPTIONS,
};
use serde::{Deserialize, Serialize};

use super::{BrokerRequest, PollRequest};
use crate::plans::PartitionKey;

/// Since protocol 2, and for sticky queues since protocol 8.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PlainPoll {
    partition: PartitionKey,
    #[serde(with = "PlainPoller")]
    poller: Poller,
    wait: u64,
    is_forwarded: bool,
}

/// Since protocol 7.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PollWithSdk {
    partition: PartitionKey,
    #[serde(with = "PlainPoller")]
    poller: Poller,
    sdk: Sdk,
    wait: u64,
    is_forwarded: bool,
}

/// Since protocol 13.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AuthenticatedPoll {
    partition: PartitionKey,
    #[serde(with = "PlainPoller")]
    poller: Poller,
    principal: Box<Principal>,
    sdk: Sdk,
    is_sticky: bool,
    wait: u64,
    is_forwarded: bool,
}

/// Since protocol 14.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ControlledPoll {
    partition: PartitionKey,
    poller: Box<ControlledPoller>,
    wait: u64,
    is_forwarded: bool,
}

impl PollRequest {
    /// The request that nodes of this protocol understand. The gateway sets only the options that they know.
    #[must_use]
    pub fn for_protocol(self, protocol: u8) -> BrokerRequest {
        if protocol >= TAGGED_OPTIONS {
            return BrokerRequest::Poll(self);
        }
        let Self { partition, poller, wait, is_forwarded } = self;
        let (sdk, is_sticky) = (poller.sdk.clone(), poller.is_sticky);
        if !poller.control_queue.is_empty() {
            let poller = Box::new(poller.into());
            BrokerRequest::LegacyPollControlled(ControlledPoll {
                partition,
                poller,
                wait,
                is_forwarded,
            })
        } else if let Some(principal) = poller.principal.as_deref().cloned().map(Box::new) {
            BrokerRequest::LegacyPollAs(AuthenticatedPoll {
                partition,
                poller,
                principal,
                sdk,
                is_sticky,
                wait,
                is_forwarded,
            })
        } else if is_sticky {
            // Sticky queues have workflow tasks, whose SDK is not recorded.
            BrokerRequest::LegacyPollSticky(PlainPoll { partition, poller, wait, is_forwarded })
        } else if sdk == Sdk::default() {
            BrokerRequest::LegacyPoll(PlainPoll { partition, poller, wait, is_forwarded })
        } else {
            BrokerRequest::LegacyPollBy(PollWithSdk { partition, poller, sdk, wait, is_forwarded })
        }
    }
}

impl BrokerRequest {
    /// Converts a released encoding of a poll to [`Self::Poll`].
    #[must_use]
    pub fn upgrade_legacy_poll(self) -> Self {
        let (partition, poller, wait, is_forwarded) = match self {
            Self::LegacyPoll(old) => (old.partition, old.poller, old.wait, old.is_forwarded),
            Self::LegacyPollSticky(old) => (
                old.partition,
                Poller { is_sticky: true, ..old.poller },
                old.wait,
                old.is_forwarded,
            ),
            Self::LegacyPollBy(old) => {
                (old.partition, Poller { sdk: old.sdk, ..old.poller }, old.wait, old.is_forwarded)
            }
            Self::LegacyPollAs(old) => {
                let (sdk, is_sticky, principal) =
                    (old.sdk, old.is_sticky, Some(old.principal.into()));
                (
                    old.partition,
                    Poller { sdk, is_sticky, principal, ..old.poller },
                    old.wait,
                    old.is_forwarded,
                )
            }
            Self::LegacyPollControlled(old) => {
                (old.partition, (*old.poller).into(), old.wait, old.is_forwarded)
            }
            current => return current,
        };
        Self::Poll(PollRequest { partition, poller, wait, is_forwarded })
    }
}
