//! Freezes and thaws the shards as the cluster's role says.
//!
//! The metadata Raft group's row decides. A node that changes it may wait for the shards, but the group's leader
//! repeats the orders in any case. So all shards follow, even if that node dies.

use std::time::Duration;

use everspan_meta::Snapshot;
use everspan_shard::FreezeOrder;
use everspan_types::{Result, ShardId};
use futures::{StreamExt, stream};
use tracing::{info, warn};

use crate::{
    driver::Placement,
    reconcile::{leaders, moved_slots},
};

/// Most shards that get an order at a time.
const ORDERS_MAX: usize = 256;
/// Delay before unfinished work is tried again, and between two checks of who leads the metadata Raft group.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The order that makes shards match the cluster's role.
#[must_use]
pub fn freeze_order(snapshot: &Snapshot) -> FreezeOrder {
    FreezeOrder { role_number: snapshot.freeze_number(), is_frozen: snapshot.freezes_shards() }
}

impl Placement {
    /// Waits until all shards are frozen or thawed, as the role says. A frozen shard has committed all its decisions.
    ///
    /// # Errors
    /// `UNAVAILABLE` if a shard has no leader. The other shards have the order then.
    pub async fn settle_role(&self) -> Result<()> {
        let order = freeze_order(&self.meta.snapshot());
        if order.role_number == 0 {
            return Ok(());
        }
        self.follow().await;
        let shards: Vec<ShardId> = self.routes.shards().collect();
        let orders = stream::iter(shards).map(|shard| self.shards.freeze(shard, order));
        let results: Vec<Result<()>> = orders.buffer_unordered(ORDERS_MAX).collect().await;
        results.into_iter().collect()
    }

    /// Keeps the shards as the role says, while this node leads the metadata Raft group. Never returns.
    pub async fn keep_role(self) {
        let mut settled = None;
        loop {
            // Subscribe before reading, so that no change is missed.
            let changed = self.meta.changed();
            let snapshot = self.meta.snapshot().clone();
            self.shards.set_frozen(snapshot.freezes_shards());
            // A shard that is added or renewed begins thawed.
            let desired = (freeze_order(&snapshot), snapshot.added.len(), snapshot.renewed.clone());
            let mut is_done = snapshot.freeze_number() == 0 || settled.as_ref() == Some(&desired);
            if !is_done && self.meta.leads() {
                tokio::select! {
                    result = self.settle_role() => match result {
                        Ok(()) => {
                            info!(role = snapshot.mode().name(), "all shards have switched to the cluster's role");
                            (settled, is_done) = (Some(desired), true);
                        }
                        Err(error) => warn!(%error, "a shard has not switched to the cluster's role yet"),
                    },
                    // A shard without a leader must not hold up the next role of the others.
                    () = self.role_changed(snapshot.freeze_number()) => continue,
                }
            }
            if self.peers.is_alone()
                && snapshot.mode().takes_changes()
                && !snapshot.moves.is_empty()
            {
                self.continue_moves(&snapshot).await;
                is_done = false;
            }
            tokio::select! {
                () = changed => {}
                () = tokio::time::sleep(RETRY_DELAY), if !is_done => {}
            }
        }
    }

    async fn role_changed(&self, role_number: u64) {
        loop {
            let changed = self.meta.changed();
            if self.meta.snapshot().freeze_number() != role_number {
                return;
            }
            changed.await;
        }
    }

    /// A single node has no driver, but a restored backup may have slots that were moving.
    async fn continue_moves(&self, snapshot: &Snapshot) {
        self.follow().await;
        let statuses = self.statuses().await;
        for update in moved_slots(&snapshot.moves, &leaders(&statuses)) {
            self.record(update).await;
        }
        self.follow().await;
    }
}
