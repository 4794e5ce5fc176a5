//! Handles requests from the task that writes closed runs to the archive. The decisions are in
//! [`crate::store::archive`].

use crate::{
    outcome::Outcome,
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, ShardResponse},
    },
    store::archive::{ArchiveStep, calls::ArchiveCall},
};

impl<D: Driver> Replica<D> {
    pub(super) fn archive(
        &mut self,
        at: &ReplicaContext<'_, D>,
        call: &ArchiveCall,
        caller: D::Caller,
    ) {
        let allowed = match call.writes() {
            true => self.refusal(at).map_or(Ok(()), Err),
            false => self.readable(at),
        };
        let step = allowed.and_then(|()| self.shard.store.archive(at.now, call));
        let ArchiveStep { answer, batch, released } = match step {
            Ok(step) => step,
            Err(error) => return self.act(Action::Answer(caller, Err(error))),
        };
        if matches!(call, ArchiveCall::Report(_)) {
            // Without the log, so that the request does not wake a sleeping shard.
            return self.act(Action::Answer(caller, Ok(ShardResponse::Archive(answer))));
        }
        if !batch.is_empty() {
            self.submit(at, Outcome { batch, ..Outcome::default() });
        }
        self.answer_after_pending(at, caller, ShardResponse::Archive(answer));
        for run in released {
            self.wake_run(at, run);
        }
    }
}
