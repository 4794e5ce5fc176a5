//! Takes a change from decision to commit. Its rows are staged in memory and proposed to Raft. Its effects run once the
//! rows are committed and this replica is certain to lead.

use std::collections::BTreeSet;

use bytes::Bytes;
use everspan_broker::StartError;
use everspan_replication::LogAction;
use everspan_storage::Batch;
use everspan_types::{Error, Offer, Result, panics::FatalSection};

use crate::{
    call::CallId,
    metrics,
    outcome::{Effect, Outcome},
    replica::{
        Replica,
        message::{Action, Driver, ReplicaBug, ReplicaContext, SelfMessage, ShardResponse},
        pipeline::Submitted,
    },
    scans::BackgroundScan,
    telemetry::application_metrics,
};

/// An answer based on uncommitted rows. It becomes an error if they are never committed.
#[derive(Debug)]
pub(crate) struct PendingRead<C> {
    pub(super) caller: C,
    pub(super) answer: ShardResponse,
}

/// Side effects or a read that wait for the leader lease. They depend on no uncommitted change, but must not come from
/// a leader that was deposed without knowing it.
#[derive(Debug)]
pub(crate) enum LeaseWaiter<C> {
    Effects(Vec<Effect>),
    Read(PendingRead<C>),
}

impl<D: Driver> Replica<D> {
    /// Proposes an outcome's writes to Raft, and runs its effects after their commit. A replica that no longer leads
    /// drops the outcome: its callers were already notified.
    pub(crate) fn submit(&mut self, at: &ReplicaContext<'_, D>, mut outcome: Outcome) {
        if self.shard.mode.is_frozen() {
            self.keep_frozen(at, &mut outcome);
        }
        self.start_first_task(at, &mut outcome);
        self.propose(at, outcome);
    }

    /// Proposes an outcome like [`Replica::submit`], but lets it change even a frozen (read-only) shard.
    pub(super) fn propose(&mut self, at: &ReplicaContext<'_, D>, mut outcome: Outcome) {
        let _fatal = FatalSection::enter_for_change();
        let Some(term) = self.term() else { return };
        if std::mem::take(&mut self.shard.alarm.ends_term) {
            // The log refuses this proposal and all later ones, and the next leader starts from the committed rows.
            self.log(LogAction::GiveUp);
            self.leadership.restarts_after = Some(term);
        }
        let has_rows = !outcome.batch.is_empty();
        if at.driver.has(ReplicaBug::EffectsBeforeCommit)
            || (!has_rows && at.driver.has(ReplicaBug::ReadsBeforeCommit))
        {
            let effects = std::mem::take(&mut outcome.effects);
            self.perform(at, effects);
        }
        let starts = |effect: &Effect| matches!(effect, Effect::Task(..));
        if has_rows && outcome.effects.iter().any(starts) && at.driver.has(ReplicaBug::ForgetStart)
        {
            outcome.batch = Batch::default();
        }
        if has_rows && at.driver.traces() {
            for effect in &outcome.effects {
                if let Effect::Reply(id, _) | Effect::Task(id, _) = effect
                    && let Some(caller) = self.callers.waiting.get_mut(id)
                {
                    at.driver.on_submitted(caller);
                }
            }
        }
        if has_rows && !self.shard.mode.is_frozen() {
            self.outbox.take_deletions(&mut outcome.batch);
            self.shard.unconfirmed.take_deletions(&mut outcome.batch);
        }
        let runs = std::mem::take(&mut outcome.runs);
        let open_runs = self.shard.summaries.open_runs();
        self.shard.finish(&mut outcome.batch);
        self.report_usage();
        self.resume_scan(BackgroundScan::Orphans);
        // A total that could not be read is counted again.
        self.resume_scan(BackgroundScan::Counting);
        let (note, offers) = (outcome.note.take(), self.take_early_offers(&mut outcome));
        match self.pipeline.submit(&mut self.shard.store.table, outcome) {
            Submitted::Perform(effects) => self.perform_leading(at, effects),
            Submitted::Waits => {}
            Submitted::Propose { seq, data } => {
                if let Some(note) = note {
                    self.log(LogAction::Annotate { seq, note });
                }
                self.log(LogAction::Propose { term, seq, data });
            }
        }
        if !offers.is_empty() {
            self.act(Action::Offer(offers));
        }
        let delta = self.shard.summaries.open_runs() - open_runs;
        if delta != 0 {
            metrics::add(&metrics::OPEN_EXECUTIONS, delta);
        }
        if self.next_wake() < self.armed {
            self.armed = self.next_wake();
            self.act(Action::SendToSelf(SelfMessage::Rearm));
        }
        self.schedule_confirmation(at);
        for run in runs {
            self.load_run(run);
        }
    }

    /// Handles the commit of proposal `seq`: a majority has it on disk.
    pub(super) fn on_committed(
        &mut self,
        at: &ReplicaContext<'_, D>,
        seq: u64,
        index: u64,
        data: &Bytes,
    ) {
        self.shard.store.table.commit(seq, index);
        self.release(at, seq);
        self.compute_own_checksum(index, data);
        self.feeds.record(index, data);
    }

    /// Runs the effects and answers the reads that waited for the commit of proposal `seq`.
    pub(super) fn release(&mut self, at: &ReplicaContext<'_, D>, seq: u64) {
        while let Some(released) = self.pipeline.release(seq) {
            self.perform(at, released.effects);
            self.perform_leading(at, released.later);
            for read in released.reads {
                self.answer_leading(at, read);
            }
        }
    }

    /// Answers once all earlier proposals are committed, and this replica is certain to have led at
    /// the time of the read.
    pub(crate) fn answer_after_pending(
        &mut self,
        at: &ReplicaContext<'_, D>,
        caller: D::Caller,
        answer: ShardResponse,
    ) {
        if let Some(read) = self.pipeline.after_pending(PendingRead { caller, answer }) {
            self.answer_leading(at, read);
        }
    }

    pub(super) fn answer_leading(
        &mut self,
        at: &ReplicaContext<'_, D>,
        read: PendingRead<D::Caller>,
    ) {
        if self.term().is_none() || self.is_certain(at) {
            self.act(Action::Answer(read.caller, Ok(read.answer)));
        } else {
            self.lease.hold(at.counted, LeaseWaiter::Read(read));
        }
    }

    fn perform_leading(&mut self, at: &ReplicaContext<'_, D>, effects: Vec<Effect>) {
        if effects.is_empty() {
            return;
        }
        if self.is_certain(at) {
            self.perform(at, effects);
        } else {
            self.lease.hold(at.counted, LeaseWaiter::Effects(effects));
        }
    }

    /// True if this replica holds a valid leader lease. Also asks the other replicas to renew the lease when that is
    /// due.
    fn is_certain(&mut self, at: &ReplicaContext<'_, D>) -> bool {
        if let Some(term) = self.term()
            && let Some(token) = self.lease.renew(at.counted)
        {
            self.log(LogAction::Confirm { term, token });
        }
        self.lease.is_valid(at.counted) || at.driver.has(ReplicaBug::StaleReads)
    }

    /// Extends the leader lease, since a majority confirmed the leadership check `token`, and releases what waited for
    /// it.
    pub(super) fn on_confirmed(&mut self, at: &ReplicaContext<'_, D>, token: u64) {
        for held in self.lease.confirm(token) {
            match held {
                LeaseWaiter::Effects(effects) => self.perform(at, effects),
                LeaseWaiter::Read(PendingRead { caller, answer }) => {
                    self.act(Action::Answer(caller, Ok(answer)));
                }
            }
        }
        if self.lease.holds() {
            self.is_certain(at);
        }
    }

    /// True if all decisions are committed and answered.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.pipeline.is_idle() && !self.lease.holds()
    }

    /// Refuses all waiting callers and drops uncommitted decisions.
    pub(super) fn fail_all(&mut self, at: &ReplicaContext<'_, D>, error: &Error) {
        self.refuse_callers(at, error);
        for read in self.pipeline.clear() {
            self.refuse_read(at, read, error);
        }
        self.lease.end();
    }

    /// Replies to all waiting callers that the result of their call is unknown. It may still take effect.
    pub(super) fn refuse_callers(&mut self, at: &ReplicaContext<'_, D>, error: &Error) {
        for read in self.pipeline.take_reads() {
            self.refuse_read(at, read, error);
        }
        for held in self.lease.take(|held| matches!(held, LeaseWaiter::Read(_))) {
            if let LeaseWaiter::Read(read) = held {
                self.refuse_read(at, read, error);
            }
        }
        for (_, caller) in std::mem::take(&mut self.callers.waiting) {
            self.act(Action::Answer(caller, Err(error.clone())));
        }
    }

    fn refuse_read(
        &mut self,
        at: &ReplicaContext<'_, D>,
        read: PendingRead<D::Caller>,
        error: &Error,
    ) {
        if !matches!(read.answer, ShardResponse::Taken(_))
            || !at.driver.has(ReplicaBug::ForgetReceipts)
        {
            self.act(Action::Answer(read.caller, Err(error.clone())));
        }
    }

    pub(super) fn answer(&mut self, id: CallId, answer: Result<ShardResponse>) {
        if let Some(caller) = self.callers.waiting.remove(&id) {
            self.act(Action::Answer(caller, answer));
        }
    }

    fn perform(&mut self, at: &ReplicaContext<'_, D>, effects: Vec<Effect>) {
        let mut offers: Vec<Offer> = Vec::new();
        let mut receivers = BTreeSet::new();
        for effect in effects {
            match effect {
                Effect::Reply(id, reply) => self.answer(id, reply.map(ShardResponse::Reply)),
                Effect::Imported(id, progress) => {
                    self.answer(id, progress.map(ShardResponse::Imported))
                }
                Effect::ScheduleImported(id, found) => {
                    self.answer(id, found.map(ShardResponse::Schedule))
                }
                Effect::Task(id, task) => {
                    let task = task.map_err(|e| match e {
                        Error::Unavailable(reason) | Error::Damaged(reason) => {
                            StartError::Unavailable(reason)
                        }
                        _ => StartError::Stale,
                    });
                    self.answer(id, Ok(ShardResponse::Started(task)));
                }
                Effect::Offer(offer) => offers.push(offer),
                Effect::CancelAttempt(command) => self.act(Action::CancelAttempt(command)),
                Effect::Deliver(to, sequence) => {
                    self.outbox.record_committed(to, sequence);
                    receivers.insert(to);
                }
                Effect::Closed(workflow) => {
                    workflow.report(at.now);
                    if let Some(statistics) = at.driver.statistics() {
                        workflow.count(at.now, &mut statistics.lock());
                    }
                }
                Effect::TimedOut(namespace, task, kind) => {
                    application_metrics::count_timeout(at.now, &namespace, task, kind)
                }
                Effect::Measured(namespace, name, measurements) => {
                    application_metrics::record(at.now, &name, &measurements);
                    if let Some(statistics) = at.driver.statistics() {
                        statistics.lock().record(at.now, namespace, &measurements);
                    }
                }
                Effect::Span(span) => self.shard.store.view.export_span(*span),
                Effect::Adopt => self.adopt(),
                Effect::Filled => {
                    if let Some(term) = self.term() {
                        self.act(Action::SendToSelf(SelfMessage::Filled(term)));
                    }
                }
                Effect::Route(id, request) => {
                    if self.is_gone(at, id) {
                        self.callers.waiting.remove(&id);
                    } else {
                        self.act(Action::SendToSelf(SelfMessage::Route(id, *request)));
                    }
                }
            }
        }
        if !offers.is_empty() {
            self.act(Action::Offer(offers));
        }
        if !receivers.is_empty() {
            self.act(Action::SendToSelf(SelfMessage::Send(receivers.into_iter().collect())));
        }
    }

    /// Takes over runs that arrived from another shard, or whose move away was abandoned: offers their tasks and wakes
    /// them.
    pub(super) fn adopt(&mut self) {
        self.refresh_queues(true);
        self.shard.load_unconfirmed_tasks();
        self.act(Action::SendToSelf(SelfMessage::Rearm));
    }

    /// True if the caller of call `id` has disconnected or no longer waits.
    pub(super) fn is_gone(&self, at: &ReplicaContext<'_, D>, id: CallId) -> bool {
        self.callers.waiting.get(&id).is_none_or(|caller| at.driver.is_gone(caller))
    }
}
