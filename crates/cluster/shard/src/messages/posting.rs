//! Routes messages to other shards so that they stay in order while hash slots move between shards.

use everspan_storage::Table;
use everspan_types::{NamespaceId, ShardId, Slots, slot};

use crate::{
    messages::MessageState,
    outcome::Outcome,
    rows::{ReadRows, keys},
    slots::{PostingMap, ShardMap},
    store::transfer::TransferStep,
};

impl MessageState {
    /// The shard to which a message for this workflow ID must be sent. Changes of the routing are added to `out`.
    pub(crate) fn receiver_for(
        &mut self,
        table: &Table,
        map: &ShardMap,
        namespace: NamespaceId,
        workflow_id: &str,
        out: &mut Outcome,
    ) -> ShardId {
        let slot = slot(namespace, workflow_id);
        let latest = map.latest();
        if self.posting.is_none() && latest.version == 0 {
            return latest.of(slot);
        }
        let founded = || PostingMap::new((*map.founded).clone());
        let mut posting = self.posting.take().unwrap_or_else(founded);
        let mut is_other = false;
        if latest.version > posting.map.version {
            posting.follow(&latest, self.sent);
            is_other = true;
        }
        let draining = posting.draining.iter().position(|(slots, ..)| slots.has(slot));
        if let Some(at) = draining {
            let (_, receiver, last) = posting.draining[at];
            if Self::has_undelivered(table, receiver, last, out) {
                posting.draining[at].2 = self.sent + 1;
            } else {
                posting.draining.remove(at);
            }
            is_other = true;
        }
        let receiver = posting.receiver(slot);
        if is_other {
            out.batch.put(keys::POSTING, posting.to_bytes());
        }
        self.posting = Some(posting);
        receiver
    }

    /// Stops routing messages through shard `to` for hash slots that it gave away. This must happen before this shard
    /// gives slots to `to`, or the two could deadlock: `to` acknowledges forwarded messages only once they arrive, and
    /// they may wait behind messages for the leaving slots, which wait for that acknowledgement. Returns none if no
    /// messages are routed through `to`.
    pub(crate) fn stop_routing_through(
        &mut self,
        table: &Table,
        map: &ShardMap,
        to: ShardId,
    ) -> Option<TransferStep> {
        let latest = map.latest();
        if self.posting.is_none() && latest.version == 0 {
            return None;
        }
        let founded = || PostingMap::new((*map.founded).clone());
        let mut posting = self.posting.take().unwrap_or_else(founded);
        let mut is_changed = latest.version > posting.map.version;
        if is_changed {
            posting.follow(&latest, self.sent);
        }
        let none = Outcome::default();
        if posting.routes_through(to)
            && !Self::has_undelivered(table, to, self.checked_sequence, &none)
        {
            for (slots, receiver, last) in std::mem::take(&mut posting.draining) {
                if receiver != to {
                    posting.draining.push((slots, receiver, last));
                } else if Self::has_undelivered(table, to, last, &none) {
                    // Under constant traffic the range may never be empty. Half of it may be by the
                    // next check.
                    let middle = slots.start + slots.len() / 2;
                    let halves = [(slots.start, middle), (middle, slots.end)];
                    let halves = halves.map(|(start, end)| Slots { start, end });
                    let halves = halves.into_iter().filter(|half| !half.is_empty());
                    posting.draining.extend(halves.map(|half| (half, to, last)));
                } else {
                    is_changed = true;
                }
            }
            self.checked_sequence = self.sent;
        }
        let step = match is_changed {
            true => {
                let mut out = Outcome::default();
                out.batch.put(keys::POSTING, posting.to_bytes());
                Some(TransferStep::Write(Box::new(out)))
            }
            false => posting.routes_through(to).then_some(TransferStep::Wait),
        };
        self.posting = Some(posting);
        step
    }

    /// True if messages to a shard, up to `last`, are not delivered yet.
    fn has_undelivered(table: &Table, receiver: ShardId, last: u64, out: &Outcome) -> bool {
        let (start, end) = (keys::outbox(receiver), keys::outbox_message(receiver, last + 1));
        let is_new = out.batch.ops.iter().any(|(key, value)| {
            value.is_some() && key.as_ref() >= start.as_slice() && key.as_ref() < end.as_slice()
        });
        // If the rows cannot be read, there may be some.
        is_new || table.rows(&start, &end, 1).map_or(true, |rows| !rows.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use everspan_storage::{Batch, MemStore};
    use everspan_types::{SlotMap, SlotMove};

    use super::*;
    use crate::{rows::shard_message::ShardMessage, shard::Shard};

    /// Drains the old routes through shard 1, as a slot transfer to it does. Returns true if none is left.
    fn has_no_routes_left(shard: &mut Shard) -> bool {
        loop {
            match shard.messages.stop_routing_through(
                &shard.store.table,
                &shard.store.map,
                ShardId(1),
            ) {
                Some(TransferStep::Write(outcome)) => shard.store.table.apply(1, outcome.batch),
                other => return other.is_none(),
            }
        }
    }

    #[test]
    fn old_message_routes_drain_despite_constant_traffic() {
        let namespace = NamespaceId(uuid::Uuid::nil());
        let map = ShardMap::initial(1);
        let table = Table::open(ShardId(2), Arc::new(MemStore::default())).expect("a table");
        let limits = Arc::new(everspan_types::Limits::default());
        let mut shard = Shard::new(ShardId(2), table, limits, map.clone());
        assert!(has_no_routes_left(&mut shard), "nothing ever moved");
        let mut newer = SlotMap::initial(1);
        let order = SlotMove { slots: Slots::ALL, from: ShardId(1), to: ShardId(2) };
        newer.give(order).expect("all of them");
        map.set(&newer);
        assert!(has_no_routes_left(&mut shard), "nothing is under way");

        // An execution gets messages all the time, at first through its slot's former shard.
        let mut posting = PostingMap::new(SlotMap::initial(1));
        posting.follow(&newer, shard.messages.sent);
        shard.messages.posting = Some(posting);
        let send = |shard: &mut Shard, receiver| {
            let mut out = Outcome::default();
            shard.messages.send_shard_message(
                receiver,
                &ShardMessage::Slots(Slots::default()),
                &mut out,
            );
            shard.store.table.apply(1, out.batch);
            shard.messages.sent
        };
        let receiver_of_a = |shard: &mut Shard| {
            shard.messages.receiver_for(
                &shard.store.table,
                &map,
                namespace,
                "a",
                &mut Outcome::default(),
            )
        };
        let mut now = send(&mut shard, ShardId(1));
        shard.messages.posting.as_mut().expect("posting").draining[0].2 = now;
        for _ in 0..16 {
            assert!(!has_no_routes_left(&mut shard));
            let receiver = receiver_of_a(&mut shard);
            assert_eq!(receiver, ShardId(1), "what was sent before is not there yet");
            let before = std::mem::replace(&mut now, send(&mut shard, receiver));
            let mut taken = Batch::default();
            taken.delete(keys::outbox_message(receiver, before));
            shard.store.table.apply(1, taken);
        }
        let of_a = Slots::one(slot(namespace, "a"));
        assert_eq!(
            shard.messages.posting.as_ref().expect("posting").draining,
            [(of_a, ShardId(1), now)]
        );
        let mut taken = Batch::default();
        taken.delete(keys::outbox_message(ShardId(1), now));
        shard.store.table.apply(1, taken);
        assert!(has_no_routes_left(&mut shard));
        assert_eq!(receiver_of_a(&mut shard), ShardId(2));
    }
}
