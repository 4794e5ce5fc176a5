//! Checks that the shards of a backup are consistent with each other: no message is lost or duplicated, and each hash
//! slot has one owner.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{ShardId, SlotMap, Slots};

use crate::{
    backup::message_progress::MessageProgress,
    rows::{keys, rewind::SweepCause, shard_message::ShardMessage},
    slots::SlotRecord,
};

#[derive(Debug, Default)]
struct AuditedShard {
    messages: MessageProgress,
    /// For each receiving shard, the sequence of the last acknowledged message. The deletion of its outbox row shows
    /// the acknowledgement.
    acknowledged: BTreeMap<ShardId, u64>,
    slot_record: Option<Bytes>,
    has_rewound: bool,
    /// True if the shard has lost messages between shards, and has not told the other shards yet.
    has_untold_loss: bool,
    /// The shard's undelivered messages that report or acknowledge a loss, by receiver and sequence.
    loss_messages: BTreeSet<(ShardId, u64)>,
}

impl AuditedShard {
    /// True if the shard owns no hash slots any more, because it was merged into another shard.
    fn is_retired(&self) -> bool {
        let record = self.slot_record.as_deref().and_then(|raw| SlotRecord::from_bytes(raw).ok());
        record.is_some_and(|record| record.slots.is_empty() && record.giving.is_none())
    }
}

/// Checks that the shards of a backup are consistent, while their rows stream by. It keeps only the sequence numbers of
/// undelivered messages, and a few counters for each shard.
#[derive(Debug, Default)]
pub struct BackupAudit {
    shards: BTreeMap<ShardId, AuditedShard>,
}

/// The result of a [`BackupAudit`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditFindings {
    /// A sentence for each inconsistency.
    pub faults: Vec<String>,
    /// The number of messages between shards that were not yet acknowledged at the point that the backup captures.
    pub undelivered: u64,
    /// Hash slots that were being transferred between two shards. Their executions are unavailable until the transfer
    /// continues.
    pub moving: Vec<Slots>,
    /// True if the shards were still telling each other that messages were lost. Their sent and received messages
    /// cannot be compared then.
    pub is_after_loss: bool,
}

impl BackupAudit {
    /// Adds the next batch of a shard's backed-up rows to the audit.
    pub fn record(&mut self, shard: ShardId, batch: &Batch) {
        let own = self.shards.entry(shard).or_default();
        let own_loss = SweepCause::OwnLoss.to_bytes();
        let loss_messages =
            [ShardMessage::CheckWaits.to_bytes(), ShardMessage::LossNoted.to_bytes()];
        for (key, value) in &batch.ops {
            let number = || value.as_deref()?.try_into().ok().map(u64::from_be_bytes);
            match key.as_ref() {
                keys::SENT => own.messages.sent = number().unwrap_or(0),
                keys::SLOT_RECORD => own.slot_record = value.as_deref().map(Bytes::copy_from_slice),
                keys::REWIND => own.has_rewound = value.is_some(),
                keys::WAIT_SWEEP => own.has_untold_loss = value.as_deref() == Some(&own_loss[..]),
                [b'i', from @ ..] => {
                    let Ok(from) = from.try_into().map(u32::from_be_bytes) else { continue };
                    own.messages.taken.insert(ShardId(from), number().unwrap_or(0));
                }
                [b'o', ..] => match (keys::parse_outbox(key), value) {
                    (Some(message), Some(raw)) => {
                        own.messages.waiting.insert(message);
                        if loss_messages.iter().any(|encoded| encoded[..] == raw[..]) {
                            own.loss_messages.insert(message);
                        }
                    }
                    (Some((to, sequence)), None) => {
                        own.messages.waiting.remove(&(to, sequence));
                        own.loss_messages.remove(&(to, sequence));
                        let last = own.acknowledged.entry(to).or_default();
                        *last = sequence.max(*last);
                    }
                    (None, _) => {}
                },
                _ => {}
            }
        }
    }

    fn last_taken(&self, by: ShardId, from: ShardId) -> u64 {
        self.shards.get(&by).and_then(|by| by.messages.taken.get(&from)).copied().unwrap_or(0)
    }

    /// Checks the recorded rows of a backup with `shards` shards. `founded` is the cluster's initial number of shards.
    #[must_use]
    pub fn finish(&self, shards: u32, founded: u32) -> AuditFindings {
        let mut findings = AuditFindings::default();
        self.check_messages(&mut findings);
        self.check_slots(shards, founded, &mut findings);
        findings
    }

    fn check_messages(&self, findings: &mut AuditFindings) {
        findings.is_after_loss =
            self.shards.values().any(|own| own.has_untold_loss || !own.loss_messages.is_empty());
        let has_rewound = self.shards.values().any(|own| own.has_rewound);
        for (id, own) in &self.shards {
            let MessageProgress { sent, waiting, taken } = &own.messages;
            findings.undelivered += waiting.len() as u64;
            // Nobody tells a retired shard of a loss. The check of the slots covers its last messages.
            if findings.is_after_loss || (has_rewound && own.is_retired()) {
                continue;
            }
            for (from, last) in taken {
                if *last > self.shards.get(from).map_or(0, |from| from.messages.sent) {
                    findings.faults.push(format!(
                        "shard {id} has applied message {last}, which shard {from} has not sent: it would be \
                         delivered twice"
                    ));
                }
            }
            let mut is_last_known = *sent == 0 || waiting.iter().any(|(_, n)| n == sent);
            for (to, last) in &own.acknowledged {
                is_last_known |= last == sent;
                if *last > self.last_taken(*to, *id) {
                    findings
                        .faults
                        .push(format!("message {last} of shard {id} to shard {to} is lost"));
                }
            }
            if !is_last_known && !self.shards.keys().any(|to| self.last_taken(*to, *id) >= *sent) {
                findings.faults.push(format!("message {sent} of shard {id} is lost"));
            }
        }
    }

    fn check_slots(&self, shards: u32, founded: u32, findings: &mut AuditFindings) {
        let founded = SlotMap::initial(founded);
        let mut owned: Vec<(Slots, ShardId)> = Vec::new();
        for id in (1..=shards).map(ShardId) {
            let raw = self.shards.get(&id).and_then(|own| own.slot_record.as_deref());
            match raw.map(SlotRecord::from_bytes) {
                None => owned.push((founded.slots(id), id)),
                Some(Err(error)) => {
                    findings.faults.push(format!("the hash slots of shard {id}: {error}"))
                }
                Some(Ok(SlotRecord { slots, giving, .. })) => {
                    owned.push((slots, id));
                    let Some(giving) = giving else { continue };
                    if giving.last.is_none_or(|last| last > self.last_taken(giving.to, id)) {
                        owned.push((giving.slots, id));
                    }
                    // The giver refuses their reads until it has the receipt, even if the receiver has all rows.
                    findings.moving.push(giving.slots);
                }
            }
        }
        owned.retain(|(slots, _)| !slots.is_empty());
        owned.sort_unstable();
        let end = Slots { start: Slots::ALL.end, end: Slots::ALL.end };
        let (mut next, mut before) = (0, ShardId(0));
        for (slots, id) in owned.into_iter().chain([(end, ShardId(0))]) {
            if slots.start > next {
                let orphaned = Slots { start: next, end: slots.start };
                findings.faults.push(format!("no shard owns the hash slots {orphaned}"));
            } else if slots.start < next {
                let shared = Slots { start: slots.start, end: next.min(slots.end) };
                findings
                    .faults
                    .push(format!("shards {before} and {id} both own the hash slots {shared}"));
            }
            if slots.end > next {
                (next, before) = (slots.end, id);
            }
        }
    }
}
