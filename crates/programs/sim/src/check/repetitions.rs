//! Checks that a request takes effect once, however often its client or a node repeats it.

use std::{collections::BTreeMap, time::Duration};

use everspan_proto::{
    enums::WorkflowExecutionStatus as Status, history::history_event::Attributes,
};
use everspan_types::Error;

use crate::{
    histories::{Commit, Histories, Run},
    payload,
    record::{Issuer, Observations},
};

const UPDATES_KNOWN_FOR: Duration = Duration::from_secs(10 * 60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EffectKind {
    Start,
    Signal,
    Cancel,
    Pause,
    Unpause,
    Reset,
    Update,
    TaskCompletion,
    Termination,
}

/// Where and when each request took effect, in order, by its name.
type RequestEffects<'a> = BTreeMap<(String, EffectKind), Vec<(&'a Run, Commit)>>;

fn effects(histories: &Histories) -> RequestEffects<'_> {
    let mut all = RequestEffects::new();
    for run in histories.runs.values() {
        let mut add = |effect, commit| all.entry(effect).or_default().push((run, commit));
        if run.is_first() {
            add((run.state.info.start_request_id.clone(), EffectKind::Start), run.created);
        }
        if let Some(reset) = &run.reset {
            add((reset.by.clone(), EffectKind::Reset), run.created);
        }
        for event in run.own_events() {
            if let Some(effect) = event.attributes.as_ref().and_then(effect_of) {
                add(effect, run.commit_of(event.event_id));
            }
        }
    }
    all.values_mut().for_each(|effects| effects.sort_by_key(|(run, _)| run.created));
    all
}

/// The call or command that an event names.
fn effect_of(attributes: &Attributes) -> Option<(String, EffectKind)> {
    let (name, kind) = match attributes {
        Attributes::WorkflowExecutionSignaledEventAttributes(a) => {
            (&payload::read(a.input.as_ref()), EffectKind::Signal)
        }
        Attributes::WorkflowExecutionCancelRequestedEventAttributes(a) => {
            (&a.cause, EffectKind::Cancel)
        }
        Attributes::WorkflowExecutionPausedEventAttributes(a) => (&a.identity, EffectKind::Pause),
        Attributes::WorkflowExecutionUnpausedEventAttributes(a) => {
            (&a.identity, EffectKind::Unpause)
        }
        Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
            (&a.protocol_instance_id, EffectKind::Update)
        }
        Attributes::WorkflowTaskCompletedEventAttributes(a) => {
            (&a.identity, EffectKind::TaskCompletion)
        }
        Attributes::WorkflowExecutionTerminatedEventAttributes(a) => {
            (&a.reason, EffectKind::Termination)
        }
        _ => return None,
    };
    name.starts_with("op").then(|| (name.clone(), kind))
}

/// One request ID has one effect.
pub(super) fn request_ids(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    for ((name, kind), effects) in effects(histories) {
        for pair in effects.windows(2) {
            let ((first, _), (second, again)) = (pair[0], pair[1]);
            let earlier = histories.of(&first.workflow_id);
            let earlier: Vec<&Run> = earlier
                .filter(|run| (first.created..second.created).contains(&run.created))
                .collect();
            // "repeated requests" in compatibility.md: only the deletion of that run, or of the latest, forgets.
            let is_remembered =
                again <= first.deleted && earlier.iter().all(|run| run.replaced < run.deleted);
            let is_in_scope = match kind {
                // TerminateWorkflowExecutionRequest has no request ID.
                EffectKind::Termination => false,
                // "repeated updates" in compatibility.md: only continue-as-new extends the scope of an update's ID.
                EffectKind::Update
                    if record.clock(again.at).since(record.clock(first.closed.min(again).at))
                        >= UPDATES_KNOWN_FOR - record.skew =>
                {
                    false
                }
                EffectKind::Update => earlier
                    .iter()
                    .all(|run| run.status == Status::ContinuedAsNew as i32 && again <= run.deleted),
                _ => true,
            };
            if is_remembered && is_in_scope {
                wrong.push(format!(
                    "{name} ({kind:?}) took effect in runs {} and {}",
                    first.id, second.id
                ));
            }
        }
    }
}

/// A call that reached the cluster once takes effect at most once, and not at all if its caller was refused.
pub(super) fn node_retries(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    for ((name, _), effects) in effects(histories) {
        let op = record.op(&name).filter(|op| matches!(op.issuer, Issuer::Client(_)));
        let Some(op) = op.filter(|op| op.attempts == 1 && !op.is_duplicated) else { continue };
        if effects.len() > 1 {
            wrong.push(format!("{op} was sent once, and took effect {} times", effects.len()));
        }
        for left in &op.left {
            if let Err(
                error @ (Error::AlreadyStarted { .. }
                | Error::NotFound(_)
                | Error::ResourceExhausted { .. }),
            ) = &left.result
            {
                wrong.push(format!("{op} took effect, and was refused: {error}"));
            }
        }
    }
}
