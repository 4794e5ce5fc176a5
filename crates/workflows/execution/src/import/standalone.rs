//! Imports a standalone execution from its stored state, because its history lacks attempts, heartbeats and pauses. It
//! has no parent or children to wait for, so the change that creates it also activates it.

use everspan_proto::history::HistoryEvent;
use everspan_types::{Error, Result};

use super::ImportedRun;
use crate::{
    invariants::EntryScope,
    permits::FixedKeys,
    standalone_id::{SCHEDULED_EVENT_ID, StandaloneKind},
    state::{Info, State},
    transaction::{Ctx, Transaction, Transition},
};

/// Imports a standalone activity, or a closed standalone Nexus operation, by copying its state. `events` is its whole
/// history. Deadlines that have passed are due at once.
///
/// # Errors
/// `INVALID_ARGUMENT` for any other run, a history that does not fit the state, or a run that is too large here.
pub fn copy_standalone(
    ctx: Ctx<'_>,
    run: &ImportedRun,
    original: &State,
    events: Vec<HistoryEvent>,
) -> Result<(State, Transition)> {
    if let Some(reason) = refusal(run, original, &events) {
        return Err(Error::invalid(reason));
    }
    let mut state = copy_state(run, original);
    let mut tx = Transaction::new(&mut state, ctx);
    tx.events = events;
    if tx.state.is_running() {
        tx.messages = tx.state.claim_started_permits(ctx.concurrency, &FixedKeys::default());
        tx.offer_activity(SCHEDULED_EVENT_ID);
        tx.review_permits();
    }
    let transition = tx.finish();
    state.check_sizes(ctx.limits)?;
    match transition.exceeded_limit {
        Some(reason) => Err(Error::invalid(reason)),
        None => Ok((state, transition)),
    }
}

fn refusal(run: &ImportedRun, original: &State, events: &[HistoryEvent]) -> Option<&'static str> {
    let info = &original.info;
    let is_closed_operation = original.the_operation().is_some() && info.close_time.is_some();
    let ids = events.iter().map(|event| event.event_id);
    if original.the_activity().is_none() && !is_closed_operation {
        Some("the run is neither a standalone activity nor a closed standalone Nexus operation")
    } else if info.workflow_id != run.workflow_id
        || original.kind() != StandaloneKind::of(&run.workflow_id)
    {
        Some("the imported records belong to another ID")
    } else if events.is_empty() || !ids.eq(SCHEDULED_EVENT_ID..info.next_event_id) {
        Some("the imported history does not match the execution's records")
    } else {
        original
            .broken_invariants(EntryScope::All)
            .first()
            .map(|_| "the imported records are inconsistent")
    }
}

/// Copies the state of a standalone execution for an import, without what ties the original to its namespace:
/// callbacks, permits, control queues and its wake-up.
fn copy_state(run: &ImportedRun, original: &State) -> State {
    let old = &original.info;
    let info = Info {
        workflow_type: old.workflow_type.clone(),
        task_queue: old.task_queue.clone(),
        start_time: old.start_time,
        execution_time: old.execution_time,
        status: old.status,
        close_time: old.close_time,
        start_request_id: old.start_request_id.clone(),
        search_attributes: old.search_attributes.clone(),
        priority: old.priority.clone(),
        next_event_id: old.next_event_id,
        last_task_id: old.last_task_id,
        transitions: old.transitions.clamp(0, i32::MAX.into()),
        ..State::for_import(run.clone()).info
    };
    let mut state = State { info, ..State::default() };
    if let Some(activity) = original.the_activity() {
        state.activities.insert(SCHEDULED_EVENT_ID, activity.clone());
        state.standalone_activity.insert_all(&original.standalone_activity);
        (*state.worker_sdk).clone_from(&original.worker_sdk);
        (*state.activity_workers).clone_from(&original.activity_workers);
    } else {
        state.nexus.insert_all(&original.nexus);
        (*state.standalone_operation).clone_from(&original.standalone_operation);
    }
    state.signal_requests.insert_all(&original.signal_requests);
    state.attached_requests.insert_all(&original.attached_requests);
    state.streaks.insert_all(&original.streaks);
    state.nexus_contexts.insert_all(&original.nexus_contexts);
    (*state.external_payloads).clone_from(&original.external_payloads);
    state
}
