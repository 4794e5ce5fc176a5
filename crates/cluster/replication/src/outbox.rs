//! Batches the log's messages to other nodes.
//!
//! A busy log has messages just after each write, and more just before the next. One batch for both saves each
//! end a wake-up and a system call.

use bytes::{Bytes, BytesMut};
use everspan_base::incarnation::node_of;
use foldhash::HashMap;
use raft::eraftpb::Message;
use tracing::error;

use crate::{metrics, wire};

/// Sends a batch to another node's [`Handle::receive`](crate::Handle::receive). The log's thread calls it, so it
/// must not block. Lost batches are sent again.
pub type Outgoing = Box<dyn FnMut(u64, Bytes) + Send>;

/// Size after which a new batch of messages to a node starts, in bytes. The transport drops a batch that does not fit
/// as a whole.
const BATCH_BYTES: usize = 4 << 20;

/// Batches Raft messages by destination node, and sends them in order.
pub(crate) struct LogOutbox {
    outgoing: Outgoing,
    /// Messages that wait for the next batch, each with its group.
    deferred: Vec<(u64, Message)>,
}

impl LogOutbox {
    pub(crate) fn new(outgoing: Outgoing) -> Self {
        Self { outgoing, deferred: Vec::new() }
    }

    /// Sends messages now, together with the deferred ones. Returns false if there were none.
    pub(crate) fn send(&mut self, messages: &mut Vec<(u64, Message)>) -> bool {
        self.deferred.append(messages);
        let has_any = !self.deferred.is_empty();
        self.flush();
        has_any
    }

    /// Sends the messages that were deferred before, and holds back `messages` until the outbox is next used.
    pub(crate) fn defer(&mut self, messages: Vec<(u64, Message)>) {
        self.flush();
        self.deferred = messages;
    }

    /// Sends the bytes that `put` writes to the node `to`, as a batch of their own.
    pub(crate) fn send_alone(&mut self, to: u64, put: impl FnOnce(&mut BytesMut)) {
        self.flush();
        let mut batch = BytesMut::new();
        put(&mut batch);
        metrics::add_sent_messages(1);
        self.send_batch(to, batch);
    }

    /// Sends the deferred messages.
    pub(crate) fn flush(&mut self) {
        metrics::add_sent_messages(self.deferred.len());
        let mut batches: HashMap<u64, BytesMut> = HashMap::default();
        for (group, message) in std::mem::take(&mut self.deferred) {
            let batch = batches.entry(node_of(message.to)).or_default();
            if let Err(error) = wire::put_message(batch, group, &message) {
                error!(group, %error, "a message to another node was dropped");
            }
            if batch.len() >= BATCH_BYTES {
                self.send_batch(node_of(message.to), std::mem::take(batch));
            }
        }
        for (to, batch) in batches.into_iter().filter(|(_, batch)| !batch.is_empty()) {
            self.send_batch(to, batch);
        }
    }

    fn send_batch(&mut self, to: u64, batch: BytesMut) {
        metrics::add_sent_bytes(batch.len());
        (self.outgoing)(to, batch.freeze());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::mpsc;

    use super::*;
    use crate::wire::PeerMessage;

    /// An outbox, and a function that returns the groups in each batch since its last call.
    fn outbox() -> (LogOutbox, impl Fn() -> Vec<Vec<u64>>) {
        let (tx, rx) = mpsc::channel();
        let group = |message| match message {
            PeerMessage::Message(group, _) | PeerMessage::SharedIndex(group, _) => group,
            other => panic!("{other:?}"),
        };
        let groups = move |batch| wire::read(batch).unwrap().into_iter().map(group).collect();
        let outbox = LogOutbox::new(Box::new(move |_, batch| tx.send(batch).unwrap()));
        (outbox, move || rx.try_iter().map(groups).collect())
    }

    fn of(group: u64) -> Vec<(u64, Message)> {
        vec![(group, Message { to: 2, ..Message::default() })]
    }

    #[test]
    fn deferred_messages_share_the_next_batch() {
        let (mut outbox, sent) = outbox();
        outbox.defer(of(1));
        assert!(sent().is_empty());
        outbox.send(&mut of(2));
        outbox.flush();
        assert_eq!(sent(), [[1, 2]]);
    }

    #[test]
    fn deferred_messages_are_sent_first_and_are_deferred_only_once() {
        let (mut outbox, sent) = outbox();
        outbox.defer(of(1));
        outbox.defer(of(2));
        assert_eq!(sent(), [[1]]);
        outbox.send_alone(2, |batch| wire::put_shared_index(batch, 3, 9));
        assert_eq!(sent(), [[2], [3]]);
    }
}
