//! What a shard reports about its gates (one per concurrency limit and key). Each report reads a bounded number of
//! rows.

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

/// Most permit holders, waiters or keys in a report on a concurrency limit.
const ROWS_MAX: u32 = 1_000;
/// Highest queue position that a report searches for.
const POSITION_MAX: u64 = 10_000;
/// Most keys of a concurrency limit that one shard compares to find the busiest.
const COMPARED_MAX: usize = 4_096;
/// Waiters read at a time.
const PAGE: usize = 256;

/// A request for the permit holders and waiters of one key of a concurrency limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateQuery {
    pub gate: GateName,
    /// Most permit holders, and most waiters, that the report lists. Values above 1,000 are treated as 1,000.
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

/// The permit holders and waiters of one key of a concurrency limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateReport {
    pub holder_count: u64,
    pub waiter_count: u64,
    /// The permit holders, in the order of their run IDs. Includes those that have borrowed an ancestor's permit, which
    /// `holder_count` leaves out.
    pub holders: Vec<GateMember>,
    /// The waiters, in the order in which they will get permits.
    pub waiters: Vec<GateMember>,
    /// The queue position of the requested waiter, from 1. None if it is not among the first 10,000.
    pub position: Option<u64>,
}

/// A request for the keys of a concurrency limit that have the most waiters and holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BusiestQuery {
    pub namespace: NamespaceId,
    /// The number that identifies the concurrency limit within its namespace.
    pub limit: u64,
    /// Most keys in the report. Values above 1,000 are treated as 1,000. With 0, only the limit's totals are read.
    pub rows: u32,
}

/// The numbers of permit holders and waiters for one key of a concurrency limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateLoad {
    pub key: String,
    pub holder_count: u64,
    pub waiter_count: u64,
}

/// A concurrency limit's exact numbers of holders, waiters and keys, and its busiest keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BusiestGates {
    pub holder_count: u64,
    pub waiter_count: u64,
    /// The number of the limit's keys that have a permit holder or a waiter.
    pub gate_count: u64,
    /// The busiest keys, sorted by their number of waiters and then of holders, highest first.
    pub gates: Vec<GateLoad>,
    /// True if a shard had too many keys of this limit to compare them all. Busier keys may be missing then.
    pub is_cut_off: bool,
}

impl BusiestGates {
    /// Merges the reports of several shards on one concurrency limit, and keeps the `rows` busiest keys.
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
    /// Reads the permit holders and waiters of one key of a concurrency limit. None if that key's hash slot is not in
    /// `slots`.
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

/// Passes the waiters of one key of a concurrency limit to `visit`, in the order in which they will get permits, until
/// it returns false.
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
    /// A concurrency limit's numbers of holders, waiters and keys on this shard, and its busiest keys there.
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

    /// The number of the namespace's newest concurrency limit under which this shard has counted all of its running
    /// work.
    #[must_use]
    pub fn counted_limits(&self, namespace: NamespaceId) -> u64 {
        self.marks_of(namespace).counted
    }
}
