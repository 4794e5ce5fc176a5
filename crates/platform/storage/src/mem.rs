//! An in-memory store that loses unflushed rows, for tests and the simulator.

use std::{
    collections::BTreeMap,
    ops::{Bound, Range},
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{Error, Ops, Result, SegmentSupport, Store};

/// An in-memory store that loses unflushed rows in a crash. The simulator uses it.
#[derive(Debug, Default)]
pub struct MemStore {
    inner: Mutex<MemRows>,
}

#[derive(Debug, Default)]
struct MemRows {
    live: BTreeMap<Bytes, Bytes>,
    /// Old values of the rows written since the last flush, in write order.
    unflushed: Vec<(Bytes, Option<Bytes>)>,
    /// The positions in `unflushed` that belong to one transaction.
    transactions: Vec<Range<usize>>,
    /// Writes and flushes left before the store fails; `None`: it never fails.
    works_for: Option<u64>,
}

impl MemRows {
    fn set(&mut self, key: &Bytes, value: &Option<Bytes>) -> Option<Bytes> {
        match value {
            Some(value) => self.live.insert(key.clone(), value.clone()),
            None => self.live.remove(key),
        }
    }

    fn apply(&mut self, ops: Ops<'_>) {
        for (key, value) in ops {
            let old = self.set(key, value);
            self.unflushed.push((key.clone(), old));
        }
    }

    /// Counts one write or flush.
    fn step(&mut self) -> Result<()> {
        match &mut self.works_for {
            None => Ok(()),
            Some(0) => Err(Error::Io("the store was told to fail".into())),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }
}

impl MemStore {
    /// Loses unflushed rows, and clears the injected failures.
    pub fn crash(&self) {
        self.crash_keeping(0);
    }

    /// Crashes, but keeps the first `kept` of the unflushed rows, as a real store may. It keeps no part of a transaction.
    pub fn crash_keeping(&self, kept: usize) {
        let mut inner = self.inner.lock();
        let torn = inner.transactions.drain(..).find(|rows| rows.contains(&kept));
        let kept = torn.map_or(kept, |rows| rows.start);
        while inner.unflushed.len() > kept {
            let Some((key, old)) = inner.unflushed.pop() else { break };
            inner.set(&key, &old);
        }
        inner.unflushed.clear();
        inner.works_for = None;
    }

    /// Rows written since the last flush.
    #[must_use]
    pub fn unflushed(&self) -> usize {
        self.inner.lock().unflushed.len()
    }

    /// Fails after this many writes and flushes; `None`: never. A failed write leaves a part of its rows, as
    /// [`Store::write`] allows.
    pub fn fail_after(&self, steps: Option<u64>) {
        self.inner.lock().works_for = steps;
    }

    /// All rows, for comparisons.
    #[must_use]
    pub fn rows(&self) -> Vec<(Bytes, Bytes)> {
        self.inner.lock().live.iter().map(|(k, v)| (k.clone(), v.clone())).collect()
    }
}

impl Store for MemStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.inner.lock().live.get(key).cloned())
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        if start >= end {
            return Ok(Vec::new());
        }
        let inner = self.inner.lock();
        let range = inner.live.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)));
        let own = |(k, v): (&Bytes, &Bytes)| (k.clone(), v.clone());
        Ok(if reverse {
            range.rev().take(limit).map(own).collect()
        } else {
            range.take(limit).map(own).collect()
        })
    }

    fn write(&self, ops: Ops<'_>) -> Result<()> {
        let mut inner = self.inner.lock();
        let works = inner.step();
        // Keep the end: the last rows must never be there without the rest.
        inner.apply(if works.is_ok() { ops } else { &ops[ops.len() / 2..] });
        works
    }

    fn segment_support(&self) -> SegmentSupport {
        SegmentSupport::InUse
    }

    fn write_segments(&self, ops: Ops<'_>) -> Result<()> {
        let mut inner = self.inner.lock();
        let works = inner.step();
        // About every second failed transaction is applied anyway.
        if works.is_ok() || ops.len().is_multiple_of(2) {
            let start = inner.unflushed.len();
            inner.apply(ops);
            inner.transactions.push(start..start + ops.len());
        }
        works
    }

    fn flush(&self) -> Result<()> {
        let mut inner = self.inner.lock();
        inner.step()?;
        inner.transactions.clear();
        inner.unflushed.clear();
        Ok(())
    }

    fn size_on_disk(&self) -> u64 {
        let inner = self.inner.lock();
        inner.live.iter().map(|(k, v)| (k.len() + v.len()) as u64).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: &'static str) -> (Bytes, Option<Bytes>) {
        (Bytes::from_static(key.as_bytes()), Some(Bytes::new()))
    }

    #[test]
    fn memory_store_passes_conformance_checks() {
        crate::conformance(&MemStore::default());
    }

    #[test]
    fn simulated_crash_loses_unflushed_writes() {
        let store = MemStore::default();
        assert_eq!(store.write(&[row("kept")]), Ok(()));
        assert_eq!(store.flush(), Ok(()));
        assert_eq!(store.write(&[row("lucky"), (Bytes::from_static(b"kept"), None)]), Ok(()));
        assert_eq!(store.write(&[row("lost"), row("kept")]), Ok(()));
        store.crash_keeping(2);
        assert_eq!(store.rows(), [(Bytes::from_static(b"lucky"), Bytes::new())]);
        assert_eq!(store.write(&[row("lost")]), Ok(()));
        store.crash();
        assert_eq!(store.rows().len(), 1);
    }

    #[test]
    fn injected_failures_fail_writes_and_flushes() {
        let store = MemStore::default();
        store.fail_after(Some(1));
        assert_eq!(store.write(&[row("a")]), Ok(()));
        assert!(store.flush().is_err());
        assert!(store.write(&[row("b"), row("c")]).is_err());
        store.fail_after(None);
        assert_eq!(store.flush(), Ok(()));
        let keys: Vec<_> = store.rows().into_iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["a", "c"], "a part of what failed");
    }
}
