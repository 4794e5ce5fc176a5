//! Says how far a lagging node is from having all its data. Pure.

use std::{collections::BTreeMap, time::Duration};

use everspan_placement::leaders;
use everspan_shard::ReplicaStatus;
use everspan_types::{ShardId, amount::rough_size, duration::rough};

pub(super) fn describe_lag(node: u64, replicas: &BTreeMap<u64, Vec<ReplicaStatus>>) -> String {
    let own = replicas.get(&node).map_or(&[][..], Vec::as_slice);
    let copying = own.iter().filter(|replica| replica.details.is_copying).count();
    if copying > 0 {
        let progress = copy_progress(node, own, replicas).unwrap_or_default();
        return format!("node {node} is copying {copying} of its {} shards{progress}", own.len());
    }
    let leaders = leaders(replicas);
    let missing =
        leaders.values().filter_map(|(_, leader)| leader.details.missing_bytes.get(&node));
    if let bytes @ 1.. = missing.sum::<u64>() {
        return format!(
            "node {node} is catching up: it lacks about {} of changes",
            rough_size(bytes)
        );
    }
    let lag = |own: &ReplicaStatus| leaders.get(&own.shard)?.1.committed.checked_sub(own.committed);
    match own.iter().filter_map(lag).sum::<u64>() {
        ..=1 => format!("node {node} responds, but its replicas lag"),
        entries => format!("node {node} responds, but its replicas lag by {entries} log entries"),
    }
}

/// `None` if no other node reports sizes.
fn copy_progress(
    node: u64,
    own: &[ReplicaStatus],
    replicas: &BTreeMap<u64, Vec<ReplicaStatus>>,
) -> Option<String> {
    let others = replicas.iter().filter(|(other, _)| **other != node).flat_map(|(_, all)| all);
    let sizes = others.map(|other| (other.shard, other.details.stored_bytes));
    let sizes: BTreeMap<ShardId, u64> = sizes.filter(|(_, bytes)| *bytes > 0).collect();
    let (mut done, mut total, mut speed) = (0, 0, 0);
    for ReplicaStatus { shard, committed, details, .. } in own {
        let bytes = sizes.get(shard).copied().unwrap_or(0).max(details.copied_bytes);
        total += bytes;
        done += if details.is_copying || *committed == 0 { details.copied_bytes } else { bytes };
        speed += details.copied_bytes_per_second;
    }
    let seconds = (total - done).checked_div(speed).filter(|_| done < total);
    let left = seconds
        .map(|seconds| format!(", about {} left", rough(Duration::from_secs(seconds.max(1)))));
    (!sizes.is_empty()).then(|| {
        format!(
            ": it has {} of about {}{}",
            rough_size(done),
            rough_size(total),
            left.unwrap_or_default()
        )
    })
}
