//! Copies another replica's rows to this one, a page at a time. It picks the next page and the node to
//! request it from. [`TableCopy`] says why the result is correct.

use bytes::Bytes;

use crate::{Batch, Error as StoreError, Page, Table, TableCopy};

/// A request for one page of rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The node that serves the page.
    pub node: u64,
    /// Log index that the rows must have at least.
    pub index: u64,
    /// Key of the first row.
    pub from: Bytes,
    /// Request number, returned with the page.
    pub number: u64,
}

/// The outcome of a page request.
#[derive(Debug)]
pub enum PageOutcome<E> {
    /// The page belongs to an earlier request.
    Ignored,
    /// This node refused. The next request goes to another node.
    Refused(u64, E),
    /// The table could not store the page.
    Unstored(StoreError),
    /// The table has the page, of this many bytes, and more pages follow.
    More(usize),
    /// The table has the last page.
    All,
}

/// A running copy of another replica's rows.
#[derive(Debug)]
pub struct RowCopy {
    copying: TableCopy,
    /// The node that serves the page.
    from: u64,
    bytes: u64,
    /// Number of the latest request; other pages belong to earlier copies.
    requested: u64,
}

impl RowCopy {
    /// Starts a copy from this node.
    #[must_use]
    pub fn new(copying: TableCopy, from: u64) -> Self {
        Self { copying, from, bytes: 0, requested: 0 }
    }

    /// The node that sends the rows.
    #[must_use]
    pub fn from(&self) -> u64 {
        self.from
    }

    /// The log index where entries follow; 0 if this replica has all entries.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.copying.index()
    }

    /// Bytes of rows received.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// True once the table has all pages.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.copying.is_done()
    }

    /// See [`TableCopy::is_whole`].
    #[must_use]
    pub fn is_whole(&self, table: &Table) -> bool {
        self.copying.is_whole(table)
    }

    /// See [`TableCopy::record_commit`].
    pub fn record_commit(&mut self, batch: &Batch) {
        self.copying.record_commit(batch);
    }

    /// See [`TableCopy::restart`].
    pub fn restart(&mut self) {
        self.copying.restart();
    }

    /// Requests the next page. Each request needs its own `number`.
    pub fn fetch(&mut self, table: &Table, number: u64) -> Fetch {
        self.requested = number;
        let (index, from) = self.copying.begin_request(table);
        Fetch { node: self.from, index, from, number }
    }

    /// Stores a page, or handles a refusal. `others` are the nodes that may have one.
    pub fn take<E>(
        &mut self,
        table: &mut Table,
        number: u64,
        page: Result<Page, E>,
        others: &[u64],
    ) -> PageOutcome<E> {
        if number != self.requested {
            return PageOutcome::Ignored;
        }
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                let refused = self.from;
                // Any replica with the wanted index will do.
                let next = others.iter().position(|node| *node == refused).map_or(0, |n| n + 1);
                if let Some(other) = others.get(next % others.len().max(1)) {
                    self.from = *other;
                }
                return PageOutcome::Refused(refused, error);
            }
        };
        let bytes = page.bytes();
        if let Err(error) = self.copying.take(table, page) {
            return PageOutcome::Unstored(error);
        }
        self.bytes += bytes as u64;
        if self.copying.is_done() { PageOutcome::All } else { PageOutcome::More(bytes) }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use everspan_base::ShardId;

    use super::*;
    use crate::MemStore;

    fn table() -> Table {
        Table::open(ShardId(1), Arc::new(MemStore::default())).unwrap()
    }

    #[test]
    fn row_copy_tries_next_node_after_refusal() {
        let mut table = table();
        let mut copy = RowCopy::new(TableCopy::new(5, 1), 9);
        let mut requested = Vec::new();
        for number in 1..=4 {
            requested.push(copy.fetch(&table, number).node);
            let refused = Err("not now");
            let taken = copy.take(&mut table, number, refused, &[1, 2]);
            assert!(matches!(taken, PageOutcome::Refused(..)), "{taken:?}");
        }
        assert_eq!(requested, [9, 1, 2, 1]);
        let taken = copy.take(&mut table, 5, Err("not now"), &[]);
        assert!(matches!(taken, PageOutcome::Ignored), "{taken:?}");
    }

    #[test]
    fn row_copy_transfers_all_rows() {
        let (mut source, mut table) = (table(), table());
        let mut batch = Batch::default();
        for n in 1..=200u8 {
            batch.put(vec![n], vec![n; 50]);
        }
        source.apply(7, batch);
        let mut copy = RowCopy::new(TableCopy::new(7, 1), 2);
        for number in 1.. {
            let fetch = copy.fetch(&table, number);
            assert_eq!((fetch.index, fetch.node), (7, 2));
            let page = source.page(&fetch.from, 1_000);
            match copy.take(&mut table, number, page, &[]) {
                PageOutcome::More(bytes) => assert!(bytes >= 1_000),
                PageOutcome::All => break,
                other => panic!("{other:?}"),
            }
        }
        let rows = |table: &Table| table.scan_committed(&[1], &[255], usize::MAX).unwrap();
        assert_eq!(rows(&source), rows(&table));
        assert_eq!(copy.bytes(), 200 * 51);
    }
}
