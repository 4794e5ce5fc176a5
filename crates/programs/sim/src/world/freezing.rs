//! Freezes all shards for some seconds, like a switchover that no standby completes.

use everspan_shard::{
    FreezeOrder,
    message::{Input, ShardRequest},
};

use super::Simulation;
use crate::{message::ShardCaller, setup::Mutation};

impl Simulation {
    /// Changes the role at times, and orders the leaders to match it.
    pub(super) fn reconcile_role(&mut self) {
        if !self.setup.has_backup()
            || self.setup.mutation.is_some_and(|bug| bug != Mutation::LoseThaws)
        {
            return;
        }
        let FreezeOrder { role_number, is_frozen } = self.role;
        let percent = if is_frozen { 25 } else { 3 };
        let flips = if self.is_winding_down { is_frozen } else { self.sched.rng.chance(percent) };
        if flips {
            let order = FreezeOrder { role_number: role_number + 1, is_frozen: !is_frozen };
            self.sched.log(|| format!("{order:?}"));
            self.role = order;
        }
        let order = self.role;
        for node in self.setup.nodes() {
            let (machine, mut cx) = self.at(node);
            let Some(up) = &mut machine.up else { continue };
            for shell in up.shards.values_mut().filter(|shell| shell.replica.term().is_some()) {
                if shell.replica.shard.mode.is_frozen() != order.is_frozen {
                    let input = Input::Request(ShardRequest::Freeze(order), ShardCaller::NOBODY);
                    shell.handle(&mut up.post, &mut cx, input);
                }
            }
        }
    }
}
