//! Drives a node's log, as the log's thread does in the server.

use std::{collections::BTreeMap, time::Duration};

use everspan_replication::{Error as LogError, LogAction, LogEvent, Message as LogTalk};
use everspan_types::incarnation::node_of;

use super::{LogMessage, MailboxMessage, Mailboxes, NodeContext, NodeProcess, meta::META};
use crate::{
    message::PeerMessage,
    sched::{Addr, NodeEvent, SimEvent},
    setup::Mutation,
    violation::Check,
};

/// Pause before a failed log write is retried, as in the log's thread.
const LOG_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Longest usual sync and longest slow one, in microseconds.
const SYNC_US: u64 = 10_000;
const SLOW_SYNC_US: u64 = 500_000;

impl NodeProcess {
    pub(super) fn dispatch_log(&mut self, cx: &mut NodeContext<'_>) -> bool {
        let most = 1 + cx.sched.rng.below(64);
        for message in self.post.take_all(Addr::Log, most, cx) {
            match message {
                MailboxMessage::Log(LogMessage::Of(shard, action)) => {
                    self.log_action(cx, shard, action)
                }
                MailboxMessage::Log(LogMessage::Received(messages)) => {
                    for (group, mut message) in messages {
                        if cx.has_mutation(Mutation::TrustOldDisks) {
                            message.deprecated_priority = 0;
                        }
                        if let Err(error) = self.log.receive(group, message) {
                            self.check_rejected(cx, &error);
                        }
                    }
                }
                MailboxMessage::Log(LogMessage::Compactable(group, index)) => {
                    self.log.receive_shared_index(group, index)
                }
                MailboxMessage::Log(LogMessage::Fetching(group, node)) => {
                    self.log.receive_fetching(group, node);
                }
                MailboxMessage::Log(LogMessage::Beat(from, beat)) => {
                    self.log.receive_beat(from, &beat)
                }
                _ => {}
            }
        }
        self.log_retries || self.write_log(cx)
    }

    fn check_rejected(&self, cx: &mut NodeContext<'_>, error: &LogError) {
        // Other errors are harmless: the group is not open yet, or the answer is late.
        if matches!(error, LogError::Corrupt(_)) && self.log.amnesia().is_none() {
            cx.record.fail(Check::NodeFailures, format!("a replica is broken: {error}"));
        }
    }

    /// Carries out a replica's request to the log.
    fn log_action(&mut self, cx: &mut NodeContext<'_>, shard: u32, action: LogAction) {
        let group = u64::from(shard);
        let forgets_notes = cx.has_mutation(crate::setup::Mutation::ForgetStartNotes);
        // Earlier proposals may wait for the same write.
        let drops = self.drops_proposal && cx.sched.rng.chance(40);
        let mut refuse = |post: &mut Mailboxes, seq, reason: String| {
            post.report(cx, shard, vec![LogEvent::Refused { seq, reason }]);
        };
        match action {
            LogAction::Propose { term, seq, data } => {
                let taken = if drops {
                    self.drops_proposal = false;
                    self.log.fence(group);
                    Err(LogError::Refused("too much waits for the log".into()))
                } else if self.takes_any_term {
                    self.log.propose(group, seq, data)
                } else {
                    self.log.propose_in(group, term, seq, data)
                };
                match taken {
                    Ok(()) | Err(LogError::Stale(_)) => {}
                    Err(error) => refuse(&mut self.post, seq, error.to_string()),
                }
            }
            LogAction::Annotate { .. } if forgets_notes => {}
            LogAction::Annotate { seq, note } => self.log.annotate(group, seq, note),
            LogAction::Confirm { term, token } => {
                if self.log.leads_in(group, term) {
                    self.log.confirm(group, token);
                }
            }
            // The real server, too, only logs a warning if this is refused.
            LogAction::Compact(index) => drop(self.log.compact(group, index)),
            LogAction::Transfer(to) => self.log.transfer(group, to),
            LogAction::Resign => self.log.resign(group),
            LogAction::GiveUp => {
                self.log.fence(group);
                refuse(&mut self.post, 0, "given up".into());
            }
            LogAction::Reelect(term) => self.log.reelect(group, term),
            LogAction::Restored(index) => self.log.report_restored(group, index),
            LogAction::SetDamaged(is_damaged) => self.log.set_damaged(group, is_damaged),
            LogAction::SetMembers(desired) => {
                // The meta group sets its members with each state that it publishes.
                self.log.set_incarnations(&self.meta.known.snapshot().returned_ids());
                self.log.set_members(group, desired);
            }
            // This goes over the network; see `ShardShell`.
            LogAction::Fetching(_) => {}
        }
    }

    pub(super) fn sync_log(&mut self, cx: &mut NodeContext<'_>) -> bool {
        if let Some(write) = self.log_write.take() {
            self.log.finish_write(write.run());
        }
        if self.log.stall_error().is_some() {
            return self.send_log_output(cx, Vec::new(), Vec::new());
        }
        self.write_log(cx)
    }

    fn sync_time(&self, cx: &mut NodeContext<'_>) -> Duration {
        let is_slow = cx.sched.rng.chance(cx.setup.slow_syncs);
        let most = if is_slow { SLOW_SYNC_US } else { cx.setup.log_delay_us.min(SYNC_US) };
        cx.sched.rng.micros(50, most).max(self.syncs_stall_until.since(cx.sched.now))
    }

    pub(super) fn write_log(&mut self, cx: &mut NodeContext<'_>) -> bool {
        if self.log_write.is_none() && std::mem::take(&mut self.is_tick_due) {
            self.log.tick();
        }
        if cx.setup.nodes > 1 && self.log.stall_error().is_none() {
            if let Some(write) = self.log.start_write() {
                self.log_write = Some(write);
                let wait = self.sync_time(cx);
                cx.after(wait, NodeEvent::LogSync);
            }
            let reported = self.log.take_events();
            return self.send_log_output(cx, Vec::new(), reported);
        }
        // Some messages and events leave before this node has written to its disk, and so even if the write
        // fails.
        let (mut outgoing, mut reported) = (Vec::new(), Vec::new());
        let later = self.log.poll_sending(&mut |messages, events| {
            outgoing.append(messages);
            reported.append(events);
        });
        reported.extend(later.unwrap_or_default());
        self.send_log_output(cx, outgoing, reported)
    }

    /// Returns false if the log cannot be written.
    fn send_log_output(
        &mut self,
        cx: &mut NodeContext<'_>,
        mut outgoing: Vec<(u64, LogTalk)>,
        reported: Vec<(u64, LogEvent)>,
    ) -> bool {
        for (_, error) in self.log.take_rejected() {
            self.check_rejected(cx, &error);
        }
        outgoing.append(&mut self.log.take_messages());
        let mut by_node: BTreeMap<u64, Vec<(u64, LogTalk)>> = BTreeMap::new();
        for (group, message) in outgoing {
            // A message has the count of writes only after the node has accepted one from that peer.
            if self.has_forgotten && message.priority > 0 {
                cx.record.fail(
                    Check::Amnesia,
                    format!("node {} takes part under its old identity", cx.at.node),
                );
            }
            by_node.entry(node_of(message.to)).or_default().push((group, message));
        }
        for (node, messages) in by_node {
            cx.send(node, PeerMessage::Log(messages));
        }
        for (node, group, index) in self.log.take_shared_indexes() {
            cx.send(node, PeerMessage::Compactable(group, index));
        }
        for (node, beat) in self.log.take_beats() {
            cx.send(node, PeerMessage::Beat(beat));
        }
        let mut by_shard: BTreeMap<u32, Vec<LogEvent>> = BTreeMap::new();
        for (group, event) in reported {
            by_shard.entry(group as u32).or_default().push(event);
        }
        for (shard, events) in by_shard {
            self.post.report(cx, shard, events);
        }
        let error = self.log.stall_error().cloned();
        self.post.stalled = error.as_ref().map(ToString::to_string);
        if error.is_some() && !self.log_retries {
            self.log_retries = true;
            cx.after(LOG_RETRY_DELAY, NodeEvent::LogRetry);
        }
        if matches!(error, Some(LogError::Unsynced(_))) && !self.log_failed {
            self.log_failed = true;
            // An operator notices and restarts the node.
            let (at, wait) = (cx.at, cx.sched.rng.millis(100, 5_000));
            cx.sched.after(wait, SimEvent::PowerOff(at));
            for id in self.shards.keys().copied().chain([META]) {
                self.post.report(cx, id, vec![LogEvent::Lost]);
            }
        }
        error.is_none()
    }
}
