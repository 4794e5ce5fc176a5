//! The messages between the logs of two nodes, as bytes: Raft messages of many groups, and status reports
//! about them.
//!
//! ```text
//! 1  group (8 bytes)  length (4 bytes)  the message, as protobuf
//! 2  group (8 bytes)  index (8 bytes)   every replica has the entries up to it
//! 3  group (8 bytes)  node (8 bytes)    the replica on that node is fetching rows
//! 4  node (8 bytes)   two sets          sleeping groups: those that the node leads, and those that the
//!                                       receiver listed but that cannot sleep at the sender
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use protobuf::{CodedOutputStream, Message as _};
use raft::eraftpb::Message;

use crate::{
    Error, Result,
    beat::{Beat, GroupSet},
};

const MESSAGE: u8 = 1;
const SHARED_INDEX: u8 = 2;
const FETCHING: u8 = 3;
const BEAT: u8 = 4;

/// One message from another node's log.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PeerMessage {
    /// A Raft message of a group.
    Message(u64, Message),
    /// A group, and the index up to which all its replicas have the entries.
    SharedIndex(u64, u64),
    /// A group, and the node whose replica is still copying the shard's data.
    Fetching(u64, u64),
    /// A node, and its heartbeat for all idle (sleeping) groups.
    Beat(u64, Beat),
}

/// Encodes a group's Raft message, and appends it to `out`.
pub(crate) fn put_message(out: &mut BytesMut, group: u64, message: &Message) -> Result<()> {
    let length = message.compute_size();
    out.put_u8(MESSAGE);
    out.put_u64_le(group);
    out.put_u32_le(length);
    // `write_to_writer` would allocate a buffer of 8 kB for each message, and compute the sizes again.
    let start = out.len();
    out.resize(start + length as usize, 0);
    let written =
        message.write_to_with_cached_sizes(&mut CodedOutputStream::bytes(&mut out[start..]));
    written.map_err(|e| Error::Raft(format!("cannot encode a message: {e}")))
}

/// The encoded size of a Raft message between nodes, in bytes.
#[must_use]
pub fn message_len(message: &Message) -> usize {
    let mut out = BytesMut::new();
    put_message(&mut out, 0, message).map_or(0, |()| out.len())
}

/// The encoded size of a node's heartbeat for its idle groups ([`Beat`]), in bytes.
#[must_use]
pub fn beat_len(beat: &Beat) -> usize {
    let mut out = BytesMut::new();
    put_beat(&mut out, 0, beat);
    out.len()
}

/// Appends to `out` an announcement that all replicas of a group have the entries up to `index`.
pub(crate) fn put_shared_index(out: &mut BytesMut, group: u64, index: u64) {
    out.put_u8(SHARED_INDEX);
    out.put_u64_le(group);
    out.put_u64_le(index);
}

/// Appends a report that the replica on `node` is still copying the shard's data.
pub(crate) fn put_fetching(out: &mut BytesMut, group: u64, node: u64) {
    out.put_u8(FETCHING);
    out.put_u64_le(group);
    out.put_u64_le(node);
}

/// Appends the heartbeat of `node` for its idle groups ([`Beat`]). Each set of groups is encoded as its number of
/// bitmap words, followed by each word's position and bits.
pub(crate) fn put_beat(out: &mut BytesMut, node: u64, beat: &Beat) {
    out.put_u8(BEAT);
    out.put_u64_le(node);
    for GroupSet(words) in [&beat.leads, &beat.cannot_sleep] {
        out.put_u32_le(u32::try_from(words.len()).unwrap_or(u32::MAX));
        for (at, word) in words {
            out.put_u64_le(*at);
            out.put_u64_le(*word);
        }
    }
}

fn read_groups(raw: &mut Bytes) -> Option<GroupSet> {
    let count = raw.try_get_u32_le().ok()?;
    let word = |_| Some((raw.try_get_u64_le().ok()?, raw.try_get_u64_le().ok()?));
    (0..count).map(word).collect::<Option<_>>().map(GroupSet)
}

/// Copies a message out of its received batch, of `whole` bytes, if that is much larger. Otherwise the message's
/// entries would keep the whole batch in memory, perhaps for long. One copy serves all of them, since they are
/// consecutive in one group and are freed at about the same time.
fn copy_if_small(message: Bytes, whole: usize) -> Bytes {
    if whole > 2 * message.len() + 1024 { Bytes::copy_from_slice(&message) } else { message }
}

/// Decodes a batch of messages.
///
/// # Errors
/// [`Error::Raft`] if the bytes are not such a batch.
pub(crate) fn read(mut raw: Bytes) -> Result<Vec<PeerMessage>> {
    let bad = || Error::Raft("cannot decode messages from another node".into());
    let whole = raw.len();
    let mut all = Vec::new();
    while raw.has_remaining() {
        let kind = raw.try_get_u8().map_err(|_| bad())?;
        let group = raw.try_get_u64_le().map_err(|_| bad())?;
        all.push(match kind {
            MESSAGE => {
                let length = raw.try_get_u32_le().map_err(|_| bad())? as usize;
                if length > raw.remaining() {
                    return Err(bad());
                }
                let message = copy_if_small(raw.split_to(length), whole);
                let message = Message::parse_from_carllerche_bytes(&message);
                PeerMessage::Message(group, message.map_err(|_| bad())?)
            }
            SHARED_INDEX => {
                PeerMessage::SharedIndex(group, raw.try_get_u64_le().map_err(|_| bad())?)
            }
            FETCHING => PeerMessage::Fetching(group, raw.try_get_u64_le().map_err(|_| bad())?),
            BEAT => {
                let mut groups = || read_groups(&mut raw).ok_or_else(bad);
                PeerMessage::Beat(group, Beat { leads: groups()?, cannot_sleep: groups()? })
            }
            _ => return Err(bad()),
        });
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use raft::eraftpb::Entry;

    use super::*;

    /// RUSTSEC-2024-0437: later versions of the parser recurse for each unknown group.
    #[test]
    fn deeply_nested_protobuf_groups_fail_to_decode() {
        let groups = [0xa3, 0x06].repeat(1_000_000);
        let mut out = BytesMut::new();
        out.put_u8(MESSAGE);
        out.put_u64_le(1);
        out.put_u32_le(groups.len().try_into().unwrap());
        out.put_slice(&groups);
        assert!(read(out.freeze()).is_err());
    }

    #[test]
    fn peer_messages_round_trip_through_encoding() {
        let mut message = Message { from: 1, to: 2, term: 3, ..Message::default() };
        let entry = Entry { data: Bytes::from_static(b"data"), ..Entry::default() };
        message.set_entries(vec![entry].into());
        let mut out = BytesMut::new();
        put_message(&mut out, 7, &message).unwrap();
        put_shared_index(&mut out, 8, 9);
        put_message(&mut out, 0, &message).unwrap();
        put_fetching(&mut out, 5, 6);
        let beat =
            Beat { leads: GroupSet([(0, 6), (9, 1)].into()), cannot_sleep: GroupSet::default() };
        put_beat(&mut out, 2, &beat);
        let raw = out.freeze();
        let received = read(raw.clone()).unwrap();
        let message = |group| PeerMessage::Message(group, message.clone());
        let (shared, fetching) = (PeerMessage::SharedIndex(8, 9), PeerMessage::Fetching(5, 6));
        assert_eq!(
            received,
            [message(7), shared, message(0), fetching, PeerMessage::Beat(2, beat)]
        );
        for length in 1..raw.len() {
            // A prefix decodes only if it ends after one of the five messages.
            let part = read(raw.slice(..length));
            assert!(part.is_err() || part.unwrap().len() < 5);
        }
        assert!(read(Bytes::from_static(b"\x05--------")).is_err());
    }
}
