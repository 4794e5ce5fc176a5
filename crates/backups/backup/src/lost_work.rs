//! Lists the executions for which a backup has changes that the cluster lacks. Changes that were never uploaded cannot
//! be listed.
//!
//! `promote`, `renew` and `recover` print these lists. A search stops after 10 seconds or 256 MiB, and the list is then
//! marked incomplete.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use everspan_admin_api::{UnshippedExecution, UnshippedPage};
use everspan_backup_format::{Manifest, ManifestKind, Segment, SegmentPart, names};
use everspan_meta::{Meta, Snapshot};
use everspan_objects::ObjectStore;
use everspan_shard::{ChangedRun, LoggedRuns, RunChange};
use everspan_storage::Batch;
use everspan_types::{ShardId, Time};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use uuid::Uuid;

use crate::restore_points::Timeline;

/// Timeout of one search of the backup for lost work, since an operator waits for it during an outage. `ROW_BYTES_MAX`
/// limits the bytes that the search reads.
const SEARCH_MAX: Duration = Duration::from_secs(10);
const ROW_BYTES_MAX: usize = 256 << 20;
/// Number of manifests to prefetch. `SEGMENTS_AHEAD` is the same for segments.
const MANIFESTS_AHEAD: usize = 16;
const SEGMENTS_AHEAD: usize = 4;

type SearchResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// Which changes a cluster has lost.
#[derive(Clone, Debug)]
pub enum Loss {
    /// The changes that earlier owners of the backup storage made after this time.
    After(Time),
    /// The entries of the cluster's own shard logs after these indices.
    Entries(BTreeMap<ShardId, u64>),
    Shard(ShardId),
}

impl Loss {
    /// True if the lost changes all come after `manifest`, so that the search needs neither its segments nor earlier
    /// ones.
    fn begins_after(&self, me: Uuid, manifest: &Manifest, newest: &Manifest) -> bool {
        match self {
            Self::After(time) => manifest.taken_at <= *time,
            Self::Entries(ends) => {
                let mut shards = manifest.shards.iter();
                manifest.writer.cluster_id != me
                    || shards.all(|at| ends.get(&at.shard).is_none_or(|end| at.index <= *end))
            }
            Self::Shard(shard) => {
                let at = newest.shards.iter().find(|at| at.shard == *shard);
                at.and_then(|at| at.snapshot.as_ref())
                    .is_none_or(|snapshot| manifest.number <= snapshot.after)
            }
        }
    }

    fn includes(&self, part: &SegmentPart) -> bool {
        match self {
            Self::After(_) => true,
            Self::Entries(ends) => ends.get(&part.shard).is_some_and(|end| part.last > *end),
            Self::Shard(shard) => part.shard == *shard,
        }
    }
}

#[derive(Default)]
struct LossSearch {
    meta: Meta,
    /// Runs that started after this time are listed as new.
    since: Time,
    /// The time of the newest manifest that the search includes.
    until: Option<Time>,
    runs: BTreeMap<ShardId, LoggedRuns>,
    bytes: usize,
}

impl LossSearch {
    async fn run(&mut self, timeline: &Timeline, me: Uuid, loss: &Loss) -> SearchResult {
        let found = timeline.newest_manifest().await?;
        let (mut has_gap, mut newest) = (!found.unreadable.is_empty(), found.manifest);
        match loss {
            Loss::After(time) => {
                while newest.writer.cluster_id == me && newest.taken_at > *time && newest.number > 1
                {
                    // A recovered cluster has taken the store over from its own past.
                    let is_new_start =
                        newest.kind == ManifestKind::TakeOver && !newest.is_restore_point();
                    newest = timeline.manifest(newest.number - 1).await?;
                    if is_new_start {
                        break;
                    }
                }
            }
            _ if newest.writer.cluster_id != me => {
                return Err("the backup storage has another cluster's backup".into());
            }
            _ => {}
        }
        self.until = Some(newest.taken_at);
        let rows = timeline.meta_rows(&newest).await?.ops;
        let rows: Vec<_> =
            rows.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
        self.meta = Meta::load(&rows)?;
        if let Loss::Shard(shard) = loss {
            let snapshot = newest
                .shards
                .iter()
                .find(|at| at.shard == *shard)
                .and_then(|at| at.snapshot.as_ref());
            let snapshot = snapshot.ok_or("the backup has no copy of the shard")?;
            for part in 0..snapshot.parts {
                let rows = timeline.get(&names::snapshot_part(&snapshot.name, part)).await?;
                self.record(*shard, &rows)?;
            }
        }

        let (mut segments, mut next_number) = (Vec::new(), newest.number);
        let reads = stream::iter((1..=next_number).rev()).map(|number| timeline.manifest(number));
        let mut manifests = reads.buffered(MANIFESTS_AHEAD).boxed();
        while let Some(manifest) = manifests.next().await.transpose()? {
            if manifest.number != next_number {
                continue;
            }
            if loss.begins_after(me, &manifest, &newest) {
                if !matches!(loss, Loss::Shard(_)) {
                    self.since = manifest.taken_at;
                }
                break;
            }
            has_gap |= !matches!(loss, Loss::Shard(_))
                && manifest.shards.iter().any(|at| at.continuous_since == manifest.number);
            next_number = manifest.previous;
            segments.extend(manifest.segments.into_iter().rev());
        }
        drop(manifests);
        segments.reverse();
        let reads =
            stream::iter(segments).map(|name: String| async move { timeline.get(&name).await });
        let mut segments = reads.buffered(SEGMENTS_AHEAD).boxed();
        while let Some(raw) = segments.next().await.transpose()? {
            for part in Segment::from_bytes(&raw)?.parts.iter().filter(|part| loss.includes(part)) {
                self.record(part.shard, &part.rows)?;
            }
        }
        if has_gap {
            return Err("the backup has a gap".into());
        }
        Ok(())
    }

    fn record(&mut self, shard: ShardId, rows: &Bytes) -> SearchResult {
        self.bytes += rows.len();
        if self.bytes > ROW_BYTES_MAX {
            return Err("the backup is too large to search".into());
        }
        let runs = self.runs.entry(shard).or_insert_with(|| LoggedRuns::new(self.since));
        Ok(runs.record(&Batch::decode(rows)?)?)
    }
}

/// Lists the executions that `loss` affects, from the backup of the cluster with ID `me`. In the result, `moment` is
/// the time of the newest manifest searched, and `omissions` describes any failure.
pub fn lost_work(store: ObjectStore, me: Uuid, loss: Loss) -> BoxFuture<'static, UnshippedPage> {
    async move {
        let (timeline, mut search) = (Timeline::new(store), LossSearch::default());
        let ended = tokio::time::timeout(SEARCH_MAX, search.run(&timeline, me, &loss)).await;
        let failure = ended.unwrap_or_else(|_| Err("the search timed out".into())).err();
        let mut page = UnshippedPage {
            moment: search.until.map(|time| time.to_proto().to_string()).unwrap_or_default(),
            omissions: failure.iter().map(ToString::to_string).collect(),
            executions: Vec::new(),
        };
        for mut logged in search.runs.into_values() {
            logged.end_shard();
            let (mut runs, unnamed) = logged.finish();
            if unnamed > 0 && !matches!(loss, Loss::Shard(_)) {
                page.omissions.push(format!(
                    "the backup does not record the IDs of {unnamed} deleted executions"
                ));
            }
            runs.retain(|run| run.change != RunChange::Deleted || !matches!(loss, Loss::Shard(_)));
            page.executions.extend(runs.iter().map(|run| message_of(search.meta.snapshot(), run)));
        }
        // A run that moved to another shard was deleted from its first.
        page.executions.sort_by_cached_key(|run| (run.run_id.clone(), run.change == "deleted"));
        page.executions.dedup_by(|a, b| a.run_id == b.run_id);
        page
    }
    .boxed()
}

pub(crate) fn message_of(snapshot: &Snapshot, run: &ChangedRun) -> UnshippedExecution {
    let namespace = snapshot.by_id.get(&run.namespace);
    let (kind, id) = run.kind_and_id();
    UnshippedExecution {
        namespace: namespace.map_or_else(|| run.namespace.to_string(), |known| known.name.clone()),
        id: id.into(),
        run_id: run.run_id.to_string(),
        kind: kind.into(),
        change: match run.change {
            RunChange::New => "new",
            RunChange::Changed => "changed",
            RunChange::Deleted => "deleted",
        }
        .into(),
    }
}
