//! Checks the order in which gates grant permits. It takes each waiter's priority and time from the messages that its
//! run has committed, and from a gate only who holds and who waits.

use std::collections::{BTreeMap, BTreeSet};

use everspan_execution::{
    gate::{GateCall, GateId, PermitId, PermitIntent, PermitRequest},
    message::Body,
};
use everspan_shard::{GateQuery, GateReport, Shard, ShardMessage};
use everspan_storage::Batch;
use everspan_types::{Error, Result, concurrency::GateName};

use crate::setup::NAMESPACE;

/// What a run has told a gate about a permit. The gate may not have the latest yet.
#[derive(Debug, PartialEq)]
struct QueueRequest {
    request: PermitRequest,
    /// None under the previous protocol.
    cohort: Option<u64>,
    ancestors: Vec<u64>,
    is_reset: bool,
}

#[derive(Debug, Default)]
struct QueueMember {
    requests: Vec<QueueRequest>,
    /// True from a yield until the next grant.
    has_yielded: bool,
}

/// A gate before an entry in which it grants.
#[derive(Debug)]
pub(super) struct GrantingGate {
    gate: GateId,
    before: GateReport,
    /// The cohorts in which a permit has yielded. Their waiters would only yield too.
    held_up: BTreeSet<u64>,
}

/// The requests of all permits.
#[derive(Debug, Default)]
pub(super) struct QueueLedger {
    gates: BTreeMap<GateId, BTreeMap<PermitId, QueueMember>>,
}

impl QueueLedger {
    /// Takes an entry before the shard applies it.
    pub(super) fn record(&mut self, shard: &Shard, batch: &Batch) -> Result<Vec<GrantingGate>> {
        let mut granting = BTreeSet::new();
        let sent = batch.ops.iter().filter(|(key, _)| key.starts_with(b"o"));
        for shard_message in
            sent.filter_map(|(_, row)| ShardMessage::from_bytes(row.as_ref()?).ok())
        {
            let ShardMessage::Message(message) = shard_message else { continue };
            match message.body {
                Body::ToGate { gate, call } => self.record_call(gate, &call),
                Body::Grant { gate, .. } | Body::RatedGrant { gate, .. } => {
                    granting.insert(gate);
                }
                _ => {}
            }
        }
        let open = |gate| {
            let (before, held_up) = (report(shard, &gate)?, self.held_up(shard, &gate)?);
            Ok(GrantingGate { gate, before, held_up })
        };
        granting.into_iter().map(open).collect()
    }

    fn record_call(&mut self, gate: GateId, call: &GateCall) {
        let (request, declared) = match call {
            GateCall::Request(request) => (request, None),
            GateCall::Declare(declared) => (&declared.request, Some(declared)),
            _ => return,
        };
        let member = self.gates.entry(gate).or_default().entry(request.owner.permit).or_default();
        member.has_yielded |= declared
            .is_some_and(|d| matches!(d.intent, PermitIntent::Yield | PermitIntent::Standby));
        member.requests.push(QueueRequest {
            request: request.clone(),
            cohort: declared.map(|d| d.cohort),
            ancestors: declared.map(|d| d.ancestors.clone()).unwrap_or_default(),
            is_reset: declared.is_some_and(|d| d.is_reset),
        });
        member.requests.dedup();
    }

    fn held_up(&self, shard: &Shard, gate: &GateId) -> Result<BTreeSet<u64>> {
        // No report has a permit that was taken away, but the key of its row ends with its ID.
        let rows = shard.store.table.scan(b"g", b"h", usize::MAX, false);
        let rows = rows.map_err(|e| Error::internal(e.to_string()))?;
        let is_there = |permit: &PermitId| {
            let id = [&permit.run_id.0.as_bytes()[..], &permit.number.to_be_bytes()].concat();
            rows.iter().any(|(key, _)| key.ends_with(&id))
        };
        let members = self.gates.get(gate).into_iter().flatten();
        let yielded = members.filter(|(permit, member)| member.has_yielded && is_there(permit));
        Ok(yielded.flat_map(|(_, member)| &member.requests).filter_map(|r| r.cohort).collect())
    }

    /// Returns a sentence for each waiter that the entry has passed over. The shard has applied it.
    pub(super) fn check(&mut self, shard: &Shard, granting: &GrantingGate) -> Result<Vec<String>> {
        let GrantingGate { gate, before, held_up } = granting;
        let (after, mut faults) = (report(shard, gate)?, Vec::new());
        let members = self.gates.entry(gate.clone()).or_default();
        // A holder without a priority has claimed its permit.
        for holder in after.holders.iter().filter(|h| h.priority > 0 && !before.holders.contains(h))
        {
            let Some(granted) = members.get(&holder.owner.permit) else { continue };
            for waiter in after.waiters.iter().filter(|waiter| before.waiters.contains(waiter)) {
                if members.get(&waiter.owner.permit).is_some_and(|w| w.precedes(granted, held_up)) {
                    faults.push(format!(
                        "gate {} grants {holder:?} before {waiter:?}",
                        gate.address()
                    ));
                }
            }
            members.entry(holder.owner.permit).or_default().has_yielded = false;
        }
        Ok(faults)
    }
}

impl QueueMember {
    /// True if it comes first in the order of service, whichever of their requests the gate has.
    fn precedes(&self, granted: &Self, held_up: &BTreeSet<u64>) -> bool {
        let precedes = |own: &QueueRequest, other: &QueueRequest| {
            let (first, second) = (&own.request, &other.request);
            let is_alike = own.cohort.is_some() && own.cohort == other.cohort;
            // "An ancestor with a permit of the same limit and key lends it", and a reset run "joins the queue, unless
            // a descendant has kept its permit".
            let may_borrow =
                other.is_reset || other.ancestors.iter().any(|id| !own.ancestors.contains(id));
            let is_held_up = !is_alike && own.cohort.is_some_and(|id| held_up.contains(&id));
            // "Once its other wait is over, it goes to the front of its priority."
            let is_earlier = first.priority.key == second.priority.key
                && first.time < second.time
                && !granted.has_yielded
                && (is_alike || !(first.takes_turns || second.takes_turns));
            !may_borrow && !is_held_up && (first.priority.key < second.priority.key || is_earlier)
        };
        self.requests.iter().all(|own| granted.requests.iter().all(|other| precedes(own, other)))
    }
}

fn report(shard: &Shard, gate: &GateId) -> Result<GateReport> {
    let gate = GateName { namespace: NAMESPACE, limit: gate.limit, key: gate.key.clone() };
    let report = shard.gate_report(&GateQuery { gate, rows: u32::MAX, position_of: None })?;
    Ok(report.unwrap_or_default())
}
