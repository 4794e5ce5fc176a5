//! A replica of a shard on one node, for the server and the simulator. [`Replica::handle`] takes an
//! input and a [`ReplicaContext`], and returns actions. A replica has no actors, threads or clocks.
//!
//! Each loaded run has its own mailbox, so a busy run does not block the others. The driver keeps
//! the run's [`Execution`] there and passes it to [`Replica::handle_run`] with each input.

mod archive;
pub(crate) mod attempts;
mod backups;
mod calls;
mod catch_up;
mod changes;
mod checkpoint;
mod checkpoint_timer;
pub(crate) mod confirmations;
mod damage;
mod delivery;
mod early_offers;
pub(crate) mod execution;
mod frozen;
mod gates;
pub(crate) mod hold;
mod import;
mod leadership;
pub(crate) mod lease;
pub(crate) mod lists;
pub(crate) mod loaded_run;
mod loaded_runs;
pub(crate) mod memory;
pub mod message;
mod notifications;
mod panicked_runs;
pub(crate) mod pipeline;
mod reads;
mod refusals;
pub(crate) mod request_types;
mod reservations;
mod run_reads;
mod scans;
mod skipping;
mod slot_transfer;
mod statistics;
mod supervision;
mod throttle;
pub(crate) mod transfer_pause;
pub(crate) mod verify;
mod wakes;

use std::{collections::HashMap, time::Duration};

use everspan_replication::{LogAction, LogEvent};
use everspan_storage::{Batch, TableCopy};
use everspan_types::{Error, Time};
use tracing::info;

use crate::{
    backup::change_feed::Feeds,
    call::import::{ImportCall, ImportStep},
    messages::outbox::Outbox,
    replica::{
        calls::Callers,
        changes::{LeaseWaiter, PendingRead},
        checkpoint::Checkpoints,
        damage::RowRepair,
        delivery::Inbox,
        hold::Hold,
        leadership::{Leadership, Role},
        lease::Lease,
        loaded_runs::LoadedRuns,
        message::{
            Action, Driver, Input, ReplicaContext, RunInput, SelfMessage, ShardRequest,
            ShardResponse, request::Consistency,
        },
        pipeline::Pipeline,
        slot_transfer::SlotGiver,
        verify::mark_of,
    },
    scans::BackgroundScan,
    shard::Shard,
};

/// Interval of the checks for idle runs and due checkpoints. An idle shard does not tick: most of thousands of shards
/// are idle.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// A map with a deterministic iteration order. The server itself makes the keys, so they need no
/// random hash seed.
type Map<K, V> = HashMap<K, V, foldhash::fast::FixedState>;

/// Settings of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    pub me: u64,
    /// True if the shard has no other replica.
    pub is_alone: bool,
    /// Longest time between two checkpoints while the replica leads.
    pub checkpoint_every: Duration,
    /// Bytes of changed rows in memory that trigger an early checkpoint (a write of those rows to the database).
    pub checkpoint_bytes: usize,
    /// Bytes of changed rows in memory, not yet written to the database, above which the shard refuses calls.
    pub table_bytes_max: usize,
    /// Ticks without input after which an open run leaves memory. A closed one leaves sooner.
    pub idle_ticks: u64,
    /// Size in bytes of each page of database rows that is sent to a replica that copies the shard.
    pub page_bytes: usize,
    /// Number of visibility records that a list request reads in one step. Each record is read whole.
    pub records_at_once: usize,
    /// Number of visibility index rows that a count request reads in one step.
    pub rows_at_once: usize,
}

/// One shard's replica on one node.
#[derive(Debug)]
pub struct Replica<D: Driver> {
    /// The shard's stored data, and the logic that decides how requests change it.
    pub shard: Shard,
    options: ReplicaOptions,
    leadership: Leadership<D::Caller>,
    runs: LoadedRuns,
    panicked: panicked_runs::PanickedRuns,
    last_execution: u64,
    callers: Callers<D::Caller>,
    pipeline: Pipeline<PendingRead<D::Caller>>,
    lease: Lease<LeaseWaiter<D::Caller>>,
    hold: Option<Hold>,
    outbox: Outbox,
    inbox: Inbox<D::Caller>,
    giver: SlotGiver,
    feeds: Feeds,
    repair: RowRepair<D::Caller>,
    tick: u64,
    is_ticking: bool,
    /// True while a [`SelfMessage::ConfirmTasks`] is on its way.
    is_confirming: bool,
    /// When the shard's earliest timer is due, as last sent to the driver.
    armed: Time,
    budget: throttle::ByteBudget,
    wake_budget: Option<wakes::WakeBudgetStart>,
    checkpoints: Checkpoints<D::Caller>,
    /// The background scans whose next step is scheduled.
    scheduled_scans: Vec<BackgroundScan>,
    /// The actions collected while the current input is handled.
    actions: Vec<Action<D::Caller>>,
}

impl<D: Driver> Replica<D> {
    /// Creates a replica in the follower role. `counted` is the current time of the boot-time clock.
    #[must_use]
    pub fn new(mut shard: Shard, options: ReplicaOptions, counted: Duration) -> Self {
        shard.is_alone = options.is_alone;

        let checkpoints = Checkpoints::new(counted, options.checkpoint_every);
        let lease = Lease::new(options.is_alone);
        Self {
            shard,
            options,
            leadership: Leadership::new(),
            runs: LoadedRuns::default(),
            panicked: panicked_runs::PanickedRuns::default(),
            last_execution: 0,
            callers: Callers::new(),
            pipeline: Pipeline::default(),
            lease,
            hold: None,
            outbox: Outbox::default(),
            inbox: Inbox::default(),
            giver: SlotGiver::default(),
            feeds: Feeds::default(),
            repair: RowRepair::new(),
            tick: 0,
            is_ticking: false,
            is_confirming: false,
            armed: Time::MAX,
            budget: throttle::ByteBudget::default(),
            wake_budget: None,
            checkpoints,
            scheduled_scans: Vec::new(),
            actions: Vec::new(),
        }
    }

    /// Handles an input and returns the actions to take, in order.
    pub fn handle(
        &mut self,
        at: &ReplicaContext<'_, D>,
        input: Input<D::Caller>,
    ) -> Vec<Action<D::Caller>> {
        if !std::mem::replace(&mut self.is_ticking, true) {
            self.act(Action::After(TICK_INTERVAL, SelfMessage::Tick));
        }
        match input {
            Input::Request(shard_request, caller) => self.handle_request(at, shard_request, caller),
            Input::LogEvents(events) => {
                events.into_iter().for_each(|event| self.receive_log_event(at, event));
                self.checkpoint_if_large(at);
            }
            Input::Give { slots, to } => self.order_giving(at, slots, to),
            Input::NodesChanged => {
                self.offer_soft();
                self.resume_scan(BackgroundScan::Sticky);
            }
            Input::AuditGates => self.audit_gates(),
            Input::ConcurrencyChanged => self.on_concurrency_changed(at),
            Input::Delivered { to, term, taken } => self.on_delivered(at, to, term, taken),
            Input::Responses { node, term, states } => self.on_responses(at, node, term, &states),
            Input::Fetched { number, page, others } => self.take_rows(number, page, &others),
            Input::CheckpointDone { outcome, took } => self.end_checkpoint(at, outcome, took),
            Input::Stop(caller) => self.stop(at, caller),
            Input::Close(caller) => self.close(at, caller),
            Input::FromSelf(own) => self.own(at, own),
        }
        if self.runs.has_grown() {
            self.evict_if_short(at);
        }
        std::mem::take(&mut self.actions)
    }

    fn handle_request(
        &mut self,
        at: &ReplicaContext<'_, D>,
        shard_request: ShardRequest,
        caller: D::Caller,
    ) {
        if !self.repair.is_damaged {
            self.continue_repair(at);
        }
        let answer = match shard_request {
            ShardRequest::Call(request) => return self.call(at, request, caller),
            ShardRequest::Start { offer, poller } => {
                return self.start_task(at, offer, poller, caller);
            }
            ShardRequest::StickyUnavailable(offer) => {
                self.sticky_unavailable(at, offer);
                Ok(ShardResponse::Done(()))
            }
            ShardRequest::Backlog(backlog_request) => match self
                .refusal(at)
                .map_or_else(|| self.shard.store.backlog(&backlog_request), Err)
            {
                // Wait for a leadership check: a deposed leader may miss tasks, and the broker would not
                // retry.
                Ok(page) => {
                    return self.answer_after_pending(at, caller, ShardResponse::Backlog(page));
                }
                Err(error) => Err(error),
            },
            ShardRequest::CountBacklog(queue) => {
                let counts = self.readable(at).and_then(|()| {
                    self.shard.summaries.backlog.count(&self.shard.store.table, &queue)
                });
                counts.map(ShardResponse::BacklogCounts)
            }
            ShardRequest::Import(call) => return self.import(at, call, caller),
            ShardRequest::ImportSchedule(call) => return self.import_schedule(at, call, caller),
            ShardRequest::IsRunIdTaken(run) => return self.check_run_id(at, &run, caller),
            ShardRequest::Deliver(delivery) => return self.deliver(at, delivery, caller),
            ShardRequest::List(list) => return self.list(at, list, caller),
            ShardRequest::Count(count) => return self.count(at, count, caller),
            ShardRequest::Stuck(namespace) => {
                return self.report_stuck(at, namespace, at.now, caller);
            }
            ShardRequest::Backlogs(namespace) => {
                return self.list_backlogs(at, namespace, at.now, caller);
            }
            ShardRequest::Read(read) => {
                match self.readable(at).and_then(|()| read.handle(self, at.now)) {
                    Ok((answer, Consistency::Committed)) => {
                        return self.answer_after_pending(at, caller, answer);
                    }
                    read => read.map(|(answer, _)| answer),
                }
            }
            ShardRequest::ExportStandalone(run) => {
                return self.import(
                    at,
                    ImportCall { run, step: ImportStep::ExportStandalone },
                    caller,
                );
            }
            ShardRequest::Rows { index, from } => self.rows(index, &from).map(ShardResponse::Rows),
            ShardRequest::Mark { from } => return self.mark(at, from, caller),
            ShardRequest::Sum { index } => {
                self.repair.checksums.at(index, self.repair.is_damaged).map(ShardResponse::Sum)
            }
            ShardRequest::Repair { reason } => {
                self.record_damage(&reason);
                self.continue_repair(at);
                Ok(ShardResponse::Done(()))
            }
            ShardRequest::Slots => match self.readable(at) {
                Ok(()) => {
                    let slots = ShardResponse::Slots(self.shard.store.slot_record().slots);
                    return self.answer_after_pending(at, caller, slots);
                }
                Err(error) => Err(error),
            },
            ShardRequest::Changes { copy, after } => {
                self.changes(at, copy, after).map(ShardResponse::Changes)
            }
            ShardRequest::Fill(step) => return self.fill(at, &step, caller),
            ShardRequest::Hold(step) => return self.hold(at, step, caller),
            ShardRequest::Freeze(order) => return self.freeze(at, order, caller),
            ShardRequest::Follow { follower, step } => {
                return self.follow_step(at, (follower, &step), caller);
            }
            ShardRequest::Archive(call) => return self.archive(at, &call, caller),
            ShardRequest::Notifications(call) => return self.notifications(at, &call, caller),
            ShardRequest::ChangeStatistics(change) => {
                return self.change_statistics(at, &change, caller);
            }
            ShardRequest::HandOver { to } => return self.hand_over(to, caller),
            ShardRequest::PauseTransfer => self.readable(at).map(|()| {
                self.giver.pause.request(at.counted);
                ShardResponse::Done(())
            }),
        };
        self.act(Action::Answer(caller, answer));
    }

    fn own(&mut self, at: &ReplicaContext<'_, D>, own: SelfMessage<D::Caller>) {
        match own {
            // A caller learns at once when the leadership is lost.
            SelfMessage::Route(id, request) if self.term().is_some() => self.route(at, id, request),
            SelfMessage::Route(..) => {}
            SelfMessage::List(list, caller) => self.list(at, list, caller),
            SelfMessage::Count(count, caller) => self.count(at, count, caller),
            SelfMessage::Stuck(of, requested_at, caller) => {
                self.report_stuck(at, of, requested_at, caller)
            }
            SelfMessage::Backlogs(of, requested_at, caller) => {
                self.list_backlogs(at, of, requested_at, caller)
            }
            SelfMessage::Send(receivers) => {
                receivers.into_iter().for_each(|to| self.send_messages(to))
            }
            SelfMessage::Received(received) => self.on_received(at, received),
            SelfMessage::Rearm => self.rearm(at),
            SelfMessage::Wake => {
                self.wake_due(at);
                self.rearm(at);
            }
            SelfMessage::RenewBudget => self.renew_budget(at),
            SelfMessage::ConfirmTasks => self.confirm_tasks(at),
            SelfMessage::Tick => self.tick(at),
            SelfMessage::Lead(term) => self.lead_again(at, term),
            SelfMessage::Filled(term) => self.end_filling(at, term),
            SelfMessage::Settle => self.settle(at),
            SelfMessage::EndHandOver => self.end_hand_over(),
            SelfMessage::EndHold(token) => self.end_hold(at, token),
            SelfMessage::RefuseFrozen => self.refuse_frozen(at),
            SelfMessage::Give => self.give(at),
            SelfMessage::Fetch => self.fetch(at),
            SelfMessage::Checkpoint => self.checkpoint_if_due(at),
            SelfMessage::StepScan(scan) => self.step_scan(at, scan),
        }
    }

    fn handle_log_event(&mut self, at: &ReplicaContext<'_, D>, event: LogEvent) {
        match event {
            LogEvent::Committed { index, seq: Some(seq), data, .. } => {
                self.on_committed(at, seq, index, &data);
            }
            LogEvent::Committed { index, .. } if index <= self.repair.restored_at => {}
            LogEvent::Committed { index, seq: None, data, .. } => {
                self.drop_feeds_if_short(at);
                if let Err(error) = self.replay(index, &data) {
                    // The replica stops here, since later entries would leave a gap in its state.
                    let shard = self.shard.id;
                    self.leadership.role = Role::Following;
                    self.act(Action::Fail(format!(
                        "shard {shard}: committed entry {index} cannot be applied: {error}"
                    )));
                }
            }
            LogEvent::Leader { term } => self.lead(at, term),
            LogEvent::Behind { index, term, from } => {
                self.begin_copy(at, TableCopy::new(index, term), from);
            }
            LogEvent::Confirmed { token } => self.on_confirmed(at, token),
            LogEvent::DiskLag { synced } => self.set_log_synced(synced),
            LogEvent::Follows { leader } => self.follow(leader),
            other @ (LogEvent::Refused { .. } | LogEvent::Lost) => {
                // The fate of proposals in flight is unknown: drop all decisions based on them.
                info!(shard = %self.shard.id, ?other, "leadership lost");
                self.abandon(at, &Error::unavailable("leadership of the shard was lost"));
            }
        }
    }

    /// Applies a committed log entry that another leader proposed, or this node before a restart.
    fn replay(&mut self, index: u64, data: &bytes::Bytes) -> std::result::Result<(), String> {
        if data.is_empty() {
            self.shard.store.table.skip(index);
            return Ok(());
        }
        let batch = Batch::decode(data).map_err(|e| e.to_string())?;
        if let Some(copy) = &mut self.repair.copy {
            copy.record_commit(&batch);
        }
        // While a copy runs, the rows do not match any single log entry.
        let mark = mark_of(&batch).filter(|_| self.repair.copy.is_none());
        self.shard.store.table.apply(index, batch);
        if let Some(mark) = mark {
            self.compute_checksum(index, &mark);
        }
        self.feeds.record(index, data);
        Ok(())
    }

    /// Adds an action for the driver.
    pub(crate) fn act(&mut self, action: Action<D::Caller>) {
        self.actions.push(action);
    }

    fn log(&mut self, action: LogAction) {
        self.act(Action::Log(action));
    }

    /// True if the replica has no loaded runs, unwritten changes or other pending work, so its periodic tick can stop.
    fn is_idle(&self, at: &ReplicaContext<'_, D>) -> bool {
        let is_stalled = self.term().is_some() && at.stalled.is_some();
        !is_stalled
            && self.runs.is_empty()
            && self.panicked.is_empty()
            && self.shard.unconfirmed.is_empty()
            && self.shard.resets.is_empty()
            && self.shard.store.table.memory_bytes() == 0
            && self.is_settled()
            && self.feeds.is_empty()
            && self.giver.is_idle()
            && self.repair.copy.is_none()
            && (!self.repair.is_damaged || self.options.is_alone)
            && !self.checkpoints.is_writing
            && self.checkpoints.stopping.is_none()
    }

    fn tick(&mut self, at: &ReplicaContext<'_, D>) {
        self.is_ticking = false;
        self.report_copy_progress();
        self.end_copy();
        self.continue_repair(at);
        self.give_up_if_stalled(at);
        self.fail_deferred_checkpoint(at);
        self.forget_gone(at);
        self.forget_answered_reads();
        self.write_rewind(at);
        self.delete_delivered(at);
        self.schedule_confirmation(at);
        self.tick += 1;
        self.panicked.expire(at.now);
        self.shard.resets.expire(at.now);
        self.feeds.forget_idle(at.counted);
        let (tick, idle_ticks) = (self.tick, self.options.idle_ticks);
        for (run, loaded) in self.runs.iter() {
            if loaded.is_unused(tick, idle_ticks) {
                let (number, input) = (loaded.number, RunInput::Passivate);
                self.actions.push(Action::SendToRun { run, number, input });
            }
        }
        self.evict_if_short(at);
        self.checkpoint_if_due(at);
        if !self.is_idle(at) && !std::mem::replace(&mut self.is_ticking, true) {
            self.act(Action::After(TICK_INTERVAL, SelfMessage::Tick));
        }
    }

    /// True if this replica has damaged rows.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.repair.is_damaged
    }

    /// True while the replica copies the shard's data from another replica.
    #[must_use]
    pub fn is_copying(&self) -> bool {
        self.repair.copy.is_some()
    }

    /// Bytes received so far while copying the shard's data from another replica. None if no copy is running.
    pub(crate) fn copied_bytes(&self) -> Option<u64> {
        self.repair.copy.as_ref().map(everspan_storage::RowCopy::bytes)
    }

    /// True while a checkpoint is being written.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.checkpoints.is_writing
    }
}
