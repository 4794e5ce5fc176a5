//! Passes over the gates of a limit that has changed, and grants the places that are free now. The gates of a removed
//! limit grant all and lose their rows. A new leader starts an unfinished sweep again.

use everspan_types::{Result, Time};

use super::{GRANTS_MAX, GateLimit, GateStep, change::GateChange};
use crate::{
    outcome::Outcome,
    rows::{
        gate::{self, GateHead, GateKeys, GateRow, LimitId},
        keys,
    },
    shard::Shard,
};

/// Heads read in one step. Calls wait meanwhile.
const HEADS_AT_ONCE: usize = 256;

/// A pass in progress.
#[derive(Clone, Debug)]
pub(super) struct GateSweep {
    /// The limit's revision when the pass began. None if another pass must follow in any case.
    pub(super) revision: Option<u64>,
    /// Key of the next head.
    next: Vec<u8>,
}

impl Shard {
    /// The limits whose gates need a sweep. Forgets the passes of others.
    pub(super) fn due_sweeps(&mut self) -> Vec<LimitId> {
        let due = self.gates.sums.iter().filter(|(id, sums)| match self.gate_limit(**id) {
            GateLimit::Exists(limit) => sums.swept != Some(limit.revision),
            GateLimit::Removed => true,
            GateLimit::Unknown => false,
        });
        let due: Vec<LimitId> = due.map(|(id, _)| *id).collect();
        self.gates.sweeps.retain(|id, _| due.binary_search(id).is_ok());
        due
    }

    /// Sweeps the next gates of a limit.
    pub(super) fn continue_sweep(&mut self, now: Time, id: LimitId) -> Result<GateStep> {
        let limit = self.gate_limit(id);
        let is_removed = matches!(limit, GateLimit::Removed);
        let heads = GateRow::Head.of_limit(id);
        let begin = || GateSweep { revision: limit.revision(), next: heads.clone() };
        let sweep = self.gates.sweeps.get(&id).cloned().unwrap_or_else(begin);
        let has_waiters = self.gates.sums.get(&id).is_some_and(|sums| sums.waiters > 0);
        let (rows, mut next) = if has_waiters || is_removed {
            let part = self.scan_part(&sweep.next, &keys::past(&heads), HEADS_AT_ONCE)?;
            (part.rows, part.next)
        } else {
            (Vec::new(), None)
        };
        let (mut results, mut left) = (Vec::new(), GRANTS_MAX);
        for (key, raw) in rows {
            let (keys, head): (_, GateHead) = (GateKeys::of_head(&key)?, gate::decode(&raw)?);
            let places = limit.places(&keys.gate.key);
            let is_due = is_removed || (!head.lines.is_empty() && places.admits(head.holders));
            // A gate between two shards may lack rows. It is swept once it has arrived.
            if !is_due || !self.slots.slot_record.slots.has(keys.slot) {
                continue;
            }
            if left == 0 {
                next = Some(key);
                break;
            }
            let mut change = GateChange::open(self, keys, places, now)?;
            let has_more = change.grant_free_places(left)?
                || (is_removed && change.forget_holders(GRANTS_MAX)?);
            let result = change.finish();
            left = left.saturating_sub(result.granted.len().max(1));
            results.push(result);
            if has_more {
                next = Some(key);
                break;
            }
        }
        // Nothing fails from here on.
        let mut outcome = Outcome::default();
        for result in results {
            self.record_gate_result(now, result, None, &mut outcome);
        }
        let is_over = next.is_none();
        if let Some(next) = next {
            self.gates.sweeps.insert(id, GateSweep { next: next.to_vec(), ..sweep });
        } else {
            self.gates.sweeps.remove(&id);
            self.gates.change_sums(id, &mut outcome.batch, |sums| sums.swept = sweep.revision);
        }
        Ok(GateStep { has_advanced: !is_over || !outcome.batch.is_empty(), outcome })
    }
}
