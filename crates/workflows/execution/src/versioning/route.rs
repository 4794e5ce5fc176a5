//! Decides which worker may get a task, and when a run moves to another version.

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use everspan_proto::enums::VersioningBehavior as Behavior;
use everspan_types::{Poller, QueueKey, Routing, TaskKind, TaskRef, Time, Version, VersionTarget};

use crate::{
    state::{State, versioning::Notice},
    transaction::{PendingTask, TaskChange, Transaction, waiting_tasks},
};

/// Shortest interval at which a pinned run checks whether workers of its version have begun to poll an activity's
/// queue.
const RECHECK_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// A pinned run checks periodically whether workers of its version poll a waiting activity's queue. The interval is the
/// time that the activity has waited, divided by this.
const RECHECK_DIVISOR: u32 = 8;
/// The run stops checking for workers of its version once the activity has waited this long.
const LATE_WORKER_WAIT_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A transition to another version, which must happen before a worker of that version may get the run's activity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upgrade(VersionTarget);

/// The version of a polling worker: that of the polled queue, or the worker's own version for a sticky queue.
fn version_of(poller: &Poller, is_sticky: bool) -> Option<Version> {
    if is_sticky {
        return Version::of_worker(poller.deployment_options.as_ref());
    }
    Version::of_queue(&poller.queue).map(|(version, _)| version)
}

impl State {
    fn activity_queue(&self, queue: &str) -> QueueKey {
        let namespace = self.info.namespace;
        QueueKey { namespace, kind: TaskKind::Activity, name: queue.to_owned() }
    }

    /// The version that would get the run's workflow tasks if the run were not pinned.
    fn target(&self, routing: &Routing) -> VersionTarget {
        let ramps = self.versioning.initial != 0 && self.ramps();
        routing.target(&self.workflow_queue(), &self.info.workflow_id, ramps)
    }

    /// True if the run stays on its version, so that the worker that caches it may get the next task.
    #[must_use]
    pub fn stays(&self, routing: &Routing) -> bool {
        self.pinned_version().is_some() || self.version() == self.target(routing).version.as_ref()
    }

    /// True if workers of a pinned run's version now poll an activity task queue that they did not poll
    /// before.
    #[must_use]
    pub fn has_late_workers(&self, routing: &Routing) -> bool {
        let Some(version) = self.pinned_version().filter(|_| self.is_running()) else {
            return false;
        };
        let mut queues = self.versioning.elsewhere.iter();
        queues.any(|queue| routing.has(&self.activity_queue(queue), version))
    }

    /// True if the run may wake only to check whether workers of its pinned version have begun to poll an activity's
    /// queue.
    #[must_use]
    pub fn may_recheck_workers(&self) -> bool {
        self.pinned_version().is_some() && !self.versioning.elsewhere.is_empty()
    }

    /// When to check again whether workers of the pinned version poll the queue of a waiting activity. The interval
    /// grows with the time that the activity has waited.
    pub(crate) fn next_worker_check(&self, now: Time) -> Option<Time> {
        self.pinned_version().filter(|_| self.is_running())?;
        let elsewhere = &self.versioning.elsewhere;
        let earliest = self.wall_clock(now + RECHECK_INTERVAL_MIN);
        // If the run wakes before that, it checks then.
        if elsewhere.is_empty() || self.info.wake_at.is_some_and(|at| at <= earliest) {
            return None;
        }
        let activities = self.activities.values();
        let waiting = activities.filter(|a| a.is_offered() && elsewhere.contains(&a.task_queue));
        let waited = now.since(waiting.map(|activity| activity.attempt_scheduled_time).max()?);
        let wait = (waited / RECHECK_DIVISOR).max(RECHECK_INTERVAL_MIN);
        (waited < LATE_WORKER_WAIT_MAX).then(|| self.wall_clock(now + wait))
    }

    /// True if a worker may get a waiting task. Tasks of a pinned run go to no other version.
    #[must_use]
    pub fn may_take(&self, routing: &Routing, task: &TaskRef, poller: &Poller) -> bool {
        match task {
            TaskRef::Workflow { .. } => {
                let is_sticky = self.info.workflow_task.as_ref().is_some_and(|t| t.is_sticky);
                let by = version_of(poller, is_sticky);
                match self.pinned_version() {
                    Some(version) => by.as_ref() == Some(version),
                    None => by == self.target(routing).version,
                }
            }
            TaskRef::Activity { scheduled_event_id, .. } => {
                let Some(activity) = self.activities.get(scheduled_event_id) else { return true };
                let by = version_of(poller, false);
                match self.pinned_version() {
                    Some(version) if !self.versioning.elsewhere.contains(&activity.task_queue) => {
                        by.as_ref() == Some(version)
                    }
                    _ => by == self.activity_target(routing, &activity.task_queue).version,
                }
            }
            // Such a task already waits in the queue of workers that may get it.
            TaskRef::Query { .. } | TaskRef::Nexus { .. } => true,
        }
    }

    fn activity_target(&self, routing: &Routing, queue: &str) -> VersionTarget {
        routing.target(&self.activity_queue(queue), &self.info.workflow_id, false)
    }

    /// True if the routing no longer agrees with what the run has recorded about this activity task queue: whether
    /// workers of its pinned version poll it.
    fn is_queue_outdated(&self, routing: &Routing, queue: &str) -> bool {
        let polls = |version: &Version| routing.has(&self.activity_queue(queue), version);
        self.pinned_version()
            .is_some_and(|version| polls(version) == self.versioning.elsewhere.contains(queue))
    }

    /// Returns the version transition that the run must complete before the polling worker may get a waiting activity.
    /// One is needed only if the run's next workflow task would also go to that worker's version. A standalone activity
    /// has no workflow task, and goes to the worker immediately.
    #[must_use]
    pub fn upgrade_for(
        &self,
        routing: &Routing,
        scheduled_event_id: i64,
        poller: &Poller,
    ) -> Option<Upgrade> {
        let activity = self.activities.get(&scheduled_event_id)?;
        let by = version_of(poller, false);
        let is_behind = self.behavior() != Behavior::Pinned && by.as_ref() != self.version();
        if !self.is_running() || self.is_standalone() || !is_behind || !activity.is_offered() {
            return None;
        }
        let target = self.target(routing);
        (target.version == by).then_some(Upgrade(target))
    }
}

impl Transaction<'_> {
    /// Runs a change that may affect the routing of waiting tasks, and offers them on their new queues.
    /// `change` only changes the state. Each call scans all waiting tasks, so do not call it once per task.
    pub(crate) fn with_rerouting<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let before = waiting_tasks(self.state);
        let value = change(self);
        let after = waiting_tasks(self.state);
        self.tasks.extend(moves(&before, &after));
        if !self.state.permits.is_empty() && before != after {
            // Their cohorts depend on their routes.
            self.review_permits();
        }
        value
    }

    /// Starts the move to another version. A workflow task on the sticky queue of the old worker now waits
    /// for any worker of the new version.
    pub(crate) fn begin_transition(&mut self, Upgrade(to): Upgrade) {
        self.with_rerouting(|tx| {
            let versioning = &mut *tx.state.versioning;
            versioning.transition = Some(to.version);
            versioning.revision = to.revision;
            tx.leave_worker();
        });
    }

    /// Clears the run's sticky queue, and moves a waiting workflow task from it to the normal queue.
    pub(crate) fn leave_worker(&mut self) {
        let info = &mut self.state.info;
        info.sticky = None;
        if let Some(task) = info.workflow_task.as_mut().filter(|t| t.is_sticky && !t.is_started()) {
            task.is_sticky = false;
            task.queue.clone_from(&info.task_queue);
        }
    }

    /// Returns the version that would get the next task if the run were not pinned. For a pinned run, it also records
    /// whether to notify its workers of that version.
    pub(crate) fn resolve_target(&mut self) -> VersionTarget {
        let target = self.state.target(self.ctx.routing);
        self.notify_of(&target);
        target
    }

    /// Starts the run's transition to `target`, whose worker took the workflow task, unless the run is pinned or
    /// already there. A speculative task records nothing, since it may be discarded. Its completion carries the
    /// version.
    pub(crate) fn follow_worker(&mut self, target: VersionTarget) {
        let is_there = self.state.pinned_version().is_some()
            || self.state.version() == target.version.as_ref();
        let is_kept = self.state.info.workflow_task.as_ref().is_some_and(|t| !t.is_speculative);
        if !is_there && is_kept {
            self.with_rerouting(|tx| {
                let versioning = &mut *tx.state.versioning;
                versioning.transition = Some(target.version);
                versioning.revision = target.revision;
                tx.state.info.sticky = None;
            });
        }
    }

    /// Records whether to notify the workers of a pinned run that `target` is now the target version. Once they have
    /// ignored a notice, they are notified only of newer routing changes.
    fn notify_of(&mut self, target: &VersionTarget) {
        let state = &mut *self.state;
        if state.behavior() == Behavior::Unspecified {
            return;
        }
        if state.versioning.pin.is_some() || state.info.is_auto_upgrade {
            // The caller that pinned the run decides.
            if state.versioning.notified.is_some() || state.versioning.declined.is_some() {
                (state.versioning.notified, state.versioning.declined) = (None, None);
            }
            return;
        }
        if state.behavior() == Behavior::AutoUpgrade {
            return;
        }
        let versioning = &*state.versioning;
        let revision =
            |notice: &Option<Notice>| notice.as_ref().map_or(0, |notice| notice.revision);
        let seen = revision(&versioning.notified).max(revision(&versioning.declined));
        let is_there = versioning.version == target.version;
        if target.revision < seen {
            return;
        }
        let new = match &versioning.declined {
            _ if is_there => (None, None),
            Some(declined) if target.revision <= declined.revision => return,
            _ => (Some(Notice::from(target)), None),
        };
        if (&versioning.notified, &versioning.declined) != (&new.0, &new.1) {
            (state.versioning.notified, state.versioning.declined) = new;
        }
    }

    /// Records which activity task queues the workers of the run's version poll. If that changed, waiting
    /// activities move to other workers.
    pub(crate) fn record_activity_queues<'q>(&mut self, queues: impl Iterator<Item = &'q str>) {
        if self.state.pinned_version().is_none() {
            return;
        }
        let queues: BTreeSet<&str> = queues.collect();
        let (state, routing) = (&*self.state, self.ctx.routing);
        let changed: Vec<&str> =
            queues.into_iter().filter(|queue| state.is_queue_outdated(routing, queue)).collect();
        if !changed.is_empty() {
            self.with_rerouting(|tx| changed.into_iter().for_each(|q| tx.record_activity_queue(q)));
        }
    }

    fn record_activity_queue(&mut self, queue: &str) {
        if self.state.is_queue_outdated(self.ctx.routing, queue) {
            let elsewhere = &mut self.state.versioning.elsewhere;
            if !elsewhere.remove(queue) {
                elsewhere.insert(queue.to_owned());
            }
        }
    }

    /// Moves waiting activities to the run's pinned version, if its workers have begun to poll their queues.
    pub fn follow_late_workers(&mut self) {
        if self.state.has_late_workers(self.ctx.routing) {
            self.with_rerouting(|tx| tx.settle_activities(None));
        }
    }

    /// Recomputes which activity task queues the run's version polls, after the version changed. If activities waited
    /// for that change, the time from `since` does not count toward their timeouts.
    pub(crate) fn settle_activities(&mut self, since: Option<Time>) {
        let queues: BTreeSet<String> =
            self.state.activities.values().map(|activity| activity.task_queue.clone()).collect();
        if !self.state.versioning.elsewhere.is_empty() {
            self.state.versioning.elsewhere.clear();
        }
        for queue in queues {
            self.record_activity_queue(&queue);
        }
        let Some(since) = since else { return };
        let waited = self.ctx.now.since(since);
        let waiting = self.state.activities.iter().filter(|(_, activity)| activity.is_offered());
        let ids: Vec<i64> = waiting.map(|(id, _)| *id).collect();
        for id in ids {
            if let Some(activity) = self.state.activities.get_mut(&id) {
                activity.attempt_scheduled_time = activity.attempt_scheduled_time + waited;
            }
        }
    }
}

/// Computes the task queue additions and removals that turn the waiting tasks `before` into `after`.
fn moves(before: &[PendingTask], after: &[PendingTask]) -> Vec<TaskChange> {
    let (old, new): (HashSet<_>, HashSet<_>) = (before.iter().collect(), after.iter().collect());
    let gone = before.iter().filter(|task| !new.contains(task));
    let come = after.iter().filter(|task| !old.contains(task));
    gone.cloned().map(TaskChange::Remove).chain(come.cloned().map(TaskChange::Add)).collect()
}
