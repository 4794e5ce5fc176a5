//! Copies schedules, paused: the originals usually still act.

use everspan_execution::{
    schedule::ScheduleStep,
    state::schedule::{ScheduleImport, ScheduleStage},
};

use super::{Copying, ReportItem, selection::Selected};
use crate::{
    error::{Error, Result},
    schedules::Schedules,
};

/// Notes of a schedule that the restore has paused.
const PAUSED: &str = "paused by its restore from a backup";

impl Copying<'_> {
    pub(super) async fn copy_schedules(&self, selected: &Selected) -> Result<()> {
        let from = Schedules { remote: self.from.remote, namespace: self.from.namespace };
        for id in from.ids().await? {
            if !selected.is_whole() {
                let item = ReportItem::new("schedule", &id, "--query selects no schedules");
                self.record(|report| report.warn(item));
                continue;
            }
            let copied = self.copy_schedule(from, &id).await;
            if self.unless_fatal(copied, |why| ReportItem::new("schedule", &id, why))?.is_some() {
                self.record(|report| report.schedules += 1);
            }
        }
        Ok(())
    }

    async fn copy_schedule(&self, from: Schedules<'_>, id: &str) -> Result<()> {
        let to = Schedules { remote: self.to.remote, namespace: self.to.namespace };
        let mut snapshot = from.change(id, &ScheduleStep::Describe).await?;
        // Even a paused schedule would run these.
        let (actions, backfills) = (snapshot.buffer.len(), snapshot.backfills.len());
        if actions + backfills > 0 {
            let reason = format!(
                "it had {actions} buffered actions and {backfills} backfills: trigger or backfill the copy"
            );
            self.record(|report| report.leave_out(ReportItem::new("actions of", id, reason)));
            (snapshot.buffer, snapshot.backfills) = (Vec::new(), Vec::new());
        }
        let source = self.old_id.to_string();
        if let Some(copy) = to.step(id, &ScheduleStep::Describe).await? {
            match copy.import.filter(|import| import.source == source) {
                Some(import) if import.stage == ScheduleStage::Begun => return Ok(()),
                Some(_) => {}
                None => return Err(Error::Invalid("the new namespace has another one".into())),
            }
        }
        let state = snapshot.schedule.state.get_or_insert_default();
        if !std::mem::replace(&mut state.paused, true) {
            state.notes = PAUSED.into();
        }
        let info = &mut snapshot.info;
        let recent = info.recent_actions.iter_mut().flat_map(|a| &mut a.start_workflow_result);
        for run in recent.chain(&mut info.running_workflows) {
            self.renaming.run_id(&mut run.run_id);
        }
        let stage = ScheduleStage::Ready;
        snapshot.import = Some(ScheduleImport { stage, source, held_run: String::new() });
        to.change(id, &ScheduleStep::Put(Box::new(snapshot))).await?;
        to.change(id, &ScheduleStep::Begin(Vec::new())).await.map(drop)
    }
}
