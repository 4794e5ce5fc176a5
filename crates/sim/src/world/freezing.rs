//! Freezes all shards for some seconds, as a switch-over does that nobody takes, and checks that their runs stay.

use std::collections::BTreeMap;

use everspan_shard::{
    FreezeOrder,
    message::{Input, ShardRequest},
};
use everspan_storage::Batch;

use super::Simulation;
use crate::{message::ShardCaller, violation::Check};

/// First bytes of the keys of runs, histories and messages.
const RUN_ROWS: &[u8] = b"rho";

/// The cluster's role.
#[derive(Debug, Default)]
pub(super) struct SimRole {
    order: FreezeOrder,
    /// The index at which each shard was first seen frozen.
    frozen_at: BTreeMap<u32, u64>,
}

impl Simulation {
    /// Changes the role at times, and orders the leaders to match it.
    pub(super) fn reconcile_role(&mut self) {
        if !self.setup.has_backup() || self.setup.mutation.is_some() {
            return;
        }
        self.check_frozen();
        let FreezeOrder { role_number, is_frozen } = self.role.order;
        let percent = if is_frozen { 25 } else { 3 };
        let flips = if self.is_calm { is_frozen } else { self.sched.rng.chance(percent) };
        if flips {
            let order = FreezeOrder { role_number: role_number + 1, is_frozen: !is_frozen };
            self.sched.log(|| format!("{order:?}"));
            self.role = SimRole { order, frozen_at: BTreeMap::new() };
        }
        let order = self.role.order;
        for node in self.setup.nodes() {
            let (machine, mut cx) = self.at(node);
            let Some(up) = &mut machine.up else { continue };
            for shell in up.shards.values_mut().filter(|shell| shell.replica.term().is_some()) {
                if shell.replica.shard.is_frozen() != order.is_frozen {
                    let input = Input::Request(ShardRequest::Freeze(order), ShardCaller::NOBODY);
                    shell.handle(&mut up.post, &mut cx, input);
                }
            }
        }
    }

    fn check_frozen(&mut self) {
        let changes_run = |batch: Batch| {
            batch.ops.iter().any(|(key, _)| key.first().is_some_and(|kind| RUN_ROWS.contains(kind)))
        };
        for shard in (1..=self.setup.all_shards()).filter(|_| self.role.order.is_frozen) {
            let leader = self.leader(shard).map(|shell| &shell.replica);
            let frozen = leader.filter(|leader| leader.shard.is_frozen() && leader.is_settled());
            let Some(applied) = frozen.map(|leader| leader.shard.table.applied()) else { continue };
            let since = *self.role.frozen_at.entry(shard).or_insert(applied);
            let later = self.record.ledger.range(shard, since, u64::MAX);
            let changes = later.filter(|(_, data)| Batch::decode(data).is_ok_and(changes_run));
            let first = changes.map(|(index, _)| index).min();
            if let Some(index) = first {
                self.record.fail(
                    Check::Frozen,
                    format!("entry {index} changes a run of frozen shard {shard}"),
                );
            }
        }
    }
}
