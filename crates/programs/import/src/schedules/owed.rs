//! Turns the outstanding actions of a returning schedule into calls that the Temporal server accepts.

use std::time::Duration;

use everspan_execution::{
    schedule::ScheduleSnapshot,
    state::schedule::{Backfill, DueAction},
};
use everspan_proto::{
    enums::ScheduleOverlapPolicy as Policy,
    schedule::{BackfillRequest, Schedule, ScheduleInfo, SchedulePatch, TriggerImmediatelyRequest},
};
use everspan_types::Time;

/// A backfill begins this much before its start time.
const BACKFILL_START_MARGIN: Duration = Duration::from_millis(1);

/// The actions that wait in a copy, and not in its original.
#[derive(Debug)]
pub(super) struct OwedActions<'s> {
    pub(super) copy: &'s ScheduleSnapshot,
    /// What the original still has.
    pub(super) kept: &'s ScheduleSnapshot,
}

impl OwedActions<'_> {
    /// The definition for the original. It does not count backfills as actions, so these are taken off here.
    pub(super) fn definition(&self) -> Schedule {
        let mut state = self.copy.state();
        if state.limited_actions {
            let owed = self.of_spec(&ScheduleInfo::default()).count();
            state.remaining_actions -= i64::try_from(owed).unwrap_or(0);
        }
        Schedule { state: Some(state), ..self.copy.schedule.clone() }
    }

    /// The patches that run them. `on_source` describes the original after the update that gave it its definition.
    pub(super) fn patches(&self, on_source: &ScheduleInfo) -> Vec<SchedulePatch> {
        let (mut patches, mut ranges) = (Vec::new(), Vec::new());
        for due in self.manual() {
            let next = self.copy.actions_after(due.nominal - BACKFILL_START_MARGIN).next();
            if next.is_some_and(|next| next.actual == due.actual) {
                self.extend(&mut ranges, &due);
                continue;
            }
            let scheduled_time = Some(due.actual.to_proto());
            let trigger = TriggerImmediatelyRequest { overlap_policy: due.policy, scheduled_time };
            patches
                .push(SchedulePatch { trigger_immediately: Some(trigger), ..Default::default() });
        }
        self.of_spec(on_source).for_each(|due| self.extend(&mut ranges, &due));
        let is_kept =
            |range: &Backfill| self.kept.backfills.iter().any(|kept| kept.end == range.end);
        ranges.extend(self.copy.backfills.iter().filter(|range| !is_kept(range)).cloned());
        let backfill_request: Vec<_> = ranges.iter().map(request).collect();
        if !backfill_request.is_empty() {
            patches.push(SchedulePatch { backfill_request, ..Default::default() });
        }
        patches
    }

    /// The buffered actions that clients asked for.
    fn manual(&self) -> Vec<DueAction> {
        let mut kept = self.kept.buffer.clone();
        let mut owed = self.copy.buffer.clone();
        owed.retain(|due| {
            let at = kept.iter().position(|kept| kept == due);
            let is_in = |range: &Backfill| range.after < due.actual && due.actual <= range.end;
            let is_kept =
                at.map(|at| kept.remove(at)).is_some() || self.kept.backfills.iter().any(is_in);
            due.is_manual && !is_kept
        });
        owed
    }

    /// The actions of the spec: those in the buffer, then those that were due while neither server acted.
    fn of_spec<'a>(&'a self, on_source: &'a ScheduleInfo) -> impl Iterator<Item = DueAction> + 'a {
        let (copy, state) = (self.copy, self.copy.state());
        // The remaining actions are set before the time of the update is known. So later times get none.
        let resumed = on_source.update_time.as_ref().filter(|_| !state.limited_actions);
        let until = resumed.map_or(copy.taken, Time::from_proto);
        // An earlier Everspan runs an action itself whose jitter outlasts the update.
        let is_of_original = move |due: &DueAction| {
            let recent =
                on_source.recent_actions.iter().filter_map(|action| action.schedule_time.as_ref());
            let mut known = recent.chain(&on_source.future_action_times);
            due.actual > until
                && (resumed.is_none() || known.any(|at| Time::from_proto(at) == due.actual))
        };
        let gap = move || {
            let due = copy.actions_after(copy.reached).take_while(move |due| due.nominal <= until);
            due.filter(move |due| !is_of_original(due))
        };
        // The Temporal server takes ten times of a backfill at once, so a policy would choose one of each ten.
        let (first, most) = match copy.policy() {
            Policy::BufferAll | Policy::AllowAll => (0, usize::MAX),
            Policy::Skip | Policy::Unspecified => (0, 1),
            Policy::BufferOne => (0, 2),
            Policy::CancelOther | Policy::TerminateOther => (gap().count().saturating_sub(1), 1),
        };
        let allowed = match state {
            _ if state.paused => 0,
            _ if state.limited_actions => usize::try_from(state.remaining_actions).unwrap_or(0),
            _ => usize::MAX,
        };
        let buffered = copy.buffer.iter().filter(|due| !due.is_manual).cloned();
        let all = buffered.chain(gap().skip(first).take(most)).take(allowed);
        all.filter(|due| !self.kept.buffer.contains(due))
    }

    /// Adds an action to the last range if it is the next one there, or else as a range of its own.
    fn extend(&self, ranges: &mut Vec<Backfill>, due: &DueAction) {
        if let Some(last) = ranges.last_mut().filter(|last| last.policy == due.policy)
            && self
                .copy
                .actions_after(last.end)
                .next()
                .is_some_and(|next| next.actual == due.actual)
        {
            last.end = due.actual;
        } else {
            ranges.push(Backfill {
                after: due.nominal - BACKFILL_START_MARGIN,
                end: due.actual,
                policy: due.policy,
            });
        }
    }
}

fn request(range: &Backfill) -> BackfillRequest {
    BackfillRequest {
        start_time: Some((range.after + BACKFILL_START_MARGIN).to_proto()),
        end_time: Some(range.end.to_proto()),
        overlap_policy: range.policy,
    }
}
