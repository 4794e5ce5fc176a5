//! Answers requests from the task that sends notifications to subscribers. The decisions are in
//! [`crate::store::notifications`].

use everspan_types::notification::NotificationCall;

use crate::{
    outcome::Outcome,
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, ShardResponse},
    },
};

impl<D: Driver> Replica<D> {
    pub(super) fn notifications(
        &mut self,
        at: &ReplicaContext<'_, D>,
        call: &NotificationCall,
        caller: D::Caller,
    ) {
        let is_report =
            matches!(call, NotificationCall::Report { .. } | NotificationCall::Deliveries(_));
        // A shard that could not record a delivery hands out no events.
        let allowed =
            if is_report { self.readable(at) } else { self.refusal(at).map_or(Ok(()), Err) };
        let handled = allowed
            .and_then(|()| self.shard.store.notifications(at.now, call, self.options.is_alone));
        let (answer, batch) = match handled {
            Ok((answer, batch)) => (ShardResponse::Notifications(answer), batch),
            Err(error) => return self.act(Action::Answer(caller, Err(error))),
        };
        if is_report {
            // Without the log, so that the request does not wake a sleeping shard.
            return self.act(Action::Answer(caller, Ok(answer)));
        }
        if !batch.is_empty() {
            self.submit(at, Outcome { batch, ..Outcome::default() });
        }
        self.answer_after_pending(at, caller, answer);
    }
}
