//! Lets the leaders of a [`RaftNode`] work while another thread syncs the log.
//!
//! During a write, a leader takes proposals, sends them, and reads its followers' replies. All other input waits for
//! the end of the write, so terms, votes and the logs of followers never change meanwhile.
//!
//! Followers alone can form a majority. A shard's leader then reports the commit before its own sync, and announces
//! that with [`LogEvent::DiskLag`].

use std::mem::take;

use raft::{
    Ready,
    eraftpb::{EntryType, Message, MessageType},
};
use raft_engine::env::FileSystem;

use super::{
    RaftNode,
    poll::report_committed,
    write::{LogWrite, WriteOutcome},
};
use crate::event::LogEvent;

impl<F: FileSystem> RaftNode<F> {
    /// Like [`RaftNode::poll`], but returns the next write for the caller to run. While that write runs, further calls
    /// return `None` and only handle the leaders' new input. After each call, take the events and the messages.
    ///
    /// It does nothing after a failed write. [`RaftNode::poll`] retries that.
    pub fn start_write(&mut self) -> Option<LogWrite<F>> {
        while self.stalled.is_none() {
            let (mut reported, earlier) = (take(&mut self.pending_events), self.unwritten.len());
            self.collect(&mut reported);
            self.pending_events = reported;
            for (id, ready) in self.unwritten.split_off(earlier) {
                // A change of members may just have deposed the leader, but its `Ready` is still a leader's.
                if self.writing.is_some() || self.is_leading(id) {
                    self.advance_unsynced(id, ready);
                } else {
                    self.unwritten.push((id, ready));
                }
            }
            if self.writing.is_some() || !self.needs_write() {
                break;
            }
            match self.prepare_write() {
                Ok(Some(write)) => return Some(write),
                Ok(None) => self.resume_groups(),
                Err(error) => self.stalled = Some(error),
            }
        }
        None
    }

    /// Ends the disk write that [`RaftNode::start_write`] returned. Call `start_write` again before
    /// [`RaftNode::take_events`]. If the write failed, [`RaftNode::stall_error`] has the error.
    pub fn finish_write(&mut self, outcome: WriteOutcome) {
        self.stalled = self.record_write(outcome).err();
        if self.stalled.is_none() {
            self.resume_groups();
        }
    }

    /// Returns and clears the events that [`RaftNode::start_write`] has collected.
    pub fn take_events(&mut self) -> Vec<(u64, LogEvent)> {
        take(&mut self.pending_events)
    }

    fn resume_groups(&mut self) {
        let mut reported = take(&mut self.pending_events);
        // If an election cannot start now, its timeout starts it.
        let _ = self.after_write(&mut reported);
        self.pending_events = reported;
    }

    /// True for a follower's reply to this node as the current leader. Only such messages are handled while a log write
    /// is running.
    pub(super) fn is_reply_to_leader(&self, group: u64, message: &Message) -> bool {
        let kind = message.get_msg_type();
        matches!(kind, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse)
            && self.leads_in(group, message.term)
    }

    /// Lets a leader continue before the entries of its `Ready` are written.
    fn advance_unsynced(&mut self, id: u64, mut ready: Ready) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let unsynced = self.unsynced.entry(id).or_default();
        unsynced.number = ready.number();
        unsynced.entries.extend_from_slice(ready.entries());
        let store = group.raw.mut_store();
        store.append(ready.take_entries());
        if let Some(hard_state) = ready.hs() {
            store.set_hard_state(hard_state.clone());
        }
        group.raw.advance_append_async(ready);
        group.raw.advance_apply();
        if group.raw.has_ready() {
            self.touched.insert(id);
        }
        self.report_ahead_of_disk(id);
    }

    /// On a leader, reports committed entries that raft-rs would withhold until they are on this node's disk. A
    /// membership change still waits for the disk.
    fn report_ahead_of_disk(&mut self, id: u64) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let log = &group.raw.raft.raft_log;
        let synced = log.persisted;
        if !group.allows_holding || !group.leads() || group.reported_index < synced {
            return;
        }
        let entries = (group.reported_index + 1..=log.committed).map_while(|n| log.store.at(n));
        let entries: Vec<_> = entries
            .take_while(|entry| entry.entry_type == EntryType::EntryNormal)
            .cloned()
            .collect();
        if entries.is_empty() {
            return;
        }
        if !std::mem::replace(&mut group.is_ahead_of_disk, true) {
            self.pending_events.push((id, LogEvent::DiskLag { synced: Some(synced) }));
        }
        report_committed(id, group, self.salt, entries, &mut self.pending_events);
    }
}
