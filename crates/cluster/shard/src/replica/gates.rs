//! Passes messages, requests and configuration changes to a shard's gates (the queues of concurrency limits, one for
//! each key). The decisions are in [`crate::gates`].

use everspan_execution::{
    gate::{Declaration, GateCall, GateId, PermitIntent},
    message::Message,
};
use everspan_storage::Batch;
use everspan_types::{NamespaceId, Result};

use crate::{
    outcome::Outcome,
    replica::{
        Replica,
        message::{Driver, ReplicaBug, ReplicaContext},
    },
    rows::{gate, shard_message::ShardMessage},
    scans::BackgroundScan,
};

/// Removes the rows of concurrency limits from a message that moves data to another shard. Only for the simulator's
/// deliberate bug [`ReplicaBug::ForgetGates`].
pub(super) fn without_gates(message: ShardMessage) -> ShardMessage {
    let ShardMessage::Rows { rows, open_runs } = &message else { return message };
    let Ok(mut batch) = Batch::decode(rows) else { return message };
    batch.ops.retain(|(key, _)| !gate::is_of_gate(key));
    ShardMessage::Rows { rows: batch.encode(), open_runs: *open_runs }
}

impl<D: Driver> Replica<D> {
    pub(super) fn receive_at_gate(
        &mut self,
        at: &ReplicaContext<'_, D>,
        namespace: NamespaceId,
        gate: &GateId,
        call: &GateCall,
    ) -> Result<Outcome> {
        let is_ignored = match call {
            GateCall::Request(_)
            | GateCall::Started(_)
            | GateCall::Announce(_)
            | GateCall::Withdraw(_) => false,
            GateCall::Declare(declared) => {
                declared.intent == PermitIntent::Hold && at.driver.has(ReplicaBug::IgnoreClaims)
            }
            GateCall::Claim { .. } => at.driver.has(ReplicaBug::IgnoreClaims),
            GateCall::Release(_) | GateCall::ReleasePart(_) | GateCall::Relay(_) => {
                at.driver.has(ReplicaBug::IgnoreReleases)
            }
        };
        if is_ignored {
            return Ok(Outcome::default());
        }
        if let GateCall::Declare(declared) = call
            && !declared.ancestors.is_empty()
        {
            let changed = |intent| {
                GateCall::Declare(Box::new(Declaration {
                    intent,
                    ancestors: Vec::new(),
                    ..(**declared).clone()
                }))
            };
            if at.driver.has(ReplicaBug::LendToNone) {
                return self.shard.gates.receive(
                    &self.shard.store,
                    &mut self.shard.messages,
                    &mut self.shard.alarm,
                    at.now,
                    namespace,
                    gate,
                    &changed(declared.intent),
                );
            }
            if declared.intent == PermitIntent::Wait && at.driver.has(ReplicaBug::LendToAll) {
                let mut out = self.shard.gates.receive(
                    &self.shard.store,
                    &mut self.shard.messages,
                    &mut self.shard.alarm,
                    at.now,
                    namespace,
                    gate,
                    &changed(PermitIntent::Hold),
                )?;
                let owner = &declared.request.owner;
                self.shard.messages.post(
                    &self.shard.store,
                    &Message::grant(namespace, &owner.workflow_id, gate.clone(), owner.permit),
                    &mut out,
                );
                return Ok(out);
            }
        }
        self.shard.gates.receive(
            &self.shard.store,
            &mut self.shard.messages,
            &mut self.shard.alarm,
            at.now,
            namespace,
            gate,
            call,
        )
    }

    pub(super) fn on_concurrency_changed(&mut self, at: &ReplicaContext<'_, D>) {
        if self.term().is_some() && !at.driver.has(ReplicaBug::IgnoreChangedLimits) {
            self.shard.gates.on_concurrency_changed();
            self.resume_scan(BackgroundScan::Gates);
        }
    }

    pub(super) fn audit_gates(&mut self) {
        self.shard.gates.request_audit();
        self.resume_scan(BackgroundScan::Waits);
    }
}
