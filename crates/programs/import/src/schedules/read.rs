//! Reads the state of a schedule on the old server, in the most exact way that the server allows.

use std::time::{Duration, SystemTime};

use everspan_execution::{
    schedule::{ScheduleSnapshot, ScheduleStep},
    state::schedule::{LastOutcome, ScheduleImport, ScheduleStage},
};
use everspan_proto::{
    enums::ScheduleOverlapPolicy as Policy, history::history_event::Attributes,
    workflowservice as api,
};
use everspan_types::Time;

use super::{Schedules, lacks_steps, none_if_missing, poll};
use crate::{
    error::{Error, Result},
    histories,
};

/// The state of a schedule, as read from the old server.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    pub(super) snapshot: ScheduleSnapshot,
    /// False if it is made from a description, which has neither the buffer nor the backfills.
    pub(super) is_whole: bool,
}

impl Schedules<'_> {
    /// The snapshot of a schedule, if the server is an Everspan that gives it.
    pub(super) async fn snapshot(&self, id: &str) -> Result<Option<ScheduleSnapshot>> {
        match self.step(id, &ScheduleStep::Describe).await {
            Err(error) if lacks_steps(&error) => Ok(None),
            snapshot => snapshot,
        }
    }

    /// The snapshot of a schedule on an Everspan, once all of its workflows have reported their start.
    pub(super) async fn settled_snapshot(&self, id: &str) -> Result<ScheduleSnapshot> {
        let settled =
            poll(async || Ok(self.snapshot(id).await?.filter(|found| !found.is_starting)));
        settled.await?.ok_or_else(|| Error::Invalid("it keeps starting workflows".into()))
    }

    /// Reads a schedule. `source` is the ID of its namespace. A plan sends no signal, so it may get an earlier state.
    pub(super) async fn read(&self, id: &str, source: &str, is_plan: bool) -> Result<Reading> {
        let mut held_run = String::new();
        let mut reading = if self.snapshot(id).await?.is_some() {
            Reading { snapshot: self.settled_snapshot(id).await?, is_whole: true }
        } else {
            let run = match is_plan {
                true => self.scheduler(id, "").await?,
                false => self.renew_scheduler(id).await?,
            };
            let shown = self.describe(id).await?.ok_or_else(|| self.deleted_error())?;
            let described = snapshot_from_description(shown, format!("{source}-{id}"), now());
            match run {
                Some(run) if !is_plan => {
                    held_run = run.run_id;
                    Reading { snapshot: with_definition(run.snapshot, described), is_whole: true }
                }
                Some(_) => Reading { snapshot: described, is_whole: true },
                None => {
                    let last = self.last_outcome(&described).await?;
                    Reading { snapshot: ScheduleSnapshot { last, ..described }, is_whole: false }
                }
            }
        };
        let (stage, source) = (ScheduleStage::Copied, source.to_owned());
        reading.snapshot.import = Some(ScheduleImport { stage, source, held_run });
        Ok(reading)
    }

    /// The results of earlier workflows that the next one receives, as far as the recent actions show them.
    async fn last_outcome(&self, snapshot: &ScheduleSnapshot) -> Result<LastOutcome> {
        let mut last = LastOutcome::default();
        if snapshot.policy() == Policy::AllowAll {
            return Ok(last);
        }
        let recent = snapshot.info.recent_actions.iter().rev();
        for run in recent.filter_map(|action| action.start_workflow_result.clone()) {
            let Some((latest, false)) = self.latest_run(&run).await? else { continue };
            let closed = none_if_missing(
                histories::close_event(self.remote, self.namespace, &latest).await,
            )?;
            match closed.flatten().and_then(|event| event.attributes) {
                Some(Attributes::WorkflowExecutionCompletedEventAttributes(completed)) => {
                    last.result = completed.result;
                    break;
                }
                Some(Attributes::WorkflowExecutionFailedEventAttributes(failed)) => {
                    last.failure = last.failure.or(failed.failure);
                }
                _ => {}
            }
        }
        Ok(last)
    }
}

pub(super) fn now() -> Time {
    Time::from_proto(&SystemTime::now().into())
}

/// A scheduler's state, with the definition as the server shows it to clients.
fn with_definition(own: ScheduleSnapshot, described: ScheduleSnapshot) -> ScheduleSnapshot {
    let ScheduleSnapshot { mut schedule, memo, search_attributes, info, .. } = described;
    schedule.state.clone_from(&own.schedule.state);
    let mut snapshot = ScheduleSnapshot { schedule, memo, search_attributes, ..own };
    snapshot.info.future_action_times = info.future_action_times;
    snapshot
}

/// The part of a schedule's state that its description shows.
pub(super) fn snapshot_from_description(
    found: api::DescribeScheduleResponse,
    seed: String,
    now: Time,
) -> ScheduleSnapshot {
    let mut snapshot = ScheduleSnapshot {
        schedule: found.schedule.unwrap_or_default(),
        memo: found.memo.unwrap_or_default(),
        search_attributes: found.search_attributes.unwrap_or_default(),
        info: found.info.unwrap_or_default(),
        seed,
        reached: now,
        taken: now,
        ..ScheduleSnapshot::default()
    };
    let next = snapshot.info.future_action_times.first().map(Time::from_proto);
    if let Some(nominal) = next.and_then(|next| nominal_of(&snapshot, next)) {
        snapshot.reached = nominal - Duration::from_millis(1);
    }
    snapshot
}

/// Tells whether daylight saving time may make the servers disagree about an action of this schedule.
pub(super) fn near_clock_change(
    schedule: &everspan_proto::schedule::Schedule,
) -> impl Fn(Time) -> bool + use<> {
    let spec = schedule.spec.as_ref().and_then(|spec| everspan_calendar::Spec::compile(spec).ok());
    move |time| spec.as_ref().is_some_and(|spec| spec.is_near_clock_change(time))
}

/// The time of the spec whose action runs at `actual`. None if this server's jitter gives no such action.
pub(super) fn nominal_of(snapshot: &ScheduleSnapshot, actual: Time) -> Option<Time> {
    let jitter = snapshot.schedule.spec.as_ref().and_then(|spec| spec.jitter);
    let jitter = jitter.and_then(everspan_types::duration::from_proto).unwrap_or_default();
    let mut back = Duration::from_secs(1);
    loop {
        // A jitter ends before the next time of the spec, so only the last time matters.
        let passed = snapshot.actions_after(actual - back).take_while(|due| due.nominal <= actual);
        if let Some(last) = passed.last() {
            return (last.actual == actual).then_some(last.nominal);
        }
        if back > jitter {
            return None;
        }
        back *= 2;
    }
}
