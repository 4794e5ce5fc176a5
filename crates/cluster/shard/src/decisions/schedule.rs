//! Schedules: turns decisions of `everspan_execution::schedule` into rows, messages and replies.

use std::time::Duration;

use everspan_execution::{
    message::{Body, Message},
    schedule::{self, ScheduleTransaction},
    state::schedule::Schedule,
};
use everspan_proto::{enums::WorkflowExecutionStatus as Status, workflowservice as api};
use everspan_types::{Error, NamespaceId, Result, RunId, Time};

use crate::{
    call::{Call, CallId, Reply},
    decisions::{
        context::{CallCx, CallResult},
        history_poll::LONG_POLL_MARGIN,
        receive::receive_without_run,
        repetition::record_deletion,
    },
    outcome::{Effect, Outcome},
    run::{Run, waiters::Describer},
    shard::Shard,
};

/// Longest time that `DescribeSchedule` waits for the schedule's workflows to start.
const DESCRIBE_WAIT_MAX: Duration = Duration::from_secs(1);
/// Most `DescribeSchedule` calls that may wait for one schedule's workflows to start. Further calls get the current
/// state at once.
const DESCRIBERS_MAX: usize = 1_000;

pub(crate) fn schedule_not_found() -> Error {
    Error::not_found("schedule not found")
}

fn create_reply() -> Reply {
    let conflict_token = schedule::FIRST_TOKEN.to_be_bytes().to_vec().into();
    Reply::CreateSchedule(Box::new(api::CreateScheduleResponse { conflict_token }))
}

/// Creates a schedule as the execution `new_run`.
pub(crate) fn create_schedule(
    shard: &mut Shard,
    now: Time,
    id: CallId,
    namespace: NamespaceId,
    new_run: RunId,
    r: &api::CreateScheduleRequest,
) -> Result<(Run, Outcome)> {
    let mut out = Outcome::default();
    let mut run = Run::new(schedule::create(now, namespace, new_run, r));
    shard.store.check_not_revived(now, &run.state.info)?;
    shard.record_start(&run.state, &mut out.batch);
    run.change_schedule(shard, now, &mut out, |tx| {
        if let Some(patch) = &r.initial_patch {
            tx.apply(patch);
        }
        Ok(())
    })?;
    out.effects.push(Effect::Reply(id, Ok(create_reply())));
    Ok((run, out))
}

impl Run {
    /// The error if an execution already exists where a schedule should be created.
    pub(crate) fn schedule_exists(&self) -> Error {
        let schedule_id = schedule::id_of(&self.state.info);
        Error::AlreadyStarted {
            message: format!("schedule {schedule_id:?} is already registered"),
            start_request_id: String::new(),
            run_id: String::new(),
            first_run_id: String::new(),
        }
    }

    /// Answers a call that is meant for another kind of execution, but whose ID belongs to this schedule.
    pub(crate) fn answer_as_schedule(&mut self, cx: CallCx<'_>, call: Call) -> CallResult {
        match call {
            // Operators can see and terminate the execution behind the schedule, like any other.
            Call::TerminateWorkflowExecution(_) => {
                self.end_schedule(cx.shard, cx.now, Status::Terminated, cx.out)?;
                Ok(Some(Reply::TerminateWorkflowExecution(Box::default())))
            }
            Call::DeleteWorkflowExecution(_) => {
                self.end_schedule(cx.shard, cx.now, Status::Terminated, cx.out)?;
                Ok(Some(Reply::DeleteWorkflowExecution(Box::default())))
            }
            Call::DescribeWorkflowExecution(_)
            | Call::GetWorkflowExecutionHistory(_)
            | Call::GetWorkflowExecutionHistoryReverse(_) => self.answer(cx, call),
            Call::StartWorkflowExecution(_)
            | Call::SignalWithStartWorkflowExecution(_)
            | Call::ExecuteMultiOperation(_) => Err(Error::AlreadyStarted {
                message: format!(
                    "the workflow ID belongs to schedule {:?}",
                    schedule::id_of(&self.state.info)
                ),
                start_request_id: self.state.info.start_request_id.clone(),
                run_id: self.id().to_string(),
                first_run_id: self.id().to_string(),
            }),
            _ => Err(Error::invalid(format!(
                "{} is schedule {:?}, not a workflow",
                self.workflow_id(),
                schedule::id_of(&self.state.info)
            ))),
        }
    }

    /// Answers a request to create this schedule, which already exists.
    pub(crate) fn create_schedule(
        &mut self,
        _: CallCx<'_>,
        r: api::CreateScheduleRequest,
    ) -> CallResult {
        if self.state.info.start_request_id == r.request_id {
            return Ok(Some(create_reply()));
        }
        Err(self.schedule_exists())
    }

    /// Fails with `UNAVAILABLE` while the schedule is being migrated, so that clients retry.
    fn check_acts(&self) -> Result<()> {
        if self.state.schedule.as_deref().is_some_and(Schedule::is_moving) {
            let id = schedule::id_of(&self.state.info);
            return Err(Error::unavailable(format!(
                "the schedule {id:?} is being migrated between two servers"
            )));
        }
        Ok(())
    }

    pub(crate) fn update_schedule(
        &mut self,
        cx: CallCx<'_>,
        r: api::UpdateScheduleRequest,
    ) -> CallResult {
        self.check_acts()?;
        self.change_schedule(cx.shard, cx.now, cx.out, |tx| tx.update(&r))?;
        Ok(Some(Reply::UpdateSchedule(Box::default())))
    }

    pub(crate) fn patch_schedule(
        &mut self,
        cx: CallCx<'_>,
        r: api::PatchScheduleRequest,
    ) -> CallResult {
        self.check_acts()?;
        if cx.shard.mode.is_frozen() {
            let token = self.conflict_token();
            ScheduleTransaction::new(&mut self.state, cx.now)
                .ok_or_else(schedule_not_found)?
                .pause_without_acting(&r);
            self.skip_lost_tokens(cx.shard, token);
            self.record_rows(cx.shard, cx.out);
            self.write_list_record(cx.shard, &mut cx.out.batch);
            return Ok(Some(Reply::PatchSchedule(Box::default())));
        }
        self.change_schedule(cx.shard, cx.now, cx.out, |tx| {
            tx.patch(&r);
            Ok(())
        })?;
        Ok(Some(Reply::PatchSchedule(Box::default())))
    }

    pub(crate) fn list_schedule_matching_times(
        &mut self,
        _: CallCx<'_>,
        r: api::ListScheduleMatchingTimesRequest,
    ) -> CallResult {
        let start_time = schedule::matching_times(&self.state, &r)?;
        let times = api::ListScheduleMatchingTimesResponse { start_time };
        Ok(Some(Reply::ListScheduleMatchingTimes(Box::new(times))))
    }

    pub(crate) fn delete_schedule(
        &mut self,
        cx: CallCx<'_>,
        _: api::DeleteScheduleRequest,
    ) -> CallResult {
        self.end_schedule(cx.shard, cx.now, Status::Terminated, cx.out)?;
        Ok(Some(Reply::DeleteSchedule(Box::default())))
    }

    /// Describes the schedule, once the workflows of all earlier actions have started or failed. So
    /// a client that triggers an action sees its result.
    pub(crate) fn describe_schedule(
        &mut self,
        cx: CallCx<'_>,
        _: api::DescribeScheduleRequest,
    ) -> CallResult {
        let CallCx { now, id, deadline, .. } = cx;
        let known = self.state.schedule.as_deref().ok_or_else(schedule_not_found)?;
        let number = known.last_begun();
        if known.is_starting(number) && self.describers.len() < DESCRIBERS_MAX {
            let until = (now + DESCRIBE_WAIT_MAX).min(deadline - LONG_POLL_MARGIN).max(now);
            self.describers.push(Describer { call: id, until, number });
            return Ok(None);
        }
        self.description(now).map(Some)
    }

    fn description(&self, now: Time) -> Result<Reply> {
        Ok(Reply::DescribeSchedule(Box::new(schedule::describe(&self.state, now)?)))
    }

    /// Answers the `DescribeSchedule` calls whose workflows have started, or whose wait has timed out.
    pub(crate) fn answer_describers(&mut self, now: Time, out: &mut Outcome) {
        let Some(known) = self.state.schedule.as_deref() else { return };
        let (waiting, ready): (Vec<_>, Vec<_>) = std::mem::take(&mut self.describers)
            .into_iter()
            .partition(|d| d.until > now && known.is_starting(d.number));
        self.describers = waiting;
        for describer in ready {
            out.effects.push(Effect::Reply(describer.call, self.description(now)));
        }
    }

    fn conflict_token(&self) -> Option<i64> {
        self.state.schedule.as_deref().map(Schedule::conflict_token)
    }

    /// If the schedule's conflict token differs from `before`, advances it past all tokens that were issued for changes
    /// lost in a rewind (a rollback of the shard).
    fn skip_lost_tokens(&mut self, shard: &Shard, before: Option<i64>) {
        if let Some(rewind) = shard.wait_checks.rewinds.last
            && self.conflict_token() != before
            && let Some(schedule) = self.state.schedule.as_deref_mut()
        {
            schedule.skip_lost_tokens(rewind.until);
        }
    }

    /// Changes the schedule and adds the resulting rows and effects to `out`.
    pub(super) fn change_schedule(
        &mut self,
        shard: &mut Shard,
        now: Time,
        out: &mut Outcome,
        decide: impl FnOnce(&mut ScheduleTransaction<'_>) -> Result<()>,
    ) -> Result<()> {
        let (skipped, token) = (self.state.skipped_starts(), self.conflict_token());
        let mut tx =
            ScheduleTransaction::new(&mut self.state, now).ok_or_else(schedule_not_found)?;
        decide(&mut tx)?;
        let mut done = tx.finish();
        self.skip_lost_tokens(shard, token);
        if done.is_over {
            return self.end_schedule(shard, now, Status::Completed, out);
        }
        let namespace = self.state.info.namespace;
        let (limits, concurrency) = (shard.limits_of(namespace), shard.gates.limits(namespace));
        everspan_execution::add_tickets(
            shard.ctx(now, namespace, &limits, &concurrency),
            &mut done.messages,
        );
        for message in &done.messages {
            shard.messages.post(&shard.store, message, out);
        }
        self.record_measurements(&done.measurements, out);
        self.state.report_skips(now, skipped);
        shard.summaries.stuck.record(&self.state, shard.store.view.protocol());
        self.record_wake(shard, None, &mut out.batch);
        self.record_rows(shard, out);
        self.write_list_record(shard, &mut out.batch);
        self.answer_describers(now, out);
        Ok(())
    }

    /// Handles the schedule's wake-up: takes the actions that are due.
    pub(crate) fn wake_schedule(&mut self, shard: &mut Shard, now: Time, out: &mut Outcome) {
        // The wake-up row that fired is used up.
        let at = self.state.info.wake_at;
        shard.wakes.move_wake(&mut self.state.info, None, &mut out.batch);
        if let Err(error) = self.change_schedule(shard, now, out, |_| Ok(())) {
            // Only for a finished schedule that cannot be deleted. Its wake-up row stays and fires
            // again.
            tracing::error!(run_id = %self.id(), %error, "a schedule cannot be deleted");
            *out = Outcome::default();
            self.state.info.wake_at = at;
            shard.wakes.wake_later(self.id(), now);
        }
    }

    /// Handles a report from a workflow that the schedule started. Ignores other messages.
    pub(crate) fn receive_as_schedule(
        &mut self,
        shard: &mut Shard,
        now: Time,
        message: &Message,
    ) -> Outcome {
        let number = message.sender.initiated_event_id;
        let mut out = Outcome::default();
        let taken = self.change_schedule(shard, now, &mut out, |tx| {
            match &message.body {
                Body::ChildStarted { run_id, .. } => tx.record_start(number, *run_id),
                Body::ChildNotStarted { .. } | Body::Missing { .. } => tx.not_started(number),
                Body::ChildClosed { first_run_id, event, .. } => {
                    tx.record_close(number, &message.sender.workflow_id, *first_run_id, event);
                }
                _ => return Err(schedule_not_found()),
            }
            Ok(())
        });
        match taken {
            Ok(()) => out,
            Err(_) => receive_without_run(shard, message),
        }
    }

    /// Deletes the schedule. Workflows that it started continue.
    fn end_schedule(
        &mut self,
        shard: &mut Shard,
        now: Time,
        status: Status,
        out: &mut Outcome,
    ) -> Result<()> {
        let remembered = shard.store.deleted_schedule_rows(now, &self.state.info)?;
        self.purge(shard, out)?;
        out.batch.merge(remembered);
        record_deletion(now, &self.state.info, &mut out.batch);
        shard.summaries.open_runs.delta -= 1;
        let info = &mut self.state.info;
        (info.status, info.close_time) = (status as i32, Some(now));
        shard.summaries.stuck.record(&self.state, shard.store.view.protocol());
        Ok(())
    }
}
