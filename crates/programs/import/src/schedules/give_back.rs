//! Returns schedules to the old server, with the workflows that they watch and the actions that they still have to run.
//!
//! Temporal does not get the last result back. A schedule with a limited number of actions runs those that became due
//! during the undo at later scheduled times.

use everspan_execution::{
    schedule::{ScheduleSnapshot, ScheduleStep},
    state::schedule::ScheduleStage as Stage,
};
use everspan_proto::workflowservice as api;
use uuid::Uuid;

use super::{
    DELETED_ON_TARGET, HeldSchedules, IDENTITY, destination, has_moved,
    owed::OwedActions,
    release::{WorkflowFate, closed_workflows, has_open_on_source},
    scheduler::SchedulerRun,
    stage_of,
};
use crate::{
    error::{Error, Result},
    migration::{Migration, Selection},
    report::Report,
};

impl Migration {
    /// Gives the schedules back, unless there is a query. Call it before the workflows return: it returns the
    /// schedules that stay here, whose workflows have to stay too.
    pub(crate) async fn return_schedules(
        &self,
        selection: &Selection,
        report: &mut Report,
    ) -> Result<HeldSchedules> {
        let new = self.new_schedules();
        if selection.query.trim().is_empty() {
            let source = self.old_schedules().namespace_id().await?;
            for id in self.all_schedule_ids().await? {
                match self.return_schedule(&id, &source, &mut report.returned).await {
                    Err(error) if error.is_of_all() => return Err(error),
                    Err(error) => report.refuse_schedule(&id, error.to_string()),
                    Ok(is_back) => {
                        report.settings.extend(is_back.then(|| format!("schedule {id}")))
                    }
                }
            }
        }
        let mut staying = HeldSchedules::default();
        for id in new.ids().await? {
            staying.watch(&id, &new.describe(&id).await?.unwrap_or_default());
        }
        Ok(staying)
    }

    /// Returns false if the schedule did not come from the old server. `returned` counts its workflows.
    async fn return_schedule(&self, id: &str, source: &str, returned: &mut u64) -> Result<bool> {
        let (old, new) = (self.old_schedules(), self.new_schedules());
        let on_source = self.original(id).await?;
        let Some(copy) = new.snapshot(id).await? else {
            let this_server = self.to.destination().await?;
            if !on_source.as_ref().and_then(destination).is_some_and(|to| to.is(this_server)) {
                return Ok(false);
            }
            if new.describe(id).await?.is_some() {
                return Err(Error::Invalid(format!(
                    "upgrade all nodes of {} first",
                    self.to.address()
                )));
            }
            return Err(Error::Invalid(DELETED_ON_TARGET.into()));
        };
        // An earlier release moved schedules without a trace here.
        let is_returning = stage_of(&copy, "") == Some(Stage::Returning);
        match (on_source.as_ref().map(has_moved), stage_of(&copy, source)) {
            (None | Some(false), Some(Stage::Copied)) => {
                return new.delete(id).await.map(|()| true);
            }
            (None | Some(true), Some(Stage::Copied | Stage::Held)) => {
                self.make_ready(id, source, copy).await?;
            }
            (Some(true), _) | (Some(false), Some(Stage::Returning)) => {}
            (Some(false), None) if is_returning => {}
            (_, None) => return Ok(false),
            (None, _) => return Err(old.deleted_error()),
            (Some(false), _) => return self.on_both().await,
        }
        // From here on, other notes mean that the original has resumed.
        if self.has_edited_notes(id, &old.describe(id).await?.unwrap_or_default()).await? {
            self.pause_original(id).await?;
        }
        self.hand_back(id, returned).await.map(|()| true)
    }

    /// Stops a copy, resumes its original, and deletes the copy.
    pub(super) async fn hand_back(&self, id: &str, returned: &mut u64) -> Result<()> {
        let (old, new) = (self.old_schedules(), self.new_schedules());
        new.change(id, &ScheduleStep::Return).await?;
        let copy = new.settled_snapshot(id).await?;
        let original = old.snapshot(id).await?;
        let held_run = match copy.import.as_ref().filter(|import| !import.held_run.is_empty()) {
            Some(import) => old.scheduler(id, &import.held_run).await?,
            None => None,
        };
        let running = &copy.info.running_workflows;
        let held_run = held_run.filter(|held| {
            running.iter().all(|run| held.snapshot.info.running_workflows.contains(run))
        });
        let can_watch = original.is_some() || held_run.is_some();
        if let Err(error) = self.return_watched(&copy, can_watch, returned).await {
            let fates = self.fates(&copy).await?;
            if fates
                .iter()
                .all(|f| matches!(f, WorkflowFate::OpenOnTarget(_) | WorkflowFate::Closed(_)))
            {
                new.change(id, &ScheduleStep::Begin(closed_workflows(&fates))).await?;
            }
            return Err(error);
        }
        match original {
            Some(original) => self.resume_on_everspan(id, copy, original).await?,
            None => self.resume_by_patches(id, &copy, held_run).await?,
        }
        new.delete(id).await
    }

    /// Returns the workflows that a schedule watches to the old server. `can_watch` is true if the original can track
    /// them again.
    async fn return_watched(
        &self,
        copy: &ScheduleSnapshot,
        can_watch: bool,
        returned: &mut u64,
    ) -> Result<()> {
        for fate in self.fates(copy).await? {
            let (WorkflowFate::OpenOnTarget(run) | WorkflowFate::Underway(run)) = fate else {
                continue;
            };
            let why = match can_watch {
                true => match self.give_back(&run, &HeldSchedules::default()).await {
                    Ok(given) if given.is_back() => {
                        *returned += 1;
                        continue;
                    }
                    Ok(_) => "it was started on the new server".to_owned(),
                    Err(error) if error.is_of_all() => return Err(error),
                    Err(error) => error.to_string(),
                },
                false => "the schedule on the old server would not track it".to_owned(),
            };
            let id = run.workflow_id;
            return Err(Error::Invalid(format!(
                "it stays on the new server until its workflow {id:?} has ended, because that cannot be \
                 returned: {why}"
            )));
        }
        Ok(())
    }

    /// Moves the state into the original, as it came.
    async fn resume_on_everspan(
        &self,
        id: &str,
        copy: ScheduleSnapshot,
        original: ScheduleSnapshot,
    ) -> Result<()> {
        let old = self.old_schedules();
        let is_staged = original.import.is_some_and(|import| import.stage != Stage::Begun);
        if !is_staged && !old.describe(id).await?.as_ref().is_some_and(has_moved) {
            return Ok(());
        }
        let closed = closed_workflows(&self.fates(&copy).await?);
        let import = old.change(id, &ScheduleStep::Return).await?.import;
        old.put(id, ScheduleSnapshot { import, ..copy }, Stage::Ready).await?;
        old.change(id, &ScheduleStep::Begin(closed)).await.map(drop)
    }

    /// Gives the original its definition, and requests the actions that it lacks. Each call is made once.
    async fn resume_by_patches(
        &self,
        id: &str,
        copy: &ScheduleSnapshot,
        held_run: Option<SchedulerRun>,
    ) -> Result<()> {
        let old = self.old_schedules();
        let is_paused = old.describe(id).await?.as_ref().is_some_and(has_moved);
        let kept = self.restore_buffer(id, copy, held_run, is_paused).await?;
        let owed = OwedActions { copy, kept: &kept };
        let request_id = |what: &str| {
            let name = format!("{id}/{}/{what}", copy.taken.as_nanos());
            Uuid::new_v5(&Uuid::NAMESPACE_OID, name.as_bytes())
        };
        if is_paused {
            // Unlike a patch, an update leaves its time in the description.
            let request = api::UpdateScheduleRequest {
                namespace: self.namespace.clone(),
                schedule_id: id.to_owned(),
                schedule: Some(owed.definition()),
                identity: IDENTITY.into(),
                request_id: request_id("update").to_string(),
                ..Default::default()
            };
            self.from.update_schedule(request).await?;
        }
        let on_source =
            old.describe_when(id, "update it", |on_source| !has_moved(on_source)).await?;
        for (number, patch) in
            owed.patches(&on_source.info.unwrap_or_default()).into_iter().enumerate()
        {
            old.patch(id, patch, request_id(&number.to_string())).await?;
            // Of two patches that wait, the Temporal server takes only the last. A description waits for its turn.
            old.describe(id).await?;
        }
        Ok(())
    }

    /// Lets the original watch the workflows that run there, and returns the actions that it has then.
    async fn restore_buffer(
        &self,
        id: &str,
        copy: &ScheduleSnapshot,
        held_run: Option<SchedulerRun>,
        is_paused: bool,
    ) -> Result<ScheduleSnapshot> {
        let old = self.old_schedules();
        let has_open = has_open_on_source(&self.fates(copy).await?);
        if let Some(held) = held_run {
            let is_reset =
                |run: SchedulerRun| run.original_run_id == held.run_id && run.run_id != held.run_id;
            if old.scheduler(id, "").await?.is_some_and(is_reset) {
                return Ok(held.snapshot);
            }
            if has_open && is_paused {
                // It has seen the workflow's end. No other call makes it count a workflow again.
                old.rewind_scheduler(id, &held.run_id).await?;
                return Ok(held.snapshot);
            }
        }
        let mut kept = ScheduleSnapshot::default();
        if is_paused {
            let size = |on_source: &api::DescribeScheduleResponse| {
                on_source
                    .info
                    .as_ref()
                    .map_or(0, |info| usize::try_from(info.buffer_size).unwrap_or(0))
            };
            let is_settled = |on_source: &_| has_open || size(on_source) == 0;
            let on_source = old.describe_when(id, "drop its buffered actions", is_settled).await?;
            let buffered = copy.buffer.iter().filter(|due| !due.is_manual).cloned();
            kept.buffer =
                buffered.chain(copy.actions_after(copy.reached)).take(size(&on_source)).collect();
        }
        Ok(kept)
    }
}
