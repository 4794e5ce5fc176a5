//! The leader's side of a frozen (read-only) shard: ends the work in flight, reloads runs whose rows the primary's
//! backup changes, and resumes after a thaw. The decisions on rows are in `shard::follow`.

use std::{collections::BTreeSet, time::Duration};

use everspan_execution::schedule::only_pauses;
use everspan_types::{Error, RunId, rpc::RpcEffect};
use tracing::{error, info};

use crate::{
    call::{Call, CallId, Request},
    cluster_view::FreezeOrder,
    metrics,
    outcome::{Effect, Outcome},
    replica::{
        Map, Replica,
        message::{Action, Driver, ReplicaContext, RunInput, SelfMessage, ShardResponse},
    },
    rows::keys,
    run::Run,
    scans::BackgroundScan,
    shard::{follow::FollowStep, restore::is_local_row},
};

/// Time that runs get to end their long polls when the shard freezes. The remaining callers are refused after it.
const REFUSAL_DELAY: Duration = Duration::from_millis(50);

/// The reads that a frozen (read-only) shard has sent to its runs. They are routed again if their run leaves memory.
pub(super) type FrozenReads = Map<CallId, (RunId, Request)>;

/// True if a frozen (read-only) shard answers this call. It answers all reads except queries, which need a worker's
/// task.
pub(super) fn is_answered_frozen(call: &Call) -> bool {
    call.rpc().effect == RpcEffect::Reads && !matches!(call, Call::QueryWorkflow(_))
}

/// True if a call only pauses a schedule or deletes a run. These are the changes that a frozen, restored cluster
/// accepts.
pub(super) fn stops_work(call: &Call) -> bool {
    match call {
        Call::PatchSchedule(request) => only_pauses(request),
        other => matches!(other, Call::DeleteWorkflowExecution(_)),
    }
}

impl<D: Driver> Replica<D> {
    /// True if the shard is frozen (read-only), but may still apply this call, which pauses a schedule or deletes a
    /// run. The gateway rejects clients' own deletions meanwhile.
    pub(super) fn is_frozen_stop(&self, call: &Call) -> bool {
        self.shard.mode.is_frozen() && stops_work(call) && self.shard.store.view.permits_pauses()
    }

    /// Makes the shard read-only (frozen), or writable again. Answers once that change and all earlier ones are
    /// committed.
    pub(super) fn freeze(
        &mut self,
        at: &ReplicaContext<'_, D>,
        order: FreezeOrder,
        caller: D::Caller,
    ) {
        let was_frozen = self.shard.mode.is_frozen();
        let outcome = self
            .refusal_of_orders(at)
            .map_or_else(|| self.shard.mode.freeze(self.shard.id, order), Err);
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(error) => return self.act(Action::Answer(caller, Err(error))),
        };
        if self.shard.mode.is_frozen() && !was_frozen {
            info!(shard = %self.shard.id, "the shard is frozen");
            self.refuse_deliveries("the shard is frozen");
            self.giver.end();
            self.shard.end_quiet();
            self.unload(at, |_| true);
            self.callers.frozen_after_call = self.callers.last_call;
            self.act(Action::After(REFUSAL_DELAY, SelfMessage::RefuseFrozen));
            self.act(Action::WakeAfter(None));
        }
        self.submit(at, outcome);
        self.answer_after_pending(at, caller, ShardResponse::Done(()));
    }

    /// Ends the long polls of a run that was unloaded when the shard became read-only, as their timeouts would. SDKs
    /// poll again then, but they do not retry a call that fails after a long wait.
    pub(super) fn end_waits(&mut self, at: &ReplicaContext<'_, D>, run: &mut Run) {
        let is_earlier = |id: CallId| id.0 <= self.callers.frozen_after_call;
        if self.shard.mode.is_frozen() && run.waiting_calls().into_iter().any(is_earlier) {
            let effects = run.end_waits(&mut self.shard, at.now).effects;
            self.submit(at, Outcome { effects, ..Outcome::default() });
        }
    }

    /// Refuses the calls that have waited since before the shard became read-only. Replies of earlier decisions are
    /// sent first.
    pub(super) fn refuse_frozen(&mut self, at: &ReplicaContext<'_, D>) {
        let error = Error::unavailable(format!("shard {} is frozen", self.shard.id));
        let earlier =
            self.callers.waiting.keys().filter(|id| id.0 <= self.callers.frozen_after_call);
        let effects = earlier.map(|id| Effect::Reply(*id, Err(error.clone()))).collect();
        self.submit(at, Outcome { effects, ..Outcome::default() });
    }

    /// Makes a new leader's shard read-only if the cluster's role, such as standby, accepts no changes.
    pub(super) fn freeze_by_role(&mut self, at: &ReplicaContext<'_, D>) {
        let order = self.shard.store.view.freeze_order();
        if order.is_frozen && self.runs.is_empty() {
            let outcome = self.shard.mode.freeze(self.shard.id, order).unwrap_or_default();
            self.submit(at, outcome);
        }
    }

    /// Handles a step of applying the primary's backup, and answers once it is committed.
    pub(super) fn follow_step(
        &mut self,
        at: &ReplicaContext<'_, D>,
        (follower, step): (u64, &FollowStep),
        caller: D::Caller,
    ) {
        let was_wiping = self.shard.progress().is_wiping;
        let refusal = self.refusal_of_changes(at).or_else(|| self.refusal_of_step(at, step));
        let refusal = refusal.or_else(|| self.end_repair_by_wipe(at).err());
        let batch = refusal.map_or_else(|| self.shard.follow(at.now, follower, step), Err);
        let batch = match batch {
            Ok(batch) => batch,
            Err(error) => return self.act(Action::Answer(caller, Err(error))),
        };
        let has_rows = batch.ops.iter().any(|(key, _)| !keys::is_of_cluster(key));
        let runs = batch.ops.iter().filter_map(|(key, _)| keys::run_of(key));
        let changed: BTreeSet<RunId> =
            runs.filter(|run| self.runs.number(*run).is_some()).collect();
        self.propose(at, Outcome { batch, ..Outcome::default() });
        let progress = self.shard.progress();
        if was_wiping && !progress.is_wiping {
            self.shard.store.load_derived_rows();
            self.shard.summaries.usage.load(&self.shard.store.table);
            self.report_usage();
            self.resume_scan(BackgroundScan::Counting);
        }
        if has_rows {
            self.read_followed_rows();
        }
        let is_torn = self.shard.mode.freezing.is_torn;
        if is_torn || !changed.is_empty() {
            self.unload(at, |run| is_torn || changed.contains(&run));
        }
        self.answer_after_pending(at, caller, ShardResponse::Followed(progress));
    }

    /// Reloads the leader's in-memory state after rows from the primary's backup were written.
    fn read_followed_rows(&mut self) {
        let open_runs = self.shard.summaries.open_runs();
        if let Err(error) = self.shard.summaries.load_open_runs(&self.shard.store) {
            error!(shard = %self.shard.id, %error, "open runs cannot be counted");
        }
        metrics::add(&metrics::OPEN_EXECUTIONS, self.shard.summaries.open_runs() - open_runs);
        if let Err(error) = self.shard.load_slots() {
            error!(shard = %self.shard.id, %error, "the hash slots of a frozen shard cannot be read");
        }
        if let Err(error) = self.shard.gates.load(&self.shard.store.table) {
            error!(shard = %self.shard.id, %error, "the concurrency limits of a frozen shard cannot be read");
        }
        self.shard.summaries.forget_waiting();
    }

    /// Unloads the runs that `is_meant` selects, dropping the inputs in their mailboxes. Reads that a frozen
    /// (read-only) shard had sent to them are routed again.
    pub(super) fn unload(&mut self, at: &ReplicaContext<'_, D>, is_meant: impl Fn(RunId) -> bool) {
        let runs = self.runs.iter().filter(|(run, _)| is_meant(*run));
        for (run, number) in runs.map(|(run, loaded)| (run, loaded.number)).collect::<Vec<_>>() {
            self.runs.remove(run);
            self.act(Action::SendToRun { run, number, input: RunInput::Abandon });
        }
        self.forget_answered_reads();
        let reads: Vec<_> =
            self.callers.frozen_reads.extract_if(|_, (run, _)| is_meant(*run)).collect();
        for (id, (_, request)) in reads {
            self.route(at, id, request);
        }
    }

    pub(super) fn forget_answered_reads(&mut self) {
        self.callers.frozen_reads.retain(|id, _| self.callers.waiting.contains_key(id));
    }

    /// The error for a call that a frozen (read-only) shard cannot serve now. None if it can.
    pub(super) fn refusal_of_frozen_call(&self, call: &Call) -> Option<Error> {
        match is_answered_frozen(call) || self.is_frozen_stop(call) {
            true => self.shard.mode.refusal_while_torn(self.shard.id),
            false => self.shard.mode.refusal_while_frozen(self.shard.id),
        }
    }

    /// Turns a decision that would change a frozen (read-only) shard into a refusal, and reports a broken invariant.
    /// Only a bug causes such a decision.
    pub(super) fn keep_frozen(&mut self, at: &ReplicaContext<'_, D>, outcome: &mut Outcome) {
        let is_allowed =
            |key: &[u8]| is_local_row(key) || keys::is_usage(key) || key == keys::WAIT_SWEEP;
        if self.shard.mode.is_filling() || outcome.batch.ops.iter().all(|(key, _)| is_allowed(key))
        {
            return;
        }
        let subject = format!("shard {}", self.shard.id);
        let error = self.shard.alarm.raise(&subject, "a frozen shard changes only its own rows");
        let effects = std::mem::take(outcome).effects.into_iter();
        outcome.effects.extend(effects.filter_map(|effect| match effect {
            Effect::Reply(id, _) => Some(Effect::Reply(id, Err(error.clone()))),
            _ => None,
        }));
        // The run has the change in memory.
        self.callers.frozen_reads.clear();
        self.unload(at, |_| true);
    }
}
