//! Access to a broker from other threads: by its mailbox, or directly to reserve a poll.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use actix::Addr;
use everspan_clock::unskipped_time as now;
use everspan_types::Offer;
use parking_lot::{Mutex, MutexGuard};

use super::{BrokerActor, BrokerInput, PollReplySender};
use crate::{
    broker::{Broker, message::ReservedPoll},
    plans::PartitionKey,
};

/// A broker that its actor shares with the node's shards.
pub(super) struct SharedBroker {
    broker: Mutex<Broker<PollReplySender>>,
    /// Number of inputs in the mailbox that precede reservations.
    preceding: AtomicUsize,
}

impl SharedBroker {
    pub(super) fn new(broker: Broker<PollReplySender>) -> Self {
        Self { broker: Mutex::new(broker), preceding: AtomicUsize::new(0) }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Broker<PollReplySender>> {
        self.broker.lock()
    }

    /// Locks the broker for an input that has left the mailbox.
    pub(super) fn lock_for(&self, input: &BrokerInput) -> MutexGuard<'_, Broker<PollReplySender>> {
        let broker = self.lock();
        if input.precedes_reservations() {
            self.preceding.fetch_sub(1, Ordering::SeqCst);
        }
        broker
    }
}

/// Reaches one broker of this node. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct BrokerHandle {
    /// Only for messages that are no inputs.
    pub(crate) addr: Addr<BrokerActor>,
    pub(super) shared: Arc<SharedBroker>,
}

impl BrokerHandle {
    pub(crate) fn send(&self, input: BrokerInput) {
        if input.precedes_reservations() {
            self.shared.preceding.fetch_add(1, Ordering::SeqCst);
        }
        self.addr.do_send(input);
    }

    /// Never waits: a broker that is at work reserves nothing.
    pub(crate) fn reserve(&self, partition: PartitionKey, offer: &Offer) -> Option<ReservedPoll> {
        let mut broker = self.shared.broker.try_lock()?;
        if self.shared.preceding.load(Ordering::SeqCst) > 0 {
            return None;
        }
        broker.reserve(now(), partition, offer)
    }
}
