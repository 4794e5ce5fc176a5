//! Lets a read of one run overtake the uncommitted changes of other runs. A busy shard always has some.

use everspan_types::TaskRef;

use crate::{
    call::Call,
    replica::{
        Replica,
        loaded_run::Execution,
        message::{Driver, ReplicaBug, ReplicaContext, RunInput},
    },
    rows::keys,
};

/// True if the input is a read whose reply depends only on the run that receives it.
pub(super) fn reads_own_run(input: &RunInput) -> bool {
    match input {
        RunInput::Call(_, request) => matches!(
            request.call,
            Call::DescribeWorkflowExecution(_)
                | Call::GetWorkflowExecutionHistory(_)
                | Call::GetWorkflowExecutionHistoryReverse(_)
                | Call::QueryWorkflow(_)
                | Call::RespondQueryTaskCompleted(_)
        ),
        RunInput::Start { task, .. } => matches!(task, TaskRef::Query { .. }),
        _ => false,
    }
}

impl<D: Driver> Replica<D> {
    /// The number of the newest Raft proposal whose commit a read of a run must wait for. It is found from the run's
    /// rows, since resets, moves between shards and earlier runs of the workflow ID change those too.
    pub(super) fn proposal_before_read(
        &self,
        at: &ReplicaContext<'_, D>,
        execution: &Execution,
    ) -> u64 {
        if at.driver.has(ReplicaBug::ReadsOvertakeOwnRun) {
            return 0;
        }
        if self.pipeline.is_idle() || self.shard.mode.is_halted() {
            return self.pipeline.newest();
        }
        let (table, key) = (&self.shard.store.table, execution.run.key());
        let under = |prefix: Vec<u8>| table.newest_proposal(&prefix, &keys::past(&prefix));
        let current = keys::current(key.namespace, key.workflow_id);
        let proposals = [
            under(keys::run(key.run_id)),
            under(keys::histories(key.run_id)),
            table.newest_proposal(&current, &[&current[..], &[0]].concat()),
        ];
        proposals.into_iter().flatten().fold(execution.awaited, u64::max)
    }
}
