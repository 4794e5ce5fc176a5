//! Commits changes of a namespace's statistics. The decisions are in `store/statistics.rs`.

use crate::{
    outcome::Outcome,
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, ShardResponse},
    },
    rows::statistics::StatisticsChange,
};

impl<D: Driver> Replica<D> {
    pub(super) fn change_statistics(
        &mut self,
        at: &ReplicaContext<'_, D>,
        change: &StatisticsChange,
        caller: D::Caller,
    ) {
        let allowed = self.refusal(at).map_or(Ok(()), Err);
        let batch = match allowed.and_then(|()| self.shard.store.change_statistics(at.now, change))
        {
            Ok(batch) => batch,
            Err(error) => return self.act(Action::Answer(caller, Err(error))),
        };
        let changed = batch.ops.len() as u64;
        if changed > 0 {
            self.submit(at, Outcome { batch, ..Outcome::default() });
        }
        self.answer_after_pending(at, caller, ShardResponse::ChangedRows(changed));
    }
}
