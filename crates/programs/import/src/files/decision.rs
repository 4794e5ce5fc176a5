//! Decides what to do with a file whose run is already on the server.

use std::cmp::Ordering;

use everspan_admin_api::{ImportStage, ImportedRun};
use everspan_proto::{enums::EventType, history::HistoryEvent};

/// How a file's events relate to those of the run here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// The run has all of them, and more.
    Earlier,
    Same,
    /// The file has all events of the run, and more.
    Later,
    /// The ID of the first event that differs.
    Differs(i64),
}

/// What an import does to the run here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FileAction {
    /// The run has the file's events.
    Leave,
    /// Completes an interrupted import.
    Resume,
    Replace,
    Refuse(String),
}

/// Compares a file with a run. `events` is its history, in which a reader may have left out transient events.
pub(super) fn relation(
    file: &[HistoryEvent],
    on_target: &ImportedRun,
    events: &[HistoryEvent],
) -> Relation {
    let (ours, theirs) = (without_transient_task(file), without_transient_task(events));
    let differing = |is_same: fn(&HistoryEvent, &HistoryEvent) -> bool| {
        let pair = ours.iter().zip(theirs).find(|(a, b)| !is_same(a, b));
        pair.map(|(event, _)| Relation::Differs(event.event_id))
    };
    let next_event_id = file.last().map_or(1, |event| event.event_id.saturating_add(1));
    let order = ours.len().cmp(&theirs.len()).then(next_event_id.cmp(&on_target.next_event_id));
    match order {
        // It replaces all events, so it may have their payloads in another form.
        Ordering::Greater => {
            differing(|a, b| (a.event_type, a.event_time) == (b.event_type, b.event_time))
                .unwrap_or(Relation::Later)
        }
        Ordering::Equal => differing(HistoryEvent::eq).unwrap_or(Relation::Same),
        Ordering::Less => differing(HistoryEvent::eq).unwrap_or(Relation::Earlier),
    }
}

/// The events without a last workflow task that is not in history yet. Other events may get its IDs.
fn without_transient_task(mut events: &[HistoryEvent]) -> &[HistoryEvent] {
    let has_task_ids = events.iter().any(|event| event.task_id > 0);
    while let [rest @ .., last] = events
        && has_task_ids
        && last.task_id <= 0
        && matches!(
            last.event_type(),
            EventType::WorkflowTaskScheduled | EventType::WorkflowTaskStarted
        )
    {
        events = rest;
    }
    events
}

/// Decides about a file and the run here. `is_closed` is true if the file's last event closes the run.
pub(super) fn decide(on_target: &ImportedRun, relation: Relation, is_closed: bool) -> FileAction {
    const DELETE: &str = "delete that run, or import the file into another namespace";
    match (on_target.stage(), relation) {
        (ImportStage::Arriving | ImportStage::Ready, Relation::Same) => FileAction::Resume,
        (ImportStage::Arriving | ImportStage::Ready, _) | (ImportStage::Copy, Relation::Later) => {
            FileAction::Replace
        }
        (_, Relation::Earlier | Relation::Same) => FileAction::Leave,
        // A closed file must not end the run: people terminate the original once it goes on here.
        (ImportStage::Begun, Relation::Later)
            if on_target.is_untouched && !on_target.is_closed && !is_closed =>
        {
            FileAction::Replace
        }
        (_, Relation::Later) => FileAction::Refuse(format!(
            "the run has already resumed on this server, and lacks the file's events from {} on: {DELETE}",
            on_target.next_event_id
        )),
        (_, Relation::Differs(id)) => FileAction::Refuse(format!(
            "the run exists on this server with a different event {id}: {DELETE}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A history with an event for each letter. Capitals are transient.
    fn history(letters: &str) -> Vec<HistoryEvent> {
        let event = |(event_id, letter): (i64, char)| HistoryEvent {
            event_id,
            event_type: match letter.to_ascii_lowercase() {
                't' => EventType::WorkflowTaskScheduled,
                's' | 'z' => EventType::WorkflowExecutionSignaled,
                _ => EventType::TimerFired,
            } as i32,
            task_id: if letter.is_lowercase() { event_id } else { 0 },
            version: i64::from(letter == 'z'),
            ..HistoryEvent::default()
        };
        (1..).zip(letters.chars()).map(event).collect()
    }

    #[test]
    fn history_file_is_classified_as_same_earlier_later_or_diverged() {
        for (file, run, expected) in [
            ("ast", "ast", Relation::Same),
            ("asT", "asT", Relation::Same),
            ("as", "ast", Relation::Earlier),
            ("asTT", "ass", Relation::Earlier),
            ("ass", "asTT", Relation::Later),
            ("azt", "as", Relation::Later),
            ("az", "as", Relation::Differs(2)),
            ("aat", "as", Relation::Differs(2)),
        ] {
            let events = history(run);
            let next_event_id = events.last().map_or(1, |event| event.event_id + 1);
            let on_target = ImportedRun { next_event_id, ..ImportedRun::default() };
            assert_eq!(relation(&history(file), &on_target, &events), expected, "{file} {run}");
        }
    }

    #[test]
    fn newer_history_file_replaces_imported_run_only_if_read_only_or_untouched() {
        let relations = [Relation::Earlier, Relation::Same, Relation::Later, Relation::Differs(1)];
        for stage in [ImportStage::None, ImportStage::Begun, ImportStage::Copy] {
            for (relation, flags) in relations.into_iter().flat_map(|r| (0..4).map(move |f| (r, f)))
            {
                let (is_untouched, is_closed) = (flags & 1 == 1, flags & 2 == 2);
                let on_target =
                    ImportedRun { stage: stage.into(), is_untouched, ..Default::default() };
                let action = decide(&on_target, relation, is_closed);
                let is_known = matches!(relation, Relation::Earlier | Relation::Same);
                assert_eq!(action == FileAction::Leave, is_known);
                if action == FileAction::Replace {
                    assert_eq!(relation, Relation::Later);
                    assert!(stage == ImportStage::Copy || (is_untouched && !is_closed));
                }
            }
        }
    }
}
