//! Reports the stuck runs of a shard. After a change of the leader, it first finds them in steps, and handles other inputs
//! in between.

use everspan_types::{NamespaceId, Time};

use crate::replica::{
    Replica,
    message::{Action, Answer, Driver, ReplicaContext, SelfMessage},
};

impl<D: Driver> Replica<D> {
    /// Answers from memory, without the log. So the question does not wake a sleeping shard.
    pub(super) fn report_stuck(
        &mut self,
        at: &ReplicaContext<'_, D>,
        namespace: Option<NamespaceId>,
        asked: Time,
        caller: D::Caller,
    ) {
        if at.driver.is_gone(&caller) {
            return;
        }
        let report = self.readable(at).and_then(|()| self.shard.stuck(asked, namespace));
        self.act(match report {
            Ok(None) => Action::SendToSelf(SelfMessage::Stuck(namespace, asked, caller)),
            Ok(Some(report)) => Action::Answer(caller, Ok(Answer::Stuck(report))),
            Err(error) => Action::Answer(caller, Err(error)),
        });
    }
}
