//! Makes all open runs of a shard verify what they wait for, after this shard or another was rolled back or lost
//! messages.
//!
//! A row records that a sweep is due. A new leader starts an unfinished one again.

pub(crate) mod rewinds;
pub(crate) mod unchecked_runs;

use everspan_execution::waits::check_message;
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, ShardId};
use everspan_visibility::{Cursor, Query};
use tracing::error;

use self::rewinds::Rewinds;
use crate::{
    gates::Gates,
    messages::MessageState,
    outcome::Outcome,
    rows::{ReadRows, keys, rewind::SweepCause, shard_message::ShardMessage},
    scans::ScanStep,
    store::{ShardStore, imported::index_message},
};

/// Runs read in one step. Calls wait meanwhile.
const RUNS_AT_ONCE: usize = 64;

/// A pass in progress that makes all open runs check what they wait for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitSweep {
    cause: SweepCause,
    /// True once this pass has requested an audit of the concurrency limits' permits.
    has_audit: bool,
    /// The last namespace whose runs are all checked.
    done: Option<NamespaceId>,
    /// The position within the namespace that is being checked.
    after: Option<(NamespaceId, Cursor)>,
}

impl WaitSweep {
    fn new(cause: SweepCause) -> Self {
        Self { cause, has_audit: false, done: None, after: None }
    }
}

/// Tracks the shard's rollbacks, and the check of what open runs wait for that follows a rollback or a loss of
/// messages.
#[derive(Debug, Default)]
pub struct WaitChecks {
    pub(crate) sweep: Option<WaitSweep>,
    pub(crate) rewinds: Rewinds,
}

impl WaitChecks {
    pub(crate) fn load_sweep(&mut self, store: &ShardStore) -> Result<()> {
        let cause =
            store.get(keys::WAIT_SWEEP)?.map(|raw| SweepCause::from_bytes(&raw)).transpose();
        let cause = cause.map_err(|e| {
            Error::internal(format!("the progress of the shard's check of pending requests: {e}"))
        })?;
        self.sweep = cause.map(WaitSweep::new);
        Ok(())
    }

    /// Starts a pass that makes all open runs check what they wait for. A pass in progress starts over.
    pub(crate) fn begin(&mut self, gates: &mut Gates, cause: SweepCause, batch: &mut Batch) {
        let cause = self.sweep.map_or(cause, |due| due.cause.max(cause));
        self.sweep = Some(WaitSweep::new(cause));
        gates.restart_reviews();
        batch.put(keys::WAIT_SWEEP, cause.to_bytes());
    }

    /// Handles another shard's report of lost data ([`ShardMessage::CheckWaits`] or [`ShardMessage::Unreadable`]):
    /// makes all open runs check what they wait for, and replies to that shard.
    pub(crate) fn take_report_of_loss(
        &mut self,
        messages: &mut MessageState,
        gates: &mut Gates,
        from: ShardId,
        message: &ShardMessage,
    ) -> Outcome {
        let mut out = Outcome::default();
        // A lost relay leaves permits taken at the gates of any shard.
        let concerns_all = *message == ShardMessage::Unreadable && gates.knows_limits();
        let cause = if concerns_all { SweepCause::OwnLoss } else { SweepCause::Loss };
        self.begin(gates, cause, &mut out.batch);
        if *message == ShardMessage::Unreadable {
            // It may have been a request, whose sender waits.
            messages.send_shard_message(from, &ShardMessage::CheckWaits, &mut out);
        } else {
            messages.send_shard_message(from, &ShardMessage::LossNoted, &mut out);
        }
        out
    }

    /// Tells the shard that receives hash slots to make its runs check what they wait for, if this shard's own check
    /// after a data loss is unfinished.
    pub(crate) fn pass_on_sweep(
        &mut self,
        messages: &mut MessageState,
        to: ShardId,
        out: &mut Outcome,
    ) {
        if self.sweep.is_some_and(|sweep| sweep.cause >= SweepCause::Loss) {
            messages.send_shard_message(to, &ShardMessage::CheckWaits, out);
        }
    }

    /// Does the next step of auditing concurrency permits, or else of making open runs check what they wait for.
    /// Returns none if nothing is left.
    pub(crate) fn step(
        &mut self,
        store: &ShardStore,
        messages: &mut MessageState,
        gates: &mut Gates,
    ) -> Result<Option<ScanStep>> {
        if let Some(sweep) = &mut self.sweep
            && sweep.cause == SweepCause::Loss
            && !std::mem::replace(&mut sweep.has_audit, true)
        {
            gates.request_audit_after_loss();
        }
        if let Some(step) = gates.continue_audit(store, messages)? {
            return Ok(Some(step));
        }
        let Some(mut sweep) = self.sweep else { return Ok(None) };
        let mut out = Outcome::default();
        if sweep.cause == SweepCause::OwnLoss {
            let own = store.id;
            for to in store.map.latest().by_shard().into_keys().filter(|to| *to != own) {
                messages.send_shard_message(to, &ShardMessage::CheckWaits, &mut out);
            }
            self.sweep = None;
            self.begin(gates, SweepCause::Loss, &mut out.batch);
        } else if store.slots.slot_record.giving.is_some() {
            // The sweep must outlast the move, which passes it on.
            return Ok(Some(ScanStep::WAIT));
        } else if let Some(namespace) = store.table.next_namespace(sweep.done)? {
            let after = sweep.after.filter(|(of, _)| *of == namespace).map(|(_, cursor)| cursor);
            let next = sweep_page(store, messages, namespace, after, sweep.cause, &mut out)?;
            sweep.after = next.map(|cursor| (namespace, cursor));
            if next.is_none() {
                sweep.done = Some(namespace);
            }
            self.sweep = Some(sweep);
        } else {
            messages.close_outbox_gap(store)?;
            self.sweep = None;
            out.batch.delete(keys::WAIT_SWEEP);
        }
        Ok(Some(ScanStep::write(out)))
    }
}

/// Reads the next page of open runs, and sends each one that waits for something a message to check that. Returns the
/// cursor of the next page, if there is one.
fn sweep_page(
    store: &ShardStore,
    messages: &mut MessageState,
    namespace: NamespaceId,
    after: Option<Cursor>,
    cause: SweepCause,
    out: &mut Outcome,
) -> Result<Option<Cursor>> {
    let page = store.list(namespace, &Query::everything(), after.as_ref(), RUNS_AT_ONCE)?;
    // Lists have the open runs first.
    let open = page.records.iter().take_while(|record| record.close_time.is_none());
    let mut due = Vec::new();
    for record in open.clone() {
        match store.load_any(record.run_id) {
            Ok(Some(run)) if run.state.lacks_mode_index() => due.push(index_message(&run.state)),
            Ok(Some(run)) => {
                let (state, is_after_loss) = (&run.state, cause >= SweepCause::Loss);
                if !state.waits().is_empty()
                    || state.schedule.is_some()
                    || state.lacks_ancestry()
                    || (is_after_loss && !state.permits.is_empty())
                {
                    due.push(check_message(state.at_event(0), is_after_loss));
                }
                due.extend(state.parent_check().filter(|_| is_after_loss));
            }
            Ok(None) => {}
            Err(error @ (Error::Internal(_) | Error::Damaged(_))) => {
                error!(run_id = %record.run_id, %error, "cannot check a run's pending requests");
            }
            Err(error) => return Err(error),
        }
    }
    due.iter().for_each(|message| messages.post(store, message, out));
    Ok(page.next.filter(|_| open.count() == page.records.len()))
}
