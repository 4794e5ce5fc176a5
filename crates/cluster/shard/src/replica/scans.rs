//! Drives the resumable scans of [`crate::shard::scans`], and handles other inputs between their steps.

use std::time::Duration;

use everspan_types::{NamespaceId, Result, Time};
use tracing::{error, warn};

use crate::{
    outcome::{Effect, Outcome},
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, SelfMessage, ShardResponse},
    },
    rows::keys,
    scans::{
        BackgroundScan::{self, Counting, Gates, Orphans, Overdue, Parked, Rates, Sticky, Waits},
        ScanPace, ScanStep,
    },
    shard::Shard,
};

/// Delay of a background scan while its writes must wait for a checkpoint or for the log. Full memory would make the
/// shard refuse calls.
const BUSY_DELAY: Duration = Duration::from_millis(20);
/// Least delay between two steps of a background scan while the node waits for checkpoints to free memory.
const SHORT_OF_MEMORY_DELAY: Duration = Duration::from_millis(100);

impl<D: Driver> Replica<D> {
    /// Schedules the next step of a background scan, unless one is scheduled or the scan has nothing left to do.
    pub(super) fn resume_scan(&mut self, scan: BackgroundScan) {
        match scan {
            Counting if self.shard.has_counted_all() => {}
            Counting => self.schedule_scan(scan, ScanPace::COUNTING.next),
            Gates => self.schedule_scan(scan, ScanPace::GATES.next),
            Rates => self.schedule_scan(scan, ScanPace::RATES.next),
            Waits if self.shard.wait_checks.sweep.is_none() && !self.shard.gates.needs_audit() => {}
            Waits => self.schedule_scan(scan, ScanPace::WAITS.next),
            Parked if self.shard.messages.parked.is_empty() => {}
            Parked => self.schedule_scan(scan, ScanPace::PARKED.next),
            Orphans if !self.shard.gates.may_have_orphans() => {}
            Orphans => self.schedule_scan(scan, ScanPace::ORPHANS.wait),
            Overdue => self.schedule_scan(scan, ScanPace::OVERDUE.next),
            Sticky if self.options.is_alone || self.term().is_none() => {}
            Sticky => {
                self.leadership.sticky_scan = Some(keys::BACKLOG.to_vec());
                self.schedule_scan(scan, ScanPace::STICKY.next);
            }
        }
    }

    fn schedule_scan(&mut self, scan: BackgroundScan, delay: Duration) {
        let is_idle = scan == Gates && !self.shard.gates.has_work();
        if !is_idle && !self.scheduled_scans.contains(&scan) {
            self.scheduled_scans.push(scan);
            self.act(Action::After(delay, SelfMessage::StepScan(scan)));
        }
    }

    /// Does the next step of a background scan, and schedules the one after it.
    pub(super) fn step_scan(&mut self, at: &ReplicaContext<'_, D>, scan: BackgroundScan) {
        self.scheduled_scans.retain(|other| *other != scan);
        let sends_messages =
            matches!(scan, Gates | Rates | Waits | Parked | Orphans | Overdue | Sticky);
        if !self.is_active_leader() || (sends_messages && self.shard.mode.is_halted()) {
            // The next leader, or the thaw, continues.
            return;
        }
        let is_full = self.shard.store.table.memory_bytes() > self.options.table_bytes_max / 2;
        let is_busy = match scan {
            // Deletions free the disk, so a busy shard must not starve them.
            Overdue => !self.spend_overdue_budget(at),
            Sticky => false,
            _ => is_full || (sends_messages && (at.is_congested || at.stalled.is_some())),
        };
        if is_busy {
            return self.schedule_scan(scan, BUSY_DELAY);
        }
        let (pace, step) = match scan {
            Counting => (ScanPace::COUNTING, self.shard.continue_counting()),
            Gates => (
                ScanPace::GATES,
                self.shard.gates.step(
                    &self.shard.store,
                    &mut self.shard.messages,
                    &mut self.shard.alarm,
                    at.now,
                    self.options.is_alone,
                ),
            ),
            Waits => (
                ScanPace::WAITS,
                self.shard.wait_checks.step(
                    &self.shard.store,
                    &mut self.shard.messages,
                    &mut self.shard.gates,
                ),
            ),
            Rates => (
                ScanPace::RATES,
                self.shard.gates.fire_timers(
                    &self.shard.store,
                    &mut self.shard.messages,
                    &mut self.shard.alarm,
                    at.now,
                ),
            ),
            Parked => (ScanPace::PARKED, self.retry_parked(at)),
            Orphans => (
                ScanPace::ORPHANS,
                self.shard.gates.expire_orphans(
                    &self.shard.store,
                    &mut self.shard.messages,
                    at.now,
                ),
            ),
            Overdue => (ScanPace::OVERDUE, self.wake_overdue(at)),
            Sticky => (ScanPace::STICKY, self.offer_sticky_tasks()),
        };
        let has_advanced = step.transpose().map(|step| -> Result<bool> {
            let step = step?;
            if let Some(outcome) = step.outcome {
                self.submit(at, outcome);
            }
            Ok(step.has_advanced)
        });
        match (scan, &has_advanced) {
            (Counting, Some(Err(error))) => {
                warn!(shard = %self.shard.id, %error, "executions cannot be counted for their namespaces now");
            }
            (Gates | Rates | Orphans, Some(Err(error))) => {
                warn!(shard = %self.shard.id, %error, "a change of concurrency limits cannot be applied now");
                at.driver.suspect(error);
            }
            (Waits, Some(Err(error))) => {
                warn!(shard = %self.shard.id, %error, "cannot check a run's pending requests");
            }
            (Overdue, Some(Err(error))) => {
                error!(shard = %self.shard.id, %error, "cannot read closed runs to apply their retention period");
            }
            _ => {}
        }
        if scan == Counting {
            self.report_usage();
        }
        if let Some(has_advanced) = has_advanced {
            let least =
                if self.awaits_checkpoint(at) { SHORT_OF_MEMORY_DELAY } else { Duration::ZERO };
            self.schedule_scan(scan, pace.delay(&has_advanced).max(least));
        } else if scan == Rates {
            self.resume_scan(Gates);
            self.rearm(at);
        }
    }

    /// Offers the next tasks of sticky queues again. These queues do not read backlogs, so an offer that a broker lost
    /// would stay lost. A task that this misses moves to its normal queue at its timeout.
    fn offer_sticky_tasks(&mut self) -> Result<Option<ScanStep>> {
        let Some(from) = self.leadership.sticky_scan.take() else { return Ok(None) };
        let (offers, next) = self.shard.store.sticky_tasks(from)?;
        self.leadership.sticky_scan = next;
        let effects = offers.into_iter().map(Effect::Offer).collect();
        Ok(Some(ScanStep::write(Outcome { effects, ..Outcome::default() })))
    }

    /// Makes the brokers learn of all stored tasks again.
    pub(super) fn refresh_queues(&mut self, is_adopted: bool) {
        self.act(Action::Refresh { is_adopted });
        self.resume_scan(Sticky);
    }

    /// Reports the changes of namespace usage to the node.
    pub(super) fn report_usage(&mut self) {
        let changes = self.shard.summaries.usage.take_unreported();
        self.actions.extend(changes.map(|(namespace, change)| Action::Usage(namespace, change)));
    }

    pub(super) fn list_backlogs(
        &mut self,
        at: &ReplicaContext<'_, D>,
        of: Option<NamespaceId>,
        requested_at: Time,
        caller: D::Caller,
    ) {
        let step = |shard: &mut Shard| {
            Ok(shard
                .summaries
                .backlogs(&shard.store, requested_at, of)?
                .map(ShardResponse::Backlogs))
        };
        self.scan_for(at, caller, step, |caller| SelfMessage::Backlogs(of, requested_at, caller));
    }

    pub(super) fn report_stuck(
        &mut self,
        at: &ReplicaContext<'_, D>,
        of: Option<NamespaceId>,
        requested_at: Time,
        caller: D::Caller,
    ) {
        let unstored = self.unstored_facts(of);
        let step = |shard: &mut Shard| {
            let facts = shard.summaries.stuck(&shard.store, &shard.limits, requested_at, of)?;
            Ok(facts.map(|mut facts| {
                facts.report.failing.extend(unstored.report.failing);
                facts.cut.extend(unstored.cut);
                facts.extensions.0.is_saturated = of.is_some_and(|id| at.driver.is_saturated(id));
                ShardResponse::Stuck(facts)
            }))
        };
        self.scan_for(at, caller, step, |caller| SelfMessage::Stuck(of, requested_at, caller));
    }

    /// Does one step of a scan for a caller, and schedules the next or answers. The answer does not use the log, so the
    /// request does not wake a sleeping shard.
    fn scan_for(
        &mut self,
        at: &ReplicaContext<'_, D>,
        caller: D::Caller,
        step: impl FnOnce(&mut Shard) -> Result<Option<ShardResponse>>,
        resume: impl FnOnce(D::Caller) -> SelfMessage<D::Caller>,
    ) {
        if at.driver.is_gone(&caller) {
            return;
        }
        match self.readable(at).and_then(|()| step(&mut self.shard)).transpose() {
            None => self.act(Action::SendToSelf(resume(caller))),
            Some(answer) => self.act(Action::Answer(caller, answer)),
        }
    }
}
