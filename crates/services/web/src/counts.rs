//! Caches execution counts, which need an index scan. The longer a count took, the longer it is cached.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};

use crate::listing::ExecutionKind;

/// Minimum time for which a count is cached.
const CACHE_TTL_MIN: Duration = Duration::from_secs(2);
/// A count is cached for this many times as long as it took, which bounds the share of time spent counting.
const CACHE_TTL_FACTOR: u32 = 30;
/// Time after which an unfinished count is considered lost, and may be started again.
const COUNTING_MAX: Duration = Duration::from_secs(120);
/// Most queries whose execution counts are cached.
const KEPT_MAX: usize = 500;

/// Numbers of executions by their status.
pub(crate) type StatusCounts = BTreeMap<String, u64>;

/// The cache key of a count: namespace, kind of execution and filter.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CountQuery {
    pub(crate) namespace: String,
    pub(crate) kind: ExecutionKind,
    pub(crate) filter: String,
}

#[derive(Debug)]
struct KnownCount {
    /// The cached numbers of executions by status. `None` until the first count has succeeded.
    counts: Option<Arc<StatusCounts>>,
    /// The earliest time at which this query's executions may be counted again.
    until: Instant,
}

/// The cache of execution counts. All users share it, so callers must check the user's role.
#[derive(Debug, Default)]
pub(crate) struct CountCache(Mutex<HashMap<CountQuery, KnownCount>>);

impl CountCache {
    fn all(&self) -> MutexGuard<'_, HashMap<CountQuery, KnownCount>> {
        self.0.lock()
    }

    pub(crate) fn get(&self, query: &CountQuery) -> Option<Arc<StatusCounts>> {
        self.all().get(query)?.counts.clone()
    }

    /// Returns true if the caller should count the query's executions, because no count is fresh or in progress. The
    /// caller must then call [`Self::end`].
    pub(crate) fn begin(&self, query: &CountQuery, now: Instant) -> bool {
        let mut all = self.all();
        if !all.contains_key(query) && all.len() >= KEPT_MAX {
            let first = all.iter().min_by_key(|(_, known)| known.until);
            let first = first.map(|(query, _)| query.clone());
            first.and_then(|query| all.remove(&query));
        }
        let known = all.entry(query.clone()).or_insert(KnownCount { counts: None, until: now });
        let is_due = known.until <= now;
        if is_due {
            known.until = now + COUNTING_MAX;
        }
        is_due
    }

    /// Caches the result of counting a query's executions. After a failure (`None`) the old numbers stay. Either way,
    /// the query's next count is delayed.
    pub(crate) fn end(
        &self,
        query: &CountQuery,
        counts: Option<StatusCounts>,
        began: Instant,
        now: Instant,
    ) {
        if let Some(known) = self.all().get_mut(query) {
            known.until = now + CACHE_TTL_MIN.max((now - began) * CACHE_TTL_FACTOR);
            known.counts = counts.map(Arc::new).or(known.counts.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(filter: usize) -> CountQuery {
        let (namespace, filter) = ("default".into(), filter.to_string());
        CountQuery { namespace, kind: ExecutionKind::Workflow, filter }
    }

    #[test]
    fn slow_count_is_not_run_concurrently_and_is_cached_longer() {
        let (cache, query, began) = (CountCache::default(), query(1), Instant::now());
        let at = |seconds| began + Duration::from_secs(seconds);
        assert!(cache.begin(&query, began) && !cache.begin(&query, at(8)));
        cache.end(&query, Some(StatusCounts::from([("Running".into(), 2)])), began, at(9));
        assert!(!cache.begin(&query, at(200)) && cache.begin(&query, at(300)));
        // A failure leaves the numbers as they were.
        cache.end(&query, None, at(300), at(310));
        assert!(!cache.begin(&query, at(500)));
        assert_eq!(cache.get(&query).unwrap_or_default().get("Running"), Some(&2));
    }

    #[test]
    fn count_cache_size_is_bounded() {
        let cache = CountCache::default();
        assert!((0..KEPT_MAX + 5).all(|n| cache.begin(&query(n), Instant::now())));
        assert_eq!(cache.all().len(), KEPT_MAX);
    }
}
