//! One change to a schedule: due times, the buffer, and the workflows to start.

use std::time::Duration;

use everspan_calendar::{DueTime, SEARCH_MAX};
use everspan_proto::{
    common::SearchAttributes,
    enums::{ScheduleOverlapPolicy as Policy, WorkflowIdReusePolicy as Reuse},
    workflowservice::StartWorkflowExecutionRequest,
};
use everspan_types::{NamespaceId, RunId, Time};
use prost::Message as _;

use super::{
    BUFFER_MAX, IDLE_MAX, id_of,
    overlap::{self, OverlapDecision},
    start_of,
};
use crate::{
    Measurement,
    convert::{datetime, duration, keyword},
    message::{Body, Message},
    state::{
        Info, Parent, State,
        schedule::{DueAction, RunningWorkflow, Schedule, StartingWorkflow, StopMode},
    },
};

/// Maximum number of overlapping workflows that one change starts. The next ones follow after [`NEXT_CHANGE_DELAY`].
const STARTS_MAX: usize = 100;
/// Size limit of all start requests of one change, in bytes, because its writes form one log entry.
const STARTS_BYTES_MAX: usize = 8 << 20;
const NEXT_CHANGE_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of due times that one change handles.
const TIMES_MAX: usize = 10_000;

/// A change to a schedule in progress.
#[derive(Debug)]
pub struct ScheduleTransaction<'a> {
    pub(super) info: &'a mut Info,
    pub(super) schedule: &'a mut Schedule,
    pub(super) now: Time,
    messages: Vec<Message>,
    measurements: Vec<Measurement>,
    /// How many overlapping workflows may still start in this change.
    room: usize,
    /// How many more overlapping workflows may start in this change, after those already in the buffer.
    starts_left: usize,
    /// How many more due times this change may handle, out of [`TIMES_MAX`].
    times_left: usize,
    /// What is left of the [`SEARCH_MAX`] budget for finding matching times: one for the spec, one for backfills. With
    /// separate budgets, the first search of each kind always has the full budget and can finish.
    search_left: [u32; 2],
    /// True if the buffer has actions that did not fit into this change.
    is_held: bool,
}

/// The result of a change to a schedule.
#[derive(Debug)]
pub struct ScheduleEffects {
    /// Messages to the workflows that start or stop.
    pub messages: Vec<Message>,
    /// Observations for the metrics.
    pub measurements: Vec<Measurement>,
    /// True if the schedule was idle for so long that it must be deleted.
    pub is_over: bool,
}

impl<'a> ScheduleTransaction<'a> {
    /// Begins a change at `now`. None if the execution is not a schedule.
    pub fn new(state: &'a mut State, now: Time) -> Option<Self> {
        let schedule = state.schedule.as_deref_mut()?;
        let mut tx = Self {
            info: &mut state.info,
            schedule,
            now,
            messages: Vec::new(),
            measurements: Vec::new(),
            room: STARTS_MAX,
            starts_left: 0,
            times_left: TIMES_MAX,
            search_left: [SEARCH_MAX; 2],
            is_held: false,
        };
        tx.measure();
        Some(tx)
    }

    /// Recomputes how many workflows this change may start, from the current definition.
    pub(super) fn measure(&mut self) {
        let schedule = &*self.schedule;
        let overlapping = |start: &&DueAction| schedule.policy(start.policy) == Policy::AllowAll;
        let waiting = schedule.progress.buffer.iter().filter(overlapping).count();
        // Count workflows without a report too. Otherwise each report would start as many again.
        let unconfirmed = schedule.progress.starting.len();
        self.room = self.room.min(room(schedule).saturating_sub(unconfirmed));
        self.starts_left = self.room.saturating_sub(waiting);
    }

    /// Ends the change: runs due actions and sets the next wake-up.
    #[must_use]
    pub fn finish(mut self) -> ScheduleEffects {
        let next = self.take_due();
        let idle = self.idle_until(next);
        self.schedule.progress.wake_at = next.or(idle);
        self.info.transitions += 1;
        ScheduleEffects {
            messages: self.messages,
            measurements: self.measurements,
            is_over: idle.is_some_and(|at| at <= self.now),
        }
    }

    /// Runs due actions. Returns when the next ones are due.
    pub(super) fn take_due(&mut self) -> Option<Time> {
        if self.schedule.is_moving() {
            return None;
        }
        let next = self.take_times();
        let more = loop {
            let more = self.take_backfills();
            while self.take_buffer() {}
            let progress = &self.schedule.progress;
            if more.is_some()
                || progress.backfills.is_empty()
                || is_half_full(progress.buffer.len())
            {
                break more;
            }
        };
        // This may have been the last of a limited number of actions.
        let next = next.filter(|_| self.can_act());
        let held = self.is_held.then(|| self.now + NEXT_CHANGE_DELAY);
        next.into_iter().chain(more).chain(held).min()
    }

    /// Moves all due actions into the schedule's buffer, even those beyond this transaction's usual budget, because the
    /// schedule is about to change.
    pub(super) fn buffer_times(&mut self) {
        self.starts_left = usize::MAX;
        self.take_times();
    }

    /// Buffers an action for each time of the spec up to now. Returns when to run again.
    fn take_times(&mut self) -> Option<Time> {
        if !self.can_act() {
            self.pass_over();
            return None;
        }
        let window = duration(self.schedule.policies().catchup_window.as_ref());
        loop {
            let due = match self.search(0, self.schedule.progress.reached) {
                Ok(due) => due?,
                Err(again) => return Some(again),
            };
            if due.next > self.now {
                return Some(due.next);
            }
            if let Some(again) = self.is_enough() {
                return Some(again);
            }
            let lateness = self.schedule.lateness(due.next, self.now);
            let progress = &mut self.schedule.progress;
            progress.reached = due.next;
            if progress.updated.is_some_and(|updated| due.next < updated) {
                continue;
            }
            if lateness > window {
                progress.missed += 1;
                continue;
            }
            self.buffer(DueAction {
                nominal: due.nominal,
                actual: due.next,
                policy: 0,
                is_manual: false,
            });
        }
    }

    /// Skips the actions that are due now. An action that jitter still delays is kept, and starts if the schedule is
    /// active again by then.
    fn pass_over(&mut self) {
        let since = self.now - self.still_due();
        let progress = &mut self.schedule.progress;
        progress.reached = progress.reached.max(since);
        while let Ok(Some(due)) = self.search(0, self.schedule.progress.reached)
            && due.next <= self.now
        {
            self.schedule.progress.reached = due.next;
        }
    }

    /// Adds backfill actions to the schedule's buffer of pending actions, as many as fit. Returns when to run again, if
    /// more are left that need not wait for a workflow to end.
    fn take_backfills(&mut self) -> Option<Time> {
        while !is_half_full(self.schedule.progress.buffer.len()) {
            let backfill = self.schedule.progress.backfills.first()?.clone();
            if let Some(again) = self.is_enough() {
                return Some(again);
            }
            let due = match self.search(1, backfill.after) {
                Ok(due) => due.filter(|due| due.next <= backfill.end),
                Err(again) => return Some(again),
            };
            let Some(due) = due else {
                self.schedule.progress.backfills.remove(0);
                continue;
            };
            if let Some(first) = self.schedule.progress.backfills.first_mut() {
                first.after = due.next;
            }
            let policy = backfill.policy;
            self.buffer(DueAction {
                nominal: due.nominal,
                actual: due.next,
                policy,
                is_manual: true,
            });
        }
        None
    }

    /// Counts one due time against this transaction's budget. If the budget is used up, returns when the next
    /// transaction should run.
    fn is_enough(&mut self) -> Option<Time> {
        if self.starts_left == 0 {
            return Some(self.now + NEXT_CHANGE_DELAY);
        }
        if self.times_left == 0 {
            return Some(self.now);
        }
        self.times_left -= 1;
        None
    }

    /// The first time of the spec after `after`. `which` selects the search budget: 0 for the spec, 1 for backfills. If
    /// that budget runs out, the error says when to search again.
    fn search(&mut self, which: usize, after: Time) -> Result<Option<DueTime>, Time> {
        let left = &mut self.search_left[which];
        let is_first = *left == SEARCH_MAX;
        match self.schedule.next_or_error(self.info, after, left) {
            Ok(due) => Ok(due),
            // A full search found no time. There is none until the next update.
            Err(_) if is_first => Ok(None),
            // Leave time for others between two such searches.
            Err(_) => Err(self.now + NEXT_CHANGE_DELAY),
        }
    }

    /// True if the schedule may start actions on its own.
    fn can_act(&self) -> bool {
        let state = &self.schedule.progress.state;
        !state.paused && (!state.limited_actions || state.remaining_actions > 0)
    }

    /// Like [`Self::can_act`], but also uses up one of the schedule's remaining actions, if they are limited.
    fn use_action(&mut self) -> bool {
        let can_act = self.can_act();
        let progress = &mut self.schedule.progress;
        if can_act && progress.state.limited_actions {
            progress.state.remaining_actions -= 1;
            progress.conflict_token += 1;
        }
        can_act
    }

    pub(super) fn buffer(&mut self, start: DueAction) {
        if self.schedule.policy(start.policy) == Policy::CancelOther {
            // Ask again: a workflow forgets the request when it continues as new.
            let running = self.schedule.progress.running.iter_mut();
            running.filter(|r| r.end == StopMode::Cancel).for_each(|r| r.end = StopMode::default());
        }
        if self.schedule.policy(start.policy) == Policy::AllowAll {
            self.starts_left = self.starts_left.saturating_sub(1);
        }
        if self.schedule.progress.buffer.len() >= BUFFER_MAX {
            // The policies may skip most of them.
            while self.take_buffer() {}
        }
        let progress = &mut self.schedule.progress;
        if progress.buffer.len() >= BUFFER_MAX {
            progress.dropped += 1;
        } else {
            progress.buffer.push(start);
        }
    }

    /// Applies the overlap policies to the buffer. Returns true if there may be more to do at once.
    fn take_buffer(&mut self) -> bool {
        self.is_held = false;
        let schedule = &mut *self.schedule;
        let buffer = std::mem::take(&mut schedule.progress.buffer);
        if buffer.is_empty() || schedule.action().is_none() {
            return false;
        }
        let is_running = !schedule.progress.running.is_empty()
            || schedule.progress.starting.values().any(|s| s.is_alone);
        let OverlapDecision { mut overlapping, alone, waiting, skipped, end } =
            overlap::decide(buffer, is_running, |start| schedule.policy(start.policy));
        let mut held = overlapping.split_off(self.room.min(overlapping.len()));
        self.is_held = !held.is_empty();
        held.extend(waiting);
        schedule.progress.buffer = held;
        schedule.progress.skipped += skipped;
        let mut is_refused = false;
        let overlapping = overlapping.into_iter().map(|start| (start, false));
        for (start, is_alone) in overlapping.chain(alone.map(|start| (start, true))) {
            if start.is_manual || self.use_action() {
                self.room -= usize::from(!is_alone);
                self.start(&start, is_alone);
            } else {
                // It waited for another action, and the schedule has no actions left.
                self.schedule.progress.skipped += 1;
                is_refused = true;
            }
        }
        self.end_running(end);
        is_refused
    }

    fn start(&mut self, start: &DueAction, is_alone: bool) {
        let schedule = &mut *self.schedule;
        schedule.progress.number += 1;
        let number = schedule.progress.number;
        let request_id = request_id(self.now, self.info, number);
        let Some(action) = schedule.action() else { return };
        let keeps_id = schedule.policies().keep_original_workflow_id;
        // Times of the spec are whole seconds. The time of a trigger has a fraction. So their workflow IDs
        // always differ.
        let nominal = start.nominal.to_proto();
        let workflow_id = if keeps_id {
            action.workflow_id.clone()
        } else {
            format!("{}-{nominal}", action.workflow_id)
        };
        let nominal = prost_types::Timestamp { nanos: 0, ..nominal };
        let mut attributes = action.search_attributes.clone().unwrap_or_default().indexed_fields;
        attributes.insert("TemporalScheduledStartTime".into(), datetime(&nominal));
        attributes.insert("TemporalScheduledById".into(), keyword(id_of(self.info)));
        let last = if is_alone { schedule.last.clone() } else { super::LastOutcome::default() };
        let reuse = if start.is_manual || keeps_id {
            Reuse::AllowDuplicate
        } else {
            Reuse::RejectDuplicate
        };
        let request = StartWorkflowExecutionRequest {
            workflow_id: workflow_id.clone(),
            identity: identity(self.info),
            request_id,
            workflow_id_reuse_policy: reuse as i32,
            search_attributes: Some(SearchAttributes { indexed_fields: attributes }),
            last_completion_result: last.result,
            continued_failure: last.failure,
            ..start_of(action, &self.info.namespace_name)
        };
        let starting =
            StartingWorkflow { workflow_id: workflow_id.clone(), time: start.actual, is_alone };
        self.schedule.progress.starting.insert(number, starting);
        // The time of a backfill is in the past on purpose.
        if !start.is_manual {
            let delay = self.now.since(start.actual);
            self.measurements.push(Measurement::ScheduleStarted { delay });
        }
        self.send(number, workflow_id, Body::StartScheduled { request: Box::new(request) });
    }

    /// Asks the running workflows to stop, unless they were asked since the last due action.
    fn end_running(&mut self, end: StopMode) {
        let mut requested = Vec::new();
        for running in self.schedule.progress.running.iter_mut().filter(|r| r.end < end) {
            running.end = end;
            requested.push(running.clone());
        }
        for RunningWorkflow { number, workflow_id, run_id, .. } in requested {
            let is_terminate = end == StopMode::Terminate;
            let how = if is_terminate { "terminated" } else { "cancelled" };
            let body = Body::EndScheduled {
                first_run_id: run_id,
                is_terminate,
                identity: identity(self.info),
                reason: format!("{how} by schedule overlap policy"),
                request_id: request_id(self.now, self.info, -number),
            };
            self.send(number, workflow_id, body);
        }
    }

    pub(super) fn send(&mut self, number: i64, workflow_id: String, body: Body) {
        let info = &self.info;
        let sender = Parent {
            namespace: info.namespace,
            namespace_name: info.namespace_name.clone(),
            workflow_id: info.workflow_id.clone(),
            run_id: info.run_id,
            initiated_event_id: number,
        };
        let namespace = info.namespace;
        self.messages.push(Message { namespace, workflow_id, run_id: None, sender, body });
    }

    /// When the schedule is deleted for being idle. None if it is not idle.
    fn idle_until(&self, next: Option<Time>) -> Option<Time> {
        let p = &self.schedule.progress;
        let has_work = !p.buffer.is_empty()
            || !p.backfills.is_empty()
            || !p.starting.is_empty()
            || !p.running.is_empty();
        if p.state.paused || next.is_some() || has_work || self.schedule.is_moving() {
            return None;
        }
        let last = p.recent.last().map_or(p.created, |taken| taken.started);
        Some(last.max(p.created).max(p.updated.unwrap_or_default()) + IDLE_MAX)
    }
}

impl Schedule {
    /// The first time of the spec after `after`, or the error in the spec. `left` is the search budget,
    /// initially [`SEARCH_MAX`].
    pub(super) fn next_or_error(
        &self,
        info: &Info,
        after: Time,
        left: &mut u32,
    ) -> Result<Option<DueTime>, String> {
        let Some(spec) = &self.spec else { return Ok(None) };
        spec.next_within(&self.seed(info), after, left).map_err(|e| e.to_string())
    }
}

/// Seed for a schedule's jitter. As in the Temporal server.
pub(super) fn seed(namespace: NamespaceId, id: &str) -> String {
    format!("{namespace}-{id}")
}

/// Number of workflows that a schedule may start in one change.
fn room(schedule: &Schedule) -> usize {
    (STARTS_BYTES_MAX / schedule.definition.encoded_len().max(1)).clamp(1, STARTS_MAX)
}

/// True if the schedule's buffer of pending actions is half full, so that backfills must wait. The other half is
/// reserved for regular actions.
fn is_half_full(waiting: usize) -> bool {
    waiting >= BUFFER_MAX / 2
}

/// The request ID for the messages of a schedule's action. It stays the same when a message is sent again.
fn request_id(now: Time, info: &Info, number: i64) -> String {
    RunId::derive(now, info.run_id, number.cast_unsigned()).to_string()
}

/// Identity in the events of workflows that the schedule starts or ends.
fn identity(info: &Info) -> String {
    format!("temporal-scheduler-{}-{}", info.namespace_name, id_of(info))
}
