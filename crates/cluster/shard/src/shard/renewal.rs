//! Recreates a shard after all of its replicas were permanently lost.
//!
//! The metadata Raft group decides when, and on which nodes: [`Renewal`]. The new log starts at an index and a term
//! derived from that time, and so do the sequences of messages. So every vote, entry and message of the old shard is
//! older than those of the new one.

use bytes::Bytes;
use everspan_replication::Trace;
use everspan_storage::Batch;
use everspan_types::Renewal;

use crate::{rows::keys, slots::SlotRecord};

/// True if a node must initialize its replica of the recreated shard. `trace` is what the node has of the shard's log.
/// A node that had a replica since the shard was recreated and lost it joins like any other node.
pub(crate) fn is_new(renewal: &Renewal, trace: Trace, node: u64) -> bool {
    let (index, _) = renewal.log();
    let was_there = match trace {
        Trace::Nothing => false,
        Trace::Replica => true,
        Trace::Removed(committed) => committed >= index,
    };
    renewal.nodes.contains(&node) && !was_there
}

/// The first rows of a recreated shard. They are the same on all of its nodes.
pub(crate) fn first_rows(renewal: &Renewal) -> Batch {
    let mut slot_record = SlotRecord { slots: renewal.slots, ..SlotRecord::default() };
    for (slots, shard) in &renewal.others {
        slot_record.record_given(*slots, *shard);
    }
    let mut batch = Batch::default();
    batch.put(keys::SLOT_RECORD.to_vec(), Bytes::from(slot_record.to_bytes()));
    batch.put(keys::SENT.to_vec(), Bytes::from(renewal.at.as_nanos().to_be_bytes().to_vec()));
    batch
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use everspan_storage::{MemStore, Table};
    use everspan_types::{Limits, NamespaceId, ShardId, Slots, Time};
    use uuid::Uuid;

    use super::*;
    use crate::{
        shard::Shard,
        slots::{Ownership, ShardMap},
    };

    fn renewal() -> Renewal {
        Renewal {
            nodes: vec![4, 5, 6],
            at: Time::from_millis(1_700_000_000_000),
            slots: Slots { start: 0, end: 8_192 },
            others: vec![(Slots { start: 8_192, end: 16_384 }, ShardId(2))],
        }
    }

    #[test]
    fn recreated_shard_is_initialized_once_on_each_assigned_node() {
        let (renewal, index) = (renewal(), 1_700_000_000_000_000);
        assert!(is_new(&renewal, Trace::Nothing, 4));
        assert!(is_new(&renewal, Trace::Removed(99), 4), "it was there in its earlier life");
        assert!(!is_new(&renewal, Trace::Removed(index + 9), 4), "it was there since");
        assert!(!is_new(&renewal, Trace::Replica, 4));
        assert!(!is_new(&renewal, Trace::Nothing, 7));
    }

    #[test]
    fn recreated_shard_owns_its_slots_and_numbers_messages_from_its_creation_time() {
        let renewal = renewal();
        let store = Arc::<MemStore>::default();
        let mut table = Table::open(ShardId(1), store.clone()).expect("a table");
        table.begin(renewal.log(), first_rows(&renewal)).expect("written");
        let table = Table::open(ShardId(1), store).expect("a table");
        assert_eq!(table.restored(), Ok(Some((1_700_000_000_000_000, 1_700_000_000))));
        assert_eq!(table.applied(), 1_700_000_000_000_000);
        let limits = Arc::new(Limits::default());
        let mut shard = Shard::new(ShardId(1), table, limits, ShardMap::initial(2));
        shard.load_slots().expect("slots");
        shard.messages.load_sent(&shard.store, Time::ZERO).expect("sent");
        assert_eq!(shard.messages.last_sent_sequence(), 1_700_000_000_000_000_000);
        let namespace = NamespaceId(Uuid::from_u128(1));
        let found =
            (0..99).map(|n| shard.store.slots.ownership_of_message(namespace, &n.to_string()));
        let mut owned = 0;
        for ownership in found {
            match ownership {
                Ownership::Owned => owned += 1,
                Ownership::Elsewhere(_, shard) => assert_eq!(shard, ShardId(2)),
                Ownership::Leaving => panic!("nobody would ever take it"),
            }
        }
        assert!((1..99).contains(&owned));
    }
}
