//! Frees the concurrency permits of a deleted run's activity attempts when their workers reply, or when they time out.
//! The attempts' rows stay in the run's hash slot, where those replies arrive.

use bytes::Bytes;
use everspan_execution::{
    ActivityRef, OrphanedAttempt,
    message::{Body, Message},
    state::permits::Permit,
};
use everspan_storage::Batch;
use everspan_types::{Result, TaskRef, TaskToken, Time, slot};

use super::{GateLimit, Gates};
use crate::{
    call::{Request, activity_report::ActivityReport},
    messages::MessageState,
    mode::ShardMode,
    outcome::Outcome,
    rows::{
        ReadRows,
        gate::{self, ORPHANS},
        keys,
    },
    scans::ScanStep,
    slots::Ownership,
    store::ShardStore,
};

/// Rows read in one step. Calls wait meanwhile.
const ROWS_AT_ONCE: usize = 128;

fn key_of(orphan: &OrphanedAttempt) -> Vec<u8> {
    let slot = slot(orphan.namespace, &orphan.workflow_id);
    gate::orphan_key(slot, orphan.run_id, orphan.scheduled_event_id)
}

impl Gates {
    pub(crate) fn may_have_orphans(&self) -> bool {
        self.next_orphan.is_some()
    }

    pub(super) fn expect_orphans(&mut self) {
        self.next_orphan.get_or_insert(Bytes::from_static(ORPHANS));
    }

    /// Stores an orphan: a running activity attempt of a deleted run. It keeps its concurrency permits until its worker
    /// responds or it times out.
    pub fn put_orphan(&mut self, orphan: &OrphanedAttempt, batch: &mut Batch) {
        batch.put(key_of(orphan), gate::encode(orphan));
        self.expect_orphans();
    }

    /// True if `message` grants or checks a concurrency permit that an activity attempt of a deleted run still holds.
    /// The shard must not answer such a message by releasing the permit.
    pub(crate) fn is_for_orphan(&self, store: &ShardStore, message: &Message) -> bool {
        let (
            Body::Grant { gate, number }
            | Body::RatedGrant { gate, number }
            | Body::CheckPermit { gate, number, .. },
            Some(run),
        ) = (&message.body, message.run_id.filter(|_| self.may_have_orphans()))
        else {
            return false;
        };
        let slot = slot(message.namespace, &message.workflow_id);
        let found = store.orphans_under(&gate::orphan_key(slot, run, Permit::owner(*number)));
        let mut permits = found.unwrap_or_default().into_iter().flat_map(|orphan| orphan.permits);
        permits.any(|permit| permit.number == *number && permit.gate == *gate)
    }

    /// Handles a worker's response or heartbeat for an activity attempt of a deleted run, which still holds concurrency
    /// permits. None for other calls. If rows cannot be read, the attempt's timeout frees its permits.
    pub(crate) fn take_orphan_report(
        &mut self,
        store: &ShardStore,
        mode: &ShardMode,
        messages: &mut MessageState,
        now: Time,
        request: &Request,
    ) -> Option<Outcome> {
        if !self.may_have_orphans() || mode.is_frozen() {
            return None;
        }
        let Request { namespace, workflow_id, call, .. } = request;
        let (report, slot) = (ActivityReport::of(call)?, slot(*namespace, workflow_id));
        let (run, prefix) = match report.activity() {
            ActivityRef::Token(TaskToken {
                run_id,
                task: TaskRef::Activity { scheduled_event_id, .. },
                ..
            }) => (Some(*run_id), gate::orphan_key(slot, *run_id, *scheduled_event_id)),
            _ => (call.run().ok()?, gate::orphans_of(slot)),
        };
        if run.is_none() && store.current(*namespace, workflow_id).ok()?.is_some() {
            return None;
        }
        let mut orphan = store.orphans_under(&prefix).ok()?.into_iter().find(|orphan| {
            (&orphan.namespace, &orphan.workflow_id) == (namespace, workflow_id)
                && run.is_none_or(|run| run == orphan.run_id)
                && orphan.is(report.activity())
        })?;
        let mut out = Outcome::default();
        if report.is_heartbeat {
            orphan.take_heartbeat(now);
            self.put_orphan(&orphan, &mut out.batch);
        } else {
            release_orphan(store, messages, &orphan, &mut out);
        }
        Some(out)
    }

    /// Reads the next page of deleted runs' activity attempts, and releases the concurrency permits of those that have
    /// timed out or whose limits were removed. Returns none if no such attempts are stored.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn expire_orphans(
        &mut self,
        store: &ShardStore,
        messages: &mut MessageState,
        now: Time,
    ) -> Result<Option<ScanStep>> {
        let Some(start) = self.next_orphan.clone() else { return Ok(None) };
        let part = store.table.rows_part(&start, &keys::past(ORPHANS), ROWS_AT_ONCE)?;
        let orphans: Vec<OrphanedAttempt> =
            part.rows.iter().map(|(_, raw)| gate::decode(raw)).collect::<Result<_>>()?;
        let has_advanced = part.next.is_some();
        self.next_orphan = part.next;
        if !orphans.is_empty() || start != ORPHANS {
            self.expect_orphans();
        }
        let mut out = Outcome::default();
        for orphan in orphans {
            let is_unlimited = orphan.permits.iter().all(|permit| {
                let limit = self.gate_limit((orphan.namespace, permit.gate.limit));
                matches!(limit, GateLimit::Removed)
            });
            if (orphan.until <= now || is_unlimited)
                && store.ownership(orphan.namespace, &orphan.workflow_id) == Ownership::Owned
            {
                release_orphan(store, messages, &orphan, &mut out);
            }
        }
        Ok(Some(ScanStep { outcome: (!out.batch.is_empty()).then_some(out), has_advanced }))
    }
}

fn release_orphan(
    store: &ShardStore,
    messages: &mut MessageState,
    orphan: &OrphanedAttempt,
    out: &mut Outcome,
) {
    out.batch.delete(key_of(orphan));
    orphan.releases().for_each(|message| messages.post(store, &message, out));
}
