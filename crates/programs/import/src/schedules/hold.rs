//! Pauses the schedules of the old server before their workflows move, and copies them to this server.

use std::time::Duration;

use everspan_execution::{
    schedule::{ScheduleSnapshot, ScheduleStep},
    state::schedule::ScheduleStage as Stage,
};
use everspan_proto::{enums::ScheduleOverlapPolicy as Policy, schedule::ScheduleActionResult};
use everspan_types::Time;
use futures::{StreamExt, stream};
use tonic::Code;

use super::{
    AT_ONCE, HeldSchedules,
    empty::has_manual_work,
    has_moved, none_if_missing, pause_snapshots,
    read::{Reading, near_clock_change, nominal_of},
    release::{has_open_on_source, is_open},
    stage_of,
};
use crate::{
    error::{Error, Result},
    migration::{Migration, Selection},
    move_blockers,
    report::Report,
};

/// An action that started this much after its time belongs to a backfill.
const BACKFILL_LAG: Duration = Duration::from_secs(60);
/// A backfill without an action for this long has ended.
const BACKFILL_QUIET_PERIOD: Duration = Duration::from_secs(5);
/// Most actions that the old server is asked about, if its recent actions do not reach back far enough.
const DOUBTS_MAX: usize = 1_100;

impl Migration {
    /// Pauses the schedules of the old server, and makes their copies here. With a query they stay as they are. With
    /// `is_plan`, it only names them.
    pub(crate) async fn hold_schedules(
        &self,
        selection: &Selection,
        is_plan: bool,
        report: &mut Report,
    ) -> Result<HeldSchedules> {
        if !selection.query.trim().is_empty() {
            return self.staying_schedules().await;
        }
        let source = &self.old_schedules().namespace_id().await?;
        let holds = self
            .all_schedule_ids()
            .await?
            .into_iter()
            .map(|id| async move { (self.hold_schedule(&id, source, is_plan).await, id) });
        let (mut holds, mut held) =
            (stream::iter(holds).buffered(AT_ONCE), HeldSchedules::default());
        while let Some((is_held, id)) = holds.next().await {
            match is_held {
                Ok(false) => {}
                Ok(true) => {
                    report.settings.push(format!("schedule {id}"));
                    held.waiting.push(id);
                }
                Err(error) if error.is_of_all() => return Err(error),
                Err(error) => {
                    report.refuse_schedule(&id, error.to_string());
                    held.watch(&id, &self.old_schedules().describe(&id).await?.unwrap_or_default());
                    held.staying.insert(id);
                }
            }
        }
        Ok(held)
    }

    /// The schedules of the old server that wait for the end of their workflows.
    async fn staying_schedules(&self) -> Result<HeldSchedules> {
        let (old, mut held) = (self.old_schedules(), HeldSchedules::default());
        let reads =
            old.ids().await?.into_iter().map(|id| async move { (old.describe(&id).await, id) });
        let mut reads = stream::iter(reads).buffer_unordered(AT_ONCE);
        while let Some((found, id)) = reads.next().await {
            let Some(found) = found? else { continue };
            held.watch(&id, &found);
            let policies = found.schedule.as_ref().and_then(|schedule| schedule.policies);
            if policies.unwrap_or_default().overlap_policy() != Policy::AllowAll
                && !has_moved(&found)
            {
                held.staying.insert(id);
            }
        }
        Ok(held)
    }

    /// Brings a copy to the stage `Ready`. Returns false if the schedule needs no move.
    async fn hold_schedule(&self, id: &str, source: &str, is_plan: bool) -> Result<bool> {
        let (old, new) = (self.old_schedules(), self.new_schedules());
        let on_source = self.original(id).await?;
        let has_moved = on_source.as_ref().map(has_moved);
        let copy = match new.step(id, &ScheduleStep::Describe).await {
            Err(Error::Call { code: Code::Unimplemented | Code::FailedPrecondition, .. }) => {
                let reason = format!("upgrade all nodes of {} first", self.to.address());
                return if has_moved == Some(false) {
                    Err(Error::Invalid(reason))
                } else {
                    Ok(false)
                };
            }
            copy => copy?,
        };
        let stage = copy.as_ref().and_then(|copy| stage_of(copy, source));
        let copy = match (has_moved, stage, copy) {
            (_, Some(Stage::Returning), Some(copy)) => {
                if is_plan
                    || (has_moved == Some(true) && !has_open_on_source(&self.fates(&copy).await?))
                {
                    return Ok(true);
                }
                // The original has a part of the state again, so it gets the rest, and moves afresh.
                self.hand_back(id, &mut 0).await?;
                return Box::pin(self.hold_schedule(id, source, false)).await;
            }
            (Some(false), _, None) | (Some(false), Some(Stage::Copied), _) => {
                let reading = old.read(id, source, is_plan).await?;
                self.check_schedule(&reading).await?;
                if is_plan {
                    return Ok(true);
                }
                let copy = new.put(id, reading.snapshot, Stage::Copied).await?;
                self.pause_original(id).await?;
                copy
            }
            (Some(false), Some(Stage::Held | Stage::Ready), _) => return Err(self.unpaused_error()),
            (Some(false), Some(Stage::Begun), _) => return self.on_both().await,
            (Some(false), ..) => {
                let address = self.to.address();
                return Err(Error::Invalid(format!(
                    "{address} has another schedule {id:?}: delete one of them"
                )));
            }
            (None, Some(Stage::Copied), _) => {
                if !is_plan {
                    new.delete(id).await?;
                }
                return Ok(false);
            }
            (_, Some(Stage::Copied | Stage::Held), Some(copy)) if !is_plan => copy,
            (_, stage, _) => return Ok(stage.is_some_and(|stage| stage != Stage::Begun)),
        };
        self.make_ready(id, source, copy).await.map(|_| true)
    }

    /// Checks all that can keep a schedule from moving.
    async fn check_schedule(&self, reading: &Reading) -> Result<()> {
        if let Some(why) = blocker(reading) {
            return Err(Error::Invalid(why));
        }
        for run in &reading.snapshot.info.running_workflows {
            let described = none_if_missing(self.source().describe(&run.workflow_id, "").await)?;
            if let Some(why) = described.filter(is_open).as_ref().and_then(move_blockers::blocker) {
                let id = &run.workflow_id;
                return Err(Error::Invalid(format!(
                    "its workflow {id:?} cannot be migrated: {why}"
                )));
            }
        }
        Ok(())
    }

    /// Completes the copy of a schedule that is paused on the old server, and ensures that the original starts no more
    /// actions.
    pub(super) async fn make_ready(
        &self,
        id: &str,
        source: &str,
        mut copy: ScheduleSnapshot,
    ) -> Result<ScheduleSnapshot> {
        let (old, new) = (self.old_schedules(), self.new_schedules());
        if let Some(on_source) = old.describe(id).await? {
            if on_source.info.unwrap_or_default().create_time != copy.info.create_time {
                // An interrupted command has created it again.
                return new.put(id, copy, Stage::Ready).await;
            }
            let Reading { snapshot: after, is_whole } = old.read(id, source, false).await?;
            if !is_whole && has_manual_work(&copy) {
                return Err(Error::Invalid(
                    "it is paused, and the old server no longer shows its buffered actions: repeat the command".into(),
                ));
            }
            let joined =
                pause_snapshots::join(&copy, &after, &self.started_between(&copy, &after).await?);
            if !has_manual_work(&joined) {
                return new.put(id, joined, Stage::Ready).await;
            }
            copy = new.put(id, joined, Stage::Held).await?;
            old.delete(id).await?;
        }
        self.drop_late_starts(&mut copy).await?;
        let copy = new.put(id, copy, Stage::Held).await?;
        self.create_empty(id, &copy).await?;
        new.put(id, copy, Stage::Ready).await
    }

    /// The times of the actions that started between two readings.
    async fn started_between(
        &self,
        before: &ScheduleSnapshot,
        after: &ScheduleSnapshot,
    ) -> Result<Vec<Time>> {
        if let Some(started) = pause_snapshots::started_times(before, after) {
            return Ok(started);
        }
        let mut started = Vec::new();
        for due in pause_snapshots::pending_actions(before, after).take(DOUBTS_MAX) {
            if self.workflow_of(before, &due).await?.is_some() {
                started.push(due.actual);
            }
        }
        Ok(started)
    }
}

/// Returns why a schedule cannot move, if so.
pub(super) fn blocker(Reading { snapshot, is_whole }: &Reading) -> Option<String> {
    let info = &snapshot.info;
    if snapshot.action().is_none() {
        return Some("its action does not start a workflow".into());
    }
    let is_of_backfill = |action: &ScheduleActionResult| {
        let time = |time: Option<_>| time.as_ref().map_or(Time::ZERO, Time::from_proto);
        let (due, started) = (time(action.schedule_time), time(action.actual_time));
        started.since(due) > BACKFILL_LAG && snapshot.taken.since(started) < BACKFILL_QUIET_PERIOD
    };
    if !is_whole && (info.buffer_size > 0 || info.recent_actions.iter().any(is_of_backfill)) {
        return Some(
            "it has buffered actions or a backfill, which the old server does not show: wait until they have run"
                .into(),
        );
    }
    let keeps_id = snapshot.schedule.policies.unwrap_or_default().keep_original_workflow_id;
    if keeps_id && has_manual_work(snapshot) {
        return Some(
            "its triggered actions and backfills all have one workflow ID: wait until they have run".into(),
        );
    }
    // During the night of a change, one server may have run an action that the other has yet to run.
    let is_near = near_clock_change(&snapshot.schedule);
    let may_differ = |time: &&_| is_near(Time::from_proto(time)) && !is_near(snapshot.taken);
    let mut future = info.future_action_times.iter().filter(|time| !may_differ(time));
    let other = future.find(|time| nominal_of(snapshot, Time::from_proto(time)).is_none())?;
    Some(format!(
        "the new server would not run its action at {other}; create the schedule there to see whether its spec \
         exceeds a limit"
    ))
}
