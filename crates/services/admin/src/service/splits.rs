//! Describes automatic shard splits.

use std::collections::BTreeMap;

use everspan_admin_api::AutomaticSplits;
use everspan_placement::Placement;
use everspan_shard::NodeSizes;

/// The last and the next split. `None` without a cluster.
pub(super) fn message(
    placement: &Placement,
    sizes: &BTreeMap<u64, NodeSizes>,
    is_settled: bool,
) -> Option<AutomaticSplits> {
    if placement.peers.is_alone() {
        return None;
    }
    let outlook = placement.split_outlook(sizes, is_settled);
    let last = placement.meta.snapshot().sizing.as_ref().and_then(|sizing| sizing.last);
    Some(AutomaticSplits {
        is_on: placement.splits.is_on,
        shards_wanted: outlook.desired_shards,
        obstacle: outlook.blocker.map(|blocker| blocker.to_string()).unwrap_or_default(),
        next: outlook
            .next
            .map(|(id, why)| format!("shard {id}, because {why}"))
            .unwrap_or_default(),
        last: last.map(|split| split.to_string()).unwrap_or_default(),
        last_at: last.map(|split| split.at.to_proto().to_string()).unwrap_or_default(),
    })
}
