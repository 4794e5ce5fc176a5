//! Removes the triggered actions and backfills from a schedule on the old server.
//!
//! A paused schedule still runs them, and would start them when the migration ends its workflow. No RPC removes them.
//! So the migration deletes the schedule and creates it again, once its copy has them.
//!
//! The recreated schedule's counts start at zero. If the user then edits both its note and either definition, the
//! command rejects the schedule and names the note to restore.

use std::time::Duration;

use everspan_execution::{schedule::ScheduleSnapshot, state::schedule::DueAction};
use everspan_proto::{
    common::WorkflowExecution,
    enums::{ScheduleOverlapPolicy as Policy, WorkflowExecutionStatus as Status},
    schedule::{Schedule, ScheduleActionResult, ScheduleState},
    workflow::WorkflowExecutionInfo,
    workflowservice as api,
};
use everspan_types::Time;
use prost_types::Timestamp;
use tokio::time::sleep;
use uuid::Uuid;

use super::{IDENTITY, none_if_missing, release::has_open_on_source};
use crate::{error::Result, migration::Migration};

/// Longer than the time between two starts of a scheduler that does not know of its deletion yet.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// After this many times in a row without a workflow, the rest of a backfill has none either.
const MISSES_MAX: usize = 20;

/// True if a schedule has actions that run although it is paused.
pub(super) fn has_manual_work(snapshot: &ScheduleSnapshot) -> bool {
    !snapshot.backfills.is_empty() || snapshot.buffer.iter().any(|due| due.is_manual)
}

fn overlaps(snapshot: &ScheduleSnapshot, policy: i32) -> bool {
    policy == Policy::AllowAll as i32 || (policy == 0 && snapshot.policy() == Policy::AllowAll)
}

impl Migration {
    /// Creates a schedule on the old server, paused and with nothing to do.
    pub(super) async fn create_empty(&self, id: &str, copy: &ScheduleSnapshot) -> Result<()> {
        let notes = self.moved_notes().await?;
        let state = ScheduleState { paused: true, notes, ..copy.state() };
        let request = api::CreateScheduleRequest {
            namespace: self.namespace.clone(),
            schedule_id: id.to_owned(),
            schedule: Some(Schedule { state: Some(state), ..copy.schedule.clone() }),
            identity: IDENTITY.into(),
            request_id: Uuid::new_v4().to_string(),
            memo: Some(copy.memo.clone()),
            search_attributes: Some(copy.search_attributes.clone()),
            ..Default::default()
        };
        self.from.create_schedule(request).await.map(drop)
    }

    /// Removes the actions from a copy that its original started between the last reading and its deletion.
    pub(super) async fn drop_late_starts(&self, copy: &mut ScheduleSnapshot) -> Result<()> {
        if self.was_blocked(copy).await? {
            return Ok(());
        }
        loop {
            sleep(QUIET_PERIOD).await;
            let before = copy.info.action_count;
            for due in std::mem::take(&mut copy.buffer) {
                if !due.is_manual || !self.record_late_start(copy, &due).await? {
                    copy.buffer.push(due);
                }
            }
            self.advance_backfills(copy).await?;
            if copy.info.action_count == before {
                return Ok(());
            }
        }
    }

    /// True if all actions waited for a workflow that still runs.
    async fn was_blocked(&self, copy: &ScheduleSnapshot) -> Result<bool> {
        let buffered = copy.buffer.iter().map(|due| due.policy);
        let mut policies = buffered.chain(copy.backfills.iter().map(|backfill| backfill.policy));
        if policies.any(|policy| overlaps(copy, policy)) {
            return Ok(false);
        }
        Ok(has_open_on_source(&self.fates(copy).await?))
    }

    async fn advance_backfills(&self, copy: &mut ScheduleSnapshot) -> Result<()> {
        let (earlier, mut misses) = (copy.clone(), 0);
        for (at, backfill) in earlier.backfills.iter().enumerate() {
            let times = earlier.actions_after(backfill.after);
            for due in times.take_while(|due| due.actual <= backfill.end) {
                let due = DueAction { policy: backfill.policy, ..due };
                misses += 1;
                if self.record_late_start(copy, &due).await? {
                    (copy.backfills[at].after, misses) = (due.actual, 0);
                } else if misses >= MISSES_MAX {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Counts an action as started if the old server has a workflow for it that the copy does not know.
    async fn record_late_start(
        &self,
        copy: &mut ScheduleSnapshot,
        due: &DueAction,
    ) -> Result<bool> {
        let Some(run) = self.workflow_of(copy, due).await? else { return Ok(false) };
        let latest = run.execution.unwrap_or_default();
        let first = Some(run.first_run_id).filter(|id| !id.is_empty()).unwrap_or(latest.run_id);
        let execution = WorkflowExecution { workflow_id: latest.workflow_id, run_id: first };
        let recent = copy.info.recent_actions.iter();
        let mut known = recent
            .filter_map(|action| action.start_workflow_result.as_ref())
            .chain(&copy.info.running_workflows);
        let is_late = run.start_time.as_ref().is_some_and(|at| Time::from_proto(at) >= copy.taken);
        if !is_late || known.any(|known| *known == execution) {
            return Ok(false);
        }
        if !overlaps(copy, due.policy) {
            copy.info.running_workflows.push(execution.clone());
        }
        copy.info.action_count += 1;
        copy.info.recent_actions.push(ScheduleActionResult {
            schedule_time: Some(due.actual.to_proto()),
            actual_time: run.start_time,
            start_workflow_result: Some(execution),
            start_workflow_status: Status::Running as i32,
        });
        Ok(true)
    }

    /// The latest run on the old server that has the workflow ID of an action.
    pub(super) async fn workflow_of(
        &self,
        snapshot: &ScheduleSnapshot,
        due: &DueAction,
    ) -> Result<Option<WorkflowExecutionInfo>> {
        let prefix = snapshot.action().map_or("", |action| &action.workflow_id);
        // The Temporal server cuts the time of a trigger to seconds, and Everspan does not.
        let exact = due.nominal.to_proto();
        let mut times = vec![exact, Timestamp { nanos: 0, ..exact }];
        times.dedup();
        for time in times {
            let described =
                none_if_missing(self.source().describe(&format!("{prefix}-{time}"), "").await)?;
            if let Some(described) = described {
                return Ok(described.workflow_execution_info);
            }
        }
        Ok(None)
    }
}
