//! Schedules the steps in which a shard follows changes of concurrency limits, and answers questions about its gates.
//! The decisions are in [`crate::shard::gates`].

use std::time::Duration;

use everspan_execution::gate::{GateCall, GateId};
use everspan_storage::Batch;
use everspan_types::{NamespaceId, Result};
use tracing::warn;

use crate::{
    outcome::Outcome,
    replica::{
        Replica,
        message::{Action, Answer, Driver, ReplicaBug, ReplicaContext, SelfMessage},
    },
    rows::{gate, letter::Letter},
    shard::Shard,
};

/// Delay before the next step, so that other inputs can run.
const SOON: Duration = Duration::from_millis(1);
/// Delay while messages, slots or a checkpoint are on their way.
const LATER: Duration = Duration::from_millis(20);
/// Delay after rows could not be read.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// See [`ReplicaBug::ForgetGates`].
pub(super) fn without_gates(letter: Letter) -> Letter {
    let Letter::Rows { rows, open_runs } = &letter else { return letter };
    let Ok(mut batch) = Batch::decode(rows) else { return letter };
    batch.ops.retain(|(key, _)| !gate::is_of_gate(key));
    Letter::Rows { rows: batch.encode(), open_runs: *open_runs }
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
            GateCall::Request(_) => false,
            GateCall::Claim { .. } => at.driver.has(ReplicaBug::IgnoreClaims),
            GateCall::Release(_) | GateCall::ReleasePart(_) => {
                at.driver.has(ReplicaBug::IgnoreReleases)
            }
        };
        if is_ignored {
            return Ok(Outcome::default());
        }
        self.shard.receive_at_gate(at.now, namespace, gate, call)
    }

    pub(super) fn on_concurrency_changed(&mut self, at: &ReplicaContext<'_, D>) {
        if self.term().is_some() && !at.driver.has(ReplicaBug::IgnoreChangedLimits) {
            self.shard.on_concurrency_changed();
            self.go_on_with_gates();
        }
    }

    /// Schedules the next step, unless one is scheduled or none is due.
    pub(super) fn go_on_with_gates(&mut self) {
        self.step_gates_after(SOON);
    }

    fn step_gates_after(&mut self, wait: Duration) {
        if self.shard.gates.has_work && !std::mem::replace(&mut self.has_gate_step, true) {
            self.act(Action::After(wait, SelfMessage::StepGates));
        }
    }

    /// Does the next step.
    pub(super) fn step_gates(&mut self, at: &ReplicaContext<'_, D>) {
        self.has_gate_step = false;
        if !self.is_active_leader() || self.shard.is_halted() {
            // The next leader, or the thaw, continues.
            return;
        }
        let is_full = self.shard.table.memory_bytes() > self.options.table_bytes_max / 2;
        if is_full || at.is_congested || at.stalled.is_some() {
            return self.step_gates_after(LATER);
        }
        match self.shard.continue_gates(at.now) {
            Ok(None) => {}
            Ok(Some(step)) => {
                self.submit(at, step.outcome);
                self.step_gates_after(if step.has_advanced { SOON } else { LATER });
            }
            Err(error) => {
                warn!(shard = %self.shard.id, %error, "a change of concurrency limits cannot be applied now");
                at.driver.suspect(&error);
                self.step_gates_after(TRY_AGAIN);
            }
        }
    }

    /// Answers a question about gates once the rows that it read are committed.
    pub(super) fn report_gates(
        &mut self,
        at: &ReplicaContext<'_, D>,
        caller: D::Caller,
        read: impl FnOnce(&Shard) -> Result<Answer>,
    ) {
        match self.readable(at).and_then(|()| read(&self.shard)) {
            Ok(answer) => self.answer_after_pending(at, caller, answer),
            Err(error) => self.act(Action::Answer(caller, Err(error))),
        }
    }
}
