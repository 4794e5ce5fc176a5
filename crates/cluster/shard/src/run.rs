//! One loaded run: its state, and the callers that wait on it in memory. What it decides is in
//! `decisions`.

pub(crate) mod completion_pages;
pub(crate) mod evictions;
pub(crate) mod query;
pub(crate) mod recent_events;
pub(crate) mod waiters;

use std::{collections::BTreeMap, sync::Arc};

use everspan_execution::{
    self as execution, State,
    state::{StoredDetails, schedule::Schedule},
};
use everspan_proto::history::HistoryEvent;
use everspan_types::{Error, Result, RunId, Time, Usage};
use everspan_visibility as visibility;

use crate::{
    call::CallId,
    rows::list_record,
    run::{
        completion_pages::Pages,
        evictions::Evictions,
        query::Queries,
        recent_events::RecentEvents,
        waiters::{Describer, HeldStart, HistoryWaiter, UpdateWaiter, Watcher},
    },
    run_key::RunKey,
    usage,
};

/// Approximate memory of a run with its actor, and of each activity, timer, child or request in its state, in bytes.
const RUN_BYTES: usize = 8 << 10;
const ENTRY_BYTES: usize = 512;

/// An estimate of the bytes that a run writes again when its timer fires or it is terminated. Used for throttling.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CopiedBytes {
    /// The bytes that are always written again: the size of the memo, and of a schedule's action.
    pub(crate) always: usize,
    /// The time of a run timeout that copies the input into a next run, and an upper bound of the input's size.
    input: Option<(Time, usize)>,
}

impl CopiedBytes {
    pub(crate) fn by_wake(self, now: Time) -> usize {
        self.always + self.input.filter(|(at, _)| *at <= now).map_or(0, |(_, bytes)| bytes)
    }
}

/// A run in memory.
#[derive(Debug)]
pub struct Run {
    pub(crate) state: State,
    pub(crate) details: StoredDetails,
    /// The run's visibility record as it was last written.
    pub(crate) record: Option<visibility::Record>,
    pub(crate) queries: Queries,
    pub(crate) waiters: Vec<HistoryWaiter>,
    pub(crate) recent_events: RecentEvents,
    /// The run's first history event, once it has been read.
    pub(crate) started: Option<Arc<HistoryEvent>>,
    pub(crate) update_waiters: Vec<UpdateWaiter>,
    /// For each open update whose accepted event was read: true if the update is a poll of a workflow stream. Keyed by
    /// that event's ID.
    pub(crate) stream_polls: BTreeMap<i64, bool>,
    pub(crate) describers: Vec<Describer>,
    pub(crate) watchers: Vec<Watcher>,
    pub(crate) held_starts: Vec<HeldStart>,
    /// Pages of a workflow task completion that arrives in several parts.
    pub(crate) pages: Option<Pages>,
    /// Tracks the eviction of the run from workers' caches. Only set for a run that began before a rollback of the
    /// shard.
    pub(crate) evictions: Option<Box<Evictions>>,
    /// The trace of the run's spans, once a change has needed it. `Some(None)` if the run is not traced.
    pub(crate) trace: Option<Option<crate::run_spans::RunTrace>>,
    pub(crate) is_deleted: bool,
    /// The open execution and the history bytes that this run has added to its namespace's usage totals.
    pub(crate) counted: Usage,
    /// Size of the largest batch of events that the run added or read in one step. The run's state may share that
    /// memory.
    pub(crate) largest_events_bytes: usize,
}

impl Run {
    pub(crate) fn new(state: State) -> Self {
        Self {
            state,
            details: StoredDetails::default(),
            record: None,
            queries: Queries::default(),
            waiters: Vec::new(),
            recent_events: RecentEvents::default(),
            started: None,
            update_waiters: Vec::new(),
            stream_polls: BTreeMap::new(),
            describers: Vec::new(),
            watchers: Vec::new(),
            held_starts: Vec::new(),
            pages: None,
            evictions: None,
            trace: None,
            is_deleted: false,
            counted: Usage::default(),
            largest_events_bytes: 0,
        }
    }

    pub(crate) fn from_stored(state: State, head_row: &[u8]) -> Self {
        let details = StoredDetails::from_head_row(head_row, &state.info);
        let record = Some(list_record::record(&state));
        Self { details, record, counted: usage::of_run(&state.info), ..Self::new(state) }
    }

    /// The run ID.
    #[must_use]
    pub fn id(&self) -> RunId {
        self.state.info.run_id
    }

    pub(crate) fn key(&self) -> RunKey<'_> {
        RunKey::of(&self.state.info)
    }

    /// The workflow ID, which all runs of a chain share.
    #[must_use]
    pub fn workflow_id(&self) -> &str {
        &self.state.info.workflow_id
    }

    /// The run's state, for checks.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn history_bytes(&self) -> u64 {
        self.state.info.history_bytes.unsigned_abs()
    }

    /// Approximate memory of the run, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let State { activities, timers, children, signal_requests, updates, .. } = &self.state;
        let entries = activities.len()
            + timers.len()
            + children.len()
            + signal_requests.len()
            + updates.len()
            + self.state.permits.len();
        let events = self.recent_events.bytes() + self.largest_events_bytes;
        // The list record has a copy.
        let memo = prost::Message::encoded_len(&self.state.info.memo);
        RUN_BYTES
            + memo
            + self.state.bytes().max(entries * ENTRY_BYTES)
            + self.schedule_bytes()
            + events
            + self.pages.as_ref().map_or(0, Pages::bytes)
    }

    pub(crate) fn copied_bytes(&self) -> CopiedBytes {
        let info = &self.state.info;
        let repeats_at = info.run_expiration.filter(|_| execution::may_repeat(&self.state));
        CopiedBytes {
            always: prost::Message::encoded_len(&info.memo) + self.schedule_bytes(),
            input: repeats_at.map(|at| (at, self.history_bytes() as usize)),
        }
    }

    fn schedule_bytes(&self) -> usize {
        self.state.schedule.as_deref().map_or(0, Schedule::action_bytes)
    }

    /// True if the run can leave memory without losing anything.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.queries.open.is_empty()
            && self.waiters.is_empty()
            && self.update_waiters.is_empty()
            && self.describers.is_empty()
            && self.watchers.is_empty()
            && self.held_starts.is_empty()
            && self.pages.is_none()
            && self.eviction_deadline().is_none()
            && self.state.registry.is_idle()
            && execution::speculative_deadline(&self.state).is_none()
    }

    /// When to call [`Run::wake`] for deadlines that exist only in memory, such as those of long polls and queries.
    #[must_use]
    pub fn soft_deadline(&self) -> Option<Time> {
        let waiters = self.waiters.iter().map(|w| w.deadline);
        waiters
            .chain(self.describers.iter().map(|d| d.until))
            .chain(self.watchers.iter().map(|w| w.deadline))
            .chain(self.queries.next_deadline())
            .chain(self.queries_refused_at())
            .chain(self.held_starts.iter().map(|start| start.until))
            .chain(self.update_deadline())
            .chain(self.eviction_deadline())
            .chain(execution::speculative_deadline(&self.state))
            .min()
    }

    fn eviction_deadline(&self) -> Option<Time> {
        self.evictions.as_ref()?.deadline()
    }

    /// Drops calls whose callers have disconnected.
    pub fn forget(&mut self, is_gone: impl Fn(CallId) -> bool) {
        self.waiters.retain(|w| !is_gone(w.call));
        self.queries.open.retain(|_, q| !is_gone(q.call));
        self.update_waiters.retain(|w| !is_gone(w.call));
        self.describers.retain(|d| !is_gone(d.call));
        self.held_starts.retain(|start| !is_gone(start.call));
        self.watchers.retain(|w| !is_gone(w.call));
    }

    /// The IDs of all calls that wait on this run.
    #[must_use]
    pub fn waiting_calls(&self) -> Vec<CallId> {
        let queries = self.queries.open.values().map(|q| q.call);
        let updates = self.update_waiters.iter().map(|w| w.call);
        let describers = self.describers.iter().map(|d| d.call);
        let waiters = self.waiters.iter().map(|w| w.call);
        let watchers = self.watchers.iter().map(|w| w.call);
        let starts = self.held_starts.iter().map(|start| start.call);
        waiters
            .chain(starts)
            .chain(queries)
            .chain(updates)
            .chain(describers)
            .chain(watchers)
            .collect()
    }

    /// True if the run was deleted. Later inputs find no run.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.is_deleted
    }

    pub(crate) fn check_first_run(&self, first_run_id: &str) -> Result<()> {
        if !first_run_id.is_empty() && first_run_id != self.state.info.first_run_id.to_string() {
            return Err(Error::not_found("workflow execution not found"));
        }
        Ok(())
    }

    pub(crate) fn execution(&self) -> everspan_proto::common::WorkflowExecution {
        everspan_proto::common::WorkflowExecution {
            workflow_id: self.state.info.workflow_id.clone(),
            run_id: self.id().to_string(),
        }
    }
}
