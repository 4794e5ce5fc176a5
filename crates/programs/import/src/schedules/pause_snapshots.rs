//! Merges two snapshots of a schedule, read before and after its pause.
//!
//! Neither is enough. The schedule starts actions until the pause. After the pause, it silently drops the actions of
//! its spec when they are due.

use everspan_execution::{schedule::ScheduleSnapshot, state::schedule::DueAction};
use everspan_proto::{enums::ScheduleOverlapPolicy as Policy, schedule::ScheduleState};
use everspan_types::Time;

/// The actions of the spec that were pending in `before`, or became due until `after`.
pub(super) fn pending_actions<'s>(
    before: &'s ScheduleSnapshot,
    after: &'s ScheduleSnapshot,
) -> impl Iterator<Item = DueAction> + 's {
    let due = before.actions_after(before.reached).take_while(|due| due.actual <= after.reached);
    before.buffer.iter().filter(|due| !due.is_manual).cloned().chain(due)
}

/// The times of the actions that started between the readings. None if `after` does not show all of them.
pub(super) fn started_times(
    before: &ScheduleSnapshot,
    after: &ScheduleSnapshot,
) -> Option<Vec<Time>> {
    let count = usize::try_from(after.info.action_count - before.info.action_count).unwrap_or(0);
    let recent = &after.info.recent_actions;
    let new = &recent[recent.len().checked_sub(count)?..];
    Some(
        new.iter()
            .filter_map(|action| action.schedule_time.as_ref().map(Time::from_proto))
            .collect(),
    )
}

/// The schedule as it would be without the pause. `started` has the times of the actions that started in between.
pub(super) fn join(
    before: &ScheduleSnapshot,
    after: &ScheduleSnapshot,
    started: &[Time],
) -> ScheduleSnapshot {
    let has_started = |due: &DueAction| started.contains(&due.actual);
    let is_taken = |due: &DueAction| has_started(due) || after.buffer.contains(due);
    let last_started =
        pending_actions(before, after).filter(has_started).map(|due| due.actual).max();
    let last_taken = pending_actions(before, after).filter(is_taken).map(|due| due.actual).max();
    // Actions before one that started had their turn.
    let is_dropped =
        |due: &&DueAction| !due.is_manual && !is_taken(due) && Some(due.actual) > last_started;
    let mut buffer: Vec<DueAction> = before.buffer.iter().filter(is_dropped).cloned().collect();
    buffer.extend(after.buffer.iter().cloned());

    let mut skips = skips(before, after);
    let mut reached = before.reached;
    for due in pending_actions(before, after).filter(|due| due.actual > before.reached) {
        if !is_taken(&due) {
            if skips <= 0 && Some(due.actual) > last_taken {
                break;
            }
            skips -= 1;
        }
        reached = due.actual;
    }

    let mut joined = ScheduleSnapshot { reached, buffer, taken: before.taken, ..after.clone() };
    let remaining_actions = after.state().remaining_actions;
    joined.schedule.state = Some(ScheduleState { remaining_actions, ..before.state() });
    if after.info.action_count == before.info.action_count {
        // If one has closed, the copy has to learn when and how.
        joined.info.running_workflows.clone_from(&before.info.running_workflows);
    }
    joined
}

/// How many times of the spec the overlap policy skipped between the readings, as far as that is certain.
fn skips(before: &ScheduleSnapshot, after: &ScheduleSnapshot) -> i64 {
    let may_skip = matches!(before.policy(), Policy::Skip | Policy::BufferOne);
    if !may_skip || !before.backfills.is_empty() {
        return 0;
    }
    after.info.overlap_skipped - before.info.overlap_skipped
}
