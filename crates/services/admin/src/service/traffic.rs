//! The heaviest users of the cluster, as the admin service shows them.

use std::cmp::Reverse;

use everspan_admin_api::{StoredHistory, Traffic, TrafficRow};
use everspan_meta::MemberState;
use everspan_placement::Placement;
use everspan_shard::ClusterTraffic;
use everspan_types::NamespaceId;

/// Most namespaces whose stored history is listed.
const STORED_MAX: usize = 50;

/// The traffic of one namespace, or of all.
pub(super) async fn read(placement: &Placement, of: Option<NamespaceId>) -> Traffic {
    let ClusterTraffic { report, nodes } = placement.shards.cluster_traffic(of).await;
    let snapshot = placement.meta.snapshot();
    let named = |rows: Vec<everspan_shard::TrafficRow>| {
        let row = |everspan_shard::TrafficRow { namespace, name, calls, bytes }| {
            let namespace = snapshot.by_id.get(&namespace)?.name.clone();
            Some(TrafficRow { namespace, name, calls, bytes })
        };
        rows.into_iter().filter_map(row).collect()
    };
    let shown = snapshot.by_id.values().filter(|namespace| of.is_none_or(|of| of == namespace.id));
    let stored = shown.map(|namespace| {
        let usage = placement.shards.tally().total(namespace.id);
        // Nodes report at different moments, so a sum may be negative for a while.
        let [bytes, open_executions] = [usage.bytes, usage.open].map(|n| n.max(0).unsigned_abs());
        StoredHistory { namespace: namespace.name.clone(), bytes, open_executions }
    });
    let mut stored: Vec<_> = stored.filter(|history| history.bytes > 0).collect();
    stored.sort_by_key(|history| Reverse(history.bytes));
    stored.truncate(STORED_MAX);
    let members = snapshot.states(&placement.initial_members).into_iter();
    let missing =
        members.filter(|(node, state)| *state != MemberState::Removed && !nodes.contains(node));
    Traffic {
        namespaces: named(report.namespaces),
        workflow_types: named(report.workflow_types),
        workflows: named(report.workflows),
        clients: named(report.clients),
        stored,
        missing_nodes: missing.map(|(node, _)| node).collect(),
    }
}
