//! Has the runs that release 0.4.0 or earlier has reset check their waits, and its descendants find their ancestors.
//!
//! The value index came with the next release. So the scan that builds it finds these runs, once after the upgrade.

use everspan_execution::{
    State,
    state::{Info, Parent},
    waits::check_message,
};
use everspan_types::Result;
use everspan_visibility::Record;

use crate::{
    messages::MessageState,
    mode::ShardMode,
    outcome::Outcome,
    rows::{is_lasting, keys, rewind::SweepCause},
    store::{ShardStore, imported::index_message},
};

/// Selects from these visibility records the open runs that must check what they wait for after an upgrade.
fn unchecked_runs(store: &ShardStore, records: &[Record]) -> Result<Vec<Parent>> {
    let mut found = Vec::new();
    for record in records.iter().filter(|record| may_be_unchecked(record)) {
        match store.any_head(record.run_id) {
            Ok(head) => found.extend(head.and_then(unchecked_run)),
            // A damaged run must not hold up the index.
            Err(error) if is_lasting(&error, true) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Makes these runs check what they wait for. A frozen (read-only) or restoring shard sends no messages, so it leaves
/// that to a pass over all runs once it resumes.
fn check_runs(
    store: &mut ShardStore,
    mode: &ShardMode,
    messages: &mut MessageState,
    runs: Vec<Parent>,
    out: &mut Outcome,
) -> Result<()> {
    if !mode.is_halted() {
        runs.into_iter().for_each(|run| request_check(store, messages, run, out));
    } else if !runs.is_empty() && store.get(keys::WAIT_SWEEP)?.is_none() {
        out.batch.put(keys::WAIT_SWEEP, SweepCause::Restore.to_bytes());
    }
    Ok(())
}

/// Makes runs that arrive from another shard in `out` check what they wait for, if they need that after an upgrade.
/// Their former shard's scan may not have reached them.
pub(crate) fn check_arriving_runs(
    store: &mut ShardStore,
    messages: &mut MessageState,
    records: &[Record],
    out: &mut Outcome,
) {
    for record in records.iter().filter(|record| may_be_unchecked(record)) {
        let [head, details] = [State::head_row(), State::details_row()].map(|row| {
            let key = keys::run_row(record.run_id, &row);
            out.batch.ops.iter().find(|(other, _)| other[..] == key[..])?.1.clone()
        });
        let info = head.and_then(|head| Info::from_rows(&head, details.as_deref()).ok());
        if let Some(run) = info.and_then(unchecked_run) {
            request_check(store, messages, run, out);
        }
    }
}

/// Makes a workflow check what it waits for at event `of.initiated_event_id`, or all its waits if that is 0.
pub(crate) fn request_check(
    store: &mut ShardStore,
    messages: &mut MessageState,
    of: Parent,
    out: &mut Outcome,
) {
    messages.post(store, &check_message(of, false), out);
}

/// Makes the read-only imports among these runs add their import mode to their visibility records. A frozen or
/// restoring shard leaves that to its later pass over all open runs.
fn index_modes(
    store: &ShardStore,
    mode: &ShardMode,
    messages: &mut MessageState,
    records: &[Record],
    out: &mut Outcome,
) {
    if mode.is_halted() {
        return;
    }
    let row = State::import_row();
    for record in records.iter().filter(|record| record.close_time.is_none()) {
        // A damaged run must not hold up the index.
        if let Ok(import) = store.get(&keys::run_row(record.run_id, &row))
            && State::is_copy_row(&row, import.as_deref()) == Some(true)
            && let Ok(Some(run)) = store.load_any(record.run_id)
            && run.state.lacks_mode_index()
        {
            messages.post(store, &index_message(&run.state), out);
        }
    }
}

fn may_be_unchecked(record: &Record) -> bool {
    record.close_time.is_none()
        && (record.run_id != record.first_run_id
            || record.parent_workflow_id != record.root_workflow_id)
}

fn unchecked_run(info: Info) -> Option<Parent> {
    if info.original_start_time.is_none() && !info.has_grandparent() {
        return None;
    }
    let Info { namespace, namespace_name, workflow_id, run_id, .. } = info;
    Some(Parent { namespace, namespace_name, workflow_id, run_id, initiated_event_id: 0 })
}

/// Sends the messages that bring runs up to date after an upgrade, as a scan adds their visibility records to a new
/// index. Returns false if the scan must wait.
pub(crate) fn check_records(
    store: &mut ShardStore,
    mode: &ShardMode,
    messages: &mut MessageState,
    records: &[Record],
    out: &mut Outcome,
) -> Result<bool> {
    // The releases that lack this index also left these attributes out of the records.
    let due = store.keyword_list_messages(records);
    if !due.is_empty() && mode.is_halted() {
        // No later pass reads closed runs.
        return Ok(false);
    }
    let runs = unchecked_runs(store, records)?;
    check_runs(store, mode, messages, runs, out)?;
    due.iter().for_each(|message| messages.post(store, message, out));
    index_modes(store, mode, messages, records, out);
    Ok(true)
}
