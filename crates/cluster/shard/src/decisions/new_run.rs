//! Creates a workflow run, for a client, a parent or a schedule.

use everspan_execution::{
    self as execution, Start,
    state::{Parent, versioning::InheritedVersion},
};
use everspan_proto::workflowservice as api;
use everspan_types::{NamespaceId, Result, RunId, Time};

use crate::{call::CallId, outcome::Outcome, run::Run, shard::Shard};

/// The parameters for starting a run: its namespace and ID, the time, and the call that requested it.
#[derive(Clone, Copy, Debug)]
pub struct StartParams {
    pub now: Time,
    pub id: CallId,
    pub namespace: NamespaceId,
    /// The new run's ID.
    pub new_run: RunId,
    /// When the caller stops waiting.
    pub deadline: Time,
}

pub(crate) fn begin_run(
    shard: &mut Shard,
    now: Time,
    start: Start<'_>,
    out: &mut Outcome,
) -> Result<Run> {
    begin_run_for(shard, now, start, None, out)
}

/// Starts a run. `schedule` is the schedule that starts it, if any.
pub(crate) fn begin_run_for(
    shard: &mut Shard,
    now: Time,
    start: Start<'_>,
    schedule: Option<Parent>,
    out: &mut Outcome,
) -> Result<Run> {
    let (limits, concurrency) =
        (shard.limits_of(start.namespace), shard.gates.limits(start.namespace));
    let ctx = shard.ctx(now, start.namespace, &limits, &concurrency);
    // Parents and schedules have had their reply. Their starts were checked then.
    let is_of_client = start.parent.is_none() && schedule.is_none();
    let (mut state, transition) = execution::start(ctx, start)?;
    if is_of_client {
        state.check_sizes(ctx.limits)?;
    }
    shard.alarm.check_new_run(&state)?;
    state.info.scheduled_by = schedule;
    let mut run = Run::new(state);
    run.record_new(shard, &transition, out);
    Ok(run)
}

/// The start parameters of a client's request.
pub(crate) fn client_start<'a>(
    namespace: NamespaceId,
    run_id: RunId,
    request: &'a api::StartWorkflowExecutionRequest,
    signal: Option<&api::SignalWithStartWorkflowExecutionRequest>,
) -> Start<'a> {
    Start {
        namespace,
        run_id,
        request,
        signal: signal.map(Into::into),
        parent: None,
        chain: None,
        inherited: InheritedVersion::default(),
        time_skipping: None,
    }
}
