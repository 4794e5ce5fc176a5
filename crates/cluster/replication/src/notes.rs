//! Notes: a few bytes that travel with an entry, and that followers remember for some seconds. Pure.
//!
//! A follower knows a note as soon as it receives the entry. So if a leader dies, some survivor knows the note of each
//! entry that was or will be committed, even before the election.
//!
//! ```text
//! an entry's context:  salted number of the proposal (8 bytes)  [ length of the key (1 byte)  key  value ]
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use foldhash::HashMap;

/// Minimum number of ticks for which a follower remembers a note (a key-value pair attached to a log entry). Nodes
/// detect a failed node sooner than that.
const GENERATION_TICKS: usize = 150;
/// Bytes of new notes (key-value pairs attached to log entries) after which the older of the two maps of notes is
/// dropped early.
const GENERATION_BYTES_MAX: usize = 4 << 20;
const SEQ_BYTES: usize = 8;

/// A key and a value that travel with a log entry. The group's followers can look the value up for some seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryNote(Box<[u8]>);

impl EntryNote {
    /// Creates a note. `None` if the key has more than 255 bytes.
    #[must_use]
    pub fn new(key: &[u8], value: &[u8]) -> Option<Self> {
        Some(Self([&[u8::try_from(key.len()).ok()?][..], key, value].concat().into()))
    }
}

/// The values of the notes received in one period, by key, each with the tick at which it arrived.
type Generation = HashMap<Box<[u8]>, (usize, Box<[u8]>)>;

/// The notes (key-value pairs attached to log entries) that a node is about to send, or has recently received, for all
/// of its groups.
#[derive(Debug, Default)]
pub(crate) struct EntryNotes {
    /// For each group: the note to attach to its next proposal, with that proposal's sequence number.
    next: BTreeMap<u64, (u64, EntryNote)>,
    young: Generation,
    young_bytes: usize,
    old: Generation,
}

impl EntryNotes {
    pub(crate) fn annotate(&mut self, group: u64, seq: u64, note: EntryNote) {
        self.next.insert(group, (seq, note));
    }

    /// Builds the `context` field of a proposal's entry: its sequence number, followed by its note if it has one.
    pub(crate) fn context(&mut self, group: u64, seq: u64) -> Bytes {
        match self.next.remove(&group) {
            Some((of, note)) if of == seq => [&seq.to_le_bytes()[..], &note.0[..]].concat().into(),
            _ => Bytes::copy_from_slice(&seq.to_le_bytes()),
        }
    }

    /// Remembers the note (a key-value pair) in the `context` field of a received entry, if it has one.
    pub(crate) fn record(&mut self, tick: usize, context: &[u8]) {
        let Some([length, rest @ ..]) = context.get(SEQ_BYTES..) else { return };
        let Some((key, value)) = rest.split_at_checked(usize::from(*length)) else { return };
        if self.young_bytes >= GENERATION_BYTES_MAX {
            self.drop_old();
        }
        self.young_bytes += context.len();
        self.young.insert(key.into(), (tick, value.into()));
    }

    pub(crate) fn tick(&mut self, tick: usize) {
        if tick.is_multiple_of(GENERATION_TICKS) {
            self.drop_old();
        }
    }

    fn drop_old(&mut self) {
        (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
    }

    /// The value of the latest received note with this key, and the tick at which the note arrived.
    pub(crate) fn get(&self, key: &[u8]) -> Option<(usize, &[u8])> {
        self.young.get(key).or_else(|| self.old.get(key)).map(|(tick, value)| (*tick, &value[..]))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const CONTEXT: &[u8] = b"\x07\0\0\0\0\0\0\0\x04polltask";

    #[test]
    fn key_value_note_has_stable_encoding_and_attaches_only_to_its_proposal() {
        let (mut notes, note) = (EntryNotes::default(), EntryNote::new(b"poll", b"task").unwrap());
        notes.annotate(1, 7, note.clone());
        assert_eq!(notes.context(2, 7).len(), SEQ_BYTES);
        assert_eq!(notes.context(1, 7), CONTEXT);
        notes.annotate(1, 8, note);
        assert_eq!(notes.context(1, 9).len(), SEQ_BYTES, "its proposal was dropped");
    }

    #[test]
    fn note_on_a_log_entry_survives_one_expiry_period_but_not_two() {
        let mut notes = EntryNotes::default();
        (0..=CONTEXT.len()).for_each(|length| notes.record(3, &CONTEXT[..length]));
        notes.tick(GENERATION_TICKS);
        assert_eq!(notes.get(b"poll"), Some((3, &b"task"[..])));
        notes.tick(2 * GENERATION_TICKS);
        assert_eq!(notes.get(b"poll"), None);
    }
}
