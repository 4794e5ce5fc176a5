//! Audits: ask runs to verify the permits that block a concurrency limit's queue, because the run itself may never get
//! another event.
//!
//! Each new leader and each change of a ramp begin an audit. It finds the holders of the previous protocol, which never
//! yield, and the permits that have yielded, whose cohorts may be outdated. After a loss of messages it checks all
//! holders.

use everspan_execution::{
    gate::PermitId,
    message::{Body, Message},
};
use everspan_storage::Table;
use everspan_types::{Error, Result};
use tracing::error;

use super::{GateLimit, Gates};
use crate::{
    messages::MessageState,
    outcome::Outcome,
    rows::{
        ReadRows,
        gate::{self, GateKeys, GateMember, GateRow},
        keys,
        permit_index::{PermitEntry, PermitIndexRow},
    },
    scans::ScanStep,
    store::ShardStore,
};

/// Database keys that an audit of concurrency permits reads in one step. Calls wait meanwhile.
const KEYS_AT_ONCE: usize = 64;

/// The progress of an audit, which asks runs to verify their concurrency permits. It reads the holders first, and then
/// the requests that yielded (let others use) their permit and lost it.
#[derive(Clone, Debug)]
pub(super) struct GateAudit {
    kind: GateRow,
    next: Vec<u8>,
    is_after_loss: bool,
    /// True if another audit must follow this one. Restarting this one instead might never reach the last keys.
    repeats: bool,
}

impl GateAudit {
    fn new(is_after_loss: bool) -> Self {
        Self { kind: GateRow::Holder, next: GateRow::Holder.all(), is_after_loss, repeats: false }
    }

    /// Examines the next holder or permit request, and adds a message to `due` if its run must verify the permit.
    /// Returns false after the last row of the current kind.
    fn advance(&mut self, gates: &Gates, table: &Table, due: &mut Vec<Message>) -> Result<bool> {
        let Some(key) = table.next_key(&self.next, &keys::past(&self.kind.all()))? else {
            return Ok(false);
        };
        self.next = [&key[..], &[0]].concat();
        let gate = GateKeys::of_row(&key)?;
        let first_away = PermitIndexRow::Away.prefix(&gate);
        if matches!(gates.gate_limit(gate.limit()), GateLimit::Removed) {
            self.next = keys::past(&self.kind.of_limit(gate.limit()));
        } else if self.kind == GateRow::PermitIndex && key[..] < first_away[..] {
            self.next = first_away;
        } else if self.kind == GateRow::PermitIndex && !key.starts_with(&first_away) {
            self.next = keys::past(&gate.prefix(GateRow::PermitIndex));
        } else if let Some((permit, workflow_id)) = self.owner_to_check(table, &gate, &key)? {
            let (number, is_after_loss) = (permit.number, self.is_after_loss);
            let body = Body::CheckPermit { gate: gate.gate.clone(), number, is_after_loss };
            due.push(Message {
                body,
                ..Message::grant(gate.namespace, &workflow_id, gate.gate, permit)
            });
        }
        Ok(true)
    }

    fn owner_to_check(
        &self,
        table: &Table,
        gate: &GateKeys,
        key: &[u8],
    ) -> Result<Option<(PermitId, String)>> {
        let entry = |permit| -> Result<Option<PermitEntry>> {
            let raw = table.row(&PermitIndexRow::Entry.of(0, permit).to_bytes(gate))?;
            raw.map(|raw| gate::decode(&raw)).transpose()
        };
        let Some(raw) = table.row(key)? else { return Ok(None) };
        if self.kind == GateRow::PermitIndex {
            let permit = gate::decode(&raw)?;
            return Ok(entry(permit)?.map(|entry| (permit, entry.workflow_id)));
        }
        let owner = gate::decode::<GateMember>(&raw)?.owner;
        let is_due = self.is_after_loss
            || entry(owner.permit)?.is_none_or(|entry| entry.state.has_yielded());
        Ok(is_due.then_some((owner.permit, owner.workflow_id)))
    }
}

impl Gates {
    /// Schedules an audit, which asks runs to verify the concurrency permits that may block a queue. If one is in
    /// progress, another follows it.
    pub fn request_audit(&mut self) {
        match &mut self.audit {
            Some(audit) => audit.repeats = audit.next != GateRow::Holder.all(),
            None => self.audit = Some(GateAudit::new(false)),
        }
    }

    /// Schedules a check of every holder of a concurrency permit, since a message that grants or releases one may have
    /// been lost.
    pub fn request_audit_after_loss(&mut self) {
        self.audit = Some(GateAudit::new(true));
    }

    /// Restarts the passes that count open runs under new concurrency limits, since one of their messages may be lost.
    pub(crate) fn restart_reviews(&mut self) {
        self.reviews.clear();
    }

    /// True if the shard must ask runs to verify their concurrency permits. A shard without any permits keeps this
    /// audit for later, since it may still get permits of the previous protocol.
    pub(crate) fn needs_audit(&self) -> bool {
        self.audit.as_ref().is_some_and(|audit| audit.is_after_loss || !self.totals.is_empty())
    }

    /// Does the next step of the audit, which asks runs to verify their concurrency permits. Returns none if nothing is
    /// left.
    ///
    /// # Errors
    /// If the disk fails. You can try again.
    pub fn continue_audit(
        &mut self,
        store: &ShardStore,
        messages: &mut MessageState,
    ) -> Result<Option<ScanStep>> {
        let Some(mut audit) = self.audit.clone().filter(|_| self.needs_audit()) else {
            return Ok(None);
        };
        let (mut due, mut has_more) = (Vec::new(), true);
        for _ in 0..KEYS_AT_ONCE {
            let before = audit.next.clone();
            has_more = match audit.advance(self, &store.table, &mut due) {
                Err(error @ (Error::Internal(_) | Error::Damaged(_))) => {
                    error!(shard = %store.id, %error, "cannot check a run's pending requests");
                    audit.next != before
                }
                result => result?,
            };
            if !has_more {
                break;
            }
        }
        self.audit = match audit.kind {
            _ if has_more => Some(audit),
            GateRow::Holder => Some(GateAudit {
                kind: GateRow::PermitIndex,
                next: GateRow::PermitIndex.all(),
                ..audit
            }),
            _ => audit.repeats.then(|| GateAudit::new(false)),
        };
        let mut out = Outcome::default();
        due.iter().for_each(|message| messages.post(store, message, &mut out));
        Ok(Some(if due.is_empty() { ScanStep::READ } else { ScanStep::write(out) }))
    }
}
