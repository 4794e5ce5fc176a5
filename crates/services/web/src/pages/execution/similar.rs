//! Compares a step's large input with that of the most similar step before it.

use everspan_history::{RunStep, RunSteps, StepKind};
use everspan_proto::history::HistoryEvent;

use crate::{
    fetch::reader,
    pieces::{
        changes::{SAMPLES, TextChanges, similarity},
        payload,
    },
    run::{RunName, event::event_text, step_labels::type_or_name},
    visit::Visit,
};

/// Smallest input that is compared, in bytes. A smaller one is easy to read whole.
const INPUT_MIN: usize = 2 << 10;
/// Most earlier steps that are read, and most bytes of their inputs.
const CANDIDATES_MAX: usize = 20;
const READ_BYTES_MAX: usize = 32 << 20;

/// The changes of a step's input.
pub(super) struct InputChanges {
    /// The ID of the first event of the step that it was compared with.
    pub(super) since: i64,
    pub(super) changes: TextChanges,
}

/// The first event IDs of the latest earlier steps of the same type. Those with the same summary come first.
pub(super) fn candidates(step: &RunStep, steps: &RunSteps) -> Vec<i64> {
    let earlier = steps.all.iter().rev().filter(|other| {
        other.first < step.first
            && other.kind == step.kind
            && type_or_name(other) == type_or_name(step)
    });
    let same = earlier.clone().filter(|other| other.summary == step.summary);
    let all = same.chain(earlier.filter(|other| other.summary != step.summary));
    // A local activity's marker is no record of its input alone.
    let count = if step.kind == StepKind::LocalActivity { 0 } else { CANDIDATES_MAX };
    all.map(|other| other.first).take(count).collect()
}

/// The input in a step's first event as text. None if it is small, or only the browser's codec can read it.
fn input_text(event: &HistoryEvent) -> Option<String> {
    let payloads = event_text(event, &RunSteps::default()).data;
    let bytes: usize = payloads.iter().map(|payload| payload.data.len()).sum();
    (bytes >= INPUT_MIN && !payloads.iter().any(payload::needs_codec))
        .then(|| payload::whole(payloads))
}

/// Compares the input in `first` with the most similar of the candidates. None if no readable one is similar.
pub(super) async fn input_changes(
    visit: &Visit,
    run: &RunName,
    first: &HistoryEvent,
    candidates: &[i64],
) -> Option<InputChanges> {
    let new = input_text(first)?;
    let (mut best, mut best_score, mut read) = (None, 0, 0);
    for &id in candidates {
        let events = reader::range(visit, run, id, id).await.ok()?;
        let Some(old) = events.first().and_then(input_text) else { continue };
        let (found, len) = (similarity(&old, &new), old.len());
        read += len;
        // Among sliding windows of about the same size, the latest wins.
        if found * len > best_score + best_score / 32
            || found == SAMPLES && found * len > best_score
        {
            (best, best_score) = (Some((id, old)), found * len);
        }
        if found == SAMPLES && len >= new.len() / 2 || read >= READ_BYTES_MAX {
            break;
        }
    }
    let (since, old) = best?;
    Some(InputChanges { since, changes: TextChanges::between(&old, &new)? })
}
