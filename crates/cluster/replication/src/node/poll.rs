//! One poll of a [`RaftNode`]: it writes and syncs what its groups have ready, and reports the results.

use bytes::Bytes;
use everspan_base::incarnation::node_of;
use raft::{
    StateRole,
    eraftpb::{Entry, EntryType, Message},
};
use raft_engine::env::FileSystem;

use super::{PendingInput, RaftNode, members};
use crate::{
    error::{Error, Result},
    event::LogEvent,
    group::RaftGroup,
};

/// A callback for the messages and events that can be passed on before the log's next disk write, each with its group.
pub type BeforeWrite<'a> = dyn FnMut(&mut Vec<(u64, Message)>, &mut Vec<(u64, LogEvent)>) + 'a;
type ByGroup<T> = Vec<(u64, T)>;

impl<F: FileSystem> RaftNode<F> {
    /// Writes the pending data of all groups, syncs once, and returns the resulting events.
    ///
    /// # Errors
    /// If the write failed. Then no event was reported, and the next poll retries the same write, unless a
    /// sync failed (see [`Error::Unsynced`]). If earlier entries were committed, this call returns their
    /// events instead of the error. [`RaftNode::stall_error`] still has it.
    pub fn poll(&mut self) -> Result<Vec<(u64, LogEvent)>> {
        self.poll_sending(&mut |_, _| {})
    }

    /// Like [`RaftNode::poll`], but hands over messages and events as early as possible. A leader's entries
    /// travel while it writes them, and committed entries do not wait for the write of later ones. The
    /// result has the remaining events, and [`RaftNode::take_messages`] the remaining messages.
    ///
    /// # Errors
    /// See [`RaftNode::poll`].
    pub fn poll_sending(&mut self, early: &mut BeforeWrite<'_>) -> Result<Vec<(u64, LogEvent)>> {
        if let Some(error @ Error::Unsynced(_)) = &self.stalled {
            return Err(error.clone());
        }
        let mut reported = std::mem::take(&mut self.pending_events);
        loop {
            if self.unwritten.is_empty() {
                self.collect(&mut reported);
                reported.append(&mut self.pending_events);
            }
            if !self.needs_write() {
                return Ok(reported);
            }
            self.outbox = self.take_messages();
            early(&mut self.outbox, &mut reported);
            let written = self.write();
            self.stalled = written.as_ref().err().cloned();
            if let Err(error) = written {
                // Earlier commits are valid whether this write succeeds or not.
                return if reported.is_empty() { Err(error) } else { Ok(reported) };
            }
            self.after_write(&mut reported)?;
        }
    }

    pub(super) fn needs_write(&self) -> bool {
        !(self.unwritten.is_empty()
            && self.unsynced.is_empty()
            && self.fenced.is_empty()
            && self.offered.is_empty())
    }

    /// Advances the Raft groups after a log write has ended, and handles the input that waited for that write.
    pub(super) fn after_write(&mut self, reported: &mut Vec<(u64, LogEvent)>) -> Result<()> {
        reported.append(&mut self.offered);
        self.advance(reported);
        self.append_waiting(reported);
        self.start_new_terms()
    }

    /// Begins a poll (one round of writing and syncing the log), and returns the messages and events that need not wait
    /// for its write. `None` if there is nothing to write. The node handles no input until [`RaftNode::poll_sending`]
    /// completes the poll.
    pub(crate) fn before_write(&mut self) -> Option<(ByGroup<Message>, ByGroup<LogEvent>)> {
        if self.stalled.is_some() || !self.unwritten.is_empty() {
            return None;
        }
        let mut reported = std::mem::take(&mut self.pending_events);
        self.collect(&mut reported);
        reported.append(&mut self.pending_events);
        if self.unwritten.is_empty() {
            self.pending_events = reported;
            return None;
        }
        Some((self.take_messages(), reported))
    }

    /// Collects the `Ready` of every group with new activity. During a write, it does so only for groups that this node
    /// leads.
    pub(super) fn collect(&mut self, reported: &mut Vec<(u64, LogEvent)>) {
        self.send_retained();
        for id in std::mem::take(&mut self.touched) {
            if self.writing.is_some() && !self.is_leading(id) {
                self.touched.insert(id);
                continue;
            }
            let Some(group) = self.groups.get_mut(&id) else { continue };
            if group.broken.is_some() {
                if std::mem::take(&mut group.reported_term) != 0 {
                    reported.push((id, LogEvent::Lost));
                }
                continue;
            }
            if !group.raw.has_ready() {
                continue;
            }
            let mut ready = group.raw.ready();
            let confirmed = ready.take_read_states();
            group.record_fetching(ready.messages());
            self.outbox.extend(ready.take_messages().into_iter().map(|m| (id, m)));
            if report_committed(id, group, self.salt, ready.take_committed_entries(), reported) {
                self.reconfigured.insert(id);
            }
            if group.leads() {
                let tokens = confirmed.iter().filter_map(|state| {
                    let raw: [u8; 8] = state.request_ctx.as_slice().try_into().ok()?;
                    Some(u64::from_le_bytes(raw))
                });
                reported.extend(tokens.max().map(|token| (id, LogEvent::Confirmed { token })));
            }
            self.unwritten.push((id, ready));
        }
    }

    fn advance(&mut self, reported: &mut Vec<(u64, LogEvent)>) {
        for (id, mut ready) in std::mem::take(&mut self.unwritten) {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            group.is_new = false;
            let store = group.raw.mut_store();
            if !ready.snapshot().is_empty() {
                let meta = ready.snapshot().get_metadata();
                store.restore(meta.index, meta.term, meta.get_conf_state().clone());
                group.reported_index = meta.index;
            }
            let store = group.raw.mut_store();
            store.append(ready.take_entries());
            if let Some(hard_state) = ready.hs() {
                store.set_hard_state(hard_state.clone());
            }
            self.outbox.extend(ready.take_persisted_messages().into_iter().map(|m| (id, m)));
            let restored = ready.snapshot().get_metadata().clone();
            let mut light = group.raw.advance(ready);
            group.record_fetching(light.messages());
            if let Some(commit) = light.commit_index() {
                group.raw.mut_store().set_commit(commit);
            }
            self.outbox.extend(light.take_messages().into_iter().map(|m| (id, m)));
            if report_committed(id, group, self.salt, light.take_committed_entries(), reported) {
                self.reconfigured.insert(id);
            }
            if restored.index > 0 {
                self.outbox.extend(group.restored_message().map(|m| (id, m)));
            }
            group.raw.advance_apply();
            if group.raw.has_ready() {
                self.touched.insert(id);
            }
        }
    }

    fn append_waiting(&mut self, reported: &mut Vec<(u64, LogEvent)>) {
        self.waiting_bytes = 0;
        for (group, token) in std::mem::take(&mut self.confirms) {
            self.confirm(group, token);
        }
        for waiting in std::mem::take(&mut self.waiting) {
            match waiting {
                PendingInput::Proposal(proposal) => {
                    let (group, seq) = (proposal.group, proposal.seq);
                    if let Err(error) = self.append(proposal) {
                        reported
                            .push((group, LogEvent::Refused { seq, reason: error.to_string() }));
                    }
                }
                PendingInput::Restored { group, index } => self.report_restored(group, index),
                PendingInput::Transfer { group, to } => self.transfer(group, to),
                PendingInput::Beat { from, beat } => self.receive_beat(from, &beat),
                PendingInput::Received { group, message } => {
                    if let Err(error) = self.receive(group, *message) {
                        self.rejected.push((group, error));
                    }
                }
            }
        }
    }

    /// Returns and clears the errors of received messages whose handling had to wait for a log write, each with its
    /// group. [`RaftNode::receive`] could not return them.
    pub fn take_rejected(&mut self) -> Vec<(u64, Error)> {
        std::mem::take(&mut self.rejected)
    }

    /// Starts a new term in groups with a refused proposal, so that their shards restart from the committed
    /// state.
    fn start_new_terms(&mut self) -> Result<()> {
        for id in std::mem::take(&mut self.fenced) {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            let term = group.raw.raft.term;
            let leads = group.raw.raft.state == StateRole::Leader && group.reported_term == term;
            self.touched.insert(id);
            if !group.is_fenced {
                continue;
            }
            if leads {
                let log = &group.raw.raft.raft_log;
                if log.persisted < log.last_index() {
                    // raft-rs starts an election only if its log is written.
                    self.fenced.insert(id);
                    continue;
                }
                group.raw.raft.become_follower(term, raft::INVALID_ID);
                group.raw.campaign()?;
            }
            let raft = &mut group.raw.raft;
            if raft.state == StateRole::PreCandidate && group.reelect_after == raft.term {
                // As in a transfer of the leadership, the followers vote although they have a leader.
                raft.campaign(raft::CAMPAIGN_TRANSFER);
            }
        }
        Ok(())
    }
}

/// Converts committed entries to events, and applies membership changes. Returns true if the membership changed.
pub(super) fn report_committed(
    id: u64,
    group: &mut RaftGroup,
    salt: u64,
    entries: Vec<Entry>,
    reported: &mut Vec<(u64, LogEvent)>,
) -> bool {
    let mut is_reconfigured = false;
    let term = group.raw.raft.term;
    let leads = group.raw.raft.state == StateRole::Leader;
    if group.reported_term != 0 && (!leads || group.reported_term != term) {
        group.reported_term = 0;
        reported.push((id, LogEvent::Lost));
    }
    let reported_before = group.reported_index;
    for entry in entries.into_iter().filter(|entry| entry.index > reported_before) {
        is_reconfigured |= members::apply_once(id, group, &entry);
        let leads = leads && group.raw.raft.state == StateRole::Leader;
        let is_own = leads && entry.term == term;
        let is_proposal = entry.entry_type == EntryType::EntryNormal;
        let seq: Option<[u8; 8]> = entry.context.first_chunk().copied();
        reported.push((
            id,
            LogEvent::Committed {
                index: entry.index,
                term: entry.term,
                seq: seq
                    .map(|salted| u64::from_le_bytes(salted) ^ salt)
                    .filter(|_| is_own && is_proposal && !group.is_fenced),
                data: if is_proposal { entry.data } else { Bytes::new() },
            },
        ));
        group.reported_index = entry.index;
        group.raw.mut_store().set_reported(entry.index);
        // The first entry of a term commits all entries before it.
        if is_own && group.reported_term != term {
            group.reported_term = term;
            group.is_fenced = false;
            group.reported_leader = 0;
            reported.push((id, LogEvent::Leader { term }));
        }
    }
    let leads = leads && group.raw.raft.state == StateRole::Leader;
    if !leads && std::mem::take(&mut group.reported_term) != 0 {
        reported.push((id, LogEvent::Lost));
    }
    let leader = node_of(group.raw.raft.leader_id);
    if !leads && leader != group.reported_leader && group.has_peers() {
        group.reported_leader = leader;
        reported.push((id, LogEvent::Follows { leader }));
    }
    is_reconfigured
}
