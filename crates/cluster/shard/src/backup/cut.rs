//! Cuts: one consistent point in all shards for a backup, without stopping them.
//!
//! A *cut* is a row with an ascending number. The backup of a shard ends at the cut's entry in the shard's
//! log. Cuts with the same number are consistent: if a shard applied a message before its cut, the sender
//! sent it before its own cut. To ensure that, each delivery contains the sender's last cut, and each receipt
//! the receiver's. A shard that sees a newer number cuts itself first. Only then does it apply the messages,
//! or delete the acknowledged ones. Nothing ever waits for a cut.
//!
//! A shard may skip numbers, since another shard's newer cut can arrive first. So to find a cut in
//! a log, look for the first number that is not lower.

use std::collections::{BTreeMap, BTreeSet};

use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId};

use crate::{rows::keys, shard::Shard};

/// The number of the backup cut (a marker of one consistent point in all shards) that a batch writes, if any.
#[must_use]
pub fn cut_of(batch: &Batch) -> Option<u64> {
    let cut = batch.ops.iter().find(|(key, _)| key.as_ref() == keys::CUT);
    cut.and_then(|(_, raw)| Some(u64::from_be_bytes(raw.as_deref()?.try_into().ok()?)))
}

/// Which messages one shard has sent to other shards and applied from them, according to its committed rows. In a
/// backup, this must be consistent between all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageProgress {
    /// Sequence number of the last message that this shard sent to any shard.
    pub sent: u64,
    /// The receiving shard and the sequence number of each undelivered message.
    pub waiting: BTreeSet<(ShardId, u64)>,
    /// For each sending shard, the sequence of the last message applied from it.
    pub taken: BTreeMap<ShardId, u64>,
}

impl MessageProgress {
    /// Reads a shard's sent, undelivered and applied messages from its committed rows.
    ///
    /// # Errors
    /// If its rows cannot be read.
    pub fn of(shard: &Shard) -> Result<Self> {
        let unreadable = |e: everspan_storage::Error| Error::internal(e.to_string());
        let number = |raw: &[u8]| raw.try_into().map_or(0, u64::from_be_bytes);
        let all = |prefix: &[u8]| {
            shard
                .store
                .table
                .scan_committed(prefix, &keys::past(prefix), usize::MAX)
                .map_err(unreadable)
        };
        let waiting = all(b"o")?.into_iter().filter_map(|(key, _)| keys::parse_outbox(&key));
        let taken = all(b"i")?.into_iter().filter_map(|(key, raw)| {
            Some((ShardId(u32::from_be_bytes(key.get(1..)?.try_into().ok()?)), number(&raw)))
        });
        let sent = all(keys::SENT)?.first().map_or(0, |(_, raw)| number(raw));
        Ok(Self { sent, waiting: waiting.collect(), taken: taken.collect() })
    }

    /// The receiving shard and the sequence of each message that a batch sends.
    pub fn sent_in(batch: &Batch) -> impl Iterator<Item = (ShardId, u64)> {
        let sent =
            batch.ops.iter().filter(|(key, row)| key.first() == Some(&b'o') && row.is_some());
        sent.filter_map(|(key, _)| keys::parse_outbox(key))
    }

    /// Checks that a message from shard `from` is neither lost, nor received without being sent. `self` is the sender's
    /// state and `receiver` the receiver's, both at the same point of a backup. Returns the inconsistency, if any.
    #[must_use]
    pub fn fault(&self, from: ShardId, receiver: &Self, (to, n): (ShardId, u64)) -> Option<String> {
        let is_taken = receiver.taken.get(&from).is_some_and(|last| n <= *last);
        let is_waiting = self.waiting.contains(&(to, n));
        match (n <= self.sent, is_taken, is_waiting) {
            (false, true, _) => Some(format!(
                "message {n} from shard {from} to shard {to} is recorded as received, but not as sent"
            )),
            (true, false, false) => {
                Some(format!("message {n} from shard {from} to shard {to} is lost"))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use everspan_storage::{MemStore, Table};
    use everspan_types::Limits;
    use proptest::prelude::*;

    use super::*;
    use crate::{
        messages::{
            mark_taken,
            outbox::{Delivery, Outbox, Receipt},
        },
        outcome::{Effect, Outcome},
        rows::shard_message::ShardMessage,
        slots::ShardMap,
    };

    const SHARDS: u32 = 3;

    /// A shard with its log and its messages in flight.
    struct CutNode {
        shard: Shard,
        outbox: Outbox,
        log: Vec<Batch>,
    }

    impl CutNode {
        fn new(id: u32) -> Self {
            let table = Table::open(ShardId(id), Arc::<MemStore>::default()).unwrap();
            let limits = Arc::new(Limits::default());
            let shard = Shard::new(ShardId(id), table, limits, ShardMap::initial(SHARDS));
            Self { shard, outbox: Outbox::default(), log: Vec::new() }
        }

        fn submit(&mut self, outcome: Option<Outcome>) {
            let Some(outcome) = outcome.filter(|outcome| !outcome.batch.is_empty()) else { return };
            self.log.push(outcome.batch.clone());
            self.shard.store.table.apply(self.log.len() as u64, outcome.batch);
            for effect in outcome.effects {
                if let Effect::Deliver(to, sequence) = effect {
                    self.outbox.record_committed(to, sequence);
                }
            }
        }

        /// The shard's sent and applied messages at the point where its log reached the backup cut with this number.
        fn posted_at(&self, number: u64) -> MessageProgress {
            let at = self.log.iter().position(|b| cut_of(b).is_some_and(|n| n >= number)).unwrap();
            let mut then = Self::new(self.shard.id.0).shard;
            for (index, batch) in (1..).zip(&self.log[..=at]) {
                then.store.table.apply(index, batch.clone());
            }
            MessageProgress::of(&then).unwrap()
        }
    }

    #[derive(Clone, Debug)]
    enum CutStep {
        Send(u32, u32),
        Deliver(u32, u32),
        Take(usize),
        Answer(usize),
        Cut(u32),
    }

    fn steps() -> impl Strategy<Value = Vec<CutStep>> {
        let id = || 1..=SHARDS;
        let step = prop_oneof![
            3 => (id(), id()).prop_map(|(from, to)| CutStep::Send(from, to)),
            3 => (id(), id()).prop_map(|(from, to)| CutStep::Deliver(from, to)),
            3 => any::<usize>().prop_map(CutStep::Take),
            3 => any::<usize>().prop_map(CutStep::Answer),
            1 => id().prop_map(CutStep::Cut),
        ];
        prop::collection::vec(step, 1..200)
    }

    proptest! {
        /// At any backup cut (one consistent point in all shards), no sent message is lost, and no message is applied
        /// without having been sent.
        #[test]
        fn backup_never_loses_or_duplicates_a_message_between_shards(steps in steps()) {
            let mut nodes: BTreeMap<u32, CutNode> =
                (1..=SHARDS).map(|n| (n, CutNode::new(n))).collect();
            let mut deliveries: Vec<(u32, Delivery)> = Vec::new();
            let mut answers: Vec<(u32, u32, Receipt)> = Vec::new();
            let mut sent: BTreeMap<(u32, u32), Vec<u64>> = BTreeMap::new();
            // In the end, cut all shards that have no cut yet.
            let last = (1..=SHARDS).map(CutStep::Cut);
            for step in steps.into_iter().chain(last) {
                match step {
                    CutStep::Send(from, to) => {
                        let node = nodes.get_mut(&from).unwrap();
                        let mut out = Outcome::default();
                        let message = ShardMessage::Slots(everspan_types::Slots::default());
                        let n = node.shard.messages.send_shard_message(ShardId(to), &message, &mut out);
                        node.submit(Some(out));
                        sent.entry((from, to)).or_default().push(n);
                    }
                    CutStep::Deliver(from, to) => {
                        let CutNode { shard, outbox, .. } = nodes.get_mut(&from).unwrap();
                        let delivery = outbox.next(&shard.store, &shard.messages, ShardId(to)).unwrap();
                        deliveries.extend(delivery.map(|delivery| (to, delivery)));
                    }
                    CutStep::Take(which) if !deliveries.is_empty() => {
                        let (to, delivery) = deliveries.swap_remove(which % deliveries.len());
                        let node = nodes.get_mut(&to).unwrap();
                        let cut = node.shard.messages.cut_at(delivery.cut);
                        node.submit(cut);
                        let mut last = 0;
                        for (n, _) in delivery.messages {
                            let mut out = Outcome::default();
                            mark_taken(delivery.from, n, &mut out.batch);
                            node.submit(Some(out));
                            last = n;
                        }
                        answers.push((delivery.from.0, to, Receipt { last, cut: node.shard.messages.cut() }));
                    }
                    CutStep::Answer(which) if !answers.is_empty() => {
                        let (from, to, taken) = answers.swap_remove(which % answers.len());
                        let node = nodes.get_mut(&from).unwrap();
                        let cut = node.shard.messages.cut_at(taken.cut);
                        node.submit(cut);
                        let CutNode { shard, outbox, .. } = &mut *node;
                        let out = outbox.end_delivery(&shard.store, ShardId(to), Some(taken.last)).unwrap();
                        node.submit(Some(out));
                    }
                    CutStep::Cut(first) => {
                        let node = nodes.get_mut(&first).unwrap();
                        let cut = node.shard.messages.cut_at(1);
                        node.submit(cut);
                    }
                    CutStep::Take(_) | CutStep::Answer(_) => {}
                }
            }
            let rows: BTreeMap<u32, MessageProgress> =
                nodes.iter().map(|(n, node)| (*n, node.posted_at(1))).collect();
            for ((from, to), all) in sent {
                for n in all {
                    let message = (ShardId(to), n);
                    prop_assert_eq!(rows[&from].fault(ShardId(from), &rows[&to], message), None);
                }
            }
        }
    }
}
