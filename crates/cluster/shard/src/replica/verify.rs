//! Checks that the replicas of a shard have the same rows. The leader writes a *mark* into the log,
//! which names a range of rows. Each replica computes a checksum of them when it applies the mark.
//! At that point all replicas have the same log position. They keep the checksum for a while so
//! that it can be requested. No replica stops for this, and each mark covers only a few rows.

use std::collections::VecDeque;

use bytes::Bytes;
use everspan_storage::{Batch, Table};
use everspan_types::{Error, Result, decode, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    outcome::Outcome,
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, ShardResponse},
        request_types::RowChecksum,
    },
    rows::keys,
};

const VERSION: u8 = 1;
/// Most rows and bytes in one checksum. The last page may exceed them. No call is answered while it is computed.
const ROWS_MAX: usize = 1_000;
const BYTES_MAX: usize = 1 << 20;
/// Rows read at a time.
const PAGE: usize = 50;
/// Number of recent checksums that a replica keeps for comparison with other replicas.
const CHECKSUMS_MAX: usize = 64;

/// The row that asks each replica to checksum its rows from the key `from` on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Mark {
    id: Uuid,
    from: Bytes,
}

/// Checksums that this replica computed.
#[derive(Debug)]
pub(crate) struct RowChecksums<C> {
    /// The recent checksums, each with the index of the log entry that requested it, latest last.
    made: VecDeque<(u64, std::result::Result<RowChecksum, String>)>,
    /// The checksum requests that this leader has written to the log, with the callers that wait for the results.
    waiting: Vec<(Uuid, C)>,
}

impl<C> Default for RowChecksums<C> {
    fn default() -> Self {
        Self { made: VecDeque::new(), waiting: Vec::new() }
    }
}

impl<C> RowChecksums<C> {
    /// The checksum that this replica computed at log entry `index`. A damaged replica may have none, since it copies
    /// rows instead of applying the entry.
    pub(super) fn at(&self, index: u64, is_damaged: bool) -> Result<RowChecksum> {
        match self.made.iter().find(|(at, _)| *at == index) {
            Some((_, sum)) => sum.clone().map_err(Error::Damaged),
            None if is_damaged => {
                Err(Error::Damaged("the replica is repairing its records".into()))
            }
            None => Err(Error::not_found(format!("there is no checksum for entry {index}"))),
        }
    }
}

/// The encoded checksum request ([`Mark`]) that a batch writes, if any.
pub(crate) fn mark_of(batch: &Batch) -> Option<Bytes> {
    let mark = batch.ops.iter().find(|(key, _)| key.as_ref() == keys::MARK);
    mark.and_then(|(_, raw)| raw.clone())
}

fn sum(table: &Table, index: u64, from: &[u8]) -> std::result::Result<RowChecksum, String> {
    // Keys that begin with 0 belong to the table itself and differ between replicas.
    let mut from = if from.is_empty() { vec![1] } else { from.to_vec() };
    let (mut of_keys, mut of_values) = (crc32fast::Hasher::new(), crc32fast::Hasher::new());
    let (mut rows, mut bytes) = (0, 0);
    while rows < ROWS_MAX && bytes < BYTES_MAX {
        let page = table.scan_committed(&from, &[u8::MAX], PAGE).map_err(|e| e.to_string())?;
        for (key, value) in &page {
            for (hasher, part) in [(&mut of_keys, key), (&mut of_values, value)] {
                hasher.update(&(part.len() as u64).to_le_bytes());
                hasher.update(part);
                bytes += part.len();
            }
        }
        rows += page.len();
        let last = page.last().filter(|_| page.len() == PAGE);
        from = last.map(|(key, _)| [key.as_ref(), &[0]].concat()).unwrap_or_default();
        if from.is_empty() {
            break;
        }
    }
    let sum = (of_keys.finalize(), of_values.finalize());
    let next = (!from.is_empty()).then(|| from.into());
    Ok(RowChecksum { index, rows: rows as u64, sum, next })
}

impl<D: Driver> Replica<D> {
    /// Writes a log entry that makes each replica checksum its rows from key `from` on. The caller gets the leader's
    /// checksum once the entry is committed.
    pub(super) fn mark(&mut self, at: &ReplicaContext<'_, D>, from: Bytes, caller: D::Caller) {
        if let Some(error) = self.refusal_of_own_rows(at) {
            return self.act(Action::Answer(caller, Err(error)));
        }
        let mark = Mark { id: at.driver.fresh_id(), from };
        let mut outcome = Outcome::default();
        outcome.batch.put(keys::MARK, encode(VERSION, &mark));
        self.repair.checksums.waiting.push((mark.id, caller));
        self.submit(at, outcome);
    }

    /// Computes the leader's checksum if its own entry at `index`, which was just applied, requests one.
    pub(super) fn compute_own_checksum(&mut self, index: u64, data: &Bytes) {
        // Decode the entry only if a caller waits for a checksum.
        if !self.repair.checksums.waiting.is_empty()
            && let Ok(batch) = Batch::decode(data)
            && let Some(mark) = mark_of(&batch)
        {
            self.compute_checksum(index, &mark);
        }
    }

    /// Computes the checksum that the log entry at `index` requests, and answers the callers that wait for it.
    pub(super) fn compute_checksum(&mut self, index: u64, raw: &[u8]) {
        let Ok(mark) = decode::<Mark>(VERSION, raw) else { return };
        let made = sum(&self.shard.store.table, index, &mark.from);
        for (_, caller) in self.repair.checksums.waiting.extract_if(.., |(id, _)| *id == mark.id) {
            let sum = made.clone().map_err(Error::internal).map(ShardResponse::Sum);
            self.actions.push(Action::Answer(caller, sum));
        }
        if self.repair.checksums.made.len() >= CHECKSUMS_MAX {
            self.repair.checksums.made.pop_front();
        }
        self.repair.checksums.made.push_back((index, made));
    }

    /// Refuses the callers that wait for checksums when the leadership is lost, since their log entries may never be
    /// committed.
    pub(super) fn forget_marks(&mut self) {
        for (_, caller) in std::mem::take(&mut self.repair.checksums.waiting) {
            let error = Error::unavailable("leadership of the shard was lost");
            self.act(Action::Answer(caller, Err(error)));
        }
    }
}
