//! The callbacks of an execution, and the requests of those that go outside the cluster.

use everspan_proto::{
    common::{Callback, callback::Variant},
    enums::CallbackState,
};
use everspan_types::Time;
use serde::{Deserialize, Serialize};

use super::{State, nexus::HandlerRequest};
use crate::proto_serde;

/// A callback of an execution.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CompletionCallback {
    /// The callback from the request.
    #[serde(with = "proto_serde")]
    pub callback: Callback,
    pub registration_time: Time,
    /// ID of the request that attached it to the open execution; empty if it came with the start.
    pub attached_by: String,
    /// A `CallbackState`.
    pub state: i32,
    /// When the callback succeeded or permanently failed.
    pub complete_time: Option<Time>,
}

impl CompletionCallback {
    pub(crate) fn header(&self, name: &str) -> &str {
        match &self.callback.variant {
            Some(Variant::Nexus(nexus)) => nexus.header.get(name).map_or("", String::as_str),
            _ => "",
        }
    }

    /// The callback's address.
    #[must_use]
    pub fn url(&self) -> &str {
        match &self.callback.variant {
            Some(Variant::Nexus(nexus)) => &nexus.url,
            _ => "",
        }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.state == CallbackState::Standby as i32
    }
}

/// Extra state of a callback that goes outside the cluster or waits for an update.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Delivery {
    /// The update that it waits for; empty for the close of the execution.
    pub update_id: String,
    /// ID of the event with the result to deliver; 0 until the callback fires.
    pub event_id: i64,
    /// Incremented each time the callback's request is put on the task queue, so that stale queue entries can be
    /// recognized.
    pub stamp: u32,
    pub request: HandlerRequest,
}

impl State {
    /// The update that a callback waits for; empty for the close of the execution.
    pub(crate) fn update_of(&self, callback: u64) -> &str {
        self.deliveries.get(&callback).map_or("", |delivery| &delivery.update_id)
    }

    /// Counts the callbacks: first those that wait for the execution to close, then those that wait for updates.
    pub(crate) fn count_callbacks(&self) -> (usize, usize) {
        let of_updates = self.deliveries.values().filter(|d| !d.update_id.is_empty()).count();
        (self.callbacks.len() - of_updates, of_updates)
    }

    /// Callbacks that wait for the close of the execution.
    pub(crate) fn waiting_callbacks(&self) -> Vec<Callback> {
        let waits = |(n, callback): &(&u64, &CompletionCallback)| {
            callback.is_waiting() && self.update_of(**n).is_empty()
        };
        self.callbacks.iter().filter(waits).map(|(_, c)| c.callback.clone()).collect()
    }
}
