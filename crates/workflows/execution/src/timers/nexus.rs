//! Timeouts of Nexus operations and of their requests, and the waits between two requests.

use everspan_types::Time;

use crate::{
    nexus::no_answer,
    state::{State, nexus::Phase},
    transaction::Transaction,
};

/// The next deadline of an operation or its request.
pub(super) fn deadline(state: &State) -> Option<Time> {
    state.nexus.first_deadline()
}

impl Transaction<'_> {
    /// Handles due deadlines of operations.
    pub(super) fn wake_nexus(&mut self) {
        let now = self.ctx.now;
        for id in self.state.nexus.due_keys(now) {
            let Some(operation) = self.state.nexus.get(&id) else { continue };
            let over = operation.timeouts().filter(|(at, _)| *at <= now).min();
            if let Some((_, kind)) = over {
                self.time_out_nexus(id, kind);
                continue;
            }
            match operation.request().map(|request| &request.phase) {
                Some(Phase::Offered { .. }) => {
                    // No worker took it. It keeps waiting, on the endpoint's current queue.
                    self.withdraw_nexus(id);
                    if let Some(o) = self.state.nexus.get_mut(&id)
                        && let Some(request) = o.request_mut()
                    {
                        request.end(now, Some(no_answer()));
                        request.phase = Phase::Resting;
                    }
                    self.offer_nexus(id);
                }
                Some(Phase::Taken { .. }) => self.nexus_request_failed(id, no_answer()),
                _ => self.offer_nexus(id),
            }
        }
    }
}
