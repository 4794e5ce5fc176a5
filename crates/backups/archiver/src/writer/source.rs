//! The writer's requests to the shards. A shard that does not answer keeps its runs pending, and holds up no other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use everspan_memory::Reservation;
use everspan_meta::{MetaHandle, NamespaceArchive};
use everspan_shard::{ArchiveCall, ArchiveResponse, PendingRun, RunName, Shards};
use everspan_types::{NamespaceId, RunId, ShardId, Time};
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::{debug, error};

use crate::{
    memory::{self, COPIES},
    rewrite::ClosedRun,
};

/// Runs of one acknowledgement.
const ACKNOWLEDGED_AT_ONCE: usize = 256;
/// A change takes no more erasures from further shards once it has so many.
const ERASURES_MAX: usize = 2_048;
/// Requests for marks in one pass.
const MARKINGS_PER_PASS: usize = 64;
/// What a decoded run takes beside its rows, in bytes.
const RUN_BYTES: usize = 2 << 10;

/// Held by the one batch of a node whose last history exceeds the batch's size.
static LARGE_BATCH: Semaphore = Semaphore::const_new(1);

/// The shards, as the writer of one namespace sees them.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingSource<'a> {
    pub(super) shards: &'a Shards,
    pub(super) meta: &'a MetaHandle,
    pub(super) namespace: NamespaceId,
}

/// Pending runs for one change of the archive.
#[derive(Debug)]
pub(super) struct FetchedRuns {
    pub(super) runs: Vec<(ShardId, PendingRun)>,
    /// The shards that have more runs, and where those begin.
    pub(super) left: BTreeMap<ShardId, Option<Bytes>>,
    large: Option<SemaphorePermit<'static>>,
    /// The runs, and the files that they become.
    memory: Reservation,
}

/// A run to acknowledge.
pub(super) type Receipt = (ShardId, (RunName, Time));

/// Decodes runs. It takes long. A damaged run stays pending: the last such run is returned too.
pub(super) fn decode(
    runs: Vec<(ShardId, PendingRun)>,
) -> (Vec<(Receipt, Box<ClosedRun>)>, Option<RunId>) {
    let mut damaged = None;
    let decode = |(shard, run): (ShardId, PendingRun)| {
        let described = run.describe();
        match described.and_then(|described| Ok((described, run.history.into_plain()?))) {
            Ok(((record, description), history)) => {
                let closed = Box::new(ClosedRun::new(record, description, history));
                Some(((shard, (run.name, run.closed)), closed))
            }
            Err(error) => {
                error!(run_id = %run.name.run_id, %error, "a run cannot be read for the archive");
                damaged = Some(run.name.run_id);
                None
            }
        }
    };
    let decoded = runs.into_iter().filter_map(decode).collect();
    (decoded, damaged)
}

/// The search for runs that closed before a generation of the archive began.
#[derive(Debug)]
pub(super) struct Marking {
    pub(super) generation: u32,
    /// The version of the slots when it began. Runs that move may escape it.
    pub(super) slots: u64,
    pub(super) left: Vec<(ShardId, Option<Bytes>)>,
}

impl PendingSource<'_> {
    async fn request(self, shard: ShardId, call: ArchiveCall) -> Option<ArchiveResponse> {
        let answer = self.shards.archive(shard, call).await;
        answer
            .inspect_err(|error| debug!(%shard, %error, "the archiver's request to a shard failed"))
            .ok()
    }

    /// Fetches pending runs of about `bytes_max` in all. The shards take turns.
    pub(super) async fn fetch(
        self,
        mut pages: VecDeque<(ShardId, Option<Bytes>)>,
        bytes_max: usize,
    ) -> FetchedRuns {
        let (namespace, mut bytes) = (self.namespace, 0);
        let (runs, left, memory) = (Vec::new(), BTreeMap::new(), memory::count(0));
        let mut fetched = FetchedRuns { runs, left, large: None, memory };
        // Only few events of a large history become rows.
        let with_copies = |bytes: usize| (COPIES - 1) * bytes + bytes.min(bytes_max);
        while bytes < bytes_max
            && let Some((shard, from)) = pages.pop_front()
        {
            let page = self.request(shard, ArchiveCall::Fetch { namespace, from }).await;
            let Some(ArchiveResponse::Runs { runs, next }) = page else { continue };
            'runs: for mut run in runs {
                let mut size = run.bytes();
                while let Some(first_event_id) = run.history.next_event_id {
                    if size > bytes_max && fetched.large.is_none() {
                        fetched.large = LARGE_BATCH.acquire().await.ok();
                    }
                    let name = run.name.clone();
                    let call = ArchiveCall::History { namespace, run: name, first_event_id };
                    let Some(ArchiveResponse::History(Some(more))) =
                        self.request(shard, call).await
                    else {
                        continue 'runs;
                    };
                    size += more.plain_bytes();
                    run.history.extend(more);
                    fetched.memory.resize(with_copies(bytes + size));
                }
                bytes += size + RUN_BYTES;
                fetched.runs.push((shard, run));
            }
            fetched.memory.resize(with_copies(bytes));
            pages.extend(next.map(|next| (shard, Some(next))));
        }
        FetchedRuns { left: pages.into_iter().collect(), ..fetched }
    }

    /// Returns true if all shards took the acknowledgements.
    pub(super) async fn acknowledge(self, generation: u32, mut receipts: Vec<Receipt>) -> bool {
        receipts.sort_by_key(|(shard, _)| *shard);
        let mut is_done = true;
        for of_shard in receipts.chunk_by(|a, b| a.0 == b.0) {
            for part in of_shard.chunks(ACKNOWLEDGED_AT_ONCE) {
                let runs = part.iter().map(|(_, run)| run.clone()).collect();
                let call = ArchiveCall::Acknowledge(self.namespace, generation, runs);
                if self.request(part[0].0, call).await.is_none() {
                    is_done = false;
                    break;
                }
            }
        }
        is_done
    }

    /// Some erasures, by shard. Shards that have no more leave `from` and `after`.
    pub(super) async fn erasures(
        self,
        from: &mut BTreeSet<ShardId>,
        after: &mut BTreeMap<ShardId, RunName>,
    ) -> Vec<(ShardId, Vec<RunName>)> {
        let (mut found, mut count) = (Vec::new(), 0);
        for shard in from.clone() {
            if count >= ERASURES_MAX {
                break;
            }
            let call = ArchiveCall::Erasures(self.namespace, after.get(&shard).cloned());
            match self.request(shard, call).await {
                Some(ArchiveResponse::Erasures(runs)) if !runs.is_empty() => {
                    count += runs.len();
                    found.push((shard, runs));
                }
                _ => {
                    from.remove(&shard);
                }
            }
        }
        after.retain(|shard, _| from.contains(shard));
        found
    }

    /// Records a root, so that its loss is noticed. The shards learn of its changes afterwards. Returns false if that fails.
    pub(super) async fn promise(self, archive: &NamespaceArchive, root: u64) -> bool {
        let promise = self.meta.promise_archive_root(archive, root);
        root <= archive.promised_root
            || promise
                .await
                .inspect_err(
                    |error| debug!(%error, "cannot record the archive's next version number"),
                )
                .is_ok()
    }

    /// Returns true if all shards took the acknowledgements.
    pub(super) async fn acknowledge_erasures(self, erased: Vec<(ShardId, Vec<RunName>)>) -> bool {
        let mut is_done = true;
        for (shard, runs) in erased.into_iter().filter(|(_, runs)| !runs.is_empty()) {
            is_done &=
                self.request(shard, ArchiveCall::Erased(self.namespace, runs)).await.is_some();
        }
        is_done
    }

    /// Marks more runs. Returns the shards that it reached, or none if one did not answer.
    pub(super) async fn mark(self, marking: &mut Marking) -> Option<Vec<ShardId>> {
        let mut reached = Vec::new();
        for _ in 0..MARKINGS_PER_PASS {
            let Some((shard, from)) = marking.left.last().cloned() else { break };
            let call = ArchiveCall::Mark(self.namespace, marking.generation, from);
            let ArchiveResponse::Marked(next) = self.request(shard, call).await? else {
                return None;
            };
            marking.left.pop();
            marking.left.extend(next.map(|next| (shard, Some(next))));
            reached.push(shard);
        }
        Some(reached)
    }
}
