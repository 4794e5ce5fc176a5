//! Takes the steps of `decide` on the metadata leader, and exchanges the standbys' records.

use std::{collections::BTreeMap, time::Duration};

use everspan_backup_format::{LogPosition, Manifest, ManifestKind, names};
use everspan_clock::now;
use everspan_meta::{ClusterRole, StoreName, TakeOverClaim};
use everspan_objects::{ObjectStore, StoreError};
use everspan_placement::Placement;
use everspan_shard::VoidCut;
use everspan_types::{Error, Time};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{error, warn};
use uuid::Uuid;

use super::{
    apply::{Applier, StepError, update_role},
    check::CheckVerdict,
    decide::{
        NextStep, Observation, Succession, decide, is_applied, take_over, with_progress,
        withdrawal, without_snapshots,
    },
    head::{HeadReader, readable_manifest, succession},
    metrics,
    repair::{CHECKING, RECHECKING, REFILLING, known_damage},
    service::{
        FAULT_POLLS, IDLE_SILENCE_MAX, POLL_MAX, StandbyService, accepts_loss, role_changed,
        set_role,
    },
};
use crate::{
    ownership::{Heartbeat, announce_take_over, expect_standby, lease_left},
    restore_points::{RestorePointError, Timeline},
    standby_record::{RECORD_INTERVAL_MAX, StandbyRecord},
    store_head::cluster_of,
};

/// Poll interval while clients wait for a switchover or a promotion.
const URGENT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Shortest delay before the metadata leader retries a failed step of following a primary or changing roles.
const RETRY_MIN: Duration = Duration::from_millis(250);
/// A primary reads the standbys' status records from the backup storage once in this many backup intervals.
const RECORD_READ_INTERVALS: u32 = 6;
/// Interval between log messages about the same failure.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// State that exists only on a standby's metadata leader.
#[derive(Clone, Copy, Debug, Default)]
struct LeaderState {
    /// The last time at which the standby had applied the newest manifest in the storage.
    caught_up_at: Time,
    /// The time of the primary's last heartbeat. `None` if it writes no heartbeats.
    primary_wrote_at: Option<Time>,
    needs_snapshots_from: u64,
}

impl StandbyService {
    /// Runs this node's integrity checks. With backup storage, it also runs the standby and role-change tasks whenever
    /// this node is the metadata leader.
    pub fn run(self) -> futures::future::BoxFuture<'static, ()> {
        Box::pin(async move {
            let Some(store) = self.backup.store().cloned() else {
                return self.backup.checker.run().await;
            };
            let (state, seen) = watch::channel(LeaderState::default());
            let leader = Leader {
                timeline: Timeline::new(store.clone()),
                reader: HeadReader::default(),
                applier: Applier::new(self.placement.clone(), store.clone()),
                retry_at: Instant::now(),
                service: &self,
                store: &store,
                state: state.clone(),
            };
            tokio::join!(
                leader.run(),
                self.backup.checker.run(),
                self.watch_primary(&store, &state),
                self.measure(&seen),
                self.report(&store, &seen),
                self.serve_standbys(&store)
            );
        })
    }

    /// Polls the primary's heartbeats in the backup storage. Without them, an idle primary would look like one that no
    /// longer writes to this storage.
    async fn watch_primary(&self, store: &ObjectStore, state: &watch::Sender<LeaderState>) {
        loop {
            let mut pause = POLL_MAX;
            if let Some(ClusterRole::Standby { primary, .. }) = self.led_role()
                && let Ok(beat) =
                    Heartbeat::read(store, &StoreName::Backup, primary.cluster_id).await
            {
                pause = beat.as_ref().map_or(pause, |beat| beat.period / 2);
                state
                    .send_modify(|state| state.primary_wrote_at = beat.map(|beat| beat.written_at));
            }
            sleep(pause).await;
        }
    }

    /// Keeps the lag metric up to date, even while a request to the storage hangs.
    async fn measure(&self, state: &watch::Receiver<LeaderState>) {
        let started_at = now();
        loop {
            let since = match self.led_role() {
                Some(ClusterRole::Standby { applied: 0, .. }) => started_at,
                Some(ClusterRole::Standby { taken_at, .. }) => {
                    let LeaderState { caught_up_at, primary_wrote_at, .. } = *state.borrow();
                    taken_at.max(
                        caught_up_at.min(primary_wrote_at.unwrap_or(taken_at + IDLE_SILENCE_MAX)),
                    )
                }
                _ => Time::MAX,
            };
            metrics::set_lag(now().since(since));
            sleep(POLL_MAX).await;
        }
    }

    /// Builds the status record that this cluster reports as a standby. `None` if `role` is not that of a standby.
    pub(super) async fn own_record(&self, role: Option<ClusterRole>) -> Option<StandbyRecord> {
        let ClusterRole::Standby { timeline, applied, taken_at, progress, .. } = role? else {
            return None;
        };
        let damage = known_damage(&self.placement).await;
        let blocker = self.backup.checker.repairs.lock().blocker(Instant::now());
        let problem = match (damage, self.backup.checker.failure()) {
            (Some(damage), _) => damage.describe(blocker),
            (None, Some(why)) if progress.problem.is_empty() => {
                format!("it cannot check its records: {why}; {RECHECKING}")
            }
            (None, _) => progress.problem,
        };
        Some(StandbyRecord {
            cluster: cluster_of(&self.backup.writer()),
            timeline,
            applied,
            taken_at,
            problem,
            needs_snapshots_from: 0,
            written_at: now(),
        })
    }

    /// Writes this standby's status record, and its responses to check requests. Deletes the record once the cluster is
    /// a primary.
    async fn report(&self, store: &ObjectStore, state: &watch::Receiver<LeaderState>) {
        let (mut last, mut warned_at) = (None::<StandbyRecord>, None::<Instant>);
        // Each node does this, since a record has the address of the node that led.
        let mut may_have_former = matches!(self.role(), ClusterRole::Standby { .. });
        loop {
            sleep(self.poll_interval()).await;
            if may_have_former {
                let me = cluster_of(&self.backup.writer());
                let deleted = StandbyRecord::delete_former(store, &me).await;
                may_have_former = matches!(deleted, Err(StoreError::Unavailable(_)));
            }
            let answer = self.next_answer(store).await;
            let role = self.led_role();
            let is_primary = role.as_ref().is_some_and(ClusterRole::is_primary);
            let is_checking =
                matches!(role, Some(ClusterRole::Standby { .. })) && self.is_checking().await;
            let Some(mut record) = self.own_record(role).await else {
                if last.take().is_some() && is_primary {
                    // Readers pass over the record of the timeline's writer anyway.
                    let _ = StandbyRecord::delete(store, self.me()).await;
                }
                continue;
            };
            if record.problem.is_empty() && is_checking {
                record.problem = CHECKING.into();
            } else if record.problem.is_empty() && record.applied > 0 && self.is_refilling() {
                record.problem = REFILLING.into();
            }
            record.needs_snapshots_from = state.borrow().needs_snapshots_from;
            if answer.is_none()
                && last.as_ref().is_some_and(|last| !is_due(last, &record, self.interval))
            {
                continue;
            }
            // The record goes first, so that the primary finds no outdated problem after a check.
            let mut written = record.write(store).await;
            if let (Ok(()), Some(answer)) = (&written, answer) {
                written = self.answer(store, &answer).await;
            }
            match written {
                Ok(()) => last = Some(record),
                Err(error) if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) => {
                    warned_at = Some(Instant::now());
                    warn!(%error, "the standby cannot write its progress to the backup storage");
                }
                Err(_) => {}
            }
        }
    }

    /// On a primary, monitors the standbys' records, and requests new snapshots for standbys that found a damaged
    /// object.
    async fn serve_standbys(&self, store: &ObjectStore) {
        let (mut ordered, mut pause, mut has_read) = (BTreeMap::new(), Duration::ZERO, false);
        loop {
            sleep(pause).await;
            let Some(ClusterRole::Primary { writes: Some(writes) }) = self.led_role() else {
                ordered.clear();
                self.backup.record_standby(None);
                metrics::set_silence(Duration::ZERO);
                (pause, has_read) = (POLL_MAX, false);
                continue;
            };
            pause = (self.interval * RECORD_READ_INTERVALS).min(RECORD_INTERVAL_MAX);
            // The backup reports a store that fails.
            let Ok(records) = StandbyRecord::read_all(store, self.me()).await else { continue };
            // Just after a switch-over, the old primary has no record yet.
            if std::mem::replace(&mut has_read, true) || !records.is_empty() {
                self.backup.record_standby(Some(!records.is_empty()));
            }
            let oldest = records.iter().map(|record| record.written_at).min();
            metrics::set_silence(now().since(oldest.unwrap_or(Time::MAX)));
            for record in records {
                let from = record.needs_snapshots_from;
                if from > 0
                    && record.timeline.is_none_or(|timeline| timeline == writes.timeline)
                    && !record.is_silent(now())
                {
                    if ordered.insert(record.cluster.cluster_id, from) != Some(from) {
                        let (standby, problem) = (record.cluster, record.problem);
                        warn!(%standby, problem, "a standby found a damaged object: copying new snapshots");
                    }
                    self.backup.renew_snapshots(from);
                }
            }
        }
    }
}

/// True if the standby's status record `next` should be written: it differs enough from the `last` one written, or
/// enough time has passed.
fn is_due(last: &StandbyRecord, next: &StandbyRecord, interval: Duration) -> bool {
    let age = next.written_at.since(last.written_at);
    let state = |r: &StandbyRecord| (r.applied == 0, r.problem.is_empty(), r.needs_snapshots_from);
    age >= RECORD_INTERVAL_MAX
        || state(last) != state(next)
        || next.taken_at.since(last.taken_at) >= interval * 2
        || (age >= interval * 2 && (last.applied, &last.problem) != (next.applied, &next.problem))
}

/// Follows the primary and carries out role changes, while this node is the metadata leader.
struct Leader<'a> {
    service: &'a StandbyService,
    store: &'a ObjectStore,
    timeline: Timeline,
    reader: HeadReader,
    applier: Applier,
    /// The earliest time to retry after finding a damaged object.
    retry_at: Instant,
    state: watch::Sender<LeaderState>,
}

/// True while a switchover or a promotion is in progress, since clients or an operator are waiting.
fn is_urgent(role: &ClusterRole) -> bool {
    match role {
        ClusterRole::HandingOver { .. } => true,
        ClusterRole::Standby { progress, .. } => progress.promotion.is_some(),
        _ => false,
    }
}

/// The ID of the primary that this standby's pending promotion replaces. `None` if no promotion is pending, and during
/// a switchover.
fn replaced_primary(role: &ClusterRole) -> Option<Uuid> {
    let ClusterRole::Standby { primary, progress, .. } = role else { return None };
    progress.promotion.filter(|promotion| !promotion.is_offered()).map(|_| primary.cluster_id)
}

impl Leader<'_> {
    async fn run(mut self) {
        let service = self.service;
        let (meta, mut successor) = (&service.placement.meta, service.backup.successor());
        let mut warned_at: Option<Instant> = None;
        loop {
            let role = service.role();
            let has_work = match role {
                ClusterRole::Primary { .. } => *successor.borrow_and_update(),
                ClusterRole::HandingOver { .. } | ClusterRole::Standby { .. } => true,
                ClusterRole::Frozen | ClusterRole::Fenced { .. } => false,
            };
            let mut pause =
                if is_urgent(&role) { URGENT_POLL_INTERVAL } else { service.poll_interval() };
            if has_work && meta.leads() {
                match Box::pin(self.step(&role)).await {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(error) => {
                        pause = pause.max(RETRY_MIN);
                        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                            warned_at = Some(Instant::now());
                            warn!(%error, role = role.name(), "a standby operation failed; trying again");
                        }
                    }
                }
            } else {
                self.applier = Applier::new(service.placement.clone(), self.store.clone());
            }
            // A failed step may have changed the role itself.
            let role = if has_work && !is_urgent(&role) { service.role() } else { role };
            tokio::select! {
                () = sleep(pause) => {}
                () = role_changed(meta, &role) => {}
                Ok(()) = successor.changed() => {}
            }
        }
    }

    /// Reads the backup storage, then decides and performs one step of following the primary or changing roles. Returns
    /// true if the next step is due immediately.
    async fn step(&mut self, role: &ClusterRole) -> Result<bool, StepError> {
        let Placement { meta, peers, .. } = &self.service.placement;
        let (me, read_at) = (self.service.me(), now());
        let replaced = replaced_primary(role);
        // A switch-over knows its numbers, and callers would wait for each listing.
        if replaced.is_some() {
            self.reader.distrust();
        }
        let read = self.reader.refresh(&self.timeline).await;
        let repair =
            self.service.repair(role, &mut self.applier, self.reader.restore_point.as_ref());
        if let Some(is_due) = Box::pin(repair).await {
            self.request_snapshots();
            return Ok(is_due);
        }
        let head = self.reader.head.as_ref();
        let mut ended = Succession::default();
        if let ClusterRole::Primary { writes: Some(writes) }
        | ClusterRole::HandingOver { writes, .. } = role
            && let Some(head) = head.filter(|head| head.succeeds(me, writes))
        {
            ended = succession(&self.timeline, head, writes.epoch).await?;
        }
        let (protocol, take_over_at) = (peers.protocol(), meta.snapshot().take_over_at());
        let restore_point = self.reader.restore_point.as_ref();
        let seen = Observation {
            now: now(),
            me,
            protocol,
            role,
            take_over_at,
            head,
            restore_point,
            succession: &ended,
        };
        match (decide(&seen), head.map(|head| head.newest.clone())) {
            (NextStep::SetRole(next), newest) => {
                if let Some(newest) =
                    newest.filter(|_| next.is_taking_over() && !role.is_taking_over())
                {
                    if !accepts_loss(role)
                        && self.service.verdict(None).await != CheckVerdict::Passed
                    {
                        return Ok(false);
                    }
                    announce_take_over(meta, self.service.backup.options(), newest.taken_at)
                        .await?;
                }
                if let Some(replaced) = replaced.filter(|_| next.is_primary()) {
                    sleep(lease_left(self.store, replaced).await?).await;
                } else if next.is_primary() {
                    expect_standby(meta, self.service.backup.options()).await?;
                }
                set_role(meta, role, next).await?;
            }
            (NextStep::Follow, _) => return self.follow(role, read_at).await,
            (NextStep::Offer { to, number }, _) => self.offer(role, to, number).await?,
            (NextStep::Withdraw, Some(newest)) => self.create(&withdrawal(&newest)).await?,
            (NextStep::TakeOver(claim), Some(newest)) => {
                self.take_over(role, claim, &newest).await?
            }
            (NextStep::Wait | NextStep::Withdraw | NextStep::TakeOver(_), _) => {
                self.record_lag(read_at);
                return read.map(|()| false).map_err(StepError::from);
            }
        }
        Ok(true)
    }

    /// Asks the primary for new snapshots while a damaged backup object keeps this standby from following the primary,
    /// or from repairing its own data.
    fn request_snapshots(&self) {
        let faults = self.applier.fault.iter().chain(&self.applier.repair_fault);
        let from = faults.map(|(_, from)| *from).max().unwrap_or(0);
        self.state.send_modify(|state| state.needs_snapshots_from = from);
    }

    /// Records that the standby was up to date at `read_at`, if it has applied the newest manifest.
    fn record_lag(&self, read_at: Time) {
        if let ClusterRole::Standby { applied, progress, .. } = self.service.role()
            && self.reader.head.as_ref().is_some_and(|head| head.number == applied)
            && progress.problem.is_empty()
        {
            self.state.send_modify(|state| state.caught_up_at = read_at);
        }
    }

    async fn follow(&mut self, role: &ClusterRole, read_at: Time) -> Result<bool, StepError> {
        let has_problem =
            matches!(role, ClusterRole::Standby { progress, .. } if !progress.problem.is_empty());
        let Some(restore_point) = self.reader.restore_point.clone() else { return Ok(false) };
        if has_problem && Instant::now() < self.retry_at {
            return Ok(false);
        }
        let followed = self.applier.follow(&restore_point).await;
        self.request_snapshots();
        let problem = match followed {
            Ok(()) => {
                self.record_lag(read_at);
                return Ok(true);
            }
            Err(StepError::Timeline(
                error @ (RestorePointError::Fault(_)
                | RestorePointError::Store(StoreError::Invalid(_))),
            )) => error.to_string(),
            Err(error @ StepError::Diverged(_)) => error.to_string(),
            Err(error) => return Err(error),
        };
        self.retry_at = Instant::now() + self.service.poll_interval() * FAULT_POLLS;
        if !matches!(self.service.role(), ClusterRole::Standby { progress, .. } if progress.problem == problem)
        {
            error!(problem, "the standby cannot follow its primary");
            let report = |role: &_| Ok(with_progress(role, |p| p.problem.clone_from(&problem)));
            update_role(&self.service.placement.meta, report).await?;
        }
        Ok(true)
    }

    async fn offer(&self, role: &ClusterRole, to: Uuid, number: u64) -> Result<(), Error> {
        let ClusterRole::HandingOver { until, .. } = role else { return Ok(()) };
        let offer = async {
            self.service.placement.settle_role().await?;
            self.service.backup.hand_over(to, number).await.map(drop)
        };
        // An offer that is still on its way then competes with the withdrawal.
        timeout(until.since(now()), offer).await.unwrap_or(Ok(()))
    }

    async fn take_over(
        &self,
        role: &ClusterRole,
        claim: TakeOverClaim,
        newest: &Manifest,
    ) -> Result<(), StepError> {
        let ClusterRole::Standby { applied, .. } = role else { return Ok(()) };
        let (stored, kept_from) = tokio::try_join!(
            readable_manifest(&self.timeline, *applied),
            self.timeline.kept_from()
        )?;
        let applied =
            stored.filter(|stored| is_applied(role, stored) && stored.number >= kept_from);
        let placement = &self.service.placement;
        placement.settle_role().await?;
        let log_report = placement.shards.report_logs(&[]).await.map_err(VoidCut::into_error)?;
        let cut = placement.shards.take_cut(&log_report).await.map_err(VoidCut::into_error)?;
        let is_handed_over = matches!(newest.kind, ManifestKind::HandOver { .. })
            && is_applied(role, newest)
            && claim.number == newest.number + 1;
        if !is_handed_over {
            // After the cut, so that the next restore point has these rows.
            placement.shards.record_rewind().await?;
        }
        let logs =
            cut.iter().map(|at| LogPosition { index: at.index, fingerprint: at.fingerprint });
        let (logs, writer): (Vec<_>, _) = (logs.collect(), self.service.backup.writer());
        let announced = placement.meta.snapshot().take_over_at();
        let taken_at = announced.unwrap_or_else(|| now().max(newest.taken_at));
        let manifest = match applied {
            Some(applied) if logs.len() < applied.shards.len() => {
                return Err(Error::unavailable("this node does not know all shards yet").into());
            }
            Some(applied) => take_over(&applied, claim, writer, taken_at, &logs),
            None => without_snapshots(take_over(newest, claim, writer, taken_at, &logs)),
        };
        self.create(&manifest).await
    }

    /// Writes a manifest unless its number is taken. The next step reads the storage to see which manifest won.
    async fn create(&self, manifest: &Manifest) -> Result<(), StepError> {
        let name = names::manifest(manifest.number);
        match self.store.create(&name, manifest.to_bytes().into()).await {
            Ok(_) | Err(StoreError::Exists { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
