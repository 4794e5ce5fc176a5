//! Checks that a healthy cluster is prompt: no task waits beside a poll of its queue, none is stranded on its way to a
//! worker, and no wake-up is overdue.

use std::time::Duration;

use everspan_types::QueueKey;

use super::Simulation;
use crate::{
    node::Machine,
    record::tasks::{MATCH_DELAY_MAX, TaskWait},
    violation::Check,
};

/// Longest time until an attempt that no worker has received is offered again.
const STRANDED_MAX: Duration = Duration::from_secs(15);

impl Simulation {
    pub(super) fn check_stranded_tasks(&mut self) {
        let (waits, since) = (&self.record.task_waits, self.sched.now - STRANDED_MAX);
        // Earlier protocols leave such attempts to their timeouts.
        if waits.healthy_since > since || self.setup.upgrade.is_some() {
            return;
        }
        let stranded = waits.retryable.iter().find(|(run, attempts)| {
            let delivered = || self.record.attempts.get(&run.to_string()).into_iter().flatten();
            attempts.iter().any(|(stamp, at)| *at < since && delivered().all(|t| t.stamp != *stamp))
        });
        if let Some(what) =
            stranded.map(|(run, _)| format!("no worker has an attempt of run {run}"))
        {
            self.record.fail(Check::StrandedTasks, what);
        }
    }

    /// Compares the long polls that have ended with the tasks that waited meanwhile.
    pub(super) fn check_matching(&mut self) {
        if !self.is_healthy() {
            self.record.task_waits.disturb(self.sched.now);
        }
        for poll in std::mem::take(&mut self.record.long_polls) {
            let waits = &self.record.task_waits;
            let from = poll.from.max(waits.healthy_since).max(self.record.rerouted_at);
            let is_beside = |wait: &&TaskWait| {
                let until = wait.until.map_or(poll.until, |until| until.min(poll.until));
                until.since(from.max(wait.from)) > MATCH_DELAY_MAX
                    && self.goes_to(wait, &poll.queue)
            };
            let found = waits.all().find(is_beside).map(|wait| format!("{wait:?} beside {poll:?}"));
            if let Some(what) = found {
                self.record.fail(Check::Matching, what);
            }
        }
    }

    /// A wake-up may be as late as a match.
    pub(super) fn check_wake_ups(&mut self) {
        let since = self.sched.now - MATCH_DELAY_MAX;
        if self.record.task_waits.healthy_since > since {
            return;
        }
        if let Some((run, at)) = self.record.mirrors.overdue(since, self.record.clock(since)) {
            self.record.fail(Check::WakeUps, format!("run {run} was to wake at {at:?}"));
        }
    }

    /// True if the task goes to this queue of workers, whether it takes part in a ramp or not.
    fn goes_to(&self, wait: &TaskWait, polled: &QueueKey) -> bool {
        let (task, decided) = (&wait.task, self.latest_meta());
        let queue =
            QueueKey { namespace: task.namespace, kind: task.kind, name: task.queue.clone() };
        let Some(route) = decided.route(&queue) else { return queue == *polled };
        let is_polled = |ramps| match &route.target(&wait.workflow_id, ramps).version {
            Some(version) => version.queue(&queue.name) == polled.name,
            None => queue.name == polled.name,
        };
        queue.kind == polled.kind && is_polled(false) && is_polled(true)
    }

    /// True if no fault, rate limit, freeze or move of slots holds up tasks now.
    fn is_healthy(&self) -> bool {
        let now = self.sched.now;
        let works = |m: &Machine| m.up.is_some() && !m.is_broken && m.paused_until <= now;
        self.setup.hiccup_every == 0
            && (self.is_winding_down || self.setup.queue_rate.is_none())
            && (self.setup.nodes == 1 || self.sched.network.is_healthy(now))
            && self.machines.iter().all(works)
            && self.latest_meta().moves.is_empty()
            && self.leaders().is_some_and(|all| {
                all.iter().all(|s| !s.replica.shard.mode.is_frozen() && !s.replica.is_damaged())
            })
    }
}
