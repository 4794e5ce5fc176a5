//! The encoding of a [`Poller`] between nodes, in polls and in task starts.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Poller, Principal, ResponseId, Sdk, wire::Tagged};

/// The fields of a poller that its derived encoding skips. Give a new field the next tag.
#[derive(prost::Message)]
struct PollOptions {
    #[prost(bool, tag = "1")]
    is_sticky: bool,
    #[prost(string, tag = "2")]
    control_queue: String,
    #[prost(string, tag = "3")]
    sdk_name: String,
    #[prost(string, tag = "4")]
    sdk_version: String,
    #[prost(string, optional, tag = "5")]
    principal_kind: Option<String>,
    #[prost(string, tag = "6")]
    principal_name: String,
    #[prost(message, optional, tag = "7")]
    response: Option<ResponseId>,
}

#[derive(Serialize)]
struct OutgoingPoller<'a>(#[serde(with = "Poller")] &'a Poller, Tagged<PollOptions>);

#[derive(Deserialize)]
struct IncomingPoller(#[serde(with = "Poller")] Poller, Tagged<PollOptions>);

impl Serialize for Poller {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        // This names every field, so that a new one cannot be forgotten.
        let Self {
            sdk,
            is_sticky,
            principal,
            control_queue,
            response,
            // In the derived encoding.
            identity: _,
            request_id: _,
            queue: _,
            worker_version: _,
            worker_instance_key: _,
            tasks_per_second_max: _,
            deployment_options: _,
            // Set by the receiver.
            is_remote: _,
        } = self;
        let options = PollOptions {
            is_sticky: *is_sticky,
            control_queue: control_queue.clone(),
            sdk_name: sdk.name.clone(),
            sdk_version: sdk.version.clone(),
            principal_kind: principal.as_ref().map(|who| who.kind.clone()),
            principal_name: principal.as_ref().map(|who| who.name.clone()).unwrap_or_default(),
            response: *response,
        };
        OutgoingPoller(self, Tagged(options)).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Poller {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let IncomingPoller(poller, Tagged(options)) = Deserialize::deserialize(from)?;
        let PollOptions {
            is_sticky,
            control_queue,
            sdk_name,
            sdk_version,
            principal_kind,
            principal_name,
            response,
        } = options;
        let sdk = Sdk { name: sdk_name, version: sdk_version };
        let principal =
            principal_kind.map(|kind| Arc::new(Principal { kind, name: principal_name }));
        Ok(Self { sdk, is_sticky, principal, control_queue, response, ..poller })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{from_bytes, to_bytes};

    #[test]
    fn poller_options_round_trip() {
        let full = Poller {
            identity: "worker".into(),
            sdk: Sdk { name: "go".into(), version: "1".into() },
            is_sticky: true,
            principal: Some(Arc::new(Principal { kind: "jwt".into(), name: "shop".into() })),
            control_queue: "control".into(),
            response: Some(ResponseId { node: 2, number: u64::MAX }),
            ..Poller::default()
        };
        for poller in [full, Poller::default()] {
            assert_eq!(from_bytes::<Poller>(&to_bytes(&poller)).unwrap(), poller);
        }
    }
}
