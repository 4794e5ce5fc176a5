//! The overlap policy: what happens to due actions while earlier ones run.

use everspan_proto::enums::ScheduleOverlapPolicy as Policy;

use crate::state::schedule::{DueAction, StopMode};

/// What to do with the buffered actions.
#[derive(Debug, Default, PartialEq)]
pub(super) struct OverlapDecision {
    /// Actions to start now, even if other workflows are running.
    pub(super) overlapping: Vec<DueAction>,
    /// The action to start now because no other workflow is running.
    pub(super) alone: Option<DueAction>,
    /// Actions that stay in the buffer.
    pub(super) waiting: Vec<DueAction>,
    /// Number of skipped actions.
    pub(super) skipped: i64,
    /// How running workflows must stop.
    pub(super) end: StopMode,
}

/// Applies the overlap policies to the buffered actions in order, as the Temporal server does. Unlike that server, it
/// counts an action that a later one replaces as skipped.
pub(super) fn decide(
    buffer: Vec<DueAction>,
    is_running: bool,
    policy: impl Fn(&DueAction) -> Policy,
) -> OverlapDecision {
    let mut decided = OverlapDecision::default();
    for start in buffer {
        let policy = policy(&start);
        if policy == Policy::AllowAll {
            decided.overlapping.push(start);
            continue;
        }
        if !is_running && decided.alone.is_none() {
            decided.alone = Some(start);
            continue;
        }
        match policy {
            Policy::BufferAll => decided.waiting.push(start),
            Policy::BufferOne if decided.waiting.is_empty() => decided.waiting.push(start),
            Policy::CancelOther | Policy::TerminateOther if is_running => {
                let end = if policy == Policy::CancelOther {
                    StopMode::Cancel
                } else {
                    StopMode::Terminate
                };
                decided.end = decided.end.max(end);
                decided.waiting.push(start);
            }
            // The other action has not started yet, so this one replaces it.
            Policy::CancelOther | Policy::TerminateOther => {
                decided.skipped += 1;
                decided.alone = Some(start);
            }
            _ => decided.skipped += 1,
        }
    }
    decided
}
