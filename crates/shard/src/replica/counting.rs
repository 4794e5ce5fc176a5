//! Schedules the steps in which a shard counts the usage of its namespaces and derives rows from its lists,
//! and reports the usage to the node. The steps themselves are in [`crate::shard::usage`] and
//! `crate::shard::derived`.

use std::time::Duration;

use tracing::warn;

use crate::{
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, SelfMessage},
    },
    shard::usage::CountingStep,
};

/// Delay before the next step. It leaves most of the time to calls.
const SOON: Duration = Duration::from_millis(20);
/// Delay before checking again whether all nodes know these rows, or whether rows can be read.
const LATER: Duration = Duration::from_secs(10);

impl<D: Driver> Replica<D> {
    /// Schedules the next step, unless one is scheduled or nothing is left to count.
    pub(super) fn go_on_counting(&mut self) {
        if !self.shard.has_counted_all() {
            self.count_after(SOON);
        }
    }

    fn count_after(&mut self, wait: Duration) {
        if !std::mem::replace(&mut self.is_counting, true) {
            self.act(Action::After(wait, SelfMessage::CountUsage));
        }
    }

    /// Does the next step.
    pub(super) fn count_usage(&mut self, at: &ReplicaContext<'_, D>) {
        self.is_counting = false;
        if !self.is_active_leader() {
            // The next leader continues.
            return;
        }
        if self.shard.table.memory_bytes() > self.options.table_bytes_max / 2 {
            // These rows can wait for a checkpoint. A full table would refuse calls.
            return self.count_after(SOON);
        }
        let wait = match self.shard.continue_counting() {
            Ok(CountingStep::Done) => None,
            Ok(CountingStep::Later) => Some(LATER),
            Ok(CountingStep::Again) => Some(SOON),
            Ok(CountingStep::Write(outcome)) => {
                self.submit(at, *outcome);
                Some(SOON)
            }
            Err(error) => {
                warn!(shard = %self.shard.id, %error, "executions cannot be counted for their namespaces now");
                Some(LATER)
            }
        };
        self.report_usage();
        if let Some(wait) = wait {
            self.count_after(wait);
        }
    }

    /// Reports changed sums to the node.
    pub(super) fn report_usage(&mut self) {
        let changes = self.shard.take_usage_changes();
        self.actions.extend(changes.map(|(namespace, change)| Action::Usage(namespace, change)));
    }
}
