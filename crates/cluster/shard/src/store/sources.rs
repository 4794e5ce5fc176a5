//! Rows of waiting tasks, by the worker versions that they are for.
//!
//! A waiting task of a pinned run has its row in the queue of the run's version. All other tasks
//! have theirs in the plain queue. Brokers keep one queue per version. It contains the rows of that
//! version's queue, and those rows of the plain queue that the routing currently assigns to the
//! version.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use everspan_broker::{BacklogPage, BacklogPosition, BacklogRequest};
use everspan_execution::waiting_tasks;
use everspan_storage::Table;
use everspan_types::{
    NamespaceId, Offer, QueueKey, QueueRoute, Result, Routing, RunId, ShardId, TaskKind, Version,
    plain_queue,
};

use crate::{
    rows::{
        ReadRows,
        backlog::{LANES_MAX, first_position, past_lane, runs_in},
        keys::{self, Backlog},
    },
    store::ShardStore,
};

/// Most tasks of an unversioned queue that one read visits to find those for a worker version. The next read continues
/// after them.
const SCANNED_MAX: usize = 10_000;

/// Least number of rows read at a time.
const STEP: usize = 100;

/// A range of stored waiting tasks from which a broker reads its queue.
struct Source {
    /// The key prefix of the waiting tasks in this range.
    prefix: Vec<u8>,
    /// If set, selects only the tasks whose workflow this route assigns to this worker version.
    part: Option<(Arc<QueueRoute>, Option<Version>)>,
}

/// A page of waiting tasks, read from one key range of a broker's queue.
#[derive(Default)]
struct SourcePage {
    offers: Vec<(BacklogPosition, Offer)>,
    /// Where the next page starts, if there is one.
    next: Option<BacklogPosition>,
}

/// Reads the backlog of a shard for brokers.
pub(super) struct BacklogReader<'a> {
    pub(super) shard: ShardId,
    pub(super) table: &'a Table,
    pub(super) routing: &'a Routing,
}

impl BacklogReader<'_> {
    /// Reads a page of a queue's backlog for its broker.
    pub(super) fn read(&self, request: &BacklogRequest) -> Result<BacklogPage> {
        let sources = self.sources(&request.queue);
        let mut page = BacklogPage::default();
        for position in &request.lanes {
            match request.limit.saturating_sub(page.offers.len()) {
                0 => page.more.push(*position),
                room => self.read_lane(request, &sources, *position, room, &mut page)?,
            }
        }
        let Some(mut from) = request.lane_scan else { return Ok(page) };
        for _ in 0..LANES_MAX {
            let room = request.limit.saturating_sub(page.offers.len());
            if room == 0 {
                page.lane_scan = Some(from);
                return Ok(page);
            }
            let firsts =
                sources.iter().map(|source| first_position(self.table, &source.prefix, from));
            let firsts = firsts.collect::<Result<Vec<_>>>()?;
            let Some(first) = firsts.into_iter().flatten().min() else { return Ok(page) };
            self.read_lane(request, &sources, first, room, &mut page)?;
            match past_lane(first.lane) {
                Some(next) => from = next,
                None => return Ok(page),
            }
        }
        page.lane_scan = Some(from);
        Ok(page)
    }

    fn read_lane(
        &self,
        request: &BacklogRequest,
        sources: &[Source],
        from: BacklogPosition,
        room: usize,
        page: &mut BacklogPage,
    ) -> Result<()> {
        let limit = room.min(request.lane_limit);
        let part = (from, past_lane(from.lane));
        let (mut offers, mut next) = (Vec::new(), None);
        for source in sources {
            let found = self.read_source(request, source, part, limit)?;
            offers.extend(found.offers);
            next = [next, found.next].into_iter().flatten().min();
        }
        if sources.len() > 1 {
            // Sort the tasks, and keep those before the first position that was not read.
            offers.sort_by_key(|(position, _)| *position);
            if let Some((position, _)) = offers.get(limit) {
                next = Some(next.map_or(*position, |next| next.min(*position)));
            }
            offers.retain(|(position, _)| next.is_none_or(|next| *position < next));
        }
        page.more.extend(next);
        page.offers.extend(offers.into_iter().map(|(_, offer)| offer));
        Ok(())
    }

    fn offer_of_row(
        &self,
        queue: &QueueKey,
        run_id: RunId,
        sequence: u64,
        value: &Bytes,
    ) -> Option<Offer> {
        let task = Backlog::from_bytes(value).ok()?;
        Some(Offer {
            queue: queue.clone(),
            shard: self.shard,
            workflow_id: task.workflow_id,
            run_id,
            task: task.task,
            sequence,
            priority: task.priority,
            sticky: task.sticky,
        })
    }

    /// The key ranges of the waiting tasks that belong to a broker's queue: its own, and for a worker version also its
    /// part of the unversioned queue.
    fn sources(&self, queue: &QueueKey) -> Vec<Source> {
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

    /// Reads at most `limit` waiting tasks of one key range, from position `from` up to `end`.
    fn read_source(
        &self,
        request: &BacklogRequest,
        source: &Source,
        (from, end): (BacklogPosition, Option<BacklogPosition>),
        limit: usize,
    ) -> Result<SourcePage> {
        let prefix = &source.prefix;
        let mut start = keys::backlog_key_at(prefix, &from);
        let end =
            end.map_or_else(|| keys::past(prefix), |next| keys::backlog_key_at(prefix, &next));
        let step = if source.part.is_some() { limit.max(STEP) } else { limit };
        let mut found = SourcePage::default();
        let mut scanned = 0;
        loop {
            let rows = self.table.rows(&start, &end, step + 1)?;
            found.next = None;
            for (n, (key, value)) in rows.iter().enumerate() {
                let Some(position) = keys::parse_backlog(prefix, key) else { continue };
                if n == step || found.offers.len() == limit {
                    found.next = Some(position);
                    break;
                }
                let offer =
                    self.offer_of_row(&request.queue, position.run, position.sequence, value);
                let is_meant = |offer: &Offer| {
                    source.part.as_ref().is_none_or(|(route, version)| {
                        route.target(&offer.workflow_id, false).version == *version
                    })
                };
                found.offers.extend(offer.filter(is_meant).map(|offer| (position, offer)));
            }
            scanned += step;
            match found.next {
                Some(next) if found.offers.len() < limit && scanned < SCANNED_MAX => {
                    start = keys::backlog_key_at(prefix, &next);
                }
                _ => return Ok(found),
            }
        }
    }
}

/// Once a task queue has this many waiting tasks, a list query for the runs with a task waiting there checks each run
/// instead of reading the queue's backlog.
const TASKS_LISTED: usize = 1_024;
/// Rows that one step of the search for sticky tasks reads.
const STICKY_STEP: usize = 64;

impl ShardStore {
    /// The broker queue for a task of a workflow: the queue of the worker version that the task is routed to, or else
    /// `queue`.
    pub(crate) fn broker_queue(&self, queue: QueueKey, workflow_id: &str, ramps: bool) -> QueueKey {
        let Some(route) = self.routing.of(&queue) else { return queue };
        match &route.target(workflow_id, ramps).version {
            Some(version) => QueueKey { name: version.queue(&queue.name), ..queue },
            None => queue,
        }
    }

    /// Reads a page of a queue's backlog for its broker.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn backlog(&self, request: &BacklogRequest) -> Result<BacklogPage> {
        BacklogReader { shard: self.id, table: &self.table, routing: &self.routing }.read(request)
    }

    /// The next tasks of sticky queues from the key `from` on, and the key at which they continue. It reads only one
    /// row of each normal queue.
    pub(crate) fn sticky_tasks(&self, mut from: Vec<u8>) -> Result<(Vec<Offer>, Option<Vec<u8>>)> {
        let reader = BacklogReader { shard: self.id, table: &self.table, routing: &self.routing };
        let (mut offers, end) = (Vec::new(), keys::past(keys::BACKLOG));
        for _ in 0..STICKY_STEP {
            let Some((key, value)) = self.scan(&from, &end, 1)?.pop() else {
                return Ok((offers, None));
            };
            let prefix = keys::queue_prefix(&key).unwrap_or(&key);
            let task = keys::parse_queue(&key).zip(keys::parse_backlog(prefix, &key));
            let offer = task
                .and_then(|(queue, at)| reader.offer_of_row(&queue, at.run, at.sequence, &value));
            let offer = offer.filter(|offer| offer.sticky);
            from = keys::past(if offer.is_some() { &key } else { prefix });
            offers.extend(offer);
        }
        Ok((offers, Some(from)))
    }

    /// The runs with a task waiting in the queues of this name, of any kind and worker version. None if a queue has
    /// [`TASKS_LISTED`] tasks or more.
    pub(crate) fn runs_in_queue(
        &self,
        namespace: NamespaceId,
        name: &str,
    ) -> Result<Option<Vec<RunId>>> {
        let mut runs = BTreeSet::new();
        for kind in [TaskKind::Workflow, TaskKind::Activity, TaskKind::Nexus] {
            let plain = QueueKey { namespace, kind, name: name.to_owned() };
            let mut names = vec![plain.name.clone()];
            if let Some(route) = self.routing.of(&plain) {
                names.extend(route.versions.iter().map(|version| version.queue(name)));
            }
            for name in names {
                let queue = QueueKey { name, ..plain.clone() };
                match runs_in(&self.table, &queue, TASKS_LISTED)? {
                    (_, TASKS_LISTED) => return Ok(None),
                    (found, _) => runs.extend(found),
                }
            }
        }
        Ok(Some(runs.into_iter().collect()))
    }

    /// The names of the task queues in which a run's tasks wait, without the worker version.
    pub(crate) fn queues_of_run(&self, run: RunId) -> Result<Vec<String>> {
        let run = self.load_any(run)?.filter(|run| run.state().is_running());
        let tasks = run.map(|run| waiting_tasks(run.state())).unwrap_or_default();
        Ok(tasks.iter().map(|task| plain_queue(&task.queue).to_owned()).collect())
    }
}
