//! Refuses changes of a run that break an invariant.

use everspan_execution::{
    Transition,
    invariants::{EntryScope, HistoryEnd},
};
use everspan_types::Result;

use crate::{outcome::Outcome, rows::wake::is_wake, run::Run, shard::Shard, slots::Ownership};

impl Run {
    /// Checks the invariants of a run's change that is applied in memory, but not yet turned into rows. After an error,
    /// the run is reset to its stored state, or else the leader ends its term.
    pub(crate) fn check_change(
        &mut self,
        shard: &mut Shard,
        (before, change): (HistoryEnd, &Transition),
        out: &Outcome,
    ) -> Result<()> {
        let info = &self.state.info;
        let mut broken = self.state.broken_invariants(EntryScope::Changed);
        broken.extend(before.broken_by(change, &self.state));
        if let Ownership::Elsewhere(..) = shard.store.ownership(info.namespace, &info.workflow_id) {
            broken.push("a shard changes only the runs of its slots");
        }
        if broken.is_empty() { Ok(()) } else { self.refuse_change(shard, &broken, out) }
    }

    #[cold]
    fn refuse_change(&mut self, shard: &mut Shard, broken: &[&str], out: &Outcome) -> Result<()> {
        let stored = shard.store.load_any(self.id()).ok().flatten().map(|run| run.state);
        // An earlier release may have stored the run like this, and it must go on.
        let old = stored.as_ref().map(|state| state.broken_invariants(EntryScope::All));
        let is_old = |invariant: &str| old.iter().flatten().any(|known| *known == invariant);
        let Some(invariant) = broken.iter().find(|invariant| !is_old(invariant)) else {
            return Ok(());
        };
        // `Run::wake` takes back what it did to the wake-up. Nothing else of a decision can be undone alone.
        let is_alone = shard.summaries.open_runs.delta == 0
            && out.batch.ops.iter().all(|(key, _)| is_wake(key));
        match stored.filter(|_| is_alone) {
            Some(state) => self.state = state,
            None => shard.alarm.ends_term = true,
        }
        Err(shard.alarm.raise_for(&self.state, invariant))
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use everspan_execution::State;
    use everspan_proto::{common::WorkflowType, taskqueue::TaskQueue, workflowservice as api};
    use everspan_storage::{MemStore, Table};
    use everspan_types::{Error, NamespaceId, RunId, ShardId, Slots, Time};
    use uuid::Uuid;

    use super::*;
    use crate::{
        decisions::new_run::{begin_run_for, client_start},
        slots::ShardMap,
    };

    const NOW: Time = Time::from_millis(1_000);

    /// A stored run that times out after ten seconds.
    fn shard_with_run() -> (Shard, Run) {
        let table = Table::open(ShardId(1), Arc::<MemStore>::default()).expect("a table");
        let mut shard = Shard::new(ShardId(1), table, Arc::default(), ShardMap::initial(1));
        let request = api::StartWorkflowExecutionRequest {
            workflow_id: "w".into(),
            workflow_type: Some(WorkflowType { name: "W".into() }),
            task_queue: Some(TaskQueue { name: "q".into(), ..TaskQueue::default() }),
            workflow_run_timeout: Some(prost_types::Duration { seconds: 10, nanos: 0 }),
            ..Default::default()
        };
        let id = Uuid::from_u128(1);
        let start = client_start(NamespaceId(id), RunId(id), &request, None);
        let mut out = Outcome::default();
        let run = begin_run_for(&mut shard, NOW, start, None, &mut out).expect("a run");
        shard.finish(&mut out.batch);
        shard.store.table.apply(1, out.batch);
        (shard, run)
    }

    fn touch(shard: &mut Shard, run: &mut Run, out: &mut Outcome) -> Result<()> {
        run.change(shard, NOW, out, |_| Ok(()))
    }

    #[test]
    fn change_that_breaks_an_invariant_is_rolled_back_and_run_continues() {
        let defects: [fn(&mut State); 3] = [
            |state| state.info.buffered_bytes = 1,
            |state| state.info.close_time = Some(NOW),
            |state| state.info.next_event_id = 2,
        ];
        for defect in defects {
            let ((mut shard, mut run), mut out) = (shard_with_run(), Outcome::default());
            defect(&mut run.state);
            assert!(matches!(touch(&mut shard, &mut run, &mut out), Err(Error::Internal(_))));
            assert!(out.batch.is_empty() && out.effects.is_empty());
            assert!(shard.alarm.take().is_some() && !shard.alarm.ends_term);
            assert_eq!(shard.store.broken_invariants(&run.state), Ok(Vec::new()));
            assert_eq!(touch(&mut shard, &mut run, &mut out), Ok(()));
        }
    }

    #[test]
    fn stored_invariant_violation_is_tolerated_but_new_one_is_rejected() {
        let ((mut shard, mut run), mut out) = (shard_with_run(), Outcome::default());
        run.state.info.buffered_bytes = 1;
        run.record_rows(&mut shard, &mut out);
        shard.store.table.apply(2, out.batch);
        assert_eq!(touch(&mut shard, &mut run, &mut Outcome::default()), Ok(()));
        assert_eq!(shard.alarm.take(), None);
        run.state.info.next_event_id = 2;
        assert!(touch(&mut shard, &mut run, &mut Outcome::default()).is_err());
    }

    #[test]
    fn invariant_violation_after_partial_change_ends_the_leader_term() {
        let ((mut shard, mut run), mut out) = (shard_with_run(), Outcome::default());
        assert_eq!(touch(&mut shard, &mut run, &mut out), Ok(()));
        run.state.info.buffered_bytes = 1;
        assert!(touch(&mut shard, &mut run, &mut out).is_err());
        assert!(shard.alarm.ends_term);
    }

    #[test]
    fn timer_rejected_by_invariant_check_fires_again_later() {
        let (mut shard, mut run) = shard_with_run();
        let (due, later) = (NOW + Duration::from_secs(10), NOW + Duration::from_secs(20));
        assert_eq!(shard.wakes.take_due(&shard.store, due, 9), Ok(vec![run.id()]));
        shard.store.slots.slot_record.slots = Slots::default();
        assert!(run.wake(&mut shard, due).batch.is_empty());
        assert!(run.state.is_running() && !shard.alarm.ends_term);

        shard.store.slots.slot_record.slots = Slots::ALL;
        assert_eq!(shard.wakes.take_due(&shard.store, later, 9), Ok(vec![run.id()]));
        run.wake(&mut shard, later);
        assert!(!run.state.is_running());
    }
}
