//! One namespace's turn: a batch of runs, a batch of erasures, and some upkeep.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use everspan_clock::now;
use everspan_memory::{Pressure, budget};
use everspan_meta::{ArchiveChange, NamespaceArchive};
use everspan_types::{NamespaceId, ShardId};
use tokio::{sync::Semaphore, time::Instant};
use tracing::{debug, info, warn};
use uuid::Uuid;

use super::{
    WriterContext, metrics,
    source::{self, Marking, Source},
};
use crate::{
    policy::{day_of, first_kept_day},
    session::{ArchiveSession, WriteError, WriterClaim, offload},
};

/// Least and most bytes of a batch, and of a merged file. A turn holds about three times as much.
const BATCH_BYTES: (usize, usize) = (1 << 20, 32 << 20);
/// A batch takes one part in this many of the node's budget.
const BUDGET_PARTS: usize = 128;
/// Steps of upkeep in one turn. A batch causes fewer, so merges keep up with any load.
const UPKEEP_STEPS: usize = 3;
/// Delay of the second sweep after a start or a failure. Requests of that time have ended by then.
const SWEEP_DELAY: Duration = Duration::from_secs(300);
/// Time between two sweeps otherwise.
const SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
/// Least time between two reports of a lasting problem.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Places for turns that hold batches in memory: of namespaces whose last turn succeeded, and of the others. A turn
/// takes one only after its store has answered.
static BATCHES: [Semaphore; 2] = [Semaphore::const_new(3), Semaphore::const_new(2)];

fn batch_bytes() -> usize {
    (budget().limit() / BUDGET_PARTS).clamp(BATCH_BYTES.0, BATCH_BYTES.1)
}

/// The shards in which something waits for an archive.
#[derive(Clone, Debug, Default)]
pub(super) struct Work {
    pub(super) runs: BTreeSet<ShardId>,
    pub(super) erasures: BTreeSet<ShardId>,
    /// True if all shards answered the survey.
    pub(super) is_complete: bool,
}

/// What the writer keeps of a namespace between its turns.
#[derive(Debug)]
pub(super) struct NamespaceWriter {
    pub(super) namespace: NamespaceId,
    pub(super) work: Work,
    /// Failed turns in a row.
    pub(super) failures: u32,
    session: Option<ArchiveSession>,
    marking: Option<Marking>,
    batches: usize,
    next_sweep: Instant,
    reported_at: Option<Instant>,
    is_removed: bool,
}

impl NamespaceWriter {
    pub(super) fn new(namespace: NamespaceId) -> Self {
        Self {
            namespace,
            work: Work::default(),
            failures: 0,
            session: None,
            marking: None,
            batches: 0,
            next_sweep: Instant::now() + SWEEP_DELAY,
            reported_at: None,
            is_removed: false,
        }
    }

    /// Takes a turn. Returns true if more is left to do at once.
    pub(super) async fn take_turn(&mut self, cx: &WriterContext) -> bool {
        let archive = cx.meta.snapshot().archives.get(&self.namespace).cloned();
        let Some(archive) = archive.filter(|_| cx.meta.leads_primary()) else { return false };
        let is_removed = cx.meta.snapshot().is_archive_removed(self.namespace);
        let outcome = match is_removed {
            true => self.remove(cx, &archive).await,
            false => self.write(cx, &archive).await,
        };
        let error = match outcome {
            Ok(has_more) => {
                (self.failures, self.reported_at) = (0, None);
                if !archive.problem.is_empty() {
                    info!(namespace = %self.namespace, "the archive takes changes again");
                    self.change(cx, ArchiveChange::SetProblem(String::new())).await;
                }
                return has_more;
            }
            Err(error) => error,
        };
        metrics::count_failure();
        self.failures += 1;
        self.next_sweep = self.next_sweep.min(Instant::now() + SWEEP_DELAY);
        if let Some(session) = self.session.as_mut().filter(|_| error == WriteError::Overtaken) {
            let _ = session.withdraw().await;
        } else if self.reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            self.reported_at = Some(Instant::now());
            warn!(namespace = %self.namespace, %error, "the archive cannot be written");
            self.change(cx, ArchiveChange::SetProblem(error.to_string())).await;
        }
        false
    }

    /// A later turn repeats a change that fails.
    async fn change(&self, cx: &WriterContext, change: ArchiveChange) {
        if let Err(error) = cx.meta.change_archive(self.namespace, change).await {
            debug!(namespace = %self.namespace, %error, "the state of an archive cannot be recorded");
        }
    }

    fn session(
        &mut self,
        cx: &WriterContext,
        archive: &NamespaceArchive,
    ) -> Result<(&mut ArchiveSession, WriterClaim), WriteError> {
        if archive.writer != cx.meta.snapshot().cluster_id {
            return Err(WriteError::Foreign);
        }
        let (owner, is_begun) = (archive.writer.to_string(), archive.is_begun);
        let claim = WriterClaim { owner, may_take_over: archive.is_claiming, is_begun };
        let session = match self.session.take() {
            Some(session) => session,
            None => {
                let folders = cx.stores.folders(archive)?;
                let (tables, histories) = (Arc::new(folders.tables), Arc::new(folders.histories));
                let random = Uuid::new_v4().as_u64_pair().1;
                ArchiveSession::new(tables, histories, batch_bytes() as u64, random)
            }
        };
        Ok((self.session.insert(session), claim))
    }

    async fn write(
        &mut self,
        cx: &WriterContext,
        archive: &NamespaceArchive,
    ) -> Result<bool, WriteError> {
        let source = Source { shards: &cx.shards, namespace: self.namespace };
        let mut has_more = self.mark(cx, archive, source).await;
        let is_suspended = cx.meta.snapshot().is_suspended(self.namespace);
        let retention = archive.retention.filter(|_| !is_suspended);
        let (today, first_day) = (day_of(now()), first_kept_day(now(), retention));
        let mut from: Vec<_> = self.work.runs.iter().copied().filter(|_| archive.is_on()).collect();
        // A batch may be full before every shard had its turn.
        self.batches += 1;
        let first = self.batches.checked_rem(from.len()).unwrap_or(0);
        from.rotate_left(first);
        let erasing: Vec<_> = self.work.erasures.iter().copied().collect();
        let is_sweep_due = Instant::now() >= self.next_sweep;
        if is_sweep_due {
            self.next_sweep = Instant::now() + SWEEP_INTERVAL;
        }
        let has_failed = self.failures > 0;
        let has_work = !from.is_empty() || !erasing.is_empty() || has_failed;
        let (session, claim) = self.session(cx, archive)?;
        if is_sweep_due {
            session.sweep_again();
        }
        if !has_work && !archive.is_claiming && !session.needs_upkeep(today, first_day) {
            return Ok(has_more);
        }
        session.refresh(&claim).await?;
        if archive.is_claiming {
            // No run is acknowledged before a lost store would be noticed.
            if cx.meta.change_archive(archive.namespace, ArchiveChange::Begun).await.is_err() {
                return Ok(false);
            }
        }

        let _place = BATCHES[usize::from(has_failed)].acquire().await;
        let is_short = budget().pressure() >= Pressure::Throttle;
        let fetched = source.fetch(&from, batch_bytes() / if is_short { 4 } else { 1 }).await;
        let mut has_runs = false;
        if !fetched.runs.is_empty() {
            let decoded = offload(move || Ok(source::decode(fetched.runs))).await?;
            let (receipts, runs): (Vec<_>, Vec<_>) = decoded.into_iter().unzip();
            metrics::count_added(session.add(runs, archive.keeps_histories, first_day).await?);
            has_runs =
                !receipts.is_empty() && source.acknowledge(receipts).await && fetched.is_full;
        }
        drop(fetched.large);

        let erasures = source.erasures(&erasing).await;
        let mut has_erasures = false;
        if !erasures.is_empty() {
            let runs: Vec<_> = erasures.iter().flat_map(|(_, runs)| runs.clone()).collect();
            metrics::count_erased(session.erase(&runs).await?);
            has_erasures = source.acknowledge_erasures(erasures).await;
        }

        for _ in 0..UPKEEP_STEPS {
            if session.needs_upkeep(today, first_day) {
                session.do_upkeep(today, first_day).await?;
            }
        }
        has_more |= has_runs || has_erasures || session.needs_upkeep(today, first_day);
        // Runs that close meanwhile wait for the next interval, so that they share their files.
        self.work.runs.retain(|_| has_runs);
        self.work.erasures.retain(|_| has_erasures);
        Ok(has_more)
    }

    /// Marks some of the runs that closed before archival was switched on. Returns true if more can be marked now.
    async fn mark(
        &mut self,
        cx: &WriterContext,
        archive: &NamespaceArchive,
        source: Source<'_>,
    ) -> bool {
        if !archive.is_on() || archive.marked == archive.enablings {
            self.marking = None;
            return false;
        }
        let (shards, Some(slots)) = cx.shards.layout() else { return false };
        let enabling = archive.enablings;
        self.marking.take_if(|marking| (marking.enabling, marking.slots) != (enabling, slots));
        let left = || shards.into_iter().map(|shard| (shard, None)).collect();
        let marking = self.marking.get_or_insert_with(|| Marking { enabling, slots, left: left() });
        let Some(reached) = source.mark(marking).await else { return false };
        self.work.runs.extend(reached);
        if marking.left.is_empty() && cx.shards.layout().1 == Some(slots) {
            self.change(cx, ArchiveChange::Marked(enabling)).await;
            return false;
        }
        true
    }

    /// Removes the archive of a deleted namespace, and then what the cluster knows of it.
    async fn remove(
        &mut self,
        cx: &WriterContext,
        archive: &NamespaceArchive,
    ) -> Result<bool, WriteError> {
        let namespace = self.namespace;
        if !self.is_removed {
            let removal = match self.session(cx, archive) {
                Ok((session, claim)) => session.remove_some(&claim).await,
                Err(error) => Err(error),
            };
            match removal {
                Ok(true) => return Ok(true),
                Ok(false) => info!(%namespace, "the archive of a deleted namespace was removed"),
                Err(WriteError::Foreign) => {
                    info!(%namespace, "the archive of a deleted namespace stays: another cluster writes it");
                }
                Err(error) => return Err(error),
            }
            self.is_removed = true;
        }
        let source = Source { shards: &cx.shards, namespace };
        let erasing: Vec<_> = self.work.erasures.iter().copied().collect();
        let erasures = source.erasures(&erasing).await;
        if !erasures.is_empty() {
            return Ok(source.acknowledge_erasures(erasures).await);
        }
        let is_purged = !cx.meta.snapshot().by_id.contains_key(&namespace);
        if is_purged && erasing.is_empty() && self.work.is_complete {
            self.change(cx, ArchiveChange::Forget).await;
        }
        Ok(false)
    }
}
