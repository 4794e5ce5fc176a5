//! Detects that two replicas have different log histories. Pure.
//!
//! Raft assumes that two entries with the same index and term are equal, and so are all entries before them. A voter
//! that has lost writes breaks that rule: it can elect a second leader for a term. So replicas also compare a
//! [`Fingerprint`] where their logs meet. It travels in `reject_hint`, which raft-rs reads only in replies.
//!
//! Nodes of release 0.4.0 send no fingerprints.

use raft::{
    Raft, RaftLog, StateRole,
    eraftpb::{Entry, EntryType, Message, MessageType},
};

use crate::log::Log;

/// Maximum number of Raft's own entries to skip when searching backward for the proposal that a log's fingerprint
/// covers.
const SKIPPED_MAX: u32 = 1_024;
/// Number of leading bytes of a proposal's data that its checksum covers. The entry's context already differs between
/// processes, but that is not enough: a snapshot of a machine may include the running process.
const SUMMED_BYTES: usize = 4 << 10;

/// Identifies the last proposal at or before a log index. Raft's own entries are skipped, because they can be equal in
/// two different histories.
#[derive(Clone, Copy, Debug)]
struct Fingerprint {
    /// Number of entries between the checksummed proposal and the log index that the fingerprint was taken at.
    skipped: u32,
    /// Checksum of the proposal; 0 if the log does not reach back to one.
    checksum: u32,
}

impl Fingerprint {
    fn at(log: &RaftLog<Log>, index: u64) -> Self {
        let mut found = Self { skipped: 0, checksum: 0 };
        for entry in (1..=index).rev().map_while(|index| entry_at(log, index)) {
            found.checksum = checksum(entry);
            if found.checksum != 0 || found.skipped == SKIPPED_MAX {
                break;
            }
            found.skipped += 1;
        }
        found
    }

    /// Decodes a fingerprint from a message. A value of 0 never counts as a mismatch.
    fn from_bits(bits: u64) -> Self {
        let [a, b, c, d, low @ ..] = bits.to_be_bytes();
        Self { skipped: u32::from_be_bytes([a, b, c, d]), checksum: u32::from_be_bytes(low) }
    }

    fn to_bits(self) -> u64 {
        (u64::from(self.skipped) << 32) | u64::from(self.checksum)
    }

    /// True if `other`, the fingerprint of another replica's log, proves that that log has a different entry at the
    /// index of this fingerprint's proposal.
    fn is_missing_in(self, other: Self) -> bool {
        self.checksum != 0
            && (self.skipped < other.skipped || ![0, self.checksum].contains(&other.checksum))
    }
}

fn entry_at(log: &RaftLog<Log>, index: u64) -> Option<&Entry> {
    match index.checked_sub(log.unstable.offset) {
        Some(position) => log.unstable.entries.get(usize::try_from(position).ok()?),
        None => log.store.at(index).filter(|_| log.unstable.snapshot.is_none()),
    }
}

/// Checksum of a proposal's context and data; 0 for any other entry. Membership changes are left out, because a
/// recovery empties them but keeps their terms.
fn checksum(entry: &Entry) -> u32 {
    if entry.entry_type != EntryType::EntryNormal || entry.context.is_empty() {
        return 0;
    }
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&entry.context);
    hasher.update(&entry.data[..entry.data.len().min(SUMMED_BYTES)]);
    hasher.finalize().max(1)
}

/// Index and term of the entry that precedes an append, or at which an offered snapshot ends. `None` for other
/// messages.
fn preceding_entry(message: &Message) -> Option<(u64, u64)> {
    match message.get_msg_type() {
        MessageType::MsgAppend => Some((message.index, message.log_term)),
        MessageType::MsgSnapshot => {
            let rows = message.get_snapshot().get_metadata();
            Some((rows.index, rows.term))
        }
        _ => None,
    }
}

/// Adds this log's fingerprint (a checksum of the proposal that precedes the message's entries) to an outgoing append
/// or snapshot message.
pub(crate) fn stamp(log: &RaftLog<Log>, message: &mut Message) {
    // A later leader may have replaced the entry meanwhile.
    if let Some((index, _)) =
        preceding_entry(message).filter(|(index, term)| log.match_term(*index, *term))
    {
        message.reject_hint = Fingerprint::at(log, index).to_bits();
    }
}

/// Returns the index at which a current leader's message contradicts this replica's log, if any. Either a committed
/// entry has another term, or an entry has the same term but other content. raft-rs would acknowledge both.
pub(crate) fn diverges_at(raft: &Raft<Log>, message: &Message) -> Option<u64> {
    let log = &raft.raft_log;
    let (index, term) = preceding_entry(message).filter(|_| message.term >= raft.term)?;
    let known = |index| log.term(index).ok().filter(|term| *term != 0);
    let has_other_term = |index: u64, term: u64| {
        index <= log.committed
            && match known(index) {
                Some(own) => term != 0 && term != own,
                None => known(log.committed).is_some_and(|latest| term > latest),
            }
    };
    let (own, sent) = (Fingerprint::at(log, index), Fingerprint::from_bits(message.reject_hint));
    let has_other_past = own.is_missing_in(sent) || sent.is_missing_in(own);
    if has_other_term(index, term) || (has_other_past && known(index) == Some(term)) {
        return Some(index);
    }
    let differs = |sent: &&Entry| {
        let own = entry_at(log, sent.index).filter(|own| own.term == sent.term);
        has_other_term(sent.index, sent.term)
            || own.is_some_and(|own| checksum(own) != checksum(sent))
    };
    message.entries.iter().find(differs).map(|entry| entry.index)
}

/// Builds a leader's reply to a follower that has committed entries beyond the leader's log. raft-rs would count them
/// as copies of the leader's next entries. The reply names a term that no entry has, so the follower detects the
/// divergence and stops.
pub(crate) fn objection(raft: &Raft<Log>, message: &Message) -> Option<Message> {
    let is_beyond = message.get_msg_type() == MessageType::MsgAppendResponse
        && !message.reject
        && raft.state == StateRole::Leader
        && message.term == raft.term
        && message.index > raft.raft_log.last_index();
    is_beyond.then(|| Message {
        msg_type: MessageType::MsgAppend,
        from: raft.id,
        to: message.from,
        term: raft.term,
        index: message.index,
        log_term: raft.term + 1,
        commit: raft.raft_log.committed,
        ..Message::default()
    })
}
