//! Handles changes of leadership: this replica wins an election, hands the leadership over, or loses it.

use std::time::Duration;

use everspan_replication::LogAction;
use everspan_types::{Error, Result};
use tracing::{error, info};

use crate::{
    metrics,
    replica::{
        Replica,
        message::{
            Action, Driver, ReplicaBug, ReplicaContext, RunInput, SelfMessage, ShardResponse,
        },
    },
    scans::BackgroundScan,
    shard::lifecycle::KeptState,
};

/// Delay before a shard with unreadable rows tries to lead again.
const LEAD_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Ticks after which a leader with an unwritable log steps down, if another replica can lead.
const STALLED_TICKS_MAX: u32 = 2;
/// Timeout of a leadership transfer.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a leader that is transferring its leadership checks whether its work in flight is done.
const SETTLE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A replica's role in its shard.
#[derive(Debug)]
pub(crate) enum Role<C> {
    /// Another replica leads, or none does.
    Following,
    /// This replica has handed over the leadership, and does not know the new leader yet.
    HandedOver,
    /// Raft elected this replica, but it cannot read the shard's data yet.
    NotReady {
        term: u64,
    },
    Leading {
        term: u64,
    },
    /// This replica still leads, but takes no new work.
    HandingOver {
        term: u64,
        /// The node that is to become the leader.
        to: u64,
        /// Callers to answer once this replica no longer leads.
        callers: Vec<C>,
    },
}

/// The replica's role, and what it knows of the shard's leader.
#[derive(Debug)]
pub(super) struct Leadership<C> {
    pub(super) role: Role<C>,
    /// True once the replica has led, or has reported that it cannot.
    pub(super) has_led: bool,
    /// The leader that the log last reported; 0 for none. Kept here because a refused request can erase it from the
    /// node's routes.
    pub(super) followed: u64,
    /// Ticks since the log became unwritable while another replica could lead.
    pub(super) stalled_ticks: u32,
    /// A term that this replica has ended only to discard its state in memory. It should lead the next term too.
    pub(super) restarts_after: Option<u64>,
    /// The key at which the scan that offers sticky tasks again ([`BackgroundScan::Sticky`]) continues.
    pub(super) sticky_scan: Option<Vec<u8>>,
}

impl<C> Leadership<C> {
    pub(super) fn new() -> Self {
        Self {
            role: Role::Following,
            has_led: false,
            followed: 0,
            stalled_ticks: 0,
            restarts_after: None,
            sticky_scan: None,
        }
    }
}

impl<D: Driver> Replica<D> {
    /// The Raft term in which this replica leads. None if it does not lead, or is not ready to.
    #[must_use]
    pub fn term(&self) -> Option<u64> {
        match self.leadership.role {
            Role::Leading { term } | Role::HandingOver { term, .. } => Some(term),
            Role::Following | Role::HandedOver | Role::NotReady { .. } => None,
        }
    }

    /// True if this replica leads and takes new work.
    pub(super) fn is_active_leader(&self) -> bool {
        matches!(self.leadership.role, Role::Leading { .. })
    }

    /// True if Raft elected this replica, even if it is not ready to lead yet.
    pub(super) fn is_elected(&self) -> bool {
        self.term().is_some() || matches!(self.leadership.role, Role::NotReady { .. })
    }

    /// Starts leading. This can fail if rows are unreadable. A shard that never led reports the
    /// error to its starting node. Any other shard retries until it loses the leadership.
    pub(crate) fn lead(&mut self, at: &ReplicaContext<'_, D>, term: u64) {
        // The copy was to repair damaged rows. If another replica can lead, it does so soon, and
        // the copy starts over.
        self.repair.copy = None;
        self.leadership.followed = 0;
        if at.driver.has(ReplicaBug::ForgetWorkflowIds) {
            self.shard.store.table.forget_stored_keys();
        }
        let led_before = self.term().is_some();
        if let Err(error) = self
            .load_to_lead(at)
            .or_else(|error| self.shard.mode.await_refill(&self.shard.store, error))
        {
            error!(shard = %self.shard.id, term, %error,
                "the shard cannot lead yet: records cannot be read");
            if self.options.is_alone && !self.leadership.has_led {
                self.leadership.has_led = true;
                return self.act(Action::Leads(Err(error)));
            }
            if self.term() != Some(term) {
                self.leadership.role = Role::NotReady { term };
            }
            return self.act(Action::After(LEAD_RETRY_DELAY, SelfMessage::Lead(term)));
        }
        let counted = if led_before { self.shard.summaries.open_runs() } else { 0 };
        self.shard.load_totals();
        metrics::add(&metrics::OPEN_EXECUTIONS, self.shard.summaries.open_runs() - counted);
        self.report_usage();
        self.resume_scan(BackgroundScan::Counting);
        if !led_before {
            metrics::add(&metrics::SHARD_ACTORS, 1);
        }
        self.leadership.role = Role::Leading { term };
        // Before the freeze: the leader at the thaw may be a new replica, which knows nothing of a recovery.
        self.write_rewind(at);
        self.freeze_by_role(at);
        // Offers that were in flight when the leadership was lost reached nobody.
        self.refresh_queues(false);
        self.act(Action::SetLeader(self.options.me));
        info!(shard = %self.shard.id, term, "this node leads the shard");
        if at.driver.has(ReplicaBug::ForgetTimers) {
            drop(self.shard.wakes.take_due(
                &self.shard.store,
                at.now + LEAD_RETRY_DELAY,
                usize::MAX,
            ));
        }
        self.wake_due(at);
        self.rearm(at);
        // Continue what the last leader began.
        self.schedule_confirmation(at);
        self.continue_giving(at);
        self.resume_scan(BackgroundScan::Gates);
        self.resume_scan(BackgroundScan::Orphans);
        self.resume_scan(BackgroundScan::Parked);
        if !std::mem::replace(&mut self.leadership.has_led, true) {
            self.act(Action::Leads(Ok(())));
        }
    }

    fn load_to_lead(&mut self, at: &ReplicaContext<'_, D>) -> Result<()> {
        self.shard.load_to_lead(at.now, |outbox| {
            self.outbox = outbox;
            let receivers = self.outbox.receivers();
            if !receivers.is_empty() && !at.driver.has(ReplicaBug::ForgetMessages) {
                self.actions.push(Action::SendToSelf(SelfMessage::Send(receivers)));
            }
        })
    }

    /// Tries again to start leading after a failure, if this replica is still the elected leader of `term`.
    pub(super) fn lead_again(&mut self, at: &ReplicaContext<'_, D>, term: u64) {
        let is_now = match self.leadership.role {
            Role::NotReady { term: now } | Role::Leading { term: now } => now == term,
            _ => false,
        };
        if is_now {
            self.lead(at, term);
        }
    }

    /// Records that another replica leads. 0 means that none does.
    pub(super) fn follow(&mut self, leader: u64) {
        info!(shard = %self.shard.id, leader, "this node follows the shard's leader");
        if leader != 0 && matches!(self.leadership.role, Role::HandedOver) {
            self.leadership.role = Role::Following;
        }
        self.leadership.followed = leader;
        self.act(Action::SetLeader(leader));
    }

    /// Hands the leadership to node `to`. The replica takes no new work, and waits until its
    /// decisions are committed.
    pub(super) fn hand_over(&mut self, to: u64, caller: D::Caller) {
        match &mut self.leadership.role {
            Role::Leading { term } => {
                let (term, callers) = (*term, vec![caller]);
                self.leadership.role = Role::HandingOver { term, to, callers };
                self.act(Action::After(SETTLE_CHECK_INTERVAL, SelfMessage::Settle));
            }
            Role::HandingOver { to: successor, callers, .. } => {
                *successor = to;
                callers.push(caller);
            }
            Role::NotReady { .. } => {
                // The log elected this replica, but it cannot read its rows.
                self.log(LogAction::Transfer(to));
                self.act(Action::Answer(caller, Ok(ShardResponse::Done(()))));
            }
            Role::Following | Role::HandedOver => {
                self.act(Action::Answer(caller, Ok(ShardResponse::Done(()))));
            }
        }
    }

    /// Hands the leadership over once no work is in flight.
    pub(super) fn settle(&mut self, at: &ReplicaContext<'_, D>) {
        let Role::HandingOver { to, callers, .. } = &mut self.leadership.role else { return };
        let (to, callers) = (*to, std::mem::take(callers));
        if !self.is_settled() {
            if let Role::HandingOver { callers: waiting, .. } = &mut self.leadership.role {
                *waiting = callers;
            }
            return self.act(Action::After(SETTLE_CHECK_INTERVAL, SelfMessage::Settle));
        }
        info!(shard = %self.shard.id, to, "transferring the shard's leadership");
        // Nothing is decided yet for calls that still wait.
        self.abandon(at, &Error::Moved { shard: self.shard.id, leader: 0 });
        self.leadership.role = Role::HandedOver;
        self.log(LogAction::Transfer(to));
        for caller in callers {
            self.act(Action::Answer(caller, Ok(ShardResponse::Done(()))));
        }
        self.act(Action::After(HAND_OVER_TIMEOUT, SelfMessage::EndHandOver));
    }

    /// Ends a leadership transfer that timed out. If no node took over, the log must announce this replica as the
    /// leader in a new term.
    pub(super) fn end_hand_over(&mut self) {
        if matches!(self.leadership.role, Role::HandedOver) {
            self.leadership.role = Role::Following;
            self.log(LogAction::GiveUp);
        }
    }

    /// Stops leading. Returns true if this replica led.
    pub(super) fn end_role(&mut self) -> bool {
        let led = self.term().is_some();
        let role = std::mem::replace(&mut self.leadership.role, Role::Following);
        if let Role::HandingOver { callers, .. } = role {
            for caller in callers {
                self.act(Action::Answer(caller, Ok(ShardResponse::Done(()))));
            }
        }
        led
    }

    /// Drops all state that depends on the leadership, and notifies the callers.
    pub(super) fn abandon(&mut self, at: &ReplicaContext<'_, D>, error: &Error) {
        self.refuse_deliveries("leadership of the shard was lost");
        self.giver.end();
        self.act(Action::SetLeader(0));
        if self.end_role() {
            metrics::add(&metrics::SHARD_ACTORS, -1);
            metrics::add(&metrics::OPEN_EXECUTIONS, -self.shard.summaries.open_runs());
        }
        let kept = KeptState {
            usage: at.driver.has(ReplicaBug::KeepUsage),
            wakes: at.driver.has(ReplicaBug::KeepWakes),
            staged: at.driver.has(ReplicaBug::KeepStaged),
        };
        self.shard.stop_leading(kept);
        if !kept.usage {
            self.report_usage();
        }
        if !at.driver.has(ReplicaBug::KeepRuns) {
            for (run, loaded) in std::mem::take(&mut self.runs).iter() {
                let (number, input) = (loaded.number, RunInput::Abandon);
                self.act(Action::SendToRun { run, number, input });
            }
        }
        self.forget_marks();
        self.fail_all(at, error);
        // Only now has the lease ended.
        if let Some(term) = self.leadership.restarts_after.take() {
            self.log(LogAction::Reelect(term));
        }
    }

    /// Releases the callers that wait for an unwritable log, so that another replica can answer
    /// them. Their calls may still take effect if the log recovers first.
    pub(super) fn give_up_if_stalled(&mut self, at: &ReplicaContext<'_, D>) {
        let others_may = self.term().is_some() && !self.options.is_alone;
        if !others_may || at.stalled.is_none() {
            self.leadership.stalled_ticks = 0;
            return;
        }
        self.leadership.stalled_ticks += 1;
        if self.leadership.stalled_ticks == STALLED_TICKS_MAX {
            self.log(LogAction::GiveUp);
            // If the disk hangs, so does the log's thread. Then only this redirects waiting callers and local
            // task queues to the next leader.
            self.act(Action::SetLeader(0));
            let error = Error::unavailable("the shard's log cannot be written now");
            self.refuse_callers(at, &error);
        }
    }
}
