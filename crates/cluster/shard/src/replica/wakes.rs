//! Wakes runs, schedules and the queues of rate limits at their deadlines.

use std::time::Duration;

use everspan_types::{Result, RunId, Time};
use tracing::error;

use crate::{
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, RunInput},
        throttle::ThrottledWork,
    },
    run::Run,
    scans::{
        BackgroundScan::{Overdue, Rates},
        ScanStep,
    },
    slots::Ownership,
};

/// Runs woken in one step. Calls wait meanwhile.
const WAKES_AT_ONCE: usize = 64;
/// Runs woken in one step while several namespaces share the node.
const WAKES_AT_ONCE_SHARED: usize = 32;
/// Number of runs per namespace that may wake between two checkpoints while memory for changes is short. Each call
/// raises this budget by one, so that clients who keep the memory full cannot starve timers.
const WAKES_PER_CHECKPOINT: usize = 64;

/// The state of the replica when the current limit on woken runs began. The limit applies while the shard is congested.
#[derive(Clone, Copy, Debug)]
pub(super) struct WakeBudgetStart {
    last_checkpoint: Duration,
    last_call: u64,
    has_searched_overdue: bool,
}

impl<D: Driver> Replica<D> {
    /// True if runs may be woken. During a hand-over no new work starts; the next leader wakes
    /// them.
    fn wakes_runs(&self) -> bool {
        self.is_active_leader() && !self.shard.mode.is_halted()
    }

    /// The time of the first timer that this replica still has to fire. It is in the past if timers are late.
    pub(crate) fn first_timer(&self) -> Option<Time> {
        self.shard.wakes.first_left().filter(|_| self.wakes_runs())
    }

    /// Wakes the runs that are due.
    pub(super) fn wake_due(&mut self, at: &ReplicaContext<'_, D>) {
        if !self.wakes_runs() {
            return;
        }
        if self.shard.gates.next_wake() <= at.now {
            self.resume_scan(Rates);
        }
        if self.shard.wakes.resume_namespaces(&self.shard.store, at.now) {
            self.refresh_queues(false);
            self.offer_soft();
        }
        self.throttle_wakes(at);
        let at_once = if at.driver.is_shared() { WAKES_AT_ONCE_SHARED } else { WAKES_AT_ONCE };
        let due = match self.shard.wakes.take_due(&self.shard.store, at.now, at_once) {
            Ok(due) => due,
            Err(error) => {
                return error!(shard = %self.shard.id, %error, "cannot read pending timers");
            }
        };
        for run in due {
            self.wake_run(at, run);
        }
        if self.shard.wakes.needs_overdue_search(at.now) && !self.scheduled_scans.contains(&Overdue)
        {
            self.step_scan(at, Overdue);
        }
    }

    pub(super) fn wake_overdue(&mut self, at: &ReplicaContext<'_, D>) -> Result<Option<ScanStep>> {
        let mut runs = Vec::new();
        let step = self.shard.wakes.continue_overdue(&self.shard.store, at.now, &mut runs);
        runs.into_iter().for_each(|run| self.wake_run(at, run));
        if self.shard.wakes.next_wake() < self.armed {
            self.rearm(at);
        }
        step
    }

    /// Returns true if the search for runs past their retention may do a step. A congested shard allows one step per
    /// checkpoint.
    pub(super) fn spend_overdue_budget(&mut self, at: &ReplicaContext<'_, D>) -> bool {
        self.throttle_wakes(at);
        let budget = self.wake_budget.as_mut();
        budget.is_none_or(|budget| !std::mem::replace(&mut budget.has_searched_overdue, true))
    }

    /// Limits how many runs wake while memory for changes is short or the log is congested. Full memory would make the
    /// shard refuse calls.
    fn throttle_wakes(&mut self, at: &ReplicaContext<'_, D>) {
        let (last_checkpoint, last_call) = (self.checkpoints.last_at, self.callers.last_call);
        if !self.awaits_checkpoint(at) && !at.is_congested {
            self.wake_budget = None;
            return self.shard.wakes.set_budget(None);
        }
        let earlier = self.wake_budget.filter(|start| start.last_checkpoint == last_checkpoint);
        if earlier.is_none() {
            self.wake_budget =
                Some(WakeBudgetStart { last_checkpoint, last_call, has_searched_overdue: false });
            self.shard.wakes.renew_budgets();
        }
        let calls = earlier.map_or(0, |start| last_call - start.last_call);
        self.shard.wakes.set_budget(Some(WAKES_PER_CHECKPOINT + calls as usize));
    }

    /// Wakes a run now, or queues it if it is large and the shard's budget of written bytes is used up.
    pub(super) fn wake_run(&mut self, at: &ReplicaContext<'_, D>, run: RunId) {
        let loaded = self.runs.find_any(run);
        let (namespace, copied, stored) = match loaded.and_then(|run| self.runs.get(run)) {
            Some(loaded) => (loaded.namespace, loaded.copied, None),
            None => {
                let Some(stored) = self.read_due(at, run) else { return };
                (stored.key().namespace, stored.copied_bytes(), Some(stored))
            }
        };
        let bytes = copied.by_wake(at.now);
        if !self.spend_budget(bytes) {
            self.budget.defer(bytes, ThrottledWork::Wake(namespace, run));
        } else if let Some(run) = loaded.or_else(|| self.load_run(stored?)) {
            self.send_to_run(run, RunInput::Wake);
        }
    }

    /// Wakes a run whose due timer was delayed by the shard's budget of written bytes.
    pub(super) fn wake_deferred(&mut self, at: &ReplicaContext<'_, D>, run: RunId) {
        if !self.wakes_runs() {
            // A hand-over may fail, and the run's lane has passed its row.
            return self.shard.wakes.wake_later(run, at.now);
        }
        let loaded = self.runs.find_any(run);
        match loaded.or_else(|| self.read_due(at, run).and_then(|stored| self.load_run(stored))) {
            Some(run) => self.send_to_run(run, RunInput::Wake),
            // An unreadable or suspended run comes again.
            None => self.rearm(at),
        }
    }

    /// Reads a run whose timer is due from storage. None if the run cannot be woken now.
    fn read_due(&mut self, at: &ReplicaContext<'_, D>, run: RunId) -> Option<Run> {
        let loaded = match self.shard.store.load_any(run) {
            Ok(loaded) => loaded?,
            Err(error) => {
                error!(run_id = %run, %error, "cannot read a run whose timer is due");
                self.shard.wakes.wake_later(run, at.now);
                return None;
            }
        };
        let info = &loaded.state().info;
        if self.shard.store.ownership(info.namespace, &info.workflow_id) != Ownership::Owned {
            // The run is woken once its slot has moved or stays.
            return None;
        }
        if self.shard.wakes.postpones(&self.shard.store, info.namespace, at.now) {
            return None;
        }
        Some(loaded)
    }

    /// When the earliest timer of a run or a rate limit is due. Timers of rate limits are ignored while they are being
    /// scanned, since that scan sets the replica's timer when it ends.
    pub(super) fn next_wake(&self) -> Time {
        let of_runs = self.shard.wakes.next_wake();
        if self.scheduled_scans.contains(&Rates) {
            of_runs
        } else {
            of_runs.min(self.shard.gates.next_wake())
        }
    }

    /// Sets the replica's timer to the earliest deadline of its runs and rate limits.
    pub(super) fn rearm(&mut self, at: &ReplicaContext<'_, D>) {
        self.armed = self.next_wake();
        // Only a leader wakes runs. It sets the timer when it starts leading.
        let wait = self.wakes_runs().then(|| self.armed.since(at.now));
        self.act(Action::WakeAfter(wait));
    }
}
