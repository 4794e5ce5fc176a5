//! The hash slots that a shard owns or moves to another shard.

use std::collections::VecDeque;

use everspan_types::{Error, NamespaceId, Result, Slots, slot};

use crate::{
    outcome::Outcome,
    rows::keys,
    slots::{Ownership, SlotRecord},
    store::{
        ShardStore,
        transfer::{RunIndex, TransferPace},
    },
};

/// A shard's in-memory state of the hash slots that it owns or is moving away.
#[derive(Debug, Default)]
pub(crate) struct OwnSlots {
    pub(crate) slot_record: SlotRecord,
    /// Hash slots that are about to move to another shard. Calls for them wait.
    pub(crate) quiet: Slots,
    /// How many runs to transfer at a time.
    pub(crate) pace: TransferPace,
    /// The runs in the hash slots that are to move to another shard.
    pub(crate) index: Option<RunIndex>,
    /// The sequence numbers of the messages that carry the rows of the moving hash slots, latest last.
    pub(crate) row_messages: VecDeque<u64>,
}

impl OwnSlots {
    /// The state of a new shard that owns these hash slots.
    pub(crate) fn initial(slots: Slots) -> Self {
        Self { slot_record: SlotRecord { slots, ..SlotRecord::default() }, ..Self::default() }
    }

    /// Which shard owns a workflow ID, when a message for it arrives. Unlike calls, messages are still accepted for
    /// hash slots that are about to be transferred. Messages for slots that are on their way here wait.
    pub(crate) fn ownership_of_message(
        &self,
        namespace: NamespaceId,
        workflow_id: &str,
    ) -> Ownership {
        let slot = slot(namespace, workflow_id);
        if self.slot_record.slots.has(slot) {
            return Ownership::Owned;
        }
        if self.slot_record.giving.as_ref().is_some_and(|giving| giving.slots.has(slot)) {
            return Ownership::Leaving;
        }
        let given = self.slot_record.given.iter().rev().find(|(slots, _)| slots.has(slot));
        given.map_or(Ownership::Leaving, |(slots, to)| Ownership::Elsewhere(*slots, *to))
    }
}

impl ShardStore {
    /// The record of the hash slots that the shard owns, as last written.
    #[must_use]
    pub fn slot_record(&self) -> &SlotRecord {
        &self.slots.slot_record
    }

    /// Tells whether this shard owns a workflow ID when a call for it arrives, or where the call must go instead.
    #[must_use]
    pub fn ownership(&self, namespace: NamespaceId, workflow_id: &str) -> Ownership {
        if self.slots.slot_record.slots == Slots::ALL && self.slots.quiet.is_empty() {
            return Ownership::Owned;
        }
        let slot = slot(namespace, workflow_id);
        let is_leaving =
            self.slots.slot_record.giving.as_ref().is_some_and(|giving| giving.slots.has(slot));
        if self.slots.quiet.has(slot) || is_leaving {
            return Ownership::Leaving;
        }
        if self.slots.slot_record.slots.has(slot) {
            return Ownership::Owned;
        }
        match self.slots.slot_record.given.iter().rev().find(|(slots, _)| slots.has(slot)) {
            Some((slots, to)) => Ownership::Elsewhere(*slots, *to),
            None => Ownership::Elsewhere(Slots::one(slot), self.map.latest().of(slot)),
        }
    }

    pub(super) fn owns(&self, namespace: NamespaceId, workflow_id: &str) -> bool {
        self.ownership(namespace, workflow_id) == Ownership::Owned
    }

    pub(crate) fn check_owns(&self, namespace: NamespaceId, workflow_id: &str) -> Result<()> {
        match self.ownership(namespace, workflow_id) {
            Ownership::Owned => Ok(()),
            Ownership::Leaving => {
                Err(Error::unavailable("the workflow ID is moving to another shard"))
            }
            Ownership::Elsewhere(slots, shard) => Err(Error::Elsewhere { slots, shard }),
        }
    }

    pub(crate) fn put_slot_record(&self, out: &mut Outcome) {
        out.batch.put(keys::SLOT_RECORD, self.slots.slot_record.to_bytes());
    }
}
