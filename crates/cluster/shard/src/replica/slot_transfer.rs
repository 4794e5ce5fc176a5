//! Controls the transfer of hash slots to another shard: holds back calls and schedules the steps. The steps themselves
//! are in [`crate::shard::transfer`].

use std::time::Duration;

use everspan_types::{ShardId, Slots};
use tracing::{error, info, warn};

use crate::{
    call::{CallId, Request},
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, RunInput, SelfMessage},
        transfer_pause::TransferPause,
    },
    store::transfer::TransferStep,
};

/// Delay before the next step of moving hash slots to another shard, so that other inputs can run.
const STEP_DELAY: Duration = Duration::from_millis(1);
/// Delay before the next step of moving hash slots, while messages between shards are in flight.
const IN_FLIGHT_POLL_INTERVAL: Duration = Duration::from_millis(3);
/// Delay before another attempt to unload the runs whose hash slots are about to move.
const EVICT_INTERVAL: Duration = Duration::from_millis(20);
/// How often a paused move of hash slots checks whether it may continue.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Longest time that calls are held back while a move of hash slots waits for their runs to unload and their messages
/// to arrive.
const QUIET_MAX: Duration = Duration::from_millis(200);
/// How long an order to transfer hash slots is valid unless it is repeated. The receiver may have failed since.
const ORDER_TTL: Duration = Duration::from_secs(3);
/// Delay before a failed move of hash slots is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often to log that undelivered messages block a slot transfer.
const BLOCKED_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The state of moving hash slots to another shard, and the calls that wait for that. All times are from the boot-time
/// clock.
#[derive(Debug, Default)]
pub(crate) struct SlotGiver {
    order: Option<TransferOrder>,
    is_running: bool,
    quiet: Option<QuietSlots>,
    /// Since when messages that are routed through the receiving shard have blocked the transfer, or when that was last
    /// logged.
    held_up: Option<Duration>,
    /// The number of runs in the current transfer, and since when their calls wait.
    given: Option<(usize, Duration)>,
    waiting: Vec<(CallId, Request)>,
    pub(super) pause: TransferPause,
}

/// An order to transfer hash slots to shard `to`. `at` is when the receiver last responded.
#[derive(Clone, Copy, Debug)]
struct TransferOrder {
    slots: Slots,
    to: ShardId,
    at: Duration,
}

/// The period before hash slots move to another shard, in which their calls are held back, their runs are unloaded, and
/// their messages drain.
#[derive(Debug)]
struct QuietSlots {
    since: Duration,
    /// The sequence number of the last message that was sent while a run of the moving hash slots was loaded.
    sent: u64,
    /// Time of the last attempt to unload the runs of the moving hash slots.
    evicted_at: Option<Duration>,
}

impl SlotGiver {
    /// Drops the order to move hash slots and the held-back calls, when the leadership is lost or the shard freezes.
    /// The next active leader continues the transfer.
    pub(super) fn end(&mut self) {
        self.quiet = None;
        self.held_up = None;
        self.given = None;
        self.order = None;
        self.waiting.clear();
    }

    /// True if no hash slots are being moved and no call is held back.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_running && self.waiting.is_empty()
    }

    /// Holds back a call whose hash slot is moving to another shard.
    pub(super) fn wait(&mut self, id: CallId, request: Request) {
        self.waiting.push((id, request));
    }
}

impl<D: Driver> Replica<D> {
    /// Orders the shard to transfer to shard `to` those of `slots` that it owns.
    pub(super) fn order_giving(&mut self, at: &ReplicaContext<'_, D>, slots: Slots, to: ShardId) {
        self.giver.order = Some(TransferOrder { slots, to, at: at.counted });
        self.continue_giving(at);
    }

    /// Starts or resumes moving hash slots to another shard, unless a step of that is already scheduled.
    pub(super) fn continue_giving(&mut self, at: &ReplicaContext<'_, D>) {
        if !std::mem::replace(&mut self.giver.is_running, true) {
            self.delete_delivered(at);
            self.give(at);
        }
    }

    /// Does the next step of moving hash slots to another shard, and schedules the one after it.
    pub(super) fn give(&mut self, at: &ReplicaContext<'_, D>) {
        match self.next_step(at) {
            Some(wait) => self.act(Action::After(wait, SelfMessage::Give)),
            None => self.giver.is_running = false,
        }
    }

    /// Does one step of moving hash slots to another shard. Returns the delay before the next step, if any.
    fn next_step(&mut self, at: &ReplicaContext<'_, D>) -> Option<Duration> {
        if !self.is_active_leader() || self.shard.mode.is_halted() {
            return None;
        }
        let begun =
            self.shard.store.slot_record().giving.as_ref().map(|giving| (giving.slots, giving.to));
        // Quiet slots are either given, or return to service here.
        let is_quiet = self.giver.quiet.is_some();
        let is_fresh = |order: &TransferOrder| at.counted.saturating_sub(order.at) < ORDER_TTL;
        let order = self.giver.order.filter(|order| is_quiet || is_fresh(order));
        let (slots, to) = begun.or(order.map(|order| (order.slots, order.to)))?;
        if begun.is_none() && !is_quiet && self.giver.pause.is_active(at.counted) {
            return Some(PAUSE_CHECK_INTERVAL);
        }
        match self.shard.give(slots, to) {
            Ok(TransferStep::Done) => {
                self.giver.order = None;
                None
            }
            Ok(TransferStep::Again) => Some(STEP_DELAY),
            Ok(TransferStep::Wait) => {
                self.log_blockers(at);
                Some(IN_FLIGHT_POLL_INTERVAL)
            }
            Ok(TransferStep::Quiet) => Some(self.continue_quiet_period(at)),
            Ok(TransferStep::Write(outcome)) => {
                self.submit(at, *outcome);
                Some(STEP_DELAY)
            }
            Ok(TransferStep::Given(outcome)) => {
                self.submit(at, *outcome);
                if let Some((runs, since)) = self.giver.given.take() {
                    self.shard.store.slots.pace.record(runs, at.counted.saturating_sub(since));
                }
                self.end_waiting(at);
                Some(STEP_DELAY)
            }
            Err(error) => {
                error!(shard = %self.shard.id, %error, "cannot move hash slots to another shard");
                at.driver.suspect(&error);
                Some(self.end_quiet(at))
            }
        }
    }

    fn log_blockers(&mut self, at: &ReplicaContext<'_, D>) {
        if self.shard.store.slot_record().giving.is_some() {
            self.giver.held_up = None;
            return;
        }
        let since = self.giver.held_up.get_or_insert(at.counted);
        if at.counted.saturating_sub(*since) >= BLOCKED_LOG_INTERVAL {
            *since = at.counted;
            info!(shard = %self.shard.id, "a shard split or merge is delayed: some executions receive messages continuously");
        }
    }

    /// Unloads the runs of the hash slots that are about to move, and waits until their messages have arrived. Then
    /// begins the move. Returns the delay before the next step.
    fn continue_quiet_period(&mut self, at: &ReplicaContext<'_, D>) -> Duration {
        let begin = QuietSlots {
            since: at.counted,
            sent: self.shard.messages.last_sent_sequence(),
            evicted_at: None,
        };
        let mut quiet = self.giver.quiet.take().unwrap_or(begin);
        let (is_ready, since) = (self.is_quiet(at, &mut quiet), quiet.since);
        if is_ready && let Some(TransferOrder { to, .. }) = self.giver.order {
            return match self.shard.store.begin_giving(to) {
                Ok(outcome) => {
                    if let Some(giving) = &self.shard.store.slot_record().giving {
                        self.giver.given = Some((giving.runs.len(), since));
                        info!(shard = %self.shard.id, %to, slots = %giving.slots, "moving hash slots to another shard");
                    }
                    self.submit(at, outcome);
                    Duration::ZERO
                }
                Err(error) => {
                    error!(shard = %self.shard.id, %error, "cannot move hash slots to another shard");
                    at.driver.suspect(&error);
                    self.end_quiet(at)
                }
            };
        }
        self.giver.quiet = Some(quiet);
        if at.counted.saturating_sub(since) < QUIET_MAX {
            return STEP_DELAY;
        }
        info!(shard = %self.shard.id, "a shard split or merge is postponed: pending messages take too long to deliver");
        self.end_quiet(at)
    }

    /// True if no run of the hash slots that are about to move is in memory, and none of their messages is in flight.
    /// Unloads the runs that are still loaded.
    fn is_quiet(&mut self, at: &ReplicaContext<'_, D>, quiet: &mut QuietSlots) -> bool {
        let runs = self.shard.store.quiet_runs().into_iter();
        let loaded = runs.filter_map(|run| Some((run, self.runs.number(run)?)));
        let loaded: Vec<_> = loaded.collect();
        if !loaded.is_empty() {
            // A run with pending input stays loaded, so its eviction is retried later.
            if quiet
                .evicted_at
                .is_none_or(|evicted_at| at.counted.saturating_sub(evicted_at) >= EVICT_INTERVAL)
            {
                quiet.evicted_at = Some(at.counted);
                for (run, number) in loaded {
                    self.act(Action::SendToRun { run, number, input: RunInput::Evict });
                }
            }
            quiet.sent = self.shard.messages.last_sent_sequence();
            return false;
        }
        match self.shard.store.has_shard_messages_up_to(quiet.sent) {
            Ok(has_undelivered) => !has_undelivered,
            Err(error) => {
                warn!(shard = %self.shard.id, %error, "cannot read the messages for other shards");
                false
            }
        }
    }

    /// Abandons the attempt to move hash slots, so that the calls held back for them continue on this shard. Returns
    /// the delay before the next attempt.
    fn end_quiet(&mut self, at: &ReplicaContext<'_, D>) -> Duration {
        self.giver.quiet = None;
        self.shard.end_quiet();
        self.adopt();
        self.end_waiting(at);
        RETRY_DELAY
    }

    /// Routes again the calls that were held back for moving hash slots.
    fn end_waiting(&mut self, at: &ReplicaContext<'_, D>) {
        for (id, request) in std::mem::take(&mut self.giver.waiting) {
            if self.is_gone(at, id) {
                self.drop_callers(&[id]);
            } else {
                self.route(at, id, request);
            }
        }
    }

    /// Drops the calls held back for moving hash slots whose callers have disconnected. A move may take long if the
    /// receiving shard has failed.
    pub(super) fn forget_gone(&mut self, at: &ReplicaContext<'_, D>) {
        let waiting = std::mem::take(&mut self.giver.waiting);
        let (gone, waiting) = waiting.into_iter().partition(|(id, _)| self.is_gone(at, *id));
        self.giver.waiting = waiting;
        let gone: Vec<(CallId, Request)> = gone;
        gone.iter().for_each(|(id, _)| self.drop_callers(&[*id]));
    }
}
