//! Registers completion callbacks from a start, an update, or a request that attached to the execution.

use everspan_proto::{common::Callback, enums::CallbackState};
use everspan_types::Time;

use crate::state::{
    State,
    callback::{CompletionCallback, Delivery},
};

impl State {
    /// Registers an event's callbacks. They fire when the execution closes or, if `update_id` is set, when that update
    /// ends.
    pub(super) fn add_callbacks(
        &mut self,
        given: &[Callback],
        time: Time,
        attached_by: &str,
        update_id: &str,
    ) {
        for callback in given {
            let n = self.callbacks.last_key().map_or(0, |n| n + 1);
            let callback = CompletionCallback {
                callback: callback.clone(),
                registration_time: time,
                attached_by: attached_by.to_owned(),
                state: CallbackState::Standby as i32,
                complete_time: None,
            };
            self.callbacks.insert(n, callback);
            if !update_id.is_empty() {
                let update_id = update_id.to_owned();
                self.deliveries.insert(n, Delivery { update_id, ..Delivery::default() });
            }
        }
    }
}
