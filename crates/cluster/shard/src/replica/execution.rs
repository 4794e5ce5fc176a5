//! A loaded run: its inputs, the timer for in-memory work, and when it leaves memory.

use std::time::Duration;

use everspan_execution::message::Message;
use everspan_types::{Error, ShardId, Slots, Time, slot};

use crate::{
    call::{Call, CallId, Request, import::ImportProgress, named_run::reset_base},
    metrics,
    outcome::{Effect, Outcome},
    replica::{
        Replica,
        calls::start_params,
        loaded_run::Execution,
        loaded_runs::{LoadedRun, RunHandle},
        memory::has_large_tasks,
        message::{
            Action, Driver, ReceiveOutcome, ReplicaBug, ReplicaContext, RunInput, RunOutput,
            RunTimer, SelfMessage,
        },
        run_reads::reads_own_run,
    },
    run::Run,
    shard::Shard,
    usage::admission::StartEffect,
    wakes::suspensions::RESUME_INTERVAL,
};

/// How often a run drops the waiting calls whose callers have disconnected.
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);
/// Smallest change of a run's memory that the replica records, in bytes.
const RESIZE_MIN: usize = 4 << 10;
/// The pause between two steps of a large reset. Without one, the thread would rarely check its timers and other shards.
const RESET_PAUSE: Duration = Duration::from_millis(1);

impl Execution {
    /// The loaded run that this execution wraps.
    #[must_use]
    pub fn run(&self) -> &Run {
        &self.run
    }

    /// Distinguishes this load of the run from earlier and later loads of the same run.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Shifts deadlines by the time that a test server has skipped, so that callers wait as long as they asked to.
    pub(crate) fn skip(&mut self, time: Duration) {
        self.run.extend_deadlines(time);
        self.timer = self.timer.map(|at| at + time);
    }

    /// Returns how to set the run's timer for in-memory work. Call it once when the run gets its mailbox, since the
    /// call that started the run may already wait on it.
    pub fn arm(&mut self, now: Time) -> RunTimer {
        if self.run.is_idle() {
            return if self.timer.take().is_some() { RunTimer::Clear } else { RunTimer::Keep };
        }
        let prune = now + PRUNE_INTERVAL;
        let at = self.run.soft_deadline().map_or(prune, |deadline| deadline.min(prune));
        if self.timer.is_some_and(|armed| armed <= at) {
            return RunTimer::Keep;
        }
        self.timer = Some(at);
        RunTimer::Set(at.since(now))
    }
}

impl<D: Driver> Replica<D> {
    /// Gives a run its own mailbox and returns its handle. None if this replica does not lead, since the run would get
    /// no inputs.
    pub(super) fn load_run(&mut self, run: Run) -> Option<RunHandle> {
        let term = self.term()?;
        self.last_execution += 1;
        let number = self.last_execution;
        let handle = self.runs.insert(run.key(), number, self.tick, !run.state.is_running());
        let bytes = run.memory_bytes();
        self.runs.resize(&run, number, bytes);
        metrics::add(&metrics::EXECUTION_ACTORS, 1);
        let execution =
            Execution { run, number, term: Some(term), awaited: 0, timer: None, left: None, bytes };
        self.act(Action::Load(Box::new(execution)));
        Some(handle)
    }

    /// Sends an input to a loaded run.
    pub(super) fn send_to_run(&mut self, run: RunHandle, input: RunInput) {
        let Some(loaded) = self.runs.get_mut(run) else { return };
        loaded.pending += 1;
        (loaded.last_used, loaded.is_waited_on) = (self.tick, false);
        let number = loaded.number;
        self.act(Action::SendToRun { run: run.run_id(), number, input });
    }

    /// Makes loaded runs offer again those tasks that exist only in memory, such as queries. This does not keep a run
    /// in memory.
    pub(super) fn offer_soft(&mut self) {
        for (run, loaded) in self.runs.iter_mut() {
            loaded.pending += 1;
            let (number, input) = (loaded.number, RunInput::OfferSoft);
            self.actions.push(Action::SendToRun { run, number, input });
        }
    }

    /// The replica's record of a loaded run. None if `execution` is no longer the current load of that run.
    fn loaded_run(&mut self, execution: &Execution) -> Option<&mut LoadedRun> {
        self.runs.of_execution(execution.run.id(), execution.number)
    }

    /// Handles an input of a loaded run. Inputs must come in order.
    pub fn handle_run(
        &mut self,
        at: &ReplicaContext<'_, D>,
        execution: &mut Execution,
        input: RunInput,
    ) -> RunOutput<D::Caller> {
        let is_over = match input {
            RunInput::Abandon => {
                if execution.term == self.term() && !execution.run.is_deleted() {
                    self.end_waits(at, &mut execution.run);
                }
                true
            }
            RunInput::Passivate => self.passivate(execution),
            RunInput::Evict => self.evict(at, execution),
            input => {
                let is_timer = matches!(input, RunInput::Timer);
                self.take(at, execution, input);
                if !execution.run.state.is_running()
                    && let Some(loaded) = self.loaded_run(execution)
                {
                    loaded.is_closed = true;
                }
                let bytes = execution.run.memory_bytes();
                if bytes.abs_diff(execution.bytes) >= RESIZE_MIN {
                    execution.bytes = bytes;
                    self.runs.resize(&execution.run, execution.number, bytes);
                }
                let timer = match execution.arm(at.now) {
                    // A deadline stays in the past if its run is suspended, frozen, unreadable or of an ended term.
                    RunTimer::Set(Duration::ZERO) if is_timer => RunTimer::Set(RESUME_INTERVAL),
                    timer => timer,
                };
                let is_over = self.leaves_deleted(execution);
                return self.run_output(timer, is_over);
            }
        };
        self.run_output(RunTimer::Keep, is_over)
    }

    fn run_output(&mut self, timer: RunTimer, is_over: bool) -> RunOutput<D::Caller> {
        if is_over {
            metrics::add(&metrics::EXECUTION_ACTORS, -1);
        }
        RunOutput { actions: std::mem::take(&mut self.actions), timer, is_over }
    }

    fn take(&mut self, at: &ReplicaContext<'_, D>, execution: &mut Execution, input: RunInput) {
        if matches!(input, RunInput::Timer) {
            execution.timer = None;
            self.prune(at, &mut execution.run);
        } else {
            if let Some(loaded) = self.loaded_run(execution) {
                loaded.pending = loaded.pending.saturating_sub(1);
            } else if let Some(left) = &mut execution.left {
                *left = left.saturating_sub(1);
            }
            if matches!(input, RunInput::Start { .. }) && !execution.run.is_idle() {
                // Do not send work to a worker for a caller that went away.
                self.prune(at, &mut execution.run);
            }
        }
        let is_of_now = execution.term.is_some() && self.term() == execution.term;
        if !is_of_now && !at.driver.has(ReplicaBug::KeepRuns) {
            // The leadership was lost since this was sent. The caller was notified.
            return;
        }
        if execution.run.is_deleted() {
            return self.refuse(at, input);
        }
        if self.shard.mode.freezing.role_number != 0 && self.loaded_run(execution).is_none() {
            // The shard dropped the run when it froze, or when a follower changed it.
            return;
        }
        if let RunInput::Call(_, request) = &input
            && self.shard.mode.is_frozen()
            && super::frozen::stops_work(&request.call)
        {
            // A frozen shard routes such a call only if its cluster permits it.
            let outcome = self.decide_supervised(at, &mut execution.run, input);
            return self.propose(at, outcome.unwrap_or_default());
        }
        // The events of inputs that already wait should join the task.
        let may_start =
            matches!(input, RunInput::Call(..) | RunInput::Wake | RunInput::Receive { .. })
                && self.loaded_run(execution).is_some_and(|loaded| loaded.pending == 0);
        let is_read = reads_own_run(&input);
        let is_call = matches!(input, RunInput::Call(..) | RunInput::Start { .. });
        if let Some(mut outcome) = self.decide_supervised(at, &mut execution.run, input) {
            if at.driver.has(ReplicaBug::ReleaseAtClose) && !execution.run.state.is_running() {
                for message in execution.run.state.clone().release_all_permits() {
                    self.shard.messages.post(&self.shard.store, &message, &mut outcome);
                }
            }
            if may_start {
                self.start_scheduled_task(at, &mut execution.run, &mut outcome);
            }
            at.driver.record_traffic(
                at.counted,
                &execution.run.state.info,
                is_call,
                &outcome.batch,
            );
            let has_effects = !outcome.effects.is_empty();
            let overtakes = is_read && has_effects && outcome.batch.is_empty();
            let awaited = overtakes.then(|| self.proposal_before_read(at, execution));
            self.submit(at, Outcome { awaited, ..outcome });
            if has_effects {
                execution.awaited = awaited.unwrap_or(self.pipeline.newest());
            }
        }
        if !execution.run.held_starts.is_empty() {
            self.prune(at, &mut execution.run);
            while let Some(outcome) = self.continue_held_start(at, &mut execution.run) {
                self.submit(at, outcome);
                execution.awaited = self.pipeline.newest();
            }
        }
    }

    /// Drops calls whose callers have disconnected.
    pub(super) fn prune(&mut self, at: &ReplicaContext<'_, D>, run: &mut Run) {
        let gone: Vec<CallId> =
            run.waiting_calls().into_iter().filter(|id| self.is_gone(at, *id)).collect();
        if !gone.is_empty() {
            run.forget(|id| gone.contains(&id));
            self.drop_callers(&gone);
        }
    }

    pub(super) fn drop_callers(&mut self, ids: &[CallId]) {
        for id in ids {
            self.callers.waiting.remove(id);
        }
    }

    pub(super) fn decide(
        &mut self,
        at: &ReplicaContext<'_, D>,
        run: &mut Run,
        input: RunInput,
    ) -> Option<Outcome> {
        if at.driver.has(ReplicaBug::MiscountBuffer) && run.state.buffered.is_empty() {
            run.state.info.buffered_bytes += 1;
        }
        if let RunInput::Start { id, queue, task, .. } = &input
            && let Some(correction) = self.correct_offer(at, run, *id, queue, task)
        {
            return Some(correction);
        }
        let now = at.now;
        self.shard.unconfirmed.response = None;
        Some(match input {
            RunInput::Call(id, request) => return self.decide_call(at, run, id, request),
            RunInput::Start { id, task, poller, note, .. } if has_large_tasks(run) => {
                if at.driver.defers_large_tasks() {
                    // The broker offers the task again.
                    let short = Error::unavailable("the node is short of memory");
                    let effects = vec![Effect::Task(id, Err(short))];
                    return Some(Outcome { effects, ..Outcome::default() });
                }
                let outcome = run.start_task(&mut self.shard, now, id, &task, &poller);
                self.count_tasks(at, &outcome);
                Outcome { note, ..outcome }
            }
            RunInput::Start { id, task, poller, note, .. } => {
                Outcome { note, ..run.start_task(&mut self.shard, now, id, &task, &poller) }
            }
            RunInput::StickyUnavailable(_) | RunInput::OfferSoft | RunInput::RecoverTask(_)
                if self.shard.mode.is_frozen() =>
            {
                return None;
            }
            RunInput::RecoverTask(task) => run.recover_task(&mut self.shard, now, task),
            RunInput::Timer if self.shard.mode.is_frozen() => {
                let mut outcome = Outcome::default();
                run.expire_callers(&mut self.shard, now, &mut outcome);
                outcome
            }
            RunInput::StickyUnavailable(task) => {
                run.sticky_unavailable(&mut self.shard, now, &task)
            }
            RunInput::Import(id, call) => run.import(&mut self.shard, now, id, &call),
            RunInput::ImportSchedule(id, step) => {
                run.import_schedule(&mut self.shard, now, id, &step)
            }
            RunInput::Wake | RunInput::Timer => run.wake(&mut self.shard, now),
            RunInput::OfferSoft => run.offer_soft(&mut self.shard, now),
            RunInput::Refresh => {
                run.refresh(&self.shard);
                return None;
            }
            RunInput::Receive { from, sequence, is_early, message } => {
                return self.receive(now, run, from, sequence, is_early, &message);
            }
            RunInput::Passivate | RunInput::Evict | RunInput::Abandon => return None,
        })
    }

    fn decide_call(
        &mut self,
        at: &ReplicaContext<'_, D>,
        run: &mut Run,
        id: CallId,
        request: Request,
    ) -> Option<Outcome> {
        self.shard.unconfirmed.response = request.response();
        if request.repeated_since().is_some() && self.has_handled(at, run, &request) {
            return Some(run.answer_again(&mut self.shard, at.now, id, request));
        }
        if run.is_replaced_by(&request.call) {
            return self.replace(at, run, id, &request);
        }
        if run.is_overtaken(&self.shard, &request.call) {
            // The run closed after the call was sent here, so the shard routes it again.
            self.act(Action::SendToSelf(SelfMessage::Route(id, request)));
            return None;
        }
        if at.driver.has(ReplicaBug::TrustCaches) {
            run.queries.trust_caches();
        }
        let base = reset_base(&request.call).filter(|base| *base != run.id());
        let reset =
            matches!(request.call, Call::ResetWorkflowExecution(_)).then(|| request.clone());
        let outcome = run.handle_attempt(&mut self.shard, at.now, id, request);
        if let Some(request) = reset.filter(|_| outcome.effects.is_empty()) {
            // It has more history to read.
            match self.is_gone(at, id) {
                true => self.drop_callers(&[id]),
                false => self.act(Action::After(RESET_PAUSE, SelfMessage::Route(id, request))),
            }
            return Some(outcome);
        }
        if let Some(base) = base.and_then(|base| self.runs.find(run.key().with_run(base))) {
            // The call also changed the row of the base run. The change is staged before that run
            // reads it.
            self.send_to_run(base, RunInput::Refresh);
        }
        Some(outcome)
    }

    fn replace(
        &mut self,
        at: &ReplicaContext<'_, D>,
        run: &mut Run,
        id: CallId,
        request: &Request,
    ) -> Option<Outcome> {
        let admitted = self.shard.summaries.usage.admission().check(
            at.now,
            request.namespace,
            StartEffect::Replacement,
        );
        let replace =
            |shard: &mut Shard| run.replace(shard, start_params(at, id, request), &request.call);
        let replaced =
            admitted.and_then(|()| self.shard.on_behalf_of(request.principal.clone(), replace));
        match replaced {
            Ok((new, mut outcome)) => {
                run.release_queries(&self.shard, at.now, &mut outcome);
                at.driver.record_traffic(at.counted, &new.state.info, true, &outcome.batch);
                self.submit(at, outcome);
                self.load_run(new);
                None
            }
            Err(error) => Some(Outcome::refuse(id, error)),
        }
    }

    /// Handles an input for a run that was deleted meanwhile: routes it again, or answers it.
    fn refuse(&mut self, at: &ReplicaContext<'_, D>, input: RunInput) {
        match input {
            RunInput::Call(id, request) => {
                self.act(Action::SendToSelf(SelfMessage::Route(id, request)))
            }
            RunInput::Start { id, .. } => {
                let stale = Error::not_found("Workflow task not found.");
                let effects = vec![Effect::Task(id, Err(stale))];
                self.submit(at, Outcome { effects, ..Outcome::default() });
            }
            RunInput::Import(id, _) => {
                let effects = vec![Effect::Imported(id, Ok(ImportProgress::not_found()))];
                self.submit(at, Outcome { effects, ..Outcome::default() });
            }
            RunInput::ImportSchedule(id, _) => {
                let again = Error::unavailable("the schedule was just deleted");
                let effects = vec![Effect::ScheduleImported(id, Err(again))];
                self.submit(at, Outcome { effects, ..Outcome::default() });
            }
            RunInput::Receive { .. } => {
                self.act(Action::SendToSelf(SelfMessage::Received(ReceiveOutcome::Again)));
            }
            _ => {}
        }
    }

    fn receive(
        &mut self,
        now: Time,
        run: &mut Run,
        from: ShardId,
        sequence: u64,
        is_early: bool,
        message: &Message,
    ) -> Option<Outcome> {
        let is_for_latest = message.run_id.is_none();
        // If the sender's leader changed, the same delivery may arrive twice, and both copies wait.
        let is_taken = self.shard.messages.is_taken(&self.shard.store, from, sequence);
        let (received, outcome) = if let Ok(true) = is_taken {
            (ReceiveOutcome::Taken { from, sequence }, None)
        } else if is_for_latest && run.is_replaced(&self.shard) {
            (ReceiveOutcome::Again, None)
        } else {
            match is_taken.and_then(|_| run.receive(&mut self.shard, now, message)) {
                Ok(mut outcome) => {
                    self.shard.messages.record_taken(
                        (from, sequence),
                        is_early,
                        &mut outcome.batch,
                    );
                    self.inbox.count_written(&outcome);
                    (ReceiveOutcome::Taken { from, sequence }, Some(outcome))
                }
                Err(error) => (ReceiveOutcome::NotNow { from, error }, None),
            }
        };
        self.act(Action::SendToSelf(SelfMessage::Received(received)));
        outcome
    }

    /// Unloads a deleted run. Returns true once all of its pending inputs are handled.
    fn leaves_deleted(&mut self, execution: &mut Execution) -> bool {
        if !execution.run.is_deleted() {
            return false;
        }
        if let Some(loaded) = self.loaded_run(execution) {
            execution.left = Some(loaded.pending);
            self.runs.remove(execution.run.id());
        }
        execution.left.unwrap_or(0) == 0
    }

    /// Unloads the run if it is idle. Returns true if it did.
    fn passivate(&mut self, execution: &Execution) -> bool {
        let Some(loaded) = self.loaded_run(execution) else { return false };
        loaded.is_waited_on = !execution.run.is_idle();
        if loaded.pending > 0 || loaded.is_waited_on {
            return false;
        }
        self.runs.remove(execution.run.id());
        true
    }

    /// Unloads the run because its hash slot is about to move to another shard, and makes its callers retry. Returns
    /// false if inputs are still pending.
    fn evict(&mut self, at: &ReplicaContext<'_, D>, execution: &mut Execution) -> bool {
        if self.loaded_run(execution).is_none_or(|loaded| loaded.pending > 0) {
            return false;
        }
        let info = &execution.run.state().info;
        let slots = Slots::one(slot(info.namespace, &info.workflow_id));
        // The callers retry on this shard, and wait until the slot has moved.
        let again = Error::Elsewhere { slots, shard: self.shard.id };
        let refuse = |call| Effect::Reply(call, Err(again.clone()));
        let effects: Vec<Effect> = execution.run.waiting_calls().into_iter().map(refuse).collect();
        execution.run.forget(|_| true);
        self.submit(at, Outcome { effects, ..Outcome::default() });
        self.runs.remove(execution.run.id());
        true
    }
}
