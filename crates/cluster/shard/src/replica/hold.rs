//! Pauses a shard's commits (a *hold*) to create a backup restore point (a *cut*). Its leader defers the commits that
//! the log reports, as if the log were slow. So no later change becomes visible: no reply, task, read or message
//! depends on one.
//!
//! While all shards are held, their indices are a cut. It has everything that was visible, so it has the cause of each
//! of its changes, even one that passed through a client. Each leader proves at the end that it has applied nothing
//! since, and still leads.

use std::time::Duration;

use everspan_replication::LogEvent;
use everspan_types::Error;
use uuid::Uuid;

use crate::replica::{
    Replica,
    changes::PendingRead,
    message::{Action, Driver, ReplicaBug, ReplicaContext, SelfMessage, ShardResponse},
    request_types::{HeldAt, HoldStep},
};

/// Longest time that a shard pauses its commits while a backup restore point is created.
pub(crate) const HOLD_MAX: Duration = Duration::from_secs(1);

/// A pause of commits for a backup restore point, with the log events that it has deferred.
#[derive(Debug)]
pub(crate) struct Hold {
    token: Uuid,
    deferred: Vec<LogEvent>,
}

impl<D: Driver> Replica<D> {
    pub(super) fn hold(&mut self, at: &ReplicaContext<'_, D>, step: HoldStep, caller: D::Caller) {
        let held = HeldAt { index: self.shard.store.table.applied(), unused: 0 };
        if let HoldStep::End { token, .. } = step {
            self.end_hold(at, token);
        }
        let refusal = if self.term().is_none() {
            Some(self.elsewhere(at))
        } else {
            self.shard
                .mode
                .refusal_while_filling()
                .or_else(|| self.shard.mode.refusal_while_torn(self.shard.id))
        };
        if let Some(error) = refusal {
            return self.act(Action::Answer(caller, Err(error)));
        }
        let answer = ShardResponse::Held(held);
        match step {
            HoldStep::Begin { token, max } => {
                if self.hold.is_none() && !max.is_zero() {
                    self.hold = Some(Hold { token, deferred: Vec::new() });
                    self.act(Action::After(max.min(HOLD_MAX), SelfMessage::EndHold(token)));
                }
                self.act(Action::Answer(caller, Ok(answer)));
            }
            HoldStep::End { index, .. }
                if index != held.index && !at.driver.has(ReplicaBug::TrustBrokenHolds) =>
            {
                let error =
                    Error::unavailable("its commit pause ended before all shards were paused");
                self.act(Action::Answer(caller, Err(error)));
            }
            HoldStep::End { .. } if at.driver.has(ReplicaBug::ReleaseWithoutLease) => {
                self.act(Action::Answer(caller, Ok(answer)));
            }
            HoldStep::End { .. } => self.answer_leading(at, PendingRead { caller, answer }),
        }
    }

    /// Handles an event of the log, or defers it while commits are paused.
    pub(super) fn receive_log_event(&mut self, at: &ReplicaContext<'_, D>, event: LogEvent) {
        match (&mut self.hold, &event) {
            (Some(hold), LogEvent::Committed { seq, .. }) => {
                let leaked = seq.filter(|_| at.driver.has(ReplicaBug::ReplyWhileHeld));
                hold.deferred.push(event);
                if let Some(seq) = leaked {
                    self.release(at, seq);
                }
                return;
            }
            // What waits for a confirmation depends on no deferred commit.
            (None, _) | (_, LogEvent::Confirmed { .. } | LogEvent::DiskLag { .. }) => {}
            (Some(_), _) => self.break_hold(at),
        }
        self.handle_log_event(at, event);
    }

    pub(super) fn end_hold(&mut self, at: &ReplicaContext<'_, D>, token: Uuid) {
        if self.hold.as_ref().is_some_and(|hold| hold.token == token) {
            self.break_hold(at);
        }
    }

    /// Ends the commit pause, if any, and handles the deferred commits.
    pub(super) fn break_hold(&mut self, at: &ReplicaContext<'_, D>) {
        let Some(hold) = self.hold.take() else { return };
        hold.deferred.into_iter().for_each(|event| self.handle_log_event(at, event));
        self.checkpoint_if_large(at);
    }
}
