//! Activates the copies of schedules, once their workflows have moved.

use everspan_admin_api::{ImportOrder, ImportStage};
use everspan_execution::{
    schedule::{ClosedWorkflow, ScheduleSnapshot, ScheduleStep},
    state::schedule::ScheduleStage,
};
use everspan_proto::{
    common::WorkflowExecution,
    enums::WorkflowExecutionStatus as Status,
    history::HistoryEvent,
    schedule::{Schedule, ScheduleInfo, ScheduleState},
    workflowservice::{DescribeScheduleResponse, DescribeWorkflowExecutionResponse},
};
use everspan_types::Time;
use futures::{StreamExt, stream};

use super::{AT_ONCE, HeldSchedules, Schedules, has_moved, none_if_missing, state_of};
use crate::{
    error::{Error, Result},
    histories,
    migration::Migration,
    report::Report,
    source::Source,
};

/// The status of a workflow that a schedule watches. Each variant has the latest run.
#[derive(Debug)]
pub(super) enum WorkflowFate {
    OpenOnSource(WorkflowExecution),
    /// It has ended on the old server, and has not begun here.
    Underway(WorkflowExecution),
    OpenOnTarget(WorkflowExecution),
    Closed(Box<ClosedWorkflow>),
}

pub(super) fn is_open(described: &DescribeWorkflowExecutionResponse) -> bool {
    let info = described.workflow_execution_info.as_ref();
    info.is_some_and(|info| matches!(info.status(), Status::Running | Status::Paused))
}

/// True if one of the workflows runs on the old server.
pub(super) fn has_open_on_source(fates: &[WorkflowFate]) -> bool {
    fates.iter().any(|fate| matches!(fate, WorkflowFate::OpenOnSource(_)))
}

/// The workflows that have closed.
pub(super) fn closed_workflows(fates: &[WorkflowFate]) -> Vec<ClosedWorkflow> {
    let closed = |fate: &WorkflowFate| match fate {
        WorkflowFate::Closed(closed) => Some((**closed).clone()),
        _ => None,
    };
    fates.iter().filter_map(closed).collect()
}

/// The copy with the definition of its original, if a client has updated that since it was read.
fn with_update(
    copy: ScheduleSnapshot,
    original: DescribeScheduleResponse,
) -> Option<ScheduleSnapshot> {
    let updated = original.info.as_ref()?.update_time;
    let at = Time::from_proto(updated.as_ref()?);
    if copy.info.update_time.as_ref().map(Time::from_proto) >= Some(at) {
        return None;
    }
    let ScheduleState { paused, notes, .. } = copy.state();
    let state = ScheduleState { paused, notes, ..state_of(&original) };
    let schedule = Schedule { state: Some(state), ..original.schedule? };
    // Another spec counts from the update on.
    let reached = if schedule.spec == copy.schedule.spec { copy.reached } else { at };
    Some(ScheduleSnapshot {
        schedule,
        reached,
        memo: original.memo.unwrap_or_default(),
        search_attributes: original.search_attributes.unwrap_or_default(),
        info: ScheduleInfo { update_time: updated, ..copy.info },
        ..copy
    })
}

impl Migration {
    /// Activates the held schedules. One whose workflow has stayed on the old server resumes there.
    pub(crate) async fn release_schedules(
        &self,
        held: &HeldSchedules,
        report: &mut Report,
    ) -> Result<()> {
        let releases =
            held.waiting.iter().cloned().map(|id| async move { (self.release(&id).await, id) });
        let mut releases = stream::iter(releases).buffered(AT_ONCE);
        while let Some((released, id)) = releases.next().await {
            match released {
                Err(error) if error.is_of_all() => return Err(error),
                Err(error) => {
                    report.settings.retain(|made| *made != format!("schedule {id}"));
                    report.refuse_schedule(&id, error.to_string());
                }
                Ok(()) => {}
            }
        }
        Ok(())
    }

    async fn release(&self, id: &str) -> Result<()> {
        let new = self.new_schedules();
        let copy = new.change(id, &ScheduleStep::Describe).await?;
        let fates = self.fates(&copy).await?;
        for fate in &fates {
            let reason = match fate {
                WorkflowFate::OpenOnTarget(_) | WorkflowFate::Closed(_) => continue,
                WorkflowFate::OpenOnSource(run) => {
                    self.hand_back(id, &mut 0).await?;
                    format!(
                        "its workflow {:?} was not migrated, so it continues on the old server",
                        run.workflow_id
                    )
                }
                WorkflowFate::Underway(run) => format!(
                    "it is suspended until its workflow {:?} has resumed on the new server: repeat the command",
                    run.workflow_id
                ),
            };
            return Err(Error::Invalid(reason));
        }
        if let Some(original) = self.original(id).await? {
            if !has_moved(&original) {
                return Err(self.unpaused_error());
            }
            if let Some(updated) = with_update(copy, original) {
                new.put(id, updated, ScheduleStage::Ready).await?;
            }
        }
        new.change(id, &ScheduleStep::Begin(closed_workflows(&fates))).await.map(drop)
    }

    /// The status of each workflow that a schedule watches.
    pub(super) async fn fates(&self, copy: &ScheduleSnapshot) -> Result<Vec<WorkflowFate>> {
        let mut fates = Vec::new();
        for first in &copy.info.running_workflows {
            fates.push(self.fate(copy, first).await?);
        }
        Ok(fates)
    }

    async fn fate(
        &self,
        copy: &ScheduleSnapshot,
        first: &WorkflowExecution,
    ) -> Result<WorkflowFate> {
        let on_source = self.old_schedules().latest_run(first).await?;
        let closed = match (on_source, self.new_schedules().latest_run(first).await?) {
            (Some((run, true)), _) => return Ok(WorkflowFate::OpenOnSource(run)),
            (on_source, Some((run, true))) => {
                let stage = self.target().order(&run, ImportOrder::Look).await?.stage();
                if !matches!(stage, ImportStage::Arriving | ImportStage::Ready) {
                    return Ok(WorkflowFate::OpenOnTarget(run));
                }
                match on_source {
                    Some((last, _)) if last != run => Some((&self.from, last)),
                    _ => return Ok(WorkflowFate::Underway(run)),
                }
            }
            (_, Some((run, false))) => Some((&self.to, run)),
            (on_source, None) => on_source.map(|(run, _)| (&self.from, run)),
        };
        let event = match closed {
            Some((remote, run)) => histories::close_event(remote, &self.namespace, &run).await?,
            None => None,
        };
        let gone =
            || HistoryEvent { event_time: Some(copy.taken.to_proto()), ..Default::default() };
        let (workflow_id, event) = (first.workflow_id.clone(), event.unwrap_or_else(gone));
        Ok(WorkflowFate::Closed(Box::new(ClosedWorkflow { workflow_id, event })))
    }
}

impl Schedules<'_> {
    /// The latest run of the workflow that began with `first`, and whether it is open.
    pub(super) async fn latest_run(
        &self,
        first: &WorkflowExecution,
    ) -> Result<Option<(WorkflowExecution, bool)>> {
        let server = Source { remote: self.remote, namespace: self.namespace };
        let described =
            none_if_missing(server.describe(&first.workflow_id, "").await)?.unwrap_or_default();
        let is_open = is_open(&described);
        let info = described.workflow_execution_info.unwrap_or_default();
        // Older servers do not tell the first run.
        let is_of_chain = info.first_run_id.is_empty() || info.first_run_id == first.run_id;
        Ok(info.execution.filter(|_| is_of_chain).map(|run| (run, is_open)))
    }
}
