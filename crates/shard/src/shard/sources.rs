//! Rows of waiting tasks, by the worker versions that they are for.
//!
//! A waiting task of a pinned run has its row in the queue of the run's version. All other tasks
//! have theirs in the plain queue. Brokers keep one queue per version. It contains the rows of that
//! version's queue, and those rows of the plain queue that the routing currently assigns to the
//! version.

use std::sync::Arc;

use everspan_broker::{BacklogPosition, BacklogRequest};
use everspan_types::{Offer, QueueKey, QueueRoute, Result, Version};

use crate::{rows::keys, shard::Shard};

/// Most rows of a plain queue that one read visits to find those of a version. The next read
/// continues after them.
const SCANNED_MAX: usize = 10_000;

/// Least number of rows read at a time.
const STEP: usize = 100;

/// A range of rows that belongs to a broker's queue.
pub(crate) struct Source {
    /// The prefix of their keys.
    pub(crate) prefix: Vec<u8>,
    /// Selects the rows whose workflow is routed to this version; none for all rows.
    part: Option<(Arc<QueueRoute>, Option<Version>)>,
}

/// A page of tasks from a source.
#[derive(Default)]
pub(crate) struct SourcePage {
    pub(crate) offers: Vec<(BacklogPosition, Offer)>,
    /// Where the next page starts, if there is one.
    pub(crate) next: Option<BacklogPosition>,
}

impl Shard {
    /// The sources of a broker's queue.
    pub(crate) fn sources(&self, queue: &QueueKey) -> Vec<Source> {
        let own = |part| Source { prefix: keys::queue(queue), part };
        let Some((version, plain)) = Version::of_queue(&queue.name) else {
            return vec![own(self.routing.of(queue).map(|route| (route, None)))];
        };
        let plain = QueueKey { name: plain.to_owned(), ..queue.clone() };
        let route = self.routing.of(&plain).filter(|route| route.leads_to(Some(&version)));
        let shared = route.map(|route| Source {
            prefix: keys::queue(&plain),
            part: Some((route, Some(version))),
        });
        [own(None)].into_iter().chain(shared).collect()
    }

    /// Reads at most `limit` tasks of a source, from a place up to `end`.
    pub(crate) fn read_source(
        &self,
        request: &BacklogRequest,
        source: &Source,
        (from, end): (BacklogPosition, Option<BacklogPosition>),
        limit: usize,
    ) -> Result<SourcePage> {
        let prefix = &source.prefix;
        let mut start = keys::backlog_place(prefix, &from);
        let end = end.map_or_else(|| keys::past(prefix), |next| keys::backlog_place(prefix, &next));
        let step = if source.part.is_some() { limit.max(STEP) } else { limit };
        let mut found = SourcePage::default();
        let mut scanned = 0;
        loop {
            let rows = self.scan(&start, &end, step + 1)?;
            found.next = None;
            for (n, (key, value)) in rows.iter().enumerate() {
                let Some(place) = keys::parse_backlog(prefix, key) else { continue };
                if n == step || found.offers.len() == limit {
                    found.next = Some(place);
                    break;
                }
                let offer = self.offer_of_row(&request.queue, place.run, place.sequence, value);
                let is_meant = |offer: &Offer| {
                    source.part.as_ref().is_none_or(|(route, version)| {
                        route.target(&offer.workflow_id, false).version == *version
                    })
                };
                found.offers.extend(offer.filter(is_meant).map(|offer| (place, offer)));
            }
            scanned += step;
            match found.next {
                Some(next) if found.offers.len() < limit && scanned < SCANNED_MAX => {
                    start = keys::backlog_place(prefix, &next);
                }
                _ => return Ok(found),
            }
        }
    }

    /// The broker's queue for a task of a workflow.
    pub(crate) fn broker_queue(&self, queue: QueueKey, workflow_id: &str, ramps: bool) -> QueueKey {
        let Some(route) = self.routing.of(&queue) else { return queue };
        match &route.target(workflow_id, ramps).version {
            Some(version) => QueueKey { name: version.queue(&queue.name), ..queue },
            None => queue,
        }
    }
}
