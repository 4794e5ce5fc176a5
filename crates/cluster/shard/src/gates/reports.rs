//! What a shard reports about its gates. Each report reads a bounded number of rows.

use std::cmp::Reverse;

use everspan_execution::gate::GateId;
use everspan_storage::Table;
use everspan_types::{NamespaceId, Result, RunId, Slots, concurrency::GateName};
use serde::{Deserialize, Serialize};

use super::{Gates, change::gate_head, cohorts::ServiceOrder};
use crate::rows::{
    ReadRows,
    gate::{self, GateHead, GateKeys, GateMember, GateRow},
    keys,
};

/// Most holders, waiters or gates in a report.
const ROWS_MAX: u32 = 1_000;
/// Highest queue position that a report searches for.
const POSITION_MAX: u64 = 10_000;
/// Most gates of a limit that one shard compares to find the busiest.
const COMPARED_MAX: usize = 4_096;
/// Waiters read at a time.
const PAGE: usize = 256;

/// A request about one gate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateQuery {
    pub gate: GateName,
    /// Most holders, and most waiters, in the report. Values above 1,000 are treated as 1,000.
    pub rows: u32,
    /// The waiter whose queue position to report: its run ID, and its activity ID unless the workflow itself waits.
    pub position_of: Option<(RunId, Option<String>)>,
}

impl GateQuery {
    pub(crate) fn keys(&self) -> GateKeys {
        let GateName { namespace, limit, key } = self.gate.clone();
        GateKeys::new(namespace, GateId { limit, key })
    }
}

/// The holders and waiters of a gate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateReport {
    pub holder_count: u64,
    pub waiter_count: u64,
    /// In the order of their run IDs. Includes those that have borrowed a permit, which `holder_count` leaves out.
    pub holders: Vec<GateMember>,
    /// In the order of service.
    pub waiters: Vec<GateMember>,
    /// The queue position of the requested waiter, from 1. None if it is not among the first 10,000.
    pub position: Option<u64>,
}

/// A request for the busiest gates of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BusiestQuery {
    pub namespace: NamespaceId,
    /// The limit's number.
    pub limit: u64,
    /// Most gates in the report. Values above 1,000 are treated as 1,000. With 0, no gate is read.
    pub rows: u32,
}

/// The counts of one gate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateLoad {
    pub key: String,
    pub holder_count: u64,
    pub waiter_count: u64,
}

/// The exact totals of a limit, and its busiest gates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BusiestGates {
    pub holder_count: u64,
    pub waiter_count: u64,
    /// The number of gates that have a holder or a waiter.
    pub gate_count: u64,
    /// Those with the most waiters first, then those with the most holders.
    pub gates: Vec<GateLoad>,
    /// True if a shard had too many gates to compare them all. Busier ones may be missing then.
    pub is_cut_off: bool,
}

impl BusiestGates {
    /// Merges the reports of shards.
    pub(crate) fn merge(parts: impl IntoIterator<Item = Self>, rows: u32) -> Self {
        let mut all = Self::default();
        for part in parts {
            all.holder_count += part.holder_count;
            all.waiter_count += part.waiter_count;
            all.gate_count += part.gate_count;
            all.is_cut_off |= part.is_cut_off;
            all.gates.extend(part.gates);
        }
        let load = |gate: &GateLoad| Reverse((gate.waiter_count, gate.holder_count));
        all.gates.sort_unstable_by(|a, b| (load(a), &a.key).cmp(&(load(b), &b.key)));
        all.gates.truncate(rows.min(ROWS_MAX) as usize);
        all
    }
}

impl GateReport {
    /// Reads the report of a gate. None if the gate is not in `slots`.
    pub(crate) fn read(table: &Table, slots: Slots, query: &GateQuery) -> Result<Option<Self>> {
        let keys = query.keys();
        if !slots.has(keys.slot) {
            return Ok(None);
        }
        let (head, rows) = (gate_head(table, &keys)?, query.rows.min(ROWS_MAX) as usize);
        let prefix = keys.prefix(GateRow::Holder);
        let holders = table.rows_under(&prefix, rows)?;
        let mut report = GateReport {
            holder_count: head.holders,
            waiter_count: head.waiters(),
            holders: holders.iter().map(|(_, raw)| gate::decode(raw)).collect::<Result<_>>()?,
            ..GateReport::default()
        };
        let (mut requested, mut position) = (query.position_of.as_ref(), 0);
        visit_waiters(table, &keys, &head, |waiter| {
            position += 1;
            let owner = &waiter.owner;
            if requested
                .is_some_and(|(run, id)| *run == owner.permit.run_id && *id == owner.activity_id)
            {
                (report.position, requested) = (Some(position), None);
            }
            if report.waiters.len() < rows {
                report.waiters.push(waiter);
            }
            report.waiters.len() < rows || (requested.is_some() && position < POSITION_MAX)
        })?;
        Ok(Some(report))
    }
}

/// Passes a gate's waiters to `visit` in the order of service, until it returns false.
fn visit_waiters(
    table: &Table,
    keys: &GateKeys,
    head: &GateHead,
    mut visit: impl FnMut(GateMember) -> bool,
) -> Result<()> {
    let mut order = ServiceOrder::new(table, keys)?;
    for queue in &head.queues {
        let end = keys::past(&keys.queue(queue.front.priority));
        let mut next = Some(bytes::Bytes::from(keys.waiter(&queue.front)));
        while let Some(start) = next {
            let part = table.rows_part(&start, &end, PAGE)?;
            for (_, raw) in &part.rows {
                if !visit(order.served_at(gate::decode(raw)?)?) {
                    return Ok(());
                }
            }
            next = part.next;
        }
    }
    Ok(())
}

impl Gates {
    /// The totals and the busiest gates of a limit on this shard.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn busiest(&self, table: &Table, query: BusiestQuery) -> Result<BusiestGates> {
        let limit = (query.namespace, query.limit);
        let totals = self.totals.get(&limit).copied().unwrap_or_default();
        let (heads, compared) =
            (GateRow::Head.of_limit(limit), if query.rows == 0 { 0 } else { COMPARED_MAX });
        let mut gates = Vec::new();
        for (key, raw) in table.rows_under(&heads, compared)? {
            let (key, head) = (GateKeys::of_head(&key)?.gate.key, GateHead::from_bytes(&raw)?);
            gates.push(GateLoad { key, holder_count: head.holders, waiter_count: head.waiters() });
        }
        let own = BusiestGates {
            holder_count: totals.holders,
            waiter_count: totals.waiters,
            gate_count: totals.gates,
            is_cut_off: query.rows > 0 && totals.gates > gates.len() as u64,
            gates,
        };
        Ok(BusiestGates::merge([own], query.rows))
    }

    /// The highest limit number of a namespace for which all of this shard's runs are counted at their gates.
    #[must_use]
    pub fn counted_limits(&self, namespace: NamespaceId) -> u64 {
        self.marks_of(namespace).counted
    }
}
