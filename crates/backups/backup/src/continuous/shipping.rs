//! Directs the nodes to upload their logs up to a cut, one segment at a time on each node.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use everspan_backup_format::{LogPosition, Progress, names};
use everspan_shard::CutPosition;
use everspan_types::{Error, ShardId};
use futures::{StreamExt, stream::FuturesUnordered};
use uuid::Uuid;

use super::{
    context::{Context, RoundError},
    peer_requests::{RangeOrder, UploadOrder, UploadWork, Uploaded},
    uploads,
};

/// Maximum number of times that the size limit of a log segment is halved after failed uploads.
const HALVINGS_MAX: u32 = 5;

/// A shard whose log is not yet uploaded up to its position in the next restore point.
struct Unshipped {
    cut: CutPosition,
    /// The nodes whose replicas may have the log entries still to be uploaded. The first one is asked to upload them.
    nodes: VecDeque<u64>,
}

/// Directs the upload of log segments. It remembers how far failures have reduced the segment size.
#[derive(Debug, Default)]
pub(super) struct Shipper {
    halvings: u32,
}

impl Shipper {
    /// Uploads each shard's log up to its position in `cut`, or records a gap in the backup if no replica has the
    /// entries. After an error, `progress` still lists the segments that were stored.
    pub(super) async fn ship(
        &mut self,
        context: &Arc<Context>,
        progress: &mut Progress,
        cut: &[CutPosition],
    ) -> Result<(), RoundError> {
        let Some((timeline, manifest)) =
            progress.continued_manifest().map(|m| (m.timeline, m.number))
        else {
            return Ok(());
        };
        let with_nodes = |cut: &CutPosition| {
            let others = context.placement.routes.replicas(cut.shard).into_iter();
            let nodes = std::iter::once(cut.leader).chain(others.filter(|n| *n != cut.leader));
            (cut.shard, Unshipped { cut: *cut, nodes: nodes.collect() })
        };
        let mut unshipped: BTreeMap<ShardId, Unshipped> = cut.iter().map(with_nodes).collect();
        let (mut running, mut busy, mut failure) = (FuturesUnordered::new(), BTreeSet::new(), None);
        loop {
            for (node, ranges) in next_ranges(progress, &mut unshipped) {
                if failure.is_some() || !busy.insert(node) {
                    continue;
                }
                let name = names::segment(progress.number(), Uuid::new_v4());
                let shards: Vec<ShardId> = ranges.iter().map(|range| range.shard).collect();
                let work =
                    UploadWork::Segment { name: name.clone(), ranges, halvings: self.halvings };
                let order = UploadOrder { timeline, manifest, work };
                running.push(async move {
                    (node, name, shards, uploads::run_on(context, node, &order).await)
                });
            }
            let Some((node, name, shards, uploaded)) = running.next().await else { break };
            busy.remove(&node);
            let lacking = match uploaded {
                Ok(Ok(Uploaded::Segment { shipped, lacking })) => {
                    if !shipped.is_empty() {
                        progress.record_segment(name, &shipped);
                        self.halvings = self.halvings.saturating_sub(1);
                    }
                    lacking
                }
                // A lost follower must not delay the new snapshot of a shard whose leader lacks the entries.
                Err(_) if cut.iter().all(|at| at.leader != node) => shards,
                Err(error) => {
                    let what = format!("node {node} did not upload its logs: {error}");
                    failure.get_or_insert(RoundError::Void(Error::unavailable(what)));
                    Vec::new()
                }
                Ok(other) => {
                    let reason =
                        other.err().map_or("unexpected response".into(), |e| e.to_string());
                    failure.get_or_insert(RoundError::Store(format!("node {node}: {reason}")));
                    Vec::new()
                }
            };
            for shard in lacking {
                unshipped.get_mut(&shard).and_then(|shard| shard.nodes.pop_front());
            }
        }
        if matches!(failure, Some(RoundError::Store(_))) {
            self.halvings = (self.halvings + 1).min(HALVINGS_MAX);
        }
        failure.map_or(Ok(()), Err)
    }
}

/// Removes the shards that are fully uploaded or have a gap from `unshipped`. Returns the remaining log ranges, by the
/// node that should upload them.
fn next_ranges(
    progress: &mut Progress,
    unshipped: &mut BTreeMap<ShardId, Unshipped>,
) -> BTreeMap<u64, Vec<RangeOrder>> {
    let mut ranges: BTreeMap<u64, Vec<RangeOrder>> = BTreeMap::new();
    unshipped.retain(|&shard, Unshipped { cut, nodes }| {
        let last = LogPosition { index: cut.index, fingerprint: cut.fingerprint };
        let Some(after) = progress.position(shard).filter(|at| !at.is_same_entry(last)) else {
            return false;
        };
        let Some(node) = nodes.front().filter(|_| after.index < last.index) else {
            progress.record_gap(shard);
            return false;
        };
        ranges.entry(*node).or_default().push(RangeOrder { shard, after, last });
        true
    });
    ranges
}
