//! Builds one page from many sources, and reads little more than the page has.
//!
//! A source is a shard, or a node with several. Each first sends about its share of the page. Only sources whose
//! records end before the page does send more, several times as many in each round.

use std::collections::HashSet;

use everspan_types::filter::ListOrder;

use crate::{
    Cursor, ListPage, Record, order,
    page::{PAGE_BYTES, lagging_pages, merge_pages},
};

/// How many times more records a source sends in its next round.
const GROWTH: usize = 4;

/// A request for the next records of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceRequest {
    /// The number of the source.
    pub source: usize,
    pub after: Option<Cursor>,
    /// Most records in the reply.
    pub limit: usize,
}

/// The last request that a source answered.
#[derive(Clone, Copy, Debug, Default)]
struct SourceState {
    limit: usize,
    /// True if its page was short: it ran out of time or of bytes.
    is_paused: bool,
}

/// A page that is being merged. Send [`Self::first_requests`], then [`Self::next_requests`] until there are none, and
/// [`Self::add`] each reply.
#[derive(Debug)]
pub struct ListMerge {
    limit: usize,
    order: ListOrder,
    /// All that each source has sent.
    pages: Vec<ListPage>,
    states: Vec<SourceState>,
}

impl ListMerge {
    /// Begins a page of at most `limit` records.
    #[must_use]
    pub fn new(sources: usize, limit: usize, order: ListOrder) -> Self {
        let (pages, states) =
            (vec![ListPage::default(); sources], vec![SourceState::default(); sources]);
        Self { limit: limit.max(1), order, pages, states }
    }

    /// A request for each source. `shards` has the number of shards of each.
    #[must_use]
    pub fn first_requests(&self, after: Option<Cursor>, shards: &[usize]) -> Vec<SourceRequest> {
        let all = shards.iter().sum::<usize>().max(1);
        let request = |(source, shards): (usize, &usize)| {
            let share = self.limit.saturating_mul(*shards) / all;
            // Runs are spread by a hash, so the standard deviation of a share is about its root.
            let limit = share.saturating_add(share.isqrt() * 3 / 2 + 1).min(self.limit);
            SourceRequest { source, after, limit }
        };
        shards.iter().enumerate().map(request).collect()
    }

    /// Adds the reply to a request.
    pub fn add(&mut self, request: SourceRequest, page: ListPage) {
        let is_paused = page.next.is_some() && page.records.len() < request.limit;
        self.states[request.source] = SourceState { limit: request.limit, is_paused };
        let sent = &mut self.pages[request.source];
        if sent.records.is_empty() {
            *sent = page;
            return;
        }
        // A run that closed since the previous round comes again. List it once.
        let newer: HashSet<_> = page.records.iter().map(|record| record.run_id).collect();
        sent.records.retain(|record| !newer.contains(&record.run_id));
        sent.records.extend(page.records);
        sent.next = page.next;
    }

    /// The requests that fill the page. None once it is full, has the end of the list, or reaches a paused source.
    #[must_use]
    pub fn next_requests(&self) -> Vec<SourceRequest> {
        let records = self.pages.iter().flat_map(|page| &page.records);
        let mut known: Vec<(Cursor, &Record)> =
            records.map(|r| (Cursor(order::position(self.order, r)), r)).collect();
        known.sort_unstable_by_key(|(position, _)| *position);
        let mut bytes = 0;
        let last = known.iter().zip(1..).find(|((_, record), count)| {
            bytes += record.size();
            *count >= self.limit || bytes > PAGE_BYTES
        });
        let sources = || self.pages.iter().zip(&self.states).enumerate();
        let pauses =
            sources().filter_map(|(_, (page, state))| page.next.filter(|_| state.is_paused));
        let end = pauses.chain(last.map(|((position, _), _)| *position)).min();
        let short: Vec<_> = sources()
            .filter_map(|(source, (page, state))| Some((source, page.next?, state.limit)))
            .filter(|(_, next, _)| end.is_none_or(|end| *next < end))
            .collect();
        let request = |&(source, next, before): &(usize, Cursor, usize)| {
            let taken = known.partition_point(|(position, _)| *position <= next);
            let room = self.limit.saturating_sub(taken).max(1);
            let limit = before.saturating_mul(GROWTH).max(room / short.len()).min(room);
            SourceRequest { source, after: Some(next), limit }
        };
        short.iter().map(request).collect()
    }

    /// The requests that continue paused searches, if the page would be empty before the end of the list. Nothing
    /// matches up to the least of their positions.
    #[must_use]
    pub fn lagging_requests(&self) -> Vec<SourceRequest> {
        let request = |source: usize| SourceRequest {
            source,
            after: self.pages[source].next,
            limit: self.states[source].limit,
        };
        lagging_pages(&self.pages, self.order).into_iter().map(request).collect()
    }

    /// The page. It has every record up to its end, whichever requests were sent.
    #[must_use]
    pub fn into_page(self) -> ListPage {
        merge_pages(self.pages, self.limit, self.order)
    }
}
