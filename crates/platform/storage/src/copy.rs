//! Copies the rows of one replica, page by page, into the table of another.
//!
//! The source replica keeps serving, and the receiver gets the pages at different times. So together they
//! match no single state of the source. The result is still correct, because a batch holds the new values of
//! rows, not differences. Take rows of any times from log index `i` on, and then apply every batch after `i`
//! in order. Each row that some batch writes has its last value, and each other row never changed. Nobody
//! reads the rows before that point, because a replica leads only once it has applied everything that is
//! committed.
//!
//! For the same reason, an interrupted copy does no harm.
//!
//! A replica with all entries but damaged rows copies another replica's rows in the same way, while its log
//! continues. It may apply an entry while a page is on its way. The applied value is then newer than the
//! page, and stays.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Batch, Result, ScanPart, Table};

/// Bounds of all keys: the first byte of a key is at least 1 and below 0xff.
const ROWS: (&[u8], &[u8]) = (&[1], &[0xff]);
/// Rows read between two checks of a page's size.
const CHUNK: usize = 64;

/// Part of a replica's rows: all with `from <= key`, and `key < to` if more pages follow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    from: Bytes,
    to: Option<Bytes>,
    rows: Vec<(Bytes, Bytes)>,
    /// Log index up to which the replica had applied entries.
    pub applied: u64,
}

impl Page {
    /// The rows, and the first key of the next page if there is one.
    #[must_use]
    pub fn into_rows(self) -> (Vec<(Bytes, Bytes)>, Option<Bytes>) {
        (self.rows, self.to)
    }

    /// Approximate size of the rows in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.rows.iter().map(|(k, v)| k.len() + v.len()).sum()
    }
}

impl Table {
    /// Reads committed rows from `from` on, about `bytes_max` bytes or slightly more.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn page(&self, from: &[u8], bytes_max: usize) -> Result<Page> {
        let from = Bytes::copy_from_slice(if from.is_empty() { ROWS.0 } else { from });
        let (mut rows, mut bytes, mut start) = (Vec::new(), 0, from.clone());
        loop {
            let ScanPart { rows: found, next } = self.scan_committed_part(&start, ROWS.1, CHUNK)?;
            bytes += found.iter().map(|(k, v)| k.len() + v.len()).sum::<usize>();
            rows.extend(found);
            match next {
                Some(next) if bytes < bytes_max => start = next,
                to => return Ok(Page { from, to, rows, applied: self.applied() }),
            }
        }
    }
}

/// A running copy of another replica's rows into a table.
#[derive(Clone, Debug)]
pub struct TableCopy {
    /// Index and term after which log entries follow; `None` if all entries are here.
    at: Option<(u64, u64)>,
    next: Bytes,
    /// The checkpoint that will store the last page; set once the table has all pages.
    done: Option<u64>,
    /// Keys that log entries wrote here since the last page.
    written: BTreeSet<Bytes>,
    /// Highest applied index of any page.
    latest: u64,
}

impl TableCopy {
    /// Starts a copy of rows as of log `index` and `term`, or later.
    #[must_use]
    pub fn new(index: u64, term: u64) -> Self {
        Self { at: Some((index, term)), ..Self::over_damage() }
    }

    /// Starts a copy into a table that has all entries but damaged rows. Each page must come from a replica
    /// that has applied at least what this table had applied at the time of the request.
    #[must_use]
    pub fn over_damage() -> Self {
        let (next, written) = (Bytes::new(), BTreeSet::new());
        Self { at: None, next, done: None, written, latest: 0 }
    }

    /// The log index of the copy; 0 if all entries are here.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.at.map_or(0, |(index, _)| index)
    }

    /// First key of the next page.
    #[must_use]
    pub fn next(&self) -> &Bytes {
        &self.next
    }

    /// True once the table has all pages. Its next checkpoint writes them to disk.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.done.is_some()
    }

    /// True once all pages are on disk and the rows match one point of the log, apart from entries that
    /// follow. Before that, the rows are a mix of several moments.
    #[must_use]
    pub fn is_whole(&self, table: &Table) -> bool {
        self.done.is_some_and(|checkpoint| table.is_written(checkpoint))
            && (self.at.is_some() || table.applied() >= self.latest)
    }

    /// Starts the request for the next page. Returns the index that the source must have applied, and the
    /// first key. The page then includes all earlier writes of log entries here.
    #[must_use]
    pub fn begin_request(&mut self, table: &Table) -> (u64, Bytes) {
        self.written.clear();
        (self.index().max(table.applied()), self.next.clone())
    }

    /// Records an entry that was committed during the copy. The caller also applies it to the table.
    pub fn record_commit(&mut self, batch: &Batch) {
        if self.at.is_some() {
            self.restart();
        } else {
            self.written.extend(batch.ops.iter().map(|(key, _)| key.clone()));
        }
    }

    /// Restarts the copy from the first row. Needed after the table applied an entry that may be older than
    /// the copied rows.
    pub fn restart(&mut self) {
        self.next = Bytes::new();
    }

    /// Stores a page. It ignores any page but the next one.
    ///
    /// # Errors
    /// If the table cannot be read. The caller may retry with the same page after a checkpoint.
    pub fn take(&mut self, table: &mut Table, page: Page) -> Result<()> {
        let expected = if self.next.is_empty() { ROWS.0 } else { &self.next[..] };
        if self.is_done() || page.from != expected {
            return Ok(());
        }
        let end = page.to.clone().unwrap_or_else(|| Bytes::from_static(ROWS.1));
        self.latest = self.latest.max(page.applied);
        let mut batch = Batch::default();
        // Delete rows that only this table has.
        let mut start = page.from;
        loop {
            let own = table.keys(&start, &end, CHUNK).inspect_err(|_| {
                // The store repairs itself at its next write, which an idle table would never make.
                let mut nothing = Batch::default();
                nothing.set(Bytes::from_static(ROWS.1), None);
                table.apply(0, nothing);
            })?;
            for key in &own {
                if page.rows.binary_search_by(|(k, _)| k.cmp(key)).is_err() {
                    batch.set(key.clone(), None);
                }
            }
            match own.last() {
                Some(last) if own.len() == CHUNK => start = [last, &[0][..]].concat().into(),
                _ => break,
            }
        }
        for (key, value) in page.rows {
            batch.put(key, value);
        }
        let written = std::mem::take(&mut self.written);
        batch.ops.retain(|(key, _)| !written.contains(key));
        table.apply(0, batch);
        if let Some(next) = page.to {
            self.next = next;
            return Ok(());
        }
        if let Some((index, term)) = self.at {
            table.restore(index, term);
        }
        self.done = Some(table.next_checkpoint());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{collections::BTreeMap, sync::Arc};

    use everspan_base::ShardId;
    use proptest::prelude::*;

    use super::*;
    use crate::{MemStore, SledOptions, SledStore, Store, remove_rows};

    #[test]
    fn table_copy_puts_fewer_rows_in_a_page_when_rows_are_large() {
        let dir = tempfile::tempdir().unwrap();
        let store = crate::open_store(&dir.path().join("store"), None, 1 << 20).unwrap();
        let (mut table, mut large) = (Table::open(ShardId(1), store).unwrap(), Batch::default());
        (1..=9_u8).for_each(|n| large.put(vec![n], vec![n; 400_000]));
        table.begin((1, 1), large).unwrap();
        let (mut sizes, mut next) = (Vec::new(), Some(Bytes::new()));
        while let Some(from) = next {
            let (rows, to) = table.page(&from, 1_000).unwrap().into_rows();
            sizes.push(rows.len());
            next = to;
        }
        assert_eq!(sizes, [2, 2, 2, 2, 1]);
        assert_eq!(table.scan(&[1], &[255], 100, true).unwrap().len(), 9);
    }

    type Ops = Vec<(u8, Option<u8>)>;

    fn batch(ops: &Ops) -> Batch {
        let mut batch = Batch::default();
        for (key, value) in ops {
            batch.set(vec![b'a' + key % 20, *key], value.map(|v| Bytes::from(vec![v; 30])));
        }
        batch
    }

    fn rows(table: &Table) -> BTreeMap<Bytes, Bytes> {
        table.scan_committed(ROWS.0, ROWS.1, usize::MAX).unwrap().into_iter().collect()
    }

    fn checkpoint(table: &mut Table, store: &MemStore) {
        if let Some(checkpoint) = table.begin_checkpoint() {
            checkpoint.write(store, 7).unwrap();
            table.end_checkpoint(true);
        }
    }

    proptest! {
        /// A replica continues while another copies its rows, with and without crashes. Once the second has
        /// applied the later entries, both have the same rows.
        #[test]
        fn table_copy_plus_later_log_entries_equals_source(
            log in prop::collection::vec(
                prop::collection::vec((any::<u8>(), any::<Option<u8>>()), 1..6), 1..60),
            behind in 0usize..60,
            at in 0usize..60,
            a_page_each in 1usize..4,
            crash in 0usize..8,
        ) {
            let open = |store: &Arc<MemStore>| Table::open(ShardId(3), store.clone()).unwrap();
            let (ahead_store, store) = (Arc::<MemStore>::default(), Arc::<MemStore>::default());
            let (mut ahead, mut table) = (open(&ahead_store), open(&store));
            let (at, behind) = (at.min(log.len()), behind.min(at).min(log.len()));
            for (n, ops) in log.iter().enumerate() {
                if n < behind {
                    table.apply(n as u64 + 1, batch(ops));
                }
                if n < at {
                    ahead.apply(n as u64 + 1, batch(ops));
                }
            }
            checkpoint(&mut table, &store);
            let mut copying = TableCopy::new(at as u64, 1);
            let (mut applied, mut pages) = (at, 0);
            while !copying.is_done() {
                let page = ahead.page(copying.next(), 200).unwrap();
                copying.take(&mut table, page).unwrap();
                pages += 1;
                for ops in log.iter().skip(applied).take(a_page_each) {
                    applied += 1;
                    ahead.apply(applied as u64, batch(ops));
                }
                if pages % 3 == 0 {
                    checkpoint(&mut ahead, &ahead_store);
                    checkpoint(&mut table, &store);
                }
                if pages == crash {
                    store.crash_keeping(1);
                    table = open(&store);
                    let from = table.applied() as usize;
                    for (n, ops) in log.iter().enumerate().take(behind).skip(from) {
                        table.apply(n as u64 + 1, batch(ops));
                    }
                    copying = TableCopy::new(at as u64, 1);
                }
            }
            checkpoint(&mut table, &store);
            store.crash_keeping(0);
            table = open(&store);
            if at > 0 {
                prop_assert_eq!(table.restored().unwrap(), Some((at as u64, 1)));
                prop_assert_eq!(table.applied(), (at.max(behind)) as u64);
            }
            for (n, ops) in log.iter().enumerate().skip(at) {
                table.apply(n as u64 + 1, batch(ops));
                if n >= applied {
                    ahead.apply(n as u64 + 1, batch(ops));
                }
            }
            prop_assert_eq!(rows(&table), rows(&ahead));
        }

        /// A replica with damaged rows copies another's while both logs continue. Once it has applied the
        /// same entries as the source, both have the same rows.
        #[test]
        fn table_copy_over_damaged_rows_equals_source(
            log in prop::collection::vec(
                prop::collection::vec((any::<u8>(), any::<Option<u8>>()), 1..6), 1..60),
            damage in prop::collection::vec((any::<u8>(), any::<Option<u8>>()), 1..20),
            (at, behind) in (0usize..60, 0usize..9),
            (ahead_each, own_each) in (0usize..4, 0usize..4),
        ) {
            let open = || Table::open(ShardId(3), Arc::<MemStore>::default()).unwrap();
            let store = Arc::<MemStore>::default();
            let mut table = Table::open(ShardId(3), store.clone()).unwrap();
            let mut ahead = open();
            let apply = |table: &mut Table, copying: &mut TableCopy, until: usize| {
                let from = table.applied() as usize;
                for (n, ops) in log.iter().enumerate().take(until).skip(from) {
                    let batch = batch(ops);
                    copying.record_commit(&batch);
                    table.apply(n as u64 + 1, batch);
                }
            };
            apply(&mut ahead, &mut TableCopy::over_damage(), at);
            apply(&mut table, &mut TableCopy::over_damage(), at.saturating_sub(behind));
            table.apply(0, batch(&damage));
            let mut copying = TableCopy::over_damage();
            while !copying.is_done() {
                let (_, next) = copying.begin_request(&table);
                let page = ahead.page(&next, 200).unwrap();
                let applied = table.applied() as usize;
                apply(&mut table, &mut copying, applied + own_each);
                copying.take(&mut table, page).unwrap();
                let next = table.applied().max(ahead.applied()) as usize + ahead_each;
                apply(&mut ahead, &mut copying.clone(), next);
            }
            let until = ahead.applied() as usize;
            apply(&mut table, &mut copying, until);
            checkpoint(&mut table, &store);
            prop_assert!(copying.is_whole(&table));
            apply(&mut table, &mut copying, log.len());
            apply(&mut ahead, &mut copying, log.len());
            prop_assert_eq!(rows(&table), rows(&ahead));
        }
    }

    #[test]
    fn damaged_key_blocks_neither_table_copy_nor_removal() {
        let dir = tempfile::tempdir().unwrap();
        let store = crate::open_store(&dir.path().join("store"), None, 1 << 20).unwrap();
        let write = |table: &mut Table| {
            table.begin_checkpoint().unwrap().write(&*store, 7).unwrap();
            table.end_checkpoint(true);
        };
        let mut table = Table::open(ShardId(3), store.clone()).unwrap();
        let mut whole = Table::open(ShardId(3), Arc::<MemStore>::default()).unwrap();
        for table in [&mut table, &mut whole] {
            table.apply(1, batch(&vec![(1, Some(1)), (2, Some(2)), (3, Some(3))]));
        }
        write(&mut table);
        let flip_a_key = || {
            let db = rusqlite::Connection::open(dir.path().join("store/rows.db")).unwrap();
            let flip = "UPDATE rows SET k = x'000000036303' WHERE k = x'000000036302'";
            assert_eq!(db.execute(flip, []).unwrap(), 1);
        };

        flip_a_key();
        let (mut copying, page) = (TableCopy::over_damage(), whole.page(&[], 200).unwrap());
        assert!(copying.take(&mut table, page.clone()).is_err());
        write(&mut table);
        copying.take(&mut table, page).unwrap();
        write(&mut table);
        table.forget_damage().unwrap();
        assert_eq!(rows(&table), rows(&whole));

        flip_a_key();
        remove_rows(&*store, ShardId(3)).unwrap();
        assert_eq!(store.keys(&[0], &[1], 9, false), Ok(vec![]));
    }

    /// Rows of a table on sled, one with a wrong checksum.
    #[test]
    fn table_copy_overwrites_damaged_rows() {
        let dir = tempfile::tempdir().unwrap();
        let store =
            Arc::new(SledStore::open(dir.path(), &SledOptions { cache_bytes: 1 << 20 }).unwrap());
        let mut table = Table::open(ShardId(3), store.clone()).unwrap();
        let mut whole = Table::open(ShardId(3), Arc::<MemStore>::default()).unwrap();
        for table in [&mut table, &mut whole] {
            table.apply(1, batch(&vec![(1, Some(1)), (2, Some(2)), (3, Some(3))]));
        }
        whole.apply(2, batch(&vec![(3, None)]));
        table.begin_checkpoint().unwrap().write(&*store, 7).unwrap();
        table.end_checkpoint(true);
        for key in [[0, 0, 0, 3, b'a' + 2, 2], [0, 0, 0, 3, b'a' + 3, 3]] {
            store.damage(&key);
        }
        assert!(!table.has_damage());
        assert!(table.scan_committed(ROWS.0, ROWS.1, 9).is_err());
        assert!(table.take_damage().unwrap().contains("000000036302"));
        let mut copying = TableCopy::over_damage();
        copying.take(&mut table, whole.page(copying.next(), 200).unwrap()).unwrap();
        assert!(copying.is_done() && !copying.is_whole(&table));
        table.apply(2, batch(&vec![(3, None)]));
        assert!(!copying.is_whole(&table));
        table.begin_checkpoint().unwrap().write(&*store, 7).unwrap();
        table.end_checkpoint(true);
        assert!(copying.is_whole(&table));
        assert_eq!(rows(&table), rows(&whole));
        assert_eq!(table.take_damage(), None);
        store.damage(&[0, 0, 0, 3, b'a' + 1, 1]);
        remove_rows(&*store, ShardId(3)).unwrap();
        assert_eq!(store.keys(&[0], &[1], 9, false), Ok(vec![]));
    }
}
