//! All committed entries of the shards: when each was proposed, and when it became visible.
//!
//! Time is the number of proposals so far, which orders events exactly.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use everspan_shard::{Shard, ShardMap};
use everspan_storage::{Batch, MemStore, Table};
use everspan_types::{Error, Result, ShardId};

/// A shard without rows, of a cluster that was founded with so many.
pub(crate) fn empty_shard(id: ShardId, founded: u32) -> Option<Shard> {
    let table = Table::open(id, Arc::<MemStore>::default()).ok()?;
    Some(Shard::new(id, table, Arc::default(), ShardMap::initial(founded)))
}

/// The entries of all shards.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Number of proposals so far.
    proposals: u64,
    /// Proposals that are not known as committed, by shard and term: their numbers and data.
    pending: BTreeMap<(u32, u64), Vec<(u64, Bytes)>>,
    /// The index at which each proposal was committed.
    indices: BTreeMap<u64, u64>,
    /// Entries with data, by shard and index: the proposal's number, and the data.
    entries: BTreeMap<(u32, u64), (u64, Bytes)>,
    /// For each shard, when entries up to which index had become visible. Both ascend.
    visible: BTreeMap<u32, Vec<(u64, u64)>>,
}

impl Ledger {
    /// The number of the next proposal.
    pub(crate) fn next_proposal(&self) -> u64 {
        self.proposals + 1
    }

    pub(crate) fn record_proposal(&mut self, shard: u32, term: u64, data: &Bytes) {
        self.proposals += 1;
        self.pending.entry((shard, term)).or_default().push((self.proposals, data.clone()));
    }

    /// A log reported a committed entry to a replica.
    pub(crate) fn record_commit(&mut self, shard: u32, index: u64, term: u64, data: &Bytes) {
        if data.is_empty() || self.entries.contains_key(&(shard, index)) {
            return;
        }
        let pending = self.pending.entry((shard, term)).or_default();
        let at = pending.iter().position(|(_, proposed)| proposed == data);
        let number = at.map_or(0, |at| pending.remove(at).0);
        self.indices.insert(number, index);
        self.entries.insert((shard, index), (number, data.clone()));
    }

    /// A reply to a proposal left its shard.
    pub(crate) fn record_reply(&mut self, shard: u32, proposal: u64) {
        if let Some(index) = self.indices.get(&proposal) {
            self.record_visible(shard, *index);
        }
    }

    /// A leader shows its entries up to `index`.
    pub(crate) fn record_visible(&mut self, shard: u32, index: u64) {
        let visible = self.visible.entry(shard).or_default();
        if visible.last().is_none_or(|(_, last)| *last < index) {
            visible.push((self.proposals, index));
        }
    }

    /// The index of the last visible entry of each shard.
    pub(crate) fn visible_now(&self) -> BTreeMap<u32, u64> {
        self.visible.iter().filter_map(|(shard, all)| Some((*shard, all.last()?.1))).collect()
    }

    /// The indices and data of a shard's entries in `after + 1..=last`.
    pub(crate) fn range(
        &self,
        shard: u32,
        after: u64,
        last: u64,
    ) -> impl Iterator<Item = (u64, &Bytes)> {
        let later = self.entries.range((shard, after + 1)..=(shard, u64::MAX));
        let later = later.map(|((_, index), (_, data))| (*index, data));
        later.take_while(move |(index, _)| *index <= last)
    }

    /// Applies the entries up to `index` to a copy of their shard.
    pub(crate) fn replay(&self, shard: &mut Shard, index: u64) -> Result<()> {
        for (index, data) in self.range(shard.id.0, shard.store.table.applied(), index) {
            let batch = Batch::decode(data).map_err(|e| Error::internal(e.to_string()))?;
            shard.store.table.apply(index, batch);
        }
        shard.load_slots()
    }

    /// What a cut with these indices lacks: a change that was visible when it began, or before one of its own changes
    /// was proposed.
    pub(crate) fn order_fault(
        &self,
        cut: &BTreeMap<u32, u64>,
        began: &BTreeMap<u32, u64>,
    ) -> Option<String> {
        let last_proposal = |(shard, index): (&u32, &u64)| {
            let (at, (number, _)) =
                self.entries.range((*shard, 0)..=(*shard, *index)).next_back()?;
            Some((*number, *at))
        };
        let latest = cut.iter().filter_map(last_proposal).max();
        cut.iter().find_map(|(shard, index)| {
            let lacked = |last: u64| Some(self.range(*shard, *index, last).next()?.0);
            if let Some(entry) = began.get(shard).and_then(|visible| lacked(*visible)) {
                return Some(format!("it lacks entry {entry} of shard {shard}, from before it began"));
            }
            let ((number, (other, effect)), visible) = (latest?, self.visible.get(shard)?);
            let before = visible.partition_point(|(proposals, _)| *proposals < number);
            let cause = lacked(visible.get(before.checked_sub(1)?)?.1)?;
            Some(format!(
                "it has entry {effect} of shard {other}, but not entry {cause} of shard {shard}, which was \
                 visible before that was proposed"
            ))
        })
    }
}
