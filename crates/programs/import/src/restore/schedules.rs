//! Copies schedules in a paused state, because the originals are usually still active. Actions that were due or
//! requested still run.

use everspan_execution::{
    schedule::{ScheduleSnapshot, ScheduleStep, WORKFLOW_ID_PREFIX},
    state::schedule::{ScheduleImport, ScheduleStage},
};
use everspan_proto::{
    common::WorkflowExecution,
    enums::{ScheduleOverlapPolicy, WorkflowExecutionStatus},
};

use super::{Copying, ReportItem, messages::StartedRuns, selection::Selected};
use crate::{
    error::{Error, Result},
    schedules::Schedules,
};

/// Start of the notes of a schedule that the restore has paused.
const PAUSED: &str = "paused by its restore from a backup";

/// Pauses a schedule. A pause skips the buffered times of the spec, so those that would have run become manual.
fn pause(snapshot: &mut ScheduleSnapshot) {
    let state = snapshot.schedule.state.get_or_insert_default();
    if std::mem::replace(&mut state.paused, true) {
        return;
    }
    state.notes = match state.notes.as_str() {
        "" => PAUSED.into(),
        notes => format!("{PAUSED}; before: {notes}"),
    };
    for action in snapshot.buffer.iter_mut().filter(|action| !action.is_manual) {
        if state.limited_actions && state.remaining_actions <= 0 {
            break;
        }
        state.remaining_actions -= i64::from(state.limited_actions);
        action.is_manual = true;
    }
}

/// True if no action of the schedule waits for another.
fn allows_all(snapshot: &ScheduleSnapshot) -> bool {
    let own = snapshot.schedule.policies.iter().map(|policies| policies.overlap_policy);
    own.chain(snapshot.buffer.iter().map(|action| action.policy))
        .chain(snapshot.backfills.iter().map(|backfill| backfill.policy))
        .all(|policy| policy == 0 || policy == ScheduleOverlapPolicy::AllowAll as i32)
}

impl Copying<'_> {
    pub(super) async fn copy_schedules(
        &self,
        selected: &Selected,
        started: &StartedRuns<'_>,
    ) -> Result<()> {
        let from = Schedules { remote: self.from.remote, namespace: self.from.namespace };
        for id in from.ids().await? {
            if !selected.is_whole() {
                let item = ReportItem::new("schedule", &id, "--query selects no schedules");
                self.record(|report| report.warn(item));
                continue;
            }
            let copied = self.copy_schedule(from, &id, self.unconfirmed_runs(&id, started)).await;
            if self.unless_fatal(copied, |why| ReportItem::new("schedule", &id, why))?.is_some() {
                self.record(|report| report.schedules += 1);
            }
        }
        Ok(())
    }

    /// The copies of the workflows that a schedule was starting, in order. Its snapshot lacks them.
    fn unconfirmed_runs(&self, id: &str, started: &StartedRuns<'_>) -> Vec<WorkflowExecution> {
        let sender = format!("{WORKFLOW_ID_PREFIX}{id}");
        let mut runs = self.transit.reported_starts(&sender);
        for (_, run) in &mut runs {
            self.renaming.run_id(&mut run.run_id);
        }
        let own = started.iter().filter(|(start, _)| start.sender.workflow_id == sender);
        runs.extend(own.map(|(start, run)| (start.sender.initiated_event_id, run.clone())));
        runs.sort_by_key(|(number, _)| *number);
        runs.into_iter().map(|(_, run)| run).collect()
    }

    async fn copy_schedule(
        &self,
        from: Schedules<'_>,
        id: &str,
        mut unconfirmed: Vec<WorkflowExecution>,
    ) -> Result<()> {
        let to = Schedules { remote: self.to.remote, namespace: self.to.namespace };
        let mut snapshot = from.change(id, &ScheduleStep::Describe).await?;
        let (actions, backfills) = (snapshot.buffer.len(), snapshot.backfills.len());
        if actions + backfills > 0 {
            let reason = format!(
                "its {actions} buffered actions and {backfills} backfills continue, although it is paused"
            );
            self.record(|report| report.warn(ReportItem::new("schedule", id, reason)));
        }
        let source = self.old_id.to_string();
        if let Some(copy) = to.step(id, &ScheduleStep::Describe).await? {
            match copy.import.filter(|import| import.source == source) {
                Some(import) if import.stage == ScheduleStage::Begun => return Ok(()),
                Some(_) => {}
                None => {
                    return Err(Error::Invalid(
                        "the new namespace has another schedule with this ID".into(),
                    ));
                }
            }
        }
        pause(&mut snapshot);
        let may_overlap = allows_all(&snapshot);
        let info = &mut snapshot.info;
        for action in &mut info.recent_actions {
            let run = action.start_workflow_result.as_ref();
            if run.is_some_and(|run| self.erased.contains(&run.run_id))
                && action.start_workflow_status() == WorkflowExecutionStatus::Running
            {
                action.set_start_workflow_status(WorkflowExecutionStatus::Terminated);
            }
        }
        let recent = info.recent_actions.iter_mut().flat_map(|a| &mut a.start_workflow_result);
        for run in recent.chain(&mut info.running_workflows) {
            self.renaming.run_id(&mut run.run_id);
        }
        if snapshot.is_starting {
            info.action_count += unconfirmed.len() as i64;
            // A workflow that others wait for starts only while none runs, and after those that may overlap.
            if !may_overlap && info.running_workflows.is_empty() {
                info.running_workflows.extend(unconfirmed.pop());
            }
        }
        let stage = ScheduleStage::Ready;
        snapshot.import = Some(ScheduleImport { stage, source, held_run: String::new() });
        to.change(id, &ScheduleStep::Put(Box::new(snapshot))).await?;
        to.change(id, &ScheduleStep::Begin(Vec::new())).await.map(drop)
    }
}
