//! Exports a standalone execution, and creates its copy in one batch.

use everspan_execution::{
    State,
    import::{ImportedRun, copy_standalone},
    standalone::not_found_error,
};
use everspan_proto::history::History;
use everspan_storage::Batch;
use everspan_types::{Error, Result, Time, concurrency::KnownLimits};
use prost::Message;

use crate::{
    call::{
        CallId,
        import::{ImportProgress, StandaloneRows},
    },
    decisions::permits::limits_unknown,
    outcome::{Effect, Outcome},
    rows::keys,
    run::Run,
    run_key::RunKey,
    shard::Shard,
};

/// Reads the state and the history of a standalone execution, for import into another server.
///
/// # Errors
/// `NOT_FOUND` unless the run is a standalone execution.
pub(crate) fn export_standalone(shard: &Shard, key: RunKey<'_>) -> Result<StandaloneRows> {
    let run = shard.store.find(key)?.filter(|run| run.state.is_standalone());
    let run = run.ok_or_else(|| not_found_error(key.workflow_id))?;
    let events = run.all_events(shard, &Batch::default())?;
    let prefix = keys::run(key.run_id);
    let rows = shard.store.scan(&prefix, &keys::past(&prefix), usize::MAX)?;
    let current = shard.store.current(key.namespace, key.workflow_id)?;
    Ok(StandaloneRows {
        rows: rows.into_iter().map(|(row, value)| (row.slice(prefix.len()..), value)).collect(),
        history: History { events }.encode_to_vec().into(),
        is_latest: current.is_some_and(|current| current.run_id == key.run_id),
    })
}

/// Creates a standalone execution from exported rows.
///
/// # Errors
/// `FAILED_PRECONDITION` if it is open and its ID has a run here, which may have done the same work.
/// `INVALID_ARGUMENT` for rows that this server cannot take.
pub(crate) fn import_standalone(
    shard: &mut Shard,
    now: Time,
    id: CallId,
    of: &ImportedRun,
    exported: &StandaloneRows,
) -> Result<(Run, Outcome)> {
    let rows = exported.rows.iter().map(|(key, value)| (&key[..], &value[..]));
    let original = State::from_rows(rows).map_err(|e| {
        Error::invalid(format!("cannot decode the imported execution's records: {e}"))
    })?;
    let history = History::decode(exported.history.clone()).map_err(|e| {
        Error::invalid(format!("cannot decode the imported execution's history: {e}"))
    })?;
    let (limits, concurrency) = (shard.limits_of(of.namespace), shard.gates.limits(of.namespace));
    if concurrency == KnownLimits::Unknown {
        return Err(limits_unknown());
    }
    let ctx = shard.ctx(now, of.namespace, &limits, &concurrency);
    let (state, transition) = copy_standalone(ctx, of, &original, history.events)?;
    let mut out = Outcome::default();
    match shard.store.current(of.namespace, &of.workflow_id)? {
        Some(other) if state.is_running() => {
            let what = format!(
                "its activity or operation ID is already in use by the run {} on this server",
                other.run_id
            );
            return Err(Error::FailedPrecondition(what));
        }
        None if state.is_running() => shard.record_start(&state, &mut out.batch),
        None if exported.is_latest => shard.store.record_current(&state, &mut out.batch),
        _ => {
            shard.store.index_run(&state.info);
            shard.store.index_requests(&state, &mut out.batch);
        }
    }
    let mut run = Run::new(state);
    run.record(shard, &transition, &mut out);
    shard.store.mark_pending(&run.state, &mut out.batch);
    out.effects.push(Effect::Imported(id, Ok(ImportProgress::of(&run.state))));
    Ok((run, out))
}
