//! Pages of lists, and the merge of several shards' pages.

use std::collections::HashSet;

use bytes::Bytes;
use everspan_types::{Error, Result, RunId, Time, decode, encode, filter::ListOrder};
use serde::{Deserialize, Serialize};

use crate::{
    Record,
    by_start::StartSearch,
    order::{position, previous_position},
    scan::{Cursor, ScanPosition, Search, walk},
};

/// Approximate size of a page's records, in bytes. By default, clients accept messages of up to 4 MB.
pub(crate) const PAGE_BYTES: usize = 3 << 20;

/// A page of a list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ListPage {
    /// In the order of the query.
    pub records: Vec<Record>,
    /// The end of the page, if there may be more after it.
    pub next: Option<Cursor>,
}

/// Where a search continues later.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SearchPosition {
    scan: ScanPosition,
    /// Only for a list by start time.
    by_start: Option<Box<StartSearch>>,
}

impl From<Option<Cursor>> for SearchPosition {
    fn from(after: Option<Cursor>) -> Self {
        Self { scan: after.into(), by_start: None }
    }
}

impl SearchPosition {
    /// True if a page may end here: see [`page_until`]. A list by start time first scans without advancing.
    #[must_use]
    pub fn may_end_page(&self) -> bool {
        self.by_start.as_ref().is_none_or(|search| search.has_advanced())
    }
}

/// The position at which a client's next page starts.
#[derive(Clone, Debug, PartialEq)]
pub struct PageToken {
    /// Checksum of the query that the token belongs to.
    pub query: u32,
    pub cursor: Cursor,
    /// The time of `NOW()` on the first page, if the filter has it.
    pub now: Option<Time>,
}

/// The version of tokens with a time. Those without one keep version 1, which earlier releases read.
const TOKEN_WITH_TIME: u8 = 2;

impl PageToken {
    /// The token in its opaque form.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        match self.now {
            None => encode(1, &(self.query, self.cursor)).into(),
            Some(now) => encode(TOKEN_WITH_TIME, &(self.query, self.cursor, now)).into(),
        }
    }

    /// Reads a token from its opaque form.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for anything but a token of this server.
    pub fn from_bytes(raw: &[u8]) -> Result<Self> {
        let token = if raw.first() == Some(&TOKEN_WITH_TIME) {
            decode(TOKEN_WITH_TIME, raw).map(|(query, cursor, now)| Self {
                query,
                cursor,
                now: Some(now),
            })
        } else {
            decode(1, raw).map(|(query, cursor)| Self { query, cursor, now: None })
        };
        token.map_err(|_| Error::invalid("unable to deserialize page token"))
    }
}

/// A page of at most `limit` records after `after`. It has fewer if the records are large.
///
/// # Errors
/// If rows are unreadable.
pub fn list(search: Search<'_>, after: Option<&Cursor>, limit: usize) -> Result<ListPage> {
    let mut found = Vec::new();
    list_part(search, (after.copied().into(), usize::MAX), limit, &mut found)?;
    Ok(page_of(found, limit, search.query.order))
}

/// Continues a page in `found`, and scans a limited number of records. Returns where to continue if the limit
/// was reached. Otherwise [`page_of`] builds the page.
///
/// # Errors
/// If rows are unreadable.
pub fn list_part(
    search: Search<'_>,
    (from, reads): (SearchPosition, usize),
    limit: usize,
    found: &mut Vec<Record>,
) -> Result<Option<SearchPosition>> {
    let mut bytes: usize = found.iter().map(Record::size).sum();
    let older: HashSet<RunId> = found.iter().map(|record| record.run_id).collect();
    let visit = |record: Record| {
        // The run closed since the previous part. List it once, or later records would seem to belong to this
        // page.
        if older.contains(&record.run_id) {
            found.retain(|older| older.run_id != record.run_id);
            bytes = found.iter().map(Record::size).sum();
        }
        bytes += record.size();
        found.push(record);
        found.len() <= limit && (bytes <= PAGE_BYTES || found.len() == 1)
    };
    let requested = limit.saturating_add(1);
    if !search.query.order.is_by_start() {
        let next = walk(search, (from.scan, reads), requested, visit)?;
        return Ok(next.map(|scan| SearchPosition { scan, by_start: None }));
    }
    let state = match from.by_start {
        Some(state) => *state,
        None => StartSearch::new(from.scan.after, requested),
    };
    let next = state.walk(search, reads, visit)?;
    Ok(next.map(|next| SearchPosition { scan: next.after.into(), by_start: Some(Box::new(next)) }))
}

/// Builds a page from records that were found in parts.
#[must_use]
pub fn page_of(found: Vec<Record>, limit: usize, order: ListOrder) -> ListPage {
    cut(found, limit, order, None)
}

/// Like [`page_of`], for a merge. The page ends right before the next record, so that the merge requests more only
/// if it needs that record.
#[must_use]
pub fn source_page(found: Vec<Record>, limit: usize, order: ListOrder) -> ListPage {
    let before_next = found.get(limit).and_then(|next| previous_position(position(order, next)));
    let page = page_of(found, limit, order);
    let next = before_next.filter(|_| page.records.len() == limit).map(Cursor).or(page.next);
    ListPage { next, ..page }
}

/// Builds a page from the parts so far. The next page continues at `end`, which must allow that.
#[must_use]
pub fn page_until(
    found: Vec<Record>,
    limit: usize,
    order: ListOrder,
    end: &SearchPosition,
) -> ListPage {
    cut(found, limit, order, end.scan.after)
}

/// Keeps `limit` records, or as many as fit into a page. An extra record means that there is a next page, and
/// so does `next`.
fn cut(mut records: Vec<Record>, limit: usize, order: ListOrder, next: Option<Cursor>) -> ListPage {
    let mut bytes = 0;
    let fit = records.iter().take_while(|record| {
        bytes += record.size();
        bytes <= PAGE_BYTES
    });
    let limit = limit.min(fit.count().max(1));
    let has_more = records.len() > limit;
    records.truncate(limit);
    let last = records.last().filter(|_| has_more).map(|r| Cursor(position(order, r)));
    ListPage { records, next: last.or(next) }
}

/// The numbers of the pages whose search must continue before [`merge_pages`] has a record or the end of the list.
/// Such a page is empty, and ends before the first record of the others.
#[must_use]
pub fn lagging_pages(pages: &[ListPage], order: ListOrder) -> Vec<usize> {
    let first =
        pages.iter().filter_map(|page| page.records.first()).map(|r| position(order, r)).min();
    let lags = |page: &ListPage| {
        page.next.is_some_and(|Cursor(end)| first.is_none_or(|first| end < first))
    };
    (0..pages.len()).filter(|n| lags(&pages[*n])).collect()
}

/// Merges the pages of several shards, for the same query and cursor.
#[must_use]
pub fn merge_pages(pages: Vec<ListPage>, limit: usize, order: ListOrder) -> ListPage {
    // Nothing is known after the end of the shortest page.
    let known = pages.iter().filter_map(|p| p.next).min();
    let mut records: Vec<Record> = pages.into_iter().flat_map(|p| p.records).collect();
    if let Some(Cursor(known)) = known {
        records.retain(|r| position(order, r) <= known);
    }
    records.sort_by_cached_key(|r| position(order, r));
    // A run that moves between shards meanwhile can be in both pages.
    records.dedup_by(|a, b| a.run_id == b.run_id && position(order, a) == position(order, b));
    cut(records, limit, order, known)
}
