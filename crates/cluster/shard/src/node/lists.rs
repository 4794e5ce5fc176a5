//! Lists and counts over all shards.
//!
//! A [`ListMerge`] decides how many records to request from each source. Each other node merges the lists of its
//! shards.
//!
//! A shard stops searching after a short time, and returns its matches so far. But clients treat an empty page
//! as the end of the list. So this node requests more until it has a record or reaches the end.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use everspan_types::{Error, NamespaceId, Result, ShardId, Slots, Time};
use everspan_visibility::{
    self as visibility, Counts, Cursor, ListMerge, ListPage, Query, SourceRequest,
};
use futures::future::try_join_all;
use tokio::time::Instant;

use crate::{
    node::{
        client::{Shards, time_left},
        sending::RESPONSE_TIMEOUT,
        wire::node_requests,
    },
    replica::{
        message::{ShardRequest, requests},
        request_types::{CountCall, ListCall},
    },
    routes::slot_search::SLOT_MOVE_RETRY_DELAY,
};

/// Timeout of a count on another node, which may read millions of records. A caller that gives up ends it sooner.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A shard or node from which a list query gets some of the records for its page.
enum ListSource {
    /// The leader of a shard, wherever it is.
    Shard(ShardId),
    /// This node's replica of a shard.
    Local(ShardId),
    /// Another node, which merges the lists of these shards.
    Node(u64, Vec<ShardId>),
}

/// Why the search for a page ended early.
enum ListFailure {
    Shard(Error),
    /// A node did not answer for all of its shards.
    Node,
    /// The shards' first replies cover some hash slots twice, or not at all, because slots are moving between shards.
    SlotsMove,
    /// Runs moved between shards since the first replies.
    SlotsMoved,
}

fn slots_move() -> Error {
    Error::unavailable("a shard split or merge is in progress")
}

/// Sends the requests of a [`ListMerge`].
struct PageSearch<'a> {
    shards: &'a Shards,
    namespace: NamespaceId,
    query: Arc<Query>,
    sources: Vec<ListSource>,
    /// The hash slots that each source's shards reported in their first reply, to detect slots that move during the
    /// search.
    slots: Vec<Vec<Slots>>,
    merge: ListMerge,
}

impl<'a> PageSearch<'a> {
    fn new(
        shards: &'a Shards,
        namespace: NamespaceId,
        query: Arc<Query>,
        sources: Vec<ListSource>,
        limit: usize,
    ) -> Self {
        let merge = ListMerge::new(sources.len(), limit, query.order());
        Self { shards, namespace, query, sources, slots: Vec::new(), merge }
    }

    /// Searches all shards until the page has a record, or the list ends. Advances `after` past records that do not
    /// match, so that another search need not read them again.
    async fn run(&mut self, after: &mut Option<Cursor>) -> Result<(), ListFailure> {
        self.begin(*after).await?;
        if !Slots::are_all(self.slots.iter().flatten().copied()) && !self.shards.is_frozen() {
            return Err(ListFailure::SlotsMove);
        }
        loop {
            self.fill().await?;
            let lagging = self.merge.lagging_requests();
            let Some(passed) = lagging.iter().filter_map(|request| request.after).min() else {
                return Ok(());
            };
            *after = Some(passed);
            self.round(lagging).await?;
        }
    }

    async fn begin(&mut self, after: Option<Cursor>) -> Result<(), ListFailure> {
        let size = |source: &ListSource| match source {
            ListSource::Shard(_) | ListSource::Local(_) => 1,
            ListSource::Node(_, shards) => shards.len(),
        };
        let sizes: Vec<usize> = self.sources.iter().map(size).collect();
        self.round(self.merge.first_requests(after, &sizes)).await
    }

    async fn fill(&mut self) -> Result<(), ListFailure> {
        loop {
            let requests = self.merge.next_requests();
            if requests.is_empty() {
                return Ok(());
            }
            self.round(requests).await?;
        }
    }

    async fn round(&mut self, requests: Vec<SourceRequest>) -> Result<(), ListFailure> {
        let replies: Vec<_> = requests.iter().map(|request| self.send(*request)).collect();
        for (request, (slots, page)) in requests.into_iter().zip(try_join_all(replies).await?) {
            match self.slots.get(request.source) {
                None => self.slots.push(slots),
                Some(first) if *first == slots => {}
                Some(_) => return Err(ListFailure::SlotsMoved),
            }
            self.merge.add(request, page);
        }
        Ok(())
    }

    async fn send(&self, request: SourceRequest) -> Result<(Vec<Slots>, ListPage), ListFailure> {
        let (SourceRequest { source, after, limit }, namespace) = (request, self.namespace);
        let call = ListCall { namespace, query: self.query.clone(), after, limit, part: None };
        let reply = match self.sources[source] {
            ListSource::Local(shard) => {
                self.shards.request_local(shard, ShardRequest::List(call)).await
            }
            ListSource::Shard(shard) => {
                self.shards.request_leader(shard, &requests::list(call), RESPONSE_TIMEOUT).await
            }
            ListSource::Node(node, ref shards) => {
                let request = node_requests::MergedList { shards: shards.clone(), list: call };
                let reply =
                    self.shards.routes().request_node(node, request, RESPONSE_TIMEOUT).await;
                return reply.map_err(|_| ListFailure::Node);
            }
        };
        reply.map(|(slots, page)| (vec![slots], page)).map_err(ListFailure::Shard)
    }
}

impl Shards {
    /// Runs a list or count of a client's connection when its turn has come. It may begin the search twice.
    ///
    /// # Errors
    /// Those of the search, and `RESOURCE_EXHAUSTED` if it would wait for about half of the time until `deadline`.
    pub async fn search_in_turn<T, F: Future<Output = Result<T>>>(
        &self,
        (namespace, connection): (NamespaceId, u64),
        deadline: Time,
        search: impl Fn() -> F,
    ) -> Result<T> {
        self.search_turns().run((namespace, connection), time_left(deadline), search).await
    }

    /// A page of a list over all shards. It is empty only if nothing after `after` matches, and then has no cursor for
    /// a next page. That may take as long as reading all records: drop the future to end the search.
    ///
    /// # Errors
    /// If any shard cannot answer.
    pub async fn list(
        &self,
        namespace: NamespaceId,
        query: Arc<Query>,
        mut after: Option<Cursor>,
        limit: usize,
    ) -> Result<ListPage> {
        self.list_from(namespace, query, &mut after, limit).await
    }

    /// Like [`Self::list`], but moves `after` over records that do not match. A caller that drops the future can
    /// continue from there.
    ///
    /// # Errors
    /// If any shard cannot answer.
    pub async fn list_from(
        &self,
        namespace: NamespaceId,
        query: Arc<Query>,
        after: &mut Option<Cursor>,
        limit: usize,
    ) -> Result<ListPage> {
        self.with_transfers_paused(self.search_all_slots(namespace, query, after, limit)).await
    }

    async fn search_all_slots(
        &self,
        namespace: NamespaceId,
        query: Arc<Query>,
        after: &mut Option<Cursor>,
        limit: usize,
    ) -> Result<ListPage> {
        let mut merges_on_nodes = true;
        let mut moving_since = None;
        loop {
            let sources = self.list_sources(merges_on_nodes);
            let mut search = PageSearch::new(self, namespace, query.clone(), sources, limit);
            match search.run(after).await {
                Ok(()) => return Ok(search.merge.into_page()),
                Err(ListFailure::Shard(error)) => return Err(error),
                // Requests to single shards find their leaders.
                Err(ListFailure::Node) => merges_on_nodes = false,
                Err(ListFailure::SlotsMoved) => moving_since = None,
                Err(ListFailure::SlotsMove) => {
                    if moving_since.get_or_insert_with(Instant::now).elapsed() >= RESPONSE_TIMEOUT {
                        return Err(slots_move());
                    }
                    tokio::time::sleep(SLOT_MOVE_RETRY_DELAY).await;
                }
            }
        }
    }

    /// The sources that a list query must ask to cover all shards. With `merges_on_nodes`, the shards that another node
    /// leads form one source.
    fn list_sources(&self, merges_on_nodes: bool) -> Vec<ListSource> {
        let routes = self.routes();
        if !merges_on_nodes || routes.peers().is_alone() {
            return routes.shards().map(ListSource::Shard).collect();
        }
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for shard in routes.shards() {
            let leader = routes.target(shard).filter(|node| *node == routes.leader(shard));
            let other = leader.filter(|node| *node != routes.peers().me());
            by_node.entry(other).or_default().push(shard);
        }
        let mut sources = Vec::new();
        for (node, shards) in by_node {
            match node {
                Some(node) if shards.len() > 1 => sources.push(ListSource::Node(node, shards)),
                _ => sources.extend(shards.into_iter().map(ListSource::Shard)),
            }
        }
        sources
    }

    /// Builds one merged list page from shards that this node leads, for another node, and returns it with the hash
    /// slots of each shard. The page may be empty before the end of the list.
    ///
    /// # Errors
    /// If any of them cannot answer here, or its slots change meanwhile.
    pub(super) async fn list_local(
        &self,
        shards: &[ShardId],
        namespace: NamespaceId,
        query: Arc<Query>,
        after: Option<Cursor>,
        limit: usize,
    ) -> Result<(Vec<Slots>, ListPage)> {
        let sources = shards.iter().copied().map(ListSource::Local).collect();
        let mut search = PageSearch::new(self, namespace, query, sources, limit);
        match async {
            search.begin(after).await?;
            search.fill().await
        }
        .await
        {
            Ok(()) => Ok((search.slots.concat(), search.merge.into_page())),
            Err(ListFailure::Shard(error)) => Err(error),
            Err(_) => Err(slots_move()),
        }
    }

    /// Counts runs over all shards.
    ///
    /// # Errors
    /// If any shard cannot answer.
    pub async fn count(&self, namespace: NamespaceId, query: Arc<Query>) -> Result<Counts> {
        let request = requests::count(CountCall { namespace, query, part: None });
        let send = |shard| self.request_leader(shard, &request, COUNT_TIMEOUT);
        Ok(visibility::merge_counts(self.request_from_all_slots(send).await?.1))
    }

    /// Sends a request to all shards, and returns each one's hash slots and reply. Retries if slots moved meanwhile,
    /// since two shards or none may have reported them.
    pub(super) async fn request_from_all_slots<T, F: Future<Output = Result<(Slots, T)>>>(
        &self,
        send: impl Fn(ShardId) -> F,
    ) -> Result<(Vec<(ShardId, Slots)>, Vec<T>)> {
        self.with_transfers_paused(self.retry_until_all_slots(send)).await
    }

    async fn retry_until_all_slots<T, F: Future<Output = Result<(Slots, T)>>>(
        &self,
        send: impl Fn(ShardId) -> F,
    ) -> Result<(Vec<(ShardId, Slots)>, Vec<T>)> {
        let until = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let mut replies = BTreeMap::new();
            for shards in self.receivers_first() {
                let requests: Vec<F> = shards.iter().copied().map(&send).collect();
                let group = try_join_all(requests).await?;
                replies.extend(shards.into_iter().zip(group));
            }
            let shards: Vec<ShardId> = replies.keys().copied().collect();
            let (slots, answers): (Vec<_>, _) = replies.into_values().unzip();
            if Slots::are_all(slots.iter().copied()) || self.is_frozen() {
                return Ok((shards.into_iter().zip(slots).collect(), answers));
            }
            if Instant::now() >= until {
                return Err(slots_move());
            }
            tokio::time::sleep(SLOT_MOVE_RETRY_DELAY).await;
        }
    }

    /// Splits the shards into those that are receiving hash slots, and all others. The receivers must be asked first.
    /// While slots are in transit, both shards have some of their runs, and neither reports the slots. If the giving
    /// shard replied first, the receiver's later reply could hide that gap, and those runs would count twice.
    fn receivers_first(&self) -> [Vec<ShardId>; 2] {
        let moves = self.moves();
        let is_receiver = |shard: &ShardId| moves.iter().any(|planned| planned.to == *shard);
        let (receivers, others) = self.routes().shards().partition(is_receiver);
        [receivers, others]
    }
}
