//! Lists and counts over all shards.
//!
//! A shard stops searching after a short time, and returns its matches so far. But clients treat an empty page
//! as the end of the list. So this node requests more until it has a record or reaches the end.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use everspan_types::{Error, NamespaceId, Result, ShardId, Slots};
use everspan_visibility::{self as visibility, Counts, Cursor, ListPage, Query};
use futures::future::try_join_all;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::{sync::Semaphore, time::Instant};

use crate::{
    node::{client::Shards, questions::ANSWER_MAX, wire::ShardQuestion},
    replica::{
        lists::{CountCall, ListCall},
        message::{FromAnswer, ShardRequest},
    },
    routes::slot_search::SLOTS_MOVE,
};

/// Timeout of a count on another node, which may read millions of records. A caller that gives up ends it sooner.
const COUNT_MAX: Duration = Duration::from_secs(3_600);
/// Long searches of a namespace that may run concurrently through one node.
const SEARCHES_MAX: usize = 2;

/// Lets the long searches of each namespace take turns. Each running search delays the other calls of a shard
/// by one step, and clients may begin many before the first one ends.
#[derive(Debug, Default)]
pub(crate) struct SearchTurns(Mutex<HashMap<NamespaceId, Weak<Semaphore>>>);

impl SearchTurns {
    fn of(&self, namespace: NamespaceId) -> Arc<Semaphore> {
        let mut all = self.0.lock();
        all.retain(|_, turns| turns.strong_count() > 0);
        all.get(&namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turns = Arc::new(Semaphore::new(SEARCHES_MAX));
            all.insert(namespace, Arc::downgrade(&turns));
            turns
        })
    }
}

impl Shards {
    /// A page of a list over all shards. It is empty only if nothing after `after` matches, and has
    /// no next position then. That may take as long as reading all records: drop the future to end
    /// the search.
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
        let query = &query;
        let send = |shard, after| async move {
            let list = ListCall { namespace, query: query.clone(), after, limit, part: None };
            let question = || {
                let (query, limit) = ((**query).clone(), limit as u64);
                ShardQuestion::List { shard, namespace, query, after, limit }
            };
            self.read::<(Slots, ListPage)>(shard, ANSWER_MAX, ShardRequest::List(list), question)
                .await
        };
        'search: loop {
            let (owners, mut pages) =
                self.request_from_all_slots(|shard| send(shard, after)).await?;
            loop {
                let lagging = visibility::lagging_pages(&pages);
                if lagging.is_empty() {
                    return Ok(visibility::merge_pages(pages, limit));
                }
                after = lagging.iter().filter_map(|n| pages[*n].next).min();
                let turns = self.search_turns().of(namespace);
                let _turn = turns.acquire().await;
                let requests: Vec<_> =
                    lagging.iter().map(|n| send(owners[*n].0, pages[*n].next)).collect();
                for (n, (slots, page)) in lagging.into_iter().zip(try_join_all(requests).await?) {
                    if slots != owners[n].1 {
                        // Runs moved between shards. Nothing matches up to `after`.
                        continue 'search;
                    }
                    pages[n] = page;
                }
            }
        }
    }

    /// Counts runs over all shards.
    ///
    /// # Errors
    /// If any shard cannot answer.
    pub async fn count(&self, namespace: NamespaceId, query: Arc<Query>) -> Result<Counts> {
        let query = &query;
        let send = |shard| {
            let count = CountCall { namespace, query: query.clone(), part: None };
            let question =
                move || ShardQuestion::Count { shard, namespace, query: (**query).clone() };
            self.read(shard, COUNT_MAX, ShardRequest::Count(count), question)
        };
        Ok(visibility::merge_counts(self.request_from_all_slots(send).await?.1))
    }

    /// Sends a request to all shards, and returns each one's slots and reply. Retries if slots moved
    /// meanwhile, since two shards or none may have reported them.
    pub(super) async fn request_from_all_slots<T, F: Future<Output = Result<(Slots, T)>>>(
        &self,
        send: impl Fn(ShardId) -> F,
    ) -> Result<(Vec<(ShardId, Slots)>, Vec<T>)> {
        let until = Instant::now() + ANSWER_MAX;
        loop {
            let shards: Vec<ShardId> = self.routes().shards().collect();
            let requests: Vec<F> = shards.iter().copied().map(&send).collect();
            let (slots, answers): (Vec<_>, _) = try_join_all(requests).await?.into_iter().unzip();
            if Slots::are_all(slots.iter().copied()) {
                return Ok((shards.into_iter().zip(slots).collect(), answers));
            }
            if Instant::now() >= until {
                return Err(Error::unavailable("slots are moving between shards"));
            }
            tokio::time::sleep(SLOTS_MOVE).await;
        }
    }

    /// Reads from the leader of a shard, on this node or another one.
    pub(super) async fn read<T: FromAnswer + DeserializeOwned>(
        &self,
        shard: ShardId,
        wait: Duration,
        local: ShardRequest,
        question: impl Fn() -> ShardQuestion,
    ) -> Result<T> {
        let (routes, local, question) = (self.routes(), &local, &question);
        let send = |node| async move {
            if node == routes.peers().me() {
                self.request_local(shard, local.clone()).await
            } else {
                routes.request(node, shard, &question(), wait).await
            }
        };
        routes.find(shard, Instant::now() + wait, true, send).await
    }
}
