//! Skips time in a test server while no work is in progress. The server has a single shard, with
//! all of its actors on one thread. So one check sees the whole state.

use std::collections::{HashMap, HashSet};

use actix::{Context, Handler, MessageResult};
use everspan_clock::{
    monotonic_time, now,
    skipping::{self, SkipDecision},
};
use everspan_execution::{InFlightTasks, TASK_PICKUP_WINDOW, next_deadline};
use everspan_types::{NamespaceId, RunId, Time};

use crate::{
    actors::{
        host::{Host, Shared},
        shard::ShardActor,
    },
    call::CallId,
    replica::message::{Input, SelfMessage},
    run::Run,
};

/// Tracks which runs have work in progress, so that a test server knows when it may skip time. A production server does
/// not track this.
#[derive(Debug, Default)]
pub(super) struct RunActivity {
    /// Runs with work in progress.
    busy: HashMap<RunId, (NamespaceId, InFlightTasks)>,
    /// Closed runs that still exist. The end of their retention does not count as pending work.
    closed: HashSet<RunId>,
    /// Runs whose next wake-up may only check for workers, each with its next real deadline. Such a check does not
    /// count as pending work.
    awaiting_workers: HashMap<RunId, Option<Time>>,
    /// Clients that wait for the result of a run.
    awaited: HashMap<RunId, Vec<CallId>>,
    /// When a worker last completed an activity of each task queue. That worker is about to poll again, so the queue's
    /// next task counts as about to start, even if it has waited for long.
    served: HashMap<(NamespaceId, String), Time>,
}

impl RunActivity {
    /// Records what a run is working on and waiting for, after it has handled an input.
    pub(super) fn update(&mut self, run: &Run) {
        if !skipping::can_skip() {
            return;
        }
        let (id, is_there) = (run.id(), !run.is_deleted());
        if is_there && !run.state().is_running() {
            self.closed.insert(id);
        } else {
            self.closed.remove(&id);
        }
        if is_there && run.state().may_recheck_workers() {
            self.awaiting_workers.insert(id, next_deadline(run.state()));
        } else {
            self.awaiting_workers.remove(&id);
        }
        let awaiting = run.awaiting_close();
        if awaiting.is_empty() {
            self.awaited.remove(&id);
        } else {
            self.awaited.insert(id, awaiting);
        }
        let mut in_flight = InFlightTasks::default();
        if is_there {
            in_flight = InFlightTasks::of(run.state());
        }
        if !run.queries.open.is_empty() {
            in_flight.until = Time::MAX;
        }
        self.record_activities(id, run.state().info.namespace, &in_flight);
        if in_flight == InFlightTasks::default() {
            self.busy.remove(&id);
        } else {
            self.busy.insert(id, (run.state().info.namespace, in_flight));
        }
    }

    fn record_activities(&mut self, run: RunId, namespace: NamespaceId, in_flight: &InFlightTasks) {
        let before = self.busy.get(&run).map(|(_, before)| &before.started);
        if before.map_or(in_flight.started.is_empty(), |before| *before == in_flight.started) {
            return;
        }
        let is_over = |(id, _): &(&(i64, u32), &String)| !in_flight.started.contains_key(*id);
        let ended: Vec<String> =
            before.into_iter().flatten().filter(is_over).map(|(_, queue)| queue.clone()).collect();
        if !ended.is_empty() {
            let now = now();
            self.served.retain(|_, at| *at + TASK_PICKUP_WINDOW > now);
            self.served.extend(ended.into_iter().map(|queue| ((namespace, queue), now)));
        }
        let started: Vec<(i64, u32)> = in_flight.started.keys().copied().collect();
        skipping::record(|skipping| skipping.set_attempts(run, monotonic_time(), &started));
    }

    /// When the next timer or deadline of any run is due. `wake` is the earliest wake-up among the runs that are not in
    /// `closed` or `awaiting_workers`.
    fn next_due(&self, wake: Option<Time>) -> Option<Time> {
        wake.into_iter().chain(self.awaiting_workers.values().copied().flatten()).min()
    }

    fn are_over(&self, now: Time) -> bool {
        self.busy.values().all(|(namespace, in_flight)| {
            let is_left = |(queue, since): (&String, &Time)| {
                let served = self.served.get(&(*namespace, queue.clone()));
                served.copied().unwrap_or_default().max(*since) + TASK_PICKUP_WINDOW <= now
            };
            in_flight.until <= now && in_flight.offered.iter().all(is_left)
        })
    }
}

impl Host {
    fn skip(&mut self, shared: &Shared, is_handing_out: bool) -> SkipDecision {
        let now = now();
        let awaiting = self.activity.awaited.values().flatten();
        let awaiting =
            awaiting.filter(|call| self.replica.is_waiting(&self.server, **call)).count();
        skipping::record(|skipping| skipping.record_waits(awaiting, monotonic_time()));
        if is_handing_out || !self.replica.is_at_rest() || !self.activity.are_over(now) {
            return SkipDecision::Stays;
        }
        let RunActivity { closed, awaiting_workers, .. } = &self.activity;
        let is_left_out = |run: &RunId| closed.contains(run) || awaiting_workers.contains_key(run);
        let wake = self.replica.next_due(is_left_out);
        let next = match wake.map(|wake| self.activity.next_due(wake)) {
            // Work that is due now is about to run.
            Ok(Some(at)) if at <= now => SkipDecision::Stays,
            Ok(due) => skipping::skip(due),
            Err(error) => {
                tracing::error!(%error, "cannot read pending timers, so no time is skipped");
                SkipDecision::Stays
            }
        };
        if let SkipDecision::Skip(_) = next {
            self.handle(shared, Input::FromSelf(SelfMessage::Wake));
        }
        next
    }
}

/// Asks the shard of a test server to skip time to its next timer, if no work is in progress.
#[derive(actix::Message)]
#[rtype(result = "SkipDecision")]
pub(crate) struct Skip {
    /// True if a task queue is about to hand out a task.
    pub(crate) is_handing_out: bool,
}

impl Handler<Skip> for ShardActor {
    type Result = MessageResult<Skip>;

    fn handle(&mut self, skip: Skip, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.host.borrow_mut().skip(&self.host, skip.is_handing_out))
    }
}
