//! Supervises the decisions of runs. After a panic, the change is discarded, the run is read from storage again, and
//! the input is retried with backoff.
//!
//! If the decision had already updated the shard's totals or messages, those cannot be undone alone. The leader then
//! ends its term, is elected again at once, and starts from the committed records.

use everspan_execution::{RunBlockers, StuckReason};
use everspan_types::{
    Error, NamespaceId, Result, ShardId,
    panics::{ContainedPanic, PanicScope, contain},
};
use tracing::error;

use crate::{
    call::CallId,
    outcome::{Effect, Outcome},
    replica::{
        Replica,
        message::{Action, Driver, ReceiveOutcome, ReplicaContext, RunInput, SelfMessage},
        panicked_runs::DecisionKind,
    },
    run::Run,
    store::blockers::BlockersCall,
    summaries::stuck::{FailingRuns, StuckFacts, keep_known_reasons},
};

/// Where an input came from, which determines how it is retried.
#[derive(Clone, Copy, Debug)]
enum InputOrigin {
    Read(CallId),
    Call(CallId),
    Task(CallId),
    Message(ShardId),
    Timer,
    Other,
}

impl InputOrigin {
    fn of(input: &RunInput) -> Self {
        match input {
            RunInput::Call(id, request) if request.call.is_read() => Self::Read(*id),
            RunInput::Call(id, _) | RunInput::Import(id, _) | RunInput::ImportSchedule(id, _) => {
                Self::Call(*id)
            }
            RunInput::Start { id, .. } => Self::Task(*id),
            RunInput::Receive { from, .. } => Self::Message(*from),
            RunInput::Wake | RunInput::Timer => Self::Timer,
            _ => Self::Other,
        }
    }

    /// The kind of decision whose retries back off after a panic. `None` if the run can advance without the input.
    fn kind(self) -> Option<DecisionKind> {
        match self {
            Self::Call(_) => Some(DecisionKind::Call),
            Self::Task(_) => Some(DecisionKind::Task),
            Self::Message(_) => Some(DecisionKind::Message),
            Self::Timer => Some(DecisionKind::Timer),
            Self::Read(_) | Self::Other => None,
        }
    }
}

impl<D: Driver> Replica<D> {
    /// Runs a decision and catches its panic. After a panic, the caller must not use the run that the decision changed,
    /// and must submit an outcome.
    pub(super) fn supervise<T>(
        &mut self,
        decide: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, ContainedPanic> {
        contain(PanicScope::Run, || decide(self)).inspect_err(|panic| {
            self.shard.principal = None;
            self.shard.summaries.open_runs.delta = 0;
            self.shard.alarm.ends_term |= panic.has_changed_shared_state;
        })
    }

    /// Handles an input of a loaded run, and reloads the run if that panics.
    pub(super) fn decide_supervised(
        &mut self,
        at: &ReplicaContext<'_, D>,
        run: &mut Run,
        input: RunInput,
    ) -> Option<Outcome> {
        let origin = InputOrigin::of(&input);
        let decided = self.supervise(|this| {
            let mut outcome = match this.panicked.is_empty() {
                true => this.decide(at, run, input),
                false => this.decide_with_backoff(at, run, input),
            }?;
            run.release_queries(&this.shard, at.now, &mut outcome);
            Some(outcome)
        });
        decided.unwrap_or_else(|panic| {
            self.restart_run(at, run, origin, &panic.into());
            None
        })
    }

    /// Continues the next task start that waited for its concurrency permits, and reloads the run if that panics.
    pub(super) fn continue_held_start(
        &mut self,
        at: &ReplicaContext<'_, D>,
        run: &mut Run,
    ) -> Option<Outcome> {
        let decided = self.supervise(|this| run.continue_held_start(&mut this.shard, at.now));
        decided
            .inspect_err(|panic| self.restart_run(at, run, InputOrigin::Other, &(*panic).into()))
            .ok()?
    }

    #[cold]
    fn decide_with_backoff(
        &mut self,
        at: &ReplicaContext<'_, D>,
        run: &mut Run,
        input: RunInput,
    ) -> Option<Outcome> {
        let (origin, was_running) = (InputOrigin::of(&input), run.state.is_running());
        let Some(kind) = origin.kind() else { return self.decide(at, run, input) };
        if matches!(input, RunInput::Wake)
            && self.panicked.retry_at(run.id(), DecisionKind::Task).is_some()
        {
            self.refresh_queues(false);
        }
        let retry_at = self.panicked.retry_at(run.id(), kind);
        if let Some(retry_at) = retry_at.filter(|time| kind != DecisionKind::Call && at.now < *time)
        {
            self.shard.wakes.remember((retry_at, run.id()));
            let panic = ContainedPanic { has_changed_shared_state: false };
            let mut outcome = self.fail_input(origin, panic.into());
            run.expire_callers(&mut self.shard, at.now, &mut outcome);
            return Some(outcome);
        }
        let outcome = self.decide(at, run, input);
        if run.is_deleted() || (was_running && !run.state.is_running()) {
            self.panicked.forget_run(run.id());
        } else {
            self.panicked.forget(run.id(), kind);
        }
        outcome
    }

    #[cold]
    fn restart_run(
        &mut self,
        at: &ReplicaContext<'_, D>,
        run: &mut Run,
        origin: InputOrigin,
        error: &Error,
    ) {
        self.record_panic(at, run, origin.kind());
        match self.shard.store.load(run.key()) {
            Ok(stored) => {
                let mut old = std::mem::replace(run, stored);
                // These callers depend only on stored state, so they keep waiting.
                run.waiters = std::mem::take(&mut old.waiters);
                run.watchers = std::mem::take(&mut old.watchers);
                let is_stored = |id: &str| run.state.update_status(id).is_some();
                run.update_waiters =
                    old.update_waiters.extract_if(.., |w| is_stored(&w.update_id)).collect();
                old.waiting_calls().into_iter().for_each(|id| self.answer(id, Err(error.clone())));
            }
            Err(_) => self.shard.alarm.ends_term = true,
        }
        let outcome = self.fail_input(origin, error.clone());
        self.propose(at, outcome);
    }

    /// Logs which run has panicked, and wakes it for its retry.
    pub(super) fn record_panic(
        &mut self,
        at: &ReplicaContext<'_, D>,
        run: &Run,
        kind: Option<DecisionKind>,
    ) {
        let (namespace, workflow_id) = (&run.state.info.namespace_name, run.workflow_id());
        error!(shard = %self.shard.id, namespace, workflow_id, run_id = %run.id(),
            "a run's change is discarded after a panic");
        if let Some(kind) = kind {
            let retry_at = self.panicked.record(at.now, run.key(), kind);
            self.shard.wakes.remember((retry_at, run.id()));
        }
    }

    fn fail_input(&mut self, origin: InputOrigin, error: Error) -> Outcome {
        let mut outcome = Outcome::default();
        match origin {
            // At once: at the end of a term, the caller's node would repeat the call on the next leader.
            InputOrigin::Read(id) | InputOrigin::Call(id) => self.answer(id, Err(error)),
            // The broker drops the offer, so the rest of its queue continues.
            InputOrigin::Task(id) => outcome.effects.push(Effect::Task(id, Err(error))),
            InputOrigin::Message(from) => {
                let postponed = ReceiveOutcome::NotNow { from, error };
                self.act(Action::SendToSelf(SelfMessage::Received(postponed)));
            }
            InputOrigin::Timer | InputOrigin::Other => {}
        }
        outcome
    }

    /// The entries for runs whose decisions panic or whose tasks are lost, in the stuck-execution report of one
    /// namespace or of all.
    pub(super) fn unstored_facts(&self, of: Option<NamespaceId>) -> StuckFacts {
        let mut facts = StuckFacts::default();
        let lost = self.shard.unconfirmed.stuck_runs().into_values();
        for (namespace, reason) in self.panicked.reasons().into_values().chain(lost) {
            if of.is_some_and(|of| of != namespace) {
                continue;
            }
            let StuckReason { part, name, detail, since, .. } = reason;
            facts.report.failing.push(FailingRuns {
                namespace,
                part,
                name,
                detail,
                runs: 1,
                since,
            });
        }
        facts
    }

    /// What blocks one run, including its panics and lost tasks.
    pub(super) fn all_blockers(&self, call: &BlockersCall) -> Result<Option<RunBlockers>> {
        let mut found = self.shard.store.blockers(call)?;
        if let Some(run) = &mut found {
            keep_known_reasons(&mut run.failing, self.shard.store.view.protocol());
            for mut reasons in [self.panicked.reasons(), self.shard.unconfirmed.stuck_runs()] {
                run.failing.extend(reasons.remove(&run.run_id).map(|(_, reason)| reason));
            }
        }
        Ok(found)
    }
}
