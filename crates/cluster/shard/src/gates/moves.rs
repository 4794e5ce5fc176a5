//! Moves gates (one per concurrency limit and key) to another shard, together with their hash slots. Each limit's
//! totals stay on their shard, and are adjusted for the gates that leave or arrive.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use everspan_storage::{Batch, Table};
use everspan_types::{NamespaceId, Result, Slots};

use super::{Gates, marks::namespace_of};
use crate::rows::{
    ReadRows,
    gate::{self, GateHead, GateKeys, GateRow, LimitId, LimitMarks, LimitTotals},
};

/// Rows read at a time.
const PAGE: usize = 64;
/// The order in which the kinds of a concurrency limit's rows move to another shard. The main row (head) of each key
/// goes last: the other rows are found through the limit's totals, which are deleted with its last head.
const ORDER: [GateRow; 8] = [
    GateRow::Holder,
    GateRow::Waiter,
    GateRow::Position,
    GateRow::Turns,
    GateRow::Released,
    GateRow::PermitIndex,
    GateRow::Rate,
    GateRow::Head,
];

/// The state of concurrency limits that is among the rows of one message which moves hash slots to another shard.
#[derive(Debug, Default)]
pub(crate) struct MovingGates {
    heads: BTreeMap<LimitId, Vec<GateHead>>,
    /// The row keys of the moving rate-limit timers, which the sending shard deletes.
    timers: Vec<Vec<u8>>,
    /// How far the sending shard has applied each namespace's concurrency limits: its [`LimitMarks`].
    marks: BTreeMap<NamespaceId, LimitMarks>,
}

impl MovingGates {
    pub(crate) fn of(rows: &Batch) -> Result<Self> {
        let mut moving = Self::default();
        for (key, raw) in rows.ops.iter().filter_map(|(key, raw)| Some((key, raw.as_ref()?))) {
            if gate::is_head(key) {
                let head = GateHead::from_bytes(raw)?;
                if let Some(at) = head.window.wake_at {
                    moving.timers.push(GateKeys::of_head(key)?.timer(at));
                }
                moving.heads.entry(gate::parse_limit(key)?).or_default().push(head);
            } else if key.starts_with(gate::MARKS) {
                moving.marks.insert(namespace_of(key)?, gate::decode(raw)?);
            }
        }
        Ok(moving)
    }
}

impl Gates {
    /// Adds to `rows` the concurrency limits' rows that belong to the hash slots `slots`, until `size` reaches
    /// `size_max`. Returns true if all of them fit.
    pub(crate) fn take_rows(
        &self,
        table: &Table,
        slots: Slots,
        rows: &mut Batch,
        (mut size, size_max): (usize, usize),
    ) -> Result<bool> {
        let bounds = [slots.start, slots.end];
        let of_gates = self
            .totals
            .keys()
            .flat_map(|id| ORDER.map(|kind| bounds.map(|slot| kind.of_slot(*id, slot))));
        let of_orphans = self.may_have_orphans().then(|| bounds.map(gate::orphans_of));
        for [first, end] in of_gates.chain(of_orphans) {
            let mut next = Some(Bytes::from(first));
            while let Some(start) = next {
                if size >= size_max {
                    return Ok(false);
                }
                let part = table.rows_part(&start, &end, PAGE)?;
                for (key, value) in part.rows {
                    size += key.len() + value.len();
                    rows.put(key, value);
                }
                next = part.next;
            }
        }
        Ok(true)
    }

    /// Checks that [`Self::record_given`] can subtract the counts of the keys that move to another shard from their
    /// concurrency limits' totals.
    pub(crate) fn check_given(&self, moving: &MovingGates) -> Result<()> {
        moving.heads.iter().try_for_each(|(limit, heads)| self.check_totals(*limit, heads))
    }

    /// Subtracts the counts of the keys that move to another shard from their concurrency limits' totals. Adds to the
    /// rows to send how far this shard has applied the limits: its [`LimitMarks`].
    pub(crate) fn record_given(
        &mut self,
        moving: &MovingGates,
        rows: &mut Batch,
        batch: &mut Batch,
    ) {
        self.count_moved(moving, batch, |totals, head| totals.replace(head, &GateHead::default()));
        for key in &moving.timers {
            batch.delete(key.clone());
        }
        for (namespace, marks) in &self.marks {
            rows.put(gate::marks_key(*namespace), gate::encode(marks));
        }
    }

    /// Adds the counts of the keys that arrive from another shard to their concurrency limits' totals. Replaces the
    /// sender's [`LimitMarks`] in `rows` with values that hold for the runs of both shards.
    pub(crate) fn record_taken(&mut self, moving: &MovingGates, rows: &mut Batch) {
        rows.ops.retain(|(key, _)| !key.starts_with(gate::MARKS));
        if rows.ops.iter().any(|(key, _)| key.starts_with(gate::ORPHANS)) {
            self.expect_orphans();
        }
        self.count_moved(moving, rows, |totals, head| totals.replace(&GateHead::default(), head));
        let theirs =
            |namespace: &NamespaceId| moving.marks.get(namespace).copied().unwrap_or_default();
        let namespaces: BTreeSet<_> =
            self.marks.keys().chain(moving.marks.keys()).copied().collect();
        for namespace in namespaces {
            let (own, theirs) = (self.marks_of(namespace), theirs(&namespace));
            let (revision, counted) =
                (own.revision.max(theirs.revision), own.counted.min(theirs.counted));
            self.set_marks(namespace, LimitMarks { revision, counted }, rows);
            self.has_work = true;
        }
        self.reviews.retain(|namespace, review| review.number <= theirs(namespace).counted);
    }

    /// Schedules a pass over all keys of all concurrency limits, after hash slots have arrived from another shard. That
    /// shard may not have seen a change of a limit.
    pub(crate) fn sweep_arrived(&mut self, batch: &mut Batch) {
        self.request_audit();
        for limit in self.totals.keys().copied().collect::<Vec<_>>() {
            self.sweep_again(limit, batch);
        }
    }

    fn count_moved(
        &mut self,
        moving: &MovingGates,
        batch: &mut Batch,
        count: impl Fn(&mut LimitTotals, &GateHead),
    ) {
        for (limit, heads) in &moving.heads {
            self.change_totals(*limit, batch, |totals| {
                heads.iter().for_each(|head| count(totals, head))
            });
        }
    }
}
