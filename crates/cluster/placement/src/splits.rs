//! Starts the splits on which [`crate::sizing`] decides.

use std::{collections::BTreeMap, time::Instant};

use everspan_clock::now;
use everspan_meta::{Snapshot, SplitReason};
use everspan_shard::NodeSizes;
use tracing::info;

use crate::{
    driver::Placement,
    metrics::AUTOMATIC_SPLITS,
    sizing::{SizingView, SplitOutlook, SplitTimer},
};

impl Placement {
    fn sizing_view<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        sizes: &'a BTreeMap<u64, NodeSizes>,
        is_settled: bool,
    ) -> SizingView<'a> {
        SizingView {
            policy: self.splits,
            snapshot,
            initial_members: &self.initial_members,
            founded: self.founded,
            sizes,
            desired_replicas: self.desired_replicas(),
            is_settled,
        }
    }

    /// What the cluster splits next by itself, according to the nodes' reports. `is_settled` is true if all shards
    /// have leaders, and no replicas move.
    #[must_use]
    pub fn split_outlook(
        &self,
        sizes: &BTreeMap<u64, NodeSizes>,
        is_settled: bool,
    ) -> SplitOutlook {
        self.sizing_view(&self.meta.snapshot(), sizes, is_settled).outlook()
    }

    /// Measures the shards, and starts a split if one is due. If that fails, a later round decides again.
    pub(crate) async fn size_shards(&self, timer: &mut SplitTimer, is_settled: bool) {
        if !self.splits.is_on {
            return;
        }
        // Read before the sizes, so that the metadata Raft group refuses a decision on sizes from before a move of
        // slots.
        let (snapshot, view) = (self.meta.snapshot().clone(), self.peers.view());
        let sizes = self.shards.sizes(view.nodes()).await;
        let view = self.sizing_view(&snapshot, &sizes, is_settled);
        let Some(resize) = timer.decide(Instant::now(), now(), &view) else { return };
        let split = resize.after.last.filter(|_| resize.split.is_some());
        if let Err(error) = self.meta.resize(resize).await {
            return info!(%error, "a decision on the number of shards cannot be recorded now");
        }
        let Some(split) = split else { return };
        info!(from = %split.from, to = %split.to, reason = %split.reason, "splitting a shard automatically");
        let reason = match split.reason {
            SplitReason::Cores { .. } => "cores",
            SplitReason::Size { .. } => "size",
        };
        if let Some(splits) = &*AUTOMATIC_SPLITS {
            splits.with_label_values(&[reason]).inc();
        }
    }
}
