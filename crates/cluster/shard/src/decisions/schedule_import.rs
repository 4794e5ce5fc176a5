//! Imports schedules from other servers, and subscribes them to the workflows that they started there.
//! `everspan_execution::schedule` applies each step to the state.

use everspan_execution::{
    message::{Body, Message},
    schedule::{self, ScheduleSnapshot, ScheduleStep},
    state::schedule::Schedule,
};
use everspan_proto::workflowservice::CreateScheduleRequest;
use everspan_types::{Error, Result, RunId, Time};

use crate::{
    call::{CallId, import::ScheduleImportCall},
    decisions::receive::receive_without_run,
    outcome::{Effect, Outcome},
    run::Run,
    shard::Shard,
};

/// Creates an imported schedule. It takes no actions until a later step of the import activates it.
pub(crate) fn put_schedule(
    shard: &mut Shard,
    now: Time,
    id: CallId,
    new_run: RunId,
    call: &ScheduleImportCall,
    snapshot: &ScheduleSnapshot,
) -> Result<(Run, Outcome)> {
    let request = CreateScheduleRequest {
        namespace: call.namespace_name.clone(),
        schedule_id: call.schedule_id.clone(),
        request_id: new_run.to_string(),
        ..CreateScheduleRequest::default()
    };
    let mut state = schedule::create(now, call.namespace, new_run, &request);
    // A snapshot that is refused must leave no trace in the shard's counts.
    schedule::ScheduleTransaction::new(&mut state, now)
        .map_or(Ok(()), |mut tx| tx.put(snapshot))?;
    let (mut run, mut out) = (Run::new(state), Outcome::default());
    shard.record_start(&run.state, &mut out.batch);
    run.change_schedule(shard, now, &mut out, |_| Ok(()))?;
    out.effects.push(Effect::ScheduleImported(id, Ok(run.snapshot(now))));
    Ok((run, out))
}

impl Run {
    /// Does a step of the schedule's import.
    pub(crate) fn import_schedule(
        &mut self,
        shard: &mut Shard,
        now: Time,
        id: CallId,
        step: &ScheduleStep,
    ) -> Outcome {
        let mut out = Outcome::default();
        let is_moving = self.state.schedule.as_deref().is_some_and(Schedule::is_moving);
        let done = match step {
            ScheduleStep::Describe => Ok(()),
            ScheduleStep::Put(_) if !is_moving => Err(Error::AlreadyExists(format!(
                "the schedule ID {:?} is in use",
                schedule::id_of(&self.state.info)
            ))),
            ScheduleStep::Put(snapshot) => {
                self.change_schedule(shard, now, &mut out, |tx| tx.put(snapshot))
            }
            ScheduleStep::Begin(closed) => {
                self.change_schedule(shard, now, &mut out, |tx| tx.begin_import(closed))
            }
            ScheduleStep::Return => self.change_schedule(shard, now, &mut out, |tx| {
                tx.return_import();
                Ok(())
            }),
        };
        out.effects.push(Effect::ScheduleImported(id, done.map(|()| self.snapshot(now))));
        out
    }

    fn snapshot(&self, now: Time) -> Option<Box<ScheduleSnapshot>> {
        ScheduleSnapshot::of(&self.state, now).filter(|_| !self.is_deleted).map(Box::new)
    }

    /// Subscribes the schedule that sent `message` to this workflow's close. If the workflow has closed already,
    /// reports that to the schedule at once.
    pub(crate) fn watch_for_schedule(
        &mut self,
        shard: &mut Shard,
        now: Time,
        message: &Message,
        first_run_id: RunId,
    ) -> Result<Outcome> {
        if self.state.info.first_run_id != first_run_id || !self.state.mode().rules().advances {
            return Ok(receive_without_run(shard, message));
        }
        let mut out = Outcome::default();
        if self.state.is_running() {
            self.change(shard, now, &mut out, |tx| {
                tx.watch_for(message.sender.clone());
                Ok(())
            })?;
        } else {
            let event = Box::new(self.event(shard, self.state.info.next_event_id - 1)?);
            let closed = Body::ChildClosed { first_run_id, run_id: self.id(), event };
            shard.messages.post(&shard.store, &message.answer(closed), &mut out);
        }
        Ok(out)
    }
}
