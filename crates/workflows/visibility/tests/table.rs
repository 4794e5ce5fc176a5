//! A shard's rows in memory. Counts how much is read.

use std::{cell::Cell, collections::BTreeMap, ops::Bound};

use bytes::Bytes;
use everspan_types::{NamespaceId, Result};
use everspan_visibility::{
    Cursor, PageToken, Query, Record, Rows, Search, change, extra_change, list, value_change,
};
use uuid::Uuid;

pub(crate) const PREFIX: &[u8] = b"v";
pub(crate) const EXTRA: &[u8] = b"x";
pub(crate) const VALUES: &[u8] = b"y";
pub(crate) const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(7));

#[derive(Default)]
pub(crate) struct Table {
    pub(crate) rows: BTreeMap<Bytes, Bytes>,
    pub(crate) reads: Cell<usize>,
}

impl Rows for Table {
    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        if start >= end {
            return Ok(Vec::new());
        }
        let range = (Bound::Included(start), Bound::Excluded(end));
        let found = self.rows.range::<[u8], _>(range).take(limit);
        let found: Vec<_> = found.map(|(k, v)| (k.clone(), v.clone())).collect();
        self.reads.set(self.reads.get() + found.len());
        Ok(found)
    }
    fn scan_back(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        let range = (Bound::Included(start), Bound::Excluded(end));
        let found = self.rows.range::<[u8], _>(range).rev().take(limit);
        let found: Vec<_> = found.map(|(k, v)| (k.clone(), v.clone())).collect();
        self.reads.set(self.reads.get() + found.len());
        Ok(found)
    }
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.reads.set(self.reads.get() + 1);
        Ok(self.rows.get(key).cloned())
    }
}

impl Table {
    pub(crate) fn of(records: &[Record]) -> Table {
        let mut table = Table::default();
        for record in records {
            table.change(None, Some(record));
        }
        table
    }

    pub(crate) fn change(&mut self, old: Option<&Record>, new: Option<&Record>) {
        let mut ops = change(PREFIX, old, new);
        extra_change(EXTRA, old, new, &mut ops);
        value_change(VALUES, old, new, &mut ops);
        for (key, value) in ops {
            match value {
                Some(value) => assert_ne!(self.rows.insert(key, value.clone()), Some(value)),
                None => assert!(self.rows.remove(&key).is_some()),
            }
        }
    }

    pub(crate) fn pages(&self, query: &Query, sizes: &[usize]) -> Vec<Record> {
        let mut all = Vec::new();
        let mut after: Option<Cursor> = None;
        for size in sizes.iter().cycle() {
            let page = list(search(self, query), after.as_ref(), *size).unwrap();
            assert!(page.records.len() == *size || page.next.is_none());
            all.extend(page.records);
            let Some(next) = page.next else { break };
            let token = PageToken { query: query.checksum(), cursor: next, now: None };
            after = Some(PageToken::from_bytes(&token.to_bytes()).unwrap().cursor);
        }
        all
    }
}

/// Searches a table for a query.
pub(crate) fn search<'a>(rows: &'a Table, query: &'a Query) -> Search<'a> {
    Search {
        rows,
        prefix: PREFIX,
        extra_prefix: Some(EXTRA),
        value_prefix: Some(VALUES),
        namespace: NAMESPACE,
        query,
    }
}
