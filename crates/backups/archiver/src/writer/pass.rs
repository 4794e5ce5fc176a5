//! One archiving pass over a namespace: a batch of runs, a batch of erasures, and some maintenance.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Display,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use everspan_archive_format::Day;
use everspan_clock::now;
use everspan_memory::budget;
use everspan_meta::{ArchiveChange, NamespaceArchive, Snapshot};
use everspan_objects::StoreError;
use everspan_shard::RunName;
use everspan_types::{NamespaceId, RunId, ShardId};
use tokio::{sync::Semaphore, time::Instant};
use tracing::{debug, info, warn};
use uuid::Uuid;

use super::{
    WriterContext, metrics, orders,
    source::{self, Marking, PendingSource},
};
use crate::{
    memory,
    policy::{day_of, first_kept_day},
    session::{ArchivePolicy, ArchiveSession, WriteError, WriterClaim, offload},
};

/// Least and most bytes of a batch, and of a merged file. A pass holds about three times as much.
const BATCH_BYTES: (usize, usize) = (1 << 20, 32 << 20);
/// A batch takes one part in this many of the node's budget.
const BUDGET_PARTS: usize = 128;
/// Steps of upkeep in one pass. A batch causes fewer, so merges keep up with any load.
const UPKEEP_STEPS: usize = 3;
/// Delay of the second sweep after a start, a failure or a change. Requests of that time have ended by then.
const SWEEP_DELAY: Duration = Duration::from_secs(300);
/// Time between two sweeps otherwise.
const SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
/// Intervals after which the writer reads damaged objects again, and checks the store of an idle archive.
const DAMAGE_INTERVALS: u32 = 10;
/// Least time between two reports of a lasting problem.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Permits for passes that hold batches in memory: of namespaces whose last pass succeeded, and of the others. A pass
/// takes one only after its store has answered.
static BATCHES: [Semaphore; 2] = [Semaphore::const_new(3), Semaphore::const_new(2)];

fn batch_bytes() -> usize {
    (budget().limit() / BUDGET_PARTS).clamp(BATCH_BYTES.0, BATCH_BYTES.1)
}

fn new_session(
    cx: &WriterContext,
    archive: &NamespaceArchive,
) -> Result<ArchiveSession, WriteError> {
    let folders = cx.stores.folders(archive)?;
    let tables = Arc::new(folders.tables);
    let is_one = archive.history_uri == archive.visibility_uri;
    let histories = if is_one { tables.clone() } else { Arc::new(folders.histories) };
    Ok(ArchiveSession::new(tables, histories, batch_bytes() as u64, Uuid::new_v4().as_u64_pair().1))
}

fn claim(cx: &WriterContext, archive: &NamespaceArchive) -> WriterClaim {
    WriterClaim {
        owner: cx.meta.snapshot().cluster_id.to_string(),
        predecessors: archive.predecessors.iter().map(Uuid::to_string).collect(),
        is_begun: archive.is_begun,
        promised_root: archive.promised_root,
        now: now(),
    }
}

fn policy(cx: &WriterContext, archive: &NamespaceArchive) -> ArchivePolicy {
    let namespace = cx.meta.snapshot().by_id.get(&archive.namespace).map(|n| n.name.clone());
    ArchivePolicy {
        namespace_id: archive.namespace.to_string(),
        namespace: namespace.unwrap_or_default(),
        retention: archive.retention,
        grace_period: match everspan_clock::expiry::is_allowed(now()) {
            false if !cx.grace_period.is_zero() => Duration::MAX,
            _ => cx.grace_period,
        },
        now: now(),
    }
}

fn warn_of_removal(namespace: NamespaceId, error: &dyn Display) {
    let advice =
        format!("if its storage is permanently gone, run `everspan archive abandon {namespace}`");
    warn!(%namespace, %error, advice, "the archive of a deleted namespace cannot be removed");
}

/// The shards in which something waits for an archive.
#[derive(Clone, Debug, Default)]
pub(super) struct Work {
    pub(super) runs: BTreeSet<ShardId>,
    pub(super) erasures: BTreeSet<ShardId>,
    /// True if all shards reported their backlogs.
    pub(super) is_complete: bool,
}

/// What the writer keeps of a namespace between its passes.
#[derive(Debug)]
pub(super) struct NamespaceWriter {
    pub(super) namespace: NamespaceId,
    pub(super) work: Work,
    /// Failed passes in a row.
    pub(super) failures: u32,
    session: Option<ArchiveSession>,
    /// The archive at the start of the last pass.
    last_seen: Option<Arc<NamespaceArchive>>,
    /// The archive's generation when its store was last found to have the cluster's erasures.
    erasures_compared_in: Option<u32>,
    marking: Option<Marking>,
    positions: SourcePositions,
    next_sweep: Instant,
    next_sweep_of_changes: Instant,
    /// When it first had no work left after it last read damaged objects again.
    rested_at: Option<Instant>,
    /// What it passes over, as the status shows it.
    damage: String,
    reported_at: Option<Instant>,
    /// When it first found nothing left of a deleted namespace's archive.
    removed_at: Option<Instant>,
    /// True once it has found that again, after the requests of other writers had ended.
    is_removed: bool,
}

/// How far the writer has read what waits in each shard. So what it cannot take holds up nothing behind it.
#[derive(Debug, Default)]
struct SourcePositions {
    runs: BTreeMap<ShardId, Option<Bytes>>,
    erasures: BTreeMap<ShardId, RunName>,
    batches: usize,
    /// A run that it could not read since it last rested.
    unreadable: Option<RunId>,
}

impl SourcePositions {
    /// Archives a batch of runs. Shards that have no more leave `from`.
    async fn add(
        &mut self,
        source: PendingSource<'_>,
        from: &mut BTreeSet<ShardId>,
        session: &mut ArchiveSession,
        (archive, first_day): (&NamespaceArchive, Day),
    ) -> Result<(), WriteError> {
        let page = |shard: &ShardId| (*shard, self.runs.get(shard).cloned().flatten());
        let mut pages: VecDeque<_> = from.iter().map(page).collect();
        // A batch may be full before every shard had its turn.
        self.batches += 1;
        pages.rotate_left(self.batches.checked_rem(pages.len()).unwrap_or(0));
        let bytes_max = batch_bytes() / if memory::is_short() { 4 } else { 1 };
        let mut fetched = source.fetch(pages, bytes_max).await;
        let pending = std::mem::take(&mut fetched.runs);
        let (mut decoded, unreadable) = match pending.is_empty() {
            true => (Vec::new(), None),
            false => offload(move || Ok(source::decode(pending))).await?,
        };
        self.unreadable = unreadable.or(self.unreadable);
        session.read_erasures().await?;
        let erased = decoded.extract_if(.., |(_, run)| session.is_erased(run.record.run_id));
        let erased: Vec<RunName> = erased.map(|(_, run)| run.name()).collect();
        if let Err(error) = source.shards.delete_runs(source.namespace, erased, false).await {
            debug!(%error, "an erased run exists again, so its erasure stays pending");
        }
        if !decoded.is_empty() {
            let (mut receipts, runs): (Vec<_>, Vec<_>) = decoded.into_iter().unzip();
            let added = session.add(runs, archive.keeps_histories, first_day).await?;
            metrics::count_added(added.count);
            receipts.retain(|(_, (run, _))| !added.refused.contains(&run.run_id));
            let is_promised = source.promise(archive, session.root_number()).await;
            if !is_promised || !source.acknowledge(archive.generation, receipts).await {
                fetched.left.clear();
            }
        }
        // Runs that close meanwhile wait for the next interval, so that they share their files.
        from.retain(|shard| fetched.left.contains_key(shard));
        self.runs = fetched.left;
        Ok(())
    }

    /// Deletes some runs. Shards that have no more erasures leave `from`.
    async fn erase(
        &mut self,
        source: PendingSource<'_>,
        from: &mut BTreeSet<ShardId>,
        session: &mut ArchiveSession,
        archive: &NamespaceArchive,
    ) -> Result<(), WriteError> {
        let mut erasures = source.erasures(from, &mut self.erasures).await;
        let runs: Vec<_> = erasures.iter().flat_map(|(_, runs)| runs.clone()).collect();
        let before = session.root_number();
        let erased = session.delete(&runs).await?;
        metrics::count_erased(erased.count);
        for (shard, runs) in &mut erasures {
            let last = runs.last().filter(|_| !erased.has_more);
            self.erasures.extend(last.map(|run| (*shard, run.clone())));
            runs.retain(|run| erased.done.contains(run));
        }
        let is_same = erased.done.is_empty() && session.root_number() == before;
        let is_promised = is_same || source.promise(archive, session.root_number()).await;
        if !is_promised || !source.acknowledge_erasures(erasures).await {
            from.clear();
        }
        Ok(())
    }
}

impl NamespaceWriter {
    pub(super) fn new(namespace: NamespaceId) -> Self {
        Self {
            namespace,
            work: Work::default(),
            failures: 0,
            session: None,
            last_seen: None,
            erasures_compared_in: None,
            marking: None,
            positions: SourcePositions::default(),
            next_sweep: Instant::now() + SWEEP_DELAY,
            next_sweep_of_changes: Instant::now() + SWEEP_DELAY,
            rested_at: None,
            damage: String::new(),
            reported_at: None,
            removed_at: None,
            is_removed: false,
        }
    }

    /// True if a person may wait for the next pass.
    pub(super) fn is_urgent(&self, snapshot: &Snapshot, archive: &NamespaceArchive) -> bool {
        let has_order = snapshot.archive_orders.contains_key(&self.namespace)
            && !snapshot.is_archive_removed(self.namespace);
        archive.awaits_take_over(snapshot.cluster_id)
            || (has_order && self.failures == 0)
            || self.last_seen.as_ref().is_some_and(|last| last.retention != archive.retention)
    }

    /// Runs a pass. Returns true if more is left to do at once.
    pub(super) async fn run_pass(&mut self, cx: &WriterContext) -> bool {
        let archive = cx.meta.snapshot().archives.get(&self.namespace).cloned();
        let Some(archive) = archive.filter(|_| cx.meta.leads_primary()) else { return false };
        if archive.awaits_take_over(cx.meta.snapshot().cluster_id) {
            return self.take_over(cx, &archive).await;
        }
        if let Some(last) =
            self.last_seen.replace(archive.clone()).filter(|last| last.uris() != archive.uris())
        {
            self.session = None;
            cx.record_move(&last, &archive).await;
        }
        let is_removed = cx.meta.snapshot().is_archive_removed(self.namespace);
        let outcome = match cx.check_claim(&archive).await {
            Err(error) => Err(error),
            Ok(()) if is_removed => self.remove(cx, &archive).await,
            Ok(()) => self.write(cx, &archive).await,
        };
        let error = match outcome {
            Ok(has_more) => {
                (self.failures, self.reported_at) = (0, None);
                self.report_damage(cx, &archive, has_more).await;
                return has_more;
            }
            Err(error) => error,
        };
        metrics::count_failure();
        self.failures += 1;
        self.next_sweep = self.next_sweep.min(Instant::now() + SWEEP_DELAY);
        if let Some(session) = self.session.as_mut().filter(|_| error == WriteError::Overtaken) {
            let _ = session.withdraw().await;
        } else if error.is_loss() && !is_removed && archive.problem != error.to_string() {
            self.change(cx, ArchiveChange::Lost(error.to_string())).await;
        } else if self.reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            self.reported_at = Some(Instant::now());
            let namespace = self.namespace;
            match (is_removed, &error) {
                (false, _) => warn!(%namespace, %error, "the archive cannot be written"),
                // The error's own advice is for a namespace that exists.
                (true, WriteError::Lost) => {
                    warn_of_removal(namespace, &"it was not found in the archive storage")
                }
                (true, _) => warn_of_removal(namespace, &error),
            }
            self.change(cx, ArchiveChange::SetProblem(error.to_string())).await;
        }
        false
    }

    /// Sets the archive's problem after a pass that succeeded. Damage counts as gone only when no work is left.
    async fn report_damage(
        &mut self,
        cx: &WriterContext,
        archive: &NamespaceArchive,
        has_more: bool,
    ) {
        let run =
            self.positions.unreadable.map(|id| format!("run {id} cannot be read on its shard"));
        let found = self.session.as_ref().and_then(ArchiveSession::damage).or(run);
        if !has_more {
            self.positions.unreadable = None;
            self.rested_at.get_or_insert_with(Instant::now);
        }
        if !has_more || self.damage.is_empty() {
            self.damage = found.unwrap_or_default();
        }
        if archive.problem == self.damage {
            return;
        }
        let (namespace, error) = (self.namespace, &self.damage);
        if error.is_empty() {
            info!(%namespace, "writes to the archive have resumed");
        } else {
            warn!(%namespace, %error, "the archiver is skipping damaged data");
        }
        self.change(cx, ArchiveChange::SetProblem(self.damage.clone())).await;
    }

    /// Tries a take-over, and records the result. Returns true if the writer can go on at once.
    async fn take_over(&mut self, cx: &WriterContext, archive: &NamespaceArchive) -> bool {
        // What an earlier session knows of the store may be of another state.
        (self.session, self.reported_at) = (None, None);
        self.last_seen = Some(Arc::new(archive.clone()));
        let outcome = async {
            let session = self.session.insert(new_session(cx, archive)?);
            session.set_policy(policy(cx, archive));
            session.take_over(&claim(cx, archive)).await?;
            orders::adopt_retention(cx, archive, session).await?;
            if session.has_erasures_after(archive.promised_root) {
                orders::repeat_erasures(cx, archive.namespace, session).await?;
            }
            let _permit = BATCHES[1].acquire().await;
            session.undelete_after(archive.promised_root).await.map(|()| session.root_number())
        };
        let outcome = match outcome.await {
            Err(WriteError::Overtaken) => return false,
            // It may have stopped the other cluster's writer already, so it must go on.
            Err(
                error @ (WriteError::Store(StoreError::Unavailable(_)) | WriteError::Cluster(_)),
            ) => {
                self.failures += 1;
                let prefix = archive.take_over_problem();
                if !archive.problem.starts_with(&prefix) {
                    warn!(namespace = %self.namespace, %error, "the archive cannot be written");
                    self.change(cx, ArchiveChange::SetProblem(format!("{prefix}{error}"))).await;
                }
                return false;
            }
            outcome => outcome.map_err(|error| error.to_string()),
        };
        let has_succeeded = outcome.is_ok();
        let ended = ArchiveChange::TakeOverEnded(archive.generation, outcome);
        self.change(cx, ended).await && has_succeeded
    }

    /// Returns false if the change fails. A later pass repeats it.
    async fn change(&self, cx: &WriterContext, change: ArchiveChange) -> bool {
        let namespace = self.namespace;
        let changed = cx.meta.change_archive(namespace, change).await;
        changed
            .inspect_err(
                |error| debug!(%namespace, %error, "the state of an archive cannot be recorded"),
            )
            .is_ok()
    }

    /// The session in `slot`, or a new one.
    fn session<'a>(
        slot: &'a mut Option<ArchiveSession>,
        cx: &WriterContext,
        archive: &NamespaceArchive,
    ) -> Result<(&'a mut ArchiveSession, WriterClaim), WriteError> {
        if archive.writer != cx.meta.snapshot().cluster_id {
            return Err(WriteError::Foreign);
        }
        let mut session = slot.take().map_or_else(|| new_session(cx, archive), Ok)?;
        session.set_policy(policy(cx, archive));
        Ok((slot.insert(session), claim(cx, archive)))
    }

    async fn write(
        &mut self,
        cx: &WriterContext,
        archive: &NamespaceArchive,
    ) -> Result<bool, WriteError> {
        let source =
            PendingSource { shards: &cx.shards, meta: &cx.meta, namespace: self.namespace };
        let has_more = self.mark(cx, archive, source).await;
        let advances = cx.meta.snapshot().mode_of(self.namespace).rules().advances;
        let expires = advances
            && everspan_clock::expiry::is_allowed(now())
            && !cx.meta.snapshot().is_just_restored(self.namespace, now());
        let retention = archive.retention.filter(|_| expires);
        let (today, first_day) = (day_of(now()), first_kept_day(now(), retention));
        self.work.runs.retain(|_| archive.is_on());
        let has_failed = self.failures > 0;
        let waiting = cx.meta.snapshot().archive_orders.get(&self.namespace).cloned();
        let mut has_work = !self.work.runs.is_empty() || !self.work.erasures.is_empty();
        has_work |= has_failed || waiting.is_some() || archive.problem != self.damage;
        let (session, claim) = Self::session(&mut self.session, cx, archive)?;
        // Erasures wait for the end of a sweep, so none begins within another.
        if Instant::now() >= self.next_sweep && !session.is_sweeping() {
            self.next_sweep = Instant::now() + SWEEP_INTERVAL;
            session.sweep_again();
        }
        if Instant::now() >= self.next_sweep_of_changes && !session.is_sweeping() {
            self.next_sweep_of_changes = Instant::now() + SWEEP_DELAY;
            session.sweep_changed();
        }
        if self
            .rested_at
            .take_if(|at| at.elapsed() >= cx.interval.saturating_mul(DAMAGE_INTERVALS))
            .is_some()
        {
            session.retry_damaged();
            self.erasures_compared_in = None;
            has_work = true;
        }
        let is_first = !archive.is_begun || !archive.predecessors.is_empty();
        has_work |= is_first || session.has_new_settings();
        if !has_work && !session.needs_upkeep(today, first_day) {
            return Ok(has_more);
        }
        session.refresh(&claim).await?;
        if orders::adopt_retention(cx, archive, session).await? {
            return Ok(true);
        }
        if !archive.predecessors.is_empty() && session.has_erasures_after(archive.promised_root) {
            orders::repeat_erasures(cx, archive.namespace, session).await?;
        }
        if !archive.predecessors.is_empty() {
            // The promotion has lost these deletions, or the shards still have them pending.
            let _permit = BATCHES[1].acquire().await;
            session.undelete_after(archive.promised_root).await?;
        }
        session.store_settings().await?;
        // No run is acknowledged before a lost store would be noticed.
        if !source.promise(archive, session.root_number()).await
            || (is_first
                && cx.meta.change_archive(archive.namespace, ArchiveChange::Begun).await.is_err())
        {
            return Ok(false);
        }

        let _permit = BATCHES[usize::from(has_failed)].acquire().await;
        if !archive.problem.is_empty() {
            session.verify(&archive.problem).await?;
        }
        for order in waiting.as_deref().map_or(&[][..], Vec::as_slice) {
            match orders::carry_out(cx, archive, session, order).await {
                // A shard that does not answer holds up no other.
                Err(WriteError::Cluster(error)) => {
                    debug!(error, "a requested archive operation is delayed")
                }
                outcome => outcome?,
            }
            self.work.erasures.extend(cx.shards.layout().0);
            self.positions.erasures.clear();
        }
        if self.erasures_compared_in != Some(archive.generation) {
            orders::repeat_lost_erasures(cx, archive, session).await?;
            self.erasures_compared_in = Some(archive.generation);
        }
        self.positions.add(source, &mut self.work.runs, session, (archive, first_day)).await?;
        // Garbage may have a deleted run too.
        if !session.is_sweeping() {
            self.positions.erase(source, &mut self.work.erasures, session, archive).await?;
        }
        for _ in 0..UPKEEP_STEPS {
            if session.needs_upkeep(today, first_day) {
                let before = session.root_number();
                session.do_upkeep(today, first_day).await?;
                // The previous root names objects that a merge has deleted.
                if session.root_number() != before {
                    source.promise(archive, session.root_number()).await;
                }
            }
        }
        if session.has_unchecked_orphans() {
            session.erase_from_orphans().await?;
        }
        let has_work = !self.work.runs.is_empty() || !self.work.erasures.is_empty();
        Ok(has_more || has_work || session.needs_upkeep(today, first_day))
    }

    /// Marks some of the runs that closed before the archive's generation began. Returns true if more can be marked now.
    async fn mark(
        &mut self,
        cx: &WriterContext,
        archive: &NamespaceArchive,
        source: PendingSource<'_>,
    ) -> bool {
        if !archive.is_on() || archive.marked == archive.generation {
            self.marking = None;
            return false;
        }
        let (shards, Some(slots)) = cx.shards.layout() else { return false };
        let generation = archive.generation;
        self.marking.take_if(|marking| (marking.generation, marking.slots) != (generation, slots));
        let left = || shards.into_iter().map(|shard| (shard, None)).collect();
        let marking =
            self.marking.get_or_insert_with(|| Marking { generation, slots, left: left() });
        let Some(reached) = source.mark(marking).await else { return false };
        self.work.runs.extend(reached);
        if marking.left.is_empty() && cx.shards.layout().1 == Some(slots) {
            self.change(cx, ArchiveChange::Marked(generation)).await;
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
        let is_due = self.removed_at.is_none_or(|at| at.elapsed() >= SWEEP_DELAY);
        if !self.is_removed && is_due {
            let removal = match Self::session(&mut self.session, cx, archive) {
                Ok((session, claim)) => match session.retire(&claim).await {
                    Ok(true) => session.remove_some(&claim).await,
                    Ok(false) => return Ok(false),
                    Err(error) => Err(error),
                },
                Err(error) => Err(error),
            };
            match removal {
                Ok(true) => return Ok(true),
                Ok(false) if archive.is_begun => {
                    self.change(cx, ArchiveChange::Emptied).await;
                    return Ok(false);
                }
                Ok(false) if self.removed_at.is_none() => {
                    info!(%namespace, "the archive of a deleted namespace was removed");
                    (self.removed_at, self.session) = (Some(Instant::now()), None);
                }
                Ok(false) => self.is_removed = true,
                Err(WriteError::Foreign) => {
                    let (tables, histories) = (&archive.visibility_uri, &archive.history_uri);
                    warn!(%namespace, %tables, %histories, "the archive of a deleted namespace was left in storage");
                    self.is_removed = true;
                }
                Err(error) => return Err(error),
            }
        }
        let source = PendingSource { shards: &cx.shards, meta: &cx.meta, namespace };
        let (mut erasing, mut after) = (self.work.erasures.clone(), BTreeMap::new());
        let erasures = source.erasures(&mut erasing, &mut after).await;
        if !erasures.is_empty() {
            return Ok(source.acknowledge_erasures(erasures).await);
        }
        let is_purged = !cx.meta.snapshot().by_id.contains_key(&namespace);
        if self.is_removed && is_purged && self.work.erasures.is_empty() && self.work.is_complete {
            self.change(cx, ArchiveChange::Forget).await;
        }
        Ok(false)
    }
}
