//! Lists the queues in which tasks of a shard wait. The first request counts the tasks in steps, and other inputs are
//! handled in between.

use everspan_types::{NamespaceId, Time};

use crate::replica::{
    Replica,
    message::{Action, Answer, Driver, ReplicaContext, SelfMessage},
};

impl<D: Driver> Replica<D> {
    /// Answers without the log, so the question does not wake a sleeping shard.
    pub(super) fn list_backlogs(
        &mut self,
        at: &ReplicaContext<'_, D>,
        namespace: Option<NamespaceId>,
        requested_at: Time,
        caller: D::Caller,
    ) {
        if at.driver.is_gone(&caller) {
            return;
        }
        let backlogs =
            self.readable(at).and_then(|()| self.shard.backlogs(requested_at, namespace));
        self.act(match backlogs {
            Ok(None) => Action::SendToSelf(SelfMessage::Backlogs(namespace, requested_at, caller)),
            Ok(Some(backlogs)) => Action::Answer(caller, Ok(Answer::Backlogs(backlogs))),
            Err(error) => Action::Answer(caller, Err(error)),
        });
    }
}
