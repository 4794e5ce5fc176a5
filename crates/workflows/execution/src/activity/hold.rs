//! Stops the timeouts of a waiting activity while its workflow is paused, or a concurrency limit that it needs.
//!
//! Pausing a limit changes no run. An activity notices the pause when it requests its permit, or when a timeout is
//! about to fire. It then stays held until it has its permits, since the queue before it is the pause's backlog.

use everspan_types::{Time, concurrency::KnownLimits, wire::HELD_TIMEOUTS};

use crate::{state::Activity, transaction::Transaction};

impl Transaction<'_> {
    /// Holds and releases the activities that this change has touched. Call it once their permits are settled.
    pub(crate) fn settle_holds(&mut self) {
        let state = &*self.state;
        let may_hold = state.is_paused() || !state.permits.is_empty();
        let is_held = |id: &&i64| state.activities.get(id).is_some_and(|a| a.held_since.is_some());
        let touched = state.activities.touched_keys().chain(state.permits.touched_keys());
        let ids: Vec<i64> = touched.filter(|id| may_hold || is_held(id)).copied().collect();
        for id in ids {
            let Some(activity) = self.state.activities.get(&id) else { continue };
            match (activity.held_since, self.holds_since(activity)) {
                (None, Some(since)) => self.begin_hold(id, since),
                (Some(since), None) => self.end_hold(id, since),
                _ => {}
            }
        }
    }

    /// Holds an activity whose timeout is due, if a paused limit has not admitted it. Returns true if it does.
    pub(crate) fn hold_overdue(&mut self, id: i64) -> bool {
        let activity = self.state.activities.get(&id);
        let Some(activity) = activity.filter(|a| a.is_offered() && a.held_since.is_none()) else {
            return false;
        };
        let missing = self.missing_permits(id).into_iter();
        let Some(since) = missing.filter_map(|limit| self.paused_since(activity, limit)).min()
        else {
            return false;
        };
        self.begin_hold(id, since);
        true
    }

    /// Since when a pause keeps an activity from starting. None if none does.
    fn holds_since(&self, activity: &Activity) -> Option<Time> {
        if !self.state.is_running() || !activity.is_due() || activity.paused.is_some() {
            return None;
        }
        if self.state.is_paused() {
            return (self.ctx.protocol >= HELD_TIMEOUTS).then_some(self.ctx.now);
        }
        let awaited = self.state.awaited_permit(activity.scheduled_event_id)?;
        activity.held_since.or_else(|| self.paused_since(activity, awaited.gate.limit))
    }

    /// For how much of its wait a limit has been paused, or has been releasing its backlog: since this time, by the
    /// run's clock.
    fn paused_since(&self, activity: &Activity, limit: u64) -> Option<Time> {
        let KnownLimits::Some(all) = self.ctx.concurrency else { return None };
        let pause = all.limits.get(&limit)?.pause.as_ref()?;
        let began = self.ctx.now - self.wall_clock().since(pause.time());
        (self.ctx.protocol >= HELD_TIMEOUTS).then(|| began.max(activity.attempt_scheduled_time))
    }

    fn begin_hold(&mut self, id: i64, since: Time) {
        if let Some(activity) = self.state.activities.get_mut(&id) {
            activity.held_since = Some(since);
        }
    }

    /// Moves an activity's timeouts by the time for which it was held.
    fn end_hold(&mut self, id: i64, since: Time) {
        let (now, counts_pauses) = (self.ctx.now, self.state.counts_pauses());
        // A reset may have restarted a timeout meanwhile.
        let moved = |time: Time| (time + now.since(since)).min(now).max(time);
        // A run that closed has withdrawn its offers.
        let before = self.waiting_activity(id).filter(|_| self.state.is_running());
        let Some(activity) = self.state.activities.get_mut(&id) else { return };
        activity.held_since = None;
        activity.attempt_scheduled_time = moved(activity.attempt_scheduled_time);
        if !counts_pauses {
            activity.count_from(moved(activity.scheduled_time));
        }
        // The time is part of the task's position in its queue.
        if let Some(before) = before.filter(|task| self.waiting_activity(id).as_ref() != Some(task))
        {
            self.take_back(vec![(id, before)]);
            self.offer_activity(id);
        }
    }
}
