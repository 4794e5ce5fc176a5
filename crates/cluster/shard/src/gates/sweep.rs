//! Sweeps: iterate over the gates (one per key) of a concurrency limit that has changed, and grant the permits that are
//! free now. The gates of a removed limit grant all requests and lose their rows. A new leader starts an unfinished
//! sweep again.
//!
//! A sweep also sets the timers of gates whose rate has changed, or that have arrived from another shard.

use bytes::Bytes;
use everspan_storage::{Batch, Table};
use everspan_types::{Result, Slots, Time};

use super::{
    BURST, GRANTS_MAX, GateLimit, Gates,
    change::{GateChange, GateResult},
};
use crate::rows::{
    ReadRows,
    gate::{GateHead, GateKeys, GateRow, LimitId},
    keys,
};

/// The number of a concurrency limit's keys whose main row is read in one step. Calls wait meanwhile.
const HEADS_AT_ONCE: usize = 256;

/// The progress of a sweep: a pass over the keys of a changed concurrency limit that grants their free permits.
#[derive(Clone, Debug)]
pub(super) struct GateSweep {
    /// The limit's revision when the pass began. None if another pass must follow in any case.
    pub(super) revision: Option<u64>,
    /// The row key at which the pass over the limit's keys continues.
    next: Vec<u8>,
}

/// The changes that one step of a pass over a concurrency limit's keys will make.
pub(super) struct SweepPlan {
    pub(super) results: Vec<GateResult>,
    revision: Option<u64>,
    /// The row key at which the pass over the limit's keys continues. None if the pass ends with this step.
    pub(super) next: Option<Bytes>,
}

impl Gates {
    /// The concurrency limits that changed or were removed, and so need a pass over their keys. Drops the passes in
    /// progress of all other limits.
    pub(super) fn due_sweeps(&mut self) -> Vec<LimitId> {
        let due = self.totals.iter().filter(|(id, totals)| match self.gate_limit(**id) {
            GateLimit::Exists(limit) => totals.swept != Some(limit.revision),
            GateLimit::Removed => true,
            GateLimit::Held(_) | GateLimit::Unknown => false,
        });
        let due: Vec<LimitId> = due.map(|(id, _)| *id).collect();
        self.sweeps.retain(|id, _| due.binary_search(id).is_ok());
        due
    }

    /// Plans the grants for the next keys of a changed concurrency limit, within the hash slots `slots`. Record the
    /// results, then call [`Self::advance_sweep`].
    pub(super) fn plan_sweep(
        &self,
        table: &Table,
        slots: Slots,
        now: Time,
        id: LimitId,
    ) -> Result<SweepPlan> {
        let limit = self.gate_limit(id);
        let is_removed = matches!(limit, GateLimit::Removed);
        let heads = GateRow::Head.of_limit(id);
        let begin = || GateSweep { revision: limit.revision(), next: heads.clone() };
        let sweep = self.sweeps.get(&id).cloned().unwrap_or_else(begin);
        let has_waiters = self.totals.get(&id).is_some_and(|totals| totals.waiters > 0);
        let starts = GateRow::Rate.of_limit(id);
        let is_needed =
            has_waiters || is_removed || table.next_key(&starts, &keys::past(&starts))?.is_some();
        let (rows, mut next) = if is_needed {
            let part = table.rows_part(&sweep.next, &keys::past(&heads), HEADS_AT_ONCE)?;
            (part.rows, part.next)
        } else {
            (Vec::new(), None)
        };
        let (mut results, mut left) = (Vec::new(), BURST);
        for (key, raw) in rows {
            let (keys, head) = (GateKeys::of_head(&key)?, GateHead::from_bytes(&raw)?);
            let permits = limit.permits(&keys.gate.key);
            let may_lend = head.permit_index.due_loans > 0 || head.permit_index.blocked_cohorts > 0;
            let is_due = is_removed
                || head.window.starts > 0
                || (!head.queues.is_empty() && (head.has_room(permits) || may_lend));
            // A gate between two shards may lack rows. It is swept once it has arrived.
            if !is_due || !slots.has(keys.slot) {
                continue;
            }
            if left == 0 {
                next = Some(key);
                break;
            }
            let mut change = GateChange::under(table, keys, &limit, now)?;
            let has_more = change.grant_free_permits(left)?
                || (is_removed && change.forget_holders(GRANTS_MAX)?);
            let result = change.finish()?;
            left = left.saturating_sub(result.granted.len().max(1));
            results.push(result);
            if has_more {
                next = Some(key);
                break;
            }
        }
        self.check_totals(id, results.iter().map(|result| &result.old))?;
        Ok(SweepPlan { results, revision: sweep.revision, next })
    }

    /// Advances the pass over a concurrency limit's keys beyond those in `plan`, or records that the pass is complete.
    pub(super) fn advance_sweep(&mut self, id: LimitId, plan: SweepPlan, batch: &mut Batch) {
        if let Some(next) = plan.next {
            self.sweeps.insert(id, GateSweep { revision: plan.revision, next: next.to_vec() });
        } else {
            self.sweeps.remove(&id);
            self.change_totals(id, batch, |totals| totals.swept = plan.revision);
        }
    }
}
