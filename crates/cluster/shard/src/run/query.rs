//! Queries of one run, from the call to the reply. They are only in memory. If the run moves or its node stops, the
//! caller retries.
//!
//! If the run has no workflow task pending, the query goes to a worker alone
//! ([`QueryStage::Direct`]). Otherwise new events may be on their way that the reply must reflect.
//! Then the query waits for the next workflow task and goes with it.
//!
//! A worker that gets a query on its sticky queue gets no history with it. It answers from its cache, or reads the
//! history itself. If the run has changed by then, the worker may mix two states: the Go SDK applies later signals, and
//! skips later updates. So such a result is valid only if the run is still at the same [`RunVersion`].

use std::collections::BTreeMap;

use everspan_execution::state::Info;
use everspan_proto::query::WorkflowQuery;
use everspan_types::Time;

use crate::call::CallId;

/// Most queries of one run at a time.
pub(crate) const QUERIES_MAX: usize = 128;

/// A query in flight.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    pub(crate) call: CallId,
    pub(crate) query: WorkflowQuery,
    pub(crate) stage: QueryStage,
    /// True if an earlier answer was outdated when it arrived. The query is then sent with the history, so that its
    /// answer stays valid.
    pub(crate) avoids_cache: bool,
}

impl Query {
    pub(crate) fn new(call: CallId, query: WorkflowQuery) -> Self {
        Self { call, query, stage: QueryStage::Buffered, avoids_cache: false }
    }
}

/// Identifies a state of a run. It changes with each event and each workflow task, including tasks that leave no
/// events.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct RunVersion {
    next_event_id: i64,
    workflow_task_stamp: u32,
}

impl RunVersion {
    pub(crate) fn of(info: &Info) -> Self {
        Self { next_event_id: info.next_event_id, workflow_task_stamp: info.workflow_task_stamp }
    }
}

/// The stage of a query on its way to a worker.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum QueryStage {
    /// The query waits for the next workflow task.
    Buffered,
    /// The query was sent with a workflow task that a worker is running.
    Attached,
    /// The query is offered as a task of its own. `sticky_until` is when it leaves the sticky queue.
    Direct { sticky_until: Option<Time> },
    /// A worker has taken the query as a task of its own, when the run was at version `at`.
    Taken { at: RunVersion, has_history: bool },
}

/// The queries of a run.
#[derive(Debug, Default)]
pub(crate) struct Queries {
    last_id: u64,
    pub(crate) open: BTreeMap<u64, Query>,
}

impl Queries {
    /// Adds a query. Its ID is never reused, even after the run was loaded again, since a worker
    /// may still answer a lost query.
    pub(crate) fn add(&mut self, now: Time, query: Query) -> u64 {
        self.last_id = now.as_nanos().max(self.last_id + 1);
        self.open.insert(self.last_id, query);
        self.last_id
    }

    /// Accepts the answers of all running queries, however outdated. Only a planted bug calls this.
    pub(crate) fn trust_caches(&mut self) {
        for query in self.open.values_mut() {
            if let QueryStage::Taken { has_history, .. } = &mut query.stage {
                *has_history = true;
            }
        }
    }

    /// IDs of the queries at `stage`.
    pub(crate) fn at(&self, stage: QueryStage) -> Vec<u64> {
        self.open.iter().filter(|(_, q)| q.stage == stage).map(|(id, _)| *id).collect()
    }

    /// Moves all queries at `from` to `to`.
    pub(crate) fn shift(&mut self, from: QueryStage, to: QueryStage) {
        for query in self.open.values_mut().filter(|q| q.stage == from) {
            query.stage = to;
        }
    }

    /// When the next query leaves the sticky queue.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.open
            .values()
            .filter_map(|q| match q.stage {
                QueryStage::Direct { sticky_until } => sticky_until,
                _ => None,
            })
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_ids_are_not_reused_after_run_is_reloaded() {
        let add = |queries: &mut Queries, millis| {
            let now = Time::from_millis(millis);
            queries.add(now, Query::new(CallId(1), WorkflowQuery::default()))
        };
        let mut before = Queries::default();
        let ids = [add(&mut before, 10), add(&mut before, 10), add(&mut before, 11)];
        let after = add(&mut Queries::default(), 12);
        assert!(ids[0] < ids[1] && ids[1] < ids[2] && ids[2] < after);
    }
}
