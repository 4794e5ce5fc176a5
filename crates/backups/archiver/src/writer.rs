//! The writer of all archives. It works on the metadata leader of a primary.
//!
//! Once per interval it polls the shards, and runs passes for each namespace until nothing is pending. A deposed writer
//! finishes its current passes: `session` makes that harmless.

mod metrics;
mod orders;
mod pass;
mod source;

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    sync::Arc,
    time::Duration,
};

use everspan_meta::{LeaderRounds, MetaHandle};
use everspan_shard::{ArchiveBacklog, Shards};
use everspan_types::{NamespaceId, ShardId};
use tokio::{
    runtime::Handle,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep_until},
};

use self::{
    metrics::BacklogGauges,
    pass::{NamespaceWriter, Work},
};
use crate::stores::ArchiveStores;

/// Passes at a time of namespaces whose last pass succeeded, and of the others. So a dead store stalls no other.
const PASSES_MAX: [usize; 2] = [64, 16];
/// Interval at which a node with archives checks whether it leads, and the writer looks for new archives and take-overs.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The components that the writer works with.
#[derive(Clone, Debug)]
pub struct WriterContext {
    pub meta: MetaHandle,
    /// The shards of the whole cluster.
    pub shards: Shards,
    pub stores: ArchiveStores,
    /// Time between two backlog reports.
    pub interval: Duration,
    /// How long the bytes of deleted and expired runs stay.
    pub grace_period: Duration,
}

impl WriterContext {
    /// Leaves a note in the folder from which this cluster has moved its archive.
    async fn record_move(
        &self,
        former: &everspan_meta::NamespaceArchive,
        moved: &everspan_meta::NamespaceArchive,
    ) {
        if former.writer == self.meta.snapshot().cluster_id
            && self.check_claim(former).await.is_ok()
        {
            // A folder that is gone misleads nobody.
            let _ = crate::moved::leave_note(&self.stores, former, moved).await;
        }
    }

    /// Checks that this cluster is no copy of the archive's writer.
    async fn check_claim(
        &self,
        archive: &everspan_meta::NamespaceArchive,
    ) -> Result<(), crate::WriteError> {
        match self.stores.claimed_store(&archive.visibility_uri) {
            Ok((store, _)) if archive.writer == self.meta.snapshot().cluster_id => {
                let Err(reason) = self.meta.check_claim(&store).await else { return Ok(()) };
                // Retention must learn of a loss.
                let tables = self.stores.folders(archive)?.tables;
                if archive.is_begun && crate::newest_root(&tables).await?.is_none() {
                    return Err(crate::WriteError::Lost);
                }
                Err(everspan_objects::StoreError::Unavailable(reason.to_string()).into())
            }
            // The pass writes nothing then.
            _ => Ok(()),
        }
    }
}

/// The writer's task on one node.
#[derive(Debug)]
pub struct ArchiveWriter(AbortHandle);

impl ArchiveWriter {
    /// Starts the task on a runtime.
    #[must_use]
    pub fn start(runtime: &Handle, context: WriterContext) -> Self {
        Self(runtime.spawn(run(Arc::new(context))).abort_handle())
    }

    /// Ends the task at once. The next writer cleans up after it.
    pub fn stop(&self) {
        self.0.abort();
    }
}

async fn run(cx: Arc<WriterContext>) {
    let mut rounds = LeaderRounds::new(&cx.meta, CHECK_INTERVAL.min(cx.interval))
        .only_if(|snapshot| !snapshot.archives.is_empty());
    loop {
        rounds.skip_pause();
        rounds.wait().await;
        Leadership::default().run(&cx).await;
    }
}

/// The writer's state while its node leads.
#[derive(Debug, Default)]
struct Leadership {
    /// None while the namespace waits for a pass, or runs one.
    resting: BTreeMap<NamespaceId, Option<NamespaceWriter>>,
    /// Namespaces that wait for a pass, and the numbers of passes under way, as in [`PASSES_MAX`].
    waiting: [VecDeque<NamespaceWriter>; 2],
    running: [usize; 2],
    passes: JoinSet<(usize, NamespaceWriter, bool)>,
    /// The last answer of each shard.
    backlogs: Vec<(ShardId, NamespaceId, ArchiveBacklog)>,
    /// What the last backlog report found, until a pass takes it.
    work: BTreeMap<NamespaceId, Work>,
    gauges: BacklogGauges,
}

impl Leadership {
    async fn run(mut self, cx: &Arc<WriterContext>) {
        let (mut next_report, mut next_check) = (Instant::now(), Instant::now());
        while cx.meta.leads_primary() && !cx.meta.snapshot().archives.is_empty() {
            if Instant::now() >= next_report {
                self.collect_backlogs(cx).await;
                next_report = Instant::now() + cx.interval;
            }
            if Instant::now() >= next_check {
                self.enqueue_urgent(cx);
                next_check = Instant::now() + CHECK_INTERVAL;
            }
            self.begin_passes(cx);
            tokio::select! {
                Some(ended) = self.passes.join_next() => {
                    // A pass ends otherwise only with its process.
                    let Ok((group, writer, has_more)) = ended else { break };
                    self.running[group] -= 1;
                    if has_more {
                        self.enqueue(writer);
                    } else {
                        self.resting.insert(writer.namespace, Some(writer));
                    }
                }
                () = sleep_until(next_report.min(next_check)) => {}
            }
        }
        drop(self.gauges);
        while self.passes.join_next().await.is_some() {}
    }

    fn enqueue(&mut self, writer: NamespaceWriter) {
        self.waiting[usize::from(writer.failures > 0)].push_back(writer);
    }

    /// A new archive and the commands of people do not wait for the next backlog report.
    fn enqueue_urgent(&mut self, cx: &WriterContext) {
        let snapshot = Arc::clone(&cx.meta.snapshot());
        for (id, archive) in &snapshot.archives {
            let writer = match self.resting.entry(*id) {
                Entry::Vacant(entry) => {
                    entry.insert(None);
                    Some(NamespaceWriter::new(*id))
                }
                Entry::Occupied(entry) => {
                    entry.into_mut().take_if(|writer| writer.is_urgent(&snapshot, archive))
                }
            };
            if let Some(writer) = writer {
                self.enqueue(writer);
            }
        }
    }

    fn begin_passes(&mut self, cx: &Arc<WriterContext>) {
        for (group, most) in PASSES_MAX.into_iter().enumerate() {
            while self.running[group] < most
                && let Some(mut writer) = self.waiting[group].pop_front()
            {
                if let Some(mut work) = self.work.remove(&writer.namespace) {
                    // An order may have caused erasures since the backlog report.
                    if !cx.meta.snapshot().is_archive_removed(writer.namespace) {
                        work.erasures.append(&mut writer.work.erasures);
                    }
                    writer.work = work;
                }
                self.running[group] += 1;
                let cx = cx.clone();
                self.passes.spawn(async move {
                    let has_more = writer.run_pass(&cx).await;
                    (group, writer, has_more)
                });
            }
        }
    }

    async fn collect_backlogs(&mut self, cx: &WriterContext) {
        let report = cx.shards.report_archives(None).await;
        let snapshot = Arc::clone(&cx.meta.snapshot());
        let empty = Work { is_complete: report.silent.is_empty(), ..Work::default() };
        self.work = snapshot.archives.keys().map(|id| (*id, empty.clone())).collect();
        for (shard, namespace, backlog) in &report.backlogs {
            if let Some(work) = self.work.get_mut(namespace) {
                work.runs.extend((backlog.runs > 0).then_some(shard));
                work.erasures.extend((backlog.erasures > 0).then_some(shard));
            }
        }
        // What waited in a silent shard still waits.
        self.backlogs.retain(|(shard, ..)| report.silent.contains(shard));
        self.backlogs.extend(report.backlogs);
        let name = |id: &NamespaceId| Some(snapshot.by_id.get(id)?.name.clone());
        let mut totals: BTreeMap<String, ArchiveBacklog> = self
            .work
            .keys()
            .filter_map(|id| Some((name(id)?, ArchiveBacklog::default())))
            .collect();
        for (_, namespace, backlog) in &self.backlogs {
            if let Some(total) = name(namespace).and_then(|name| totals.get_mut(&name)) {
                total.add(*backlog);
            }
        }
        self.gauges.set(everspan_clock::now(), totals);

        self.resting.retain(|id, writer| writer.is_none() || snapshot.archives.contains_key(id));
        for id in snapshot.archives.keys() {
            let writer = self.resting.entry(*id).or_insert_with(|| Some(NamespaceWriter::new(*id)));
            if let Some(writer) = writer.take() {
                self.enqueue(writer);
            }
        }
    }
}
