//! Finds the open runs that take longer than the expected duration of their type.
//!
//! Unlike the other causes, this needs a search. Callers share its result, for longer the longer it took.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use everspan_clock::now;
use everspan_shard::Shards;
use everspan_types::{
    NamespaceId, Result,
    duration::in_words,
    expected_duration::{self, overdue_filter},
    filter::quote,
    stuck::{StuckCause, StuckGroup, StuckListing},
};
use everspan_visibility::Query;
use tokio::{sync::watch, time::Instant};

use super::{Diagnosis, parse_run_id};

/// A result is reused for this many times as long as its search took, which bounds the share of time spent searching.
const REUSE_FACTOR: u32 = 30;
/// Longest wait for a search. It continues, and a later call gets its result.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A namespace's workflow types with their expected durations.
type Expectations = Vec<(String, Duration)>;

#[derive(Clone, Debug, Default)]
struct SearchState {
    /// The latest result. None if there is none yet, or the latest search failed.
    groups: Option<Vec<StuckGroup>>,
    /// When the next search may begin. None while one runs.
    fresh_until: Option<Instant>,
}

/// The latest search in one namespace.
#[derive(Debug)]
pub(super) struct OverdueSearch {
    expectations: Expectations,
    state: watch::Receiver<SearchState>,
}

impl OverdueSearch {
    /// Starts a search. `groups` is the result of the one before, which holds until this one ends.
    fn start(
        shards: Shards,
        namespace: NamespaceId,
        expectations: Expectations,
        groups: Option<Vec<StuckGroup>>,
    ) -> Self {
        let (sender, state) = watch::channel(SearchState { groups, fresh_until: None });
        let own = expectations.clone();
        tokio::spawn(async move {
            let began = Instant::now();
            let groups = search_all(&shards, namespace, &own).await.ok();
            // A failure may have taken long without any work.
            let pause = if groups.is_some() { began.elapsed() * REUSE_FACTOR } else { WAIT_MAX };
            sender.send_replace(SearchState { groups, fresh_until: Some(Instant::now() + pause) });
        });
        Self { expectations, state }
    }

    fn is_outdated(&self) -> bool {
        self.state.borrow().fresh_until.is_some_and(|until| until <= Instant::now())
    }
}

async fn search_all(
    shards: &Shards,
    id: NamespaceId,
    all: &Expectations,
) -> Result<Vec<StuckGroup>> {
    let mut groups = Vec::new();
    for (workflow_type, expected) in all {
        groups.extend(search(shards, id, (workflow_type, *expected), "").await?);
    }
    Ok(groups)
}

/// The overdue runs of one type, if it has any. `condition` is appended to their filter.
async fn search(
    shards: &Shards,
    namespace: NamespaceId,
    (workflow_type, expected): (&str, Duration),
    condition: &str,
) -> Result<Option<StuckGroup>> {
    let (filter, now) = (overdue_filter(workflow_type, expected), now());
    let ordered = format!("{filter}{condition} ORDER BY StartTime ASC");
    let query = Arc::new(Query::parse_list(&ordered, &|_| None, now)?);
    let Some(oldest) = shards.list(namespace, query, None, 1).await?.records.pop() else {
        return Ok(None);
    };
    let query = Arc::new(Query::parse_count(&format!("{filter}{condition}"), &|_| None, now)?);
    let count: i64 = shards.count(namespace, query).await?.values().sum();
    Ok((count > 0).then(|| StuckGroup {
        cause: StuckCause::Overdue,
        subject: workflow_type.to_owned(),
        detail: in_words(expected),
        count: count.unsigned_abs(),
        since: oldest.start_time.max(oldest.execution_time) + expected,
        filter,
        ..StuckGroup::default()
    }))
}

/// Adds overdue runs to a listing. None means that their search has failed, or is not finished.
pub(super) fn add_to(listing: &mut StuckListing, overdue: Option<Vec<StuckGroup>>) {
    listing.is_cut |= overdue.is_none();
    let overdue = overdue.unwrap_or_default();
    let runs = overdue.iter().map(|group| group.count).sum();
    // Runs with another cause are often overdue too, and must not count twice.
    listing.is_estimate |= runs > 0 && listing.total > 0;
    listing.total = listing.total.max(runs);
    listing.groups.extend(overdue);
    listing.groups.sort_by_key(|group| Reverse(group.count));
}

impl Diagnosis {
    fn expectations(&self, namespace: NamespaceId) -> Expectations {
        let snapshot = self.meta.snapshot();
        let known =
            snapshot.by_id.get(&namespace).filter(|_| snapshot.mode_of(namespace).rules().advances);
        let all = expected_duration::all(known.into_iter().flat_map(|known| &known.data));
        all.map(|(workflow_type, expected)| (workflow_type.to_owned(), expected)).collect()
    }

    /// The overdue runs of a namespace, by type. None if the search has failed, or the first one is not finished.
    pub async fn overdue(&self, namespace: NamespaceId) -> Option<Vec<StuckGroup>> {
        let expectations = self.expectations(namespace);
        let mut state = {
            let mut all = self.overdue.lock();
            let known = all.remove(&namespace).filter(|known| known.expectations == expectations);
            if expectations.is_empty() {
                return Some(Vec::new());
            }
            let search = match known {
                Some(known) if !known.is_outdated() => known,
                known => {
                    let groups = known.and_then(|known| known.state.borrow().groups.clone());
                    OverdueSearch::start(self.shards.clone(), namespace, expectations, groups)
                }
            };
            all.entry(namespace).or_insert(search).state.clone()
        };
        drop(
            tokio::time::timeout(WAIT_MAX, state.wait_for(|state| state.fresh_until.is_some()))
                .await,
        );
        state.borrow().groups.clone()
    }

    /// The verdict on one workflow, if it is overdue. An empty `run_id` names its open run.
    ///
    /// # Errors
    /// As for [`Self::run_verdicts`].
    pub async fn overdue_run(
        &self,
        namespace: &str,
        (workflow_id, run_id): (&str, &str),
    ) -> Result<Option<StuckGroup>> {
        let namespace = self.meta.snapshot().namespace(namespace)?.id;
        let (expectations, run_id) = (self.expectations(namespace), parse_run_id(run_id)?);
        if expectations.is_empty() {
            return Ok(None);
        }
        let own = format!(" AND WorkflowId = {}", quote(workflow_id));
        let query =
            Query::parse_list(&format!("ExecutionStatus = 'Running'{own}"), &|_| None, now())?;
        let open = self.shards.list(namespace, Arc::new(query), None, 1).await?.records.pop();
        let Some(open) = open.filter(|open| run_id.is_none_or(|id| id == open.run_id)) else {
            return Ok(None);
        };
        match expectations.iter().find(|(name, _)| *name == open.workflow_type) {
            Some((name, expected)) => {
                search(&self.shards, namespace, (name, *expected), &own).await
            }
            None => Ok(None),
        }
    }
}
