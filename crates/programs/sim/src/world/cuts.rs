//! Takes cuts by holding the shards, like `Shards::take_cut`, and checks each of them.
//!
//! The coordinator reaches even nodes that are cut off, and may pause after collecting log reports. So it meets deposed
//! leaders.

use std::{collections::BTreeMap, time::Duration};

use everspan_shard::{
    HeldAt, HoldStep, LogReport, MessageProgress, NodeLogs, Shard,
    message::{Input, ShardRequest},
};
use everspan_types::{Error, Result, ShardId, Slots};
use uuid::Uuid;

use super::{Simulation, kept_entries::LogStarts, timeline::SimTimeline};
use crate::{
    message::ShardCaller,
    node::MailboxMessage,
    record::entries::empty_shard,
    sched::{Addr, BackupEvent, SimEvent},
    setup::Mutation,
    violation::Check,
};

/// Time for all shards to answer a step.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The coordinator of the continuous backup.
#[derive(Debug, Default)]
pub(crate) struct CutCoordinator {
    /// The last log report that was collected successfully.
    log_report: Option<LogReport>,
    cut: Option<RunningCut>,
    /// Number of the current step. Answers to earlier ones are ignored.
    step: u64,
    /// The committed rows of each shard at the last cut.
    pub(super) shards: Vec<Shard>,
    pub(super) timeline: SimTimeline,
    pub(super) log_starts: LogStarts,
    /// Number of valid cuts.
    pub(super) cuts: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CutPhase {
    Holding,
    Releasing,
}

#[derive(Debug)]
struct RunningCut {
    token: Uuid,
    /// The entries that were visible when it began.
    began: BTreeMap<u32, u64>,
    phase: CutPhase,
    held: BTreeMap<u32, u64>,
    /// Number of shards that have not answered the step.
    left: usize,
    is_void: bool,
}

impl Simulation {
    pub(super) fn back_up(&mut self, event: BackupEvent) {
        match event {
            BackupEvent::CollectLogReports => self.collect_log_reports(),
            BackupEvent::Hold => self.begin_cut(),
            BackupEvent::Request { step, node, shard, request } => {
                let (machine, mut cx) = self.at(node);
                let Some(up) = &mut machine.up else { return };
                let caller = ShardCaller { hold_step: Some(step), ..ShardCaller::NOBODY };
                let input = Input::Request(ShardRequest::Hold(request), caller);
                up.post.send(&mut cx, Addr::Shard(shard), MailboxMessage::Shard(input));
            }
            BackupEvent::ShardResponse { step, shard, held } if step == self.backup.step => {
                self.record_held(shard, held);
            }
            BackupEvent::Timeout(step) if step == self.backup.step => self.end_step(),
            BackupEvent::ShardResponse { .. } | BackupEvent::Timeout(_) => {}
            BackupEvent::Ship(cut) => {
                if let Err(error) = self.ship(&cut) {
                    self.record.fail(
                        Check::Restores,
                        format!("the backup of the cut {cut:?} is wrong: {error}"),
                    );
                }
                self.next_round();
            }
            BackupEvent::Page(shard) => self.copy_page(shard),
        }
    }

    fn next_round(&mut self) {
        let wait = self.sched.rng.millis(1, self.setup.cut_every_ms);
        self.sched.after(wait, SimEvent::Backup(BackupEvent::CollectLogReports));
    }

    fn collect_log_reports(&mut self) {
        if self.is_winding_down {
            return;
        }
        let (kept, now) = (self.backup.timeline.log_retention_points(), self.sched.now);
        let mut reports = BTreeMap::new();
        for node in self.setup.nodes() {
            let machine = self.at(node).0;
            let at = machine.at();
            let Some(up) = machine.up.as_mut().filter(|_| machine.paused_until <= now) else {
                continue;
            };
            kept.iter().for_each(|(group, index)| up.log.keep_from(*group, *index));
            let mut extents = up.log.extents();
            self.check_kept_entries(at, &extents);
            if self.setup.mutation == Some(Mutation::SurveyOldChanges) {
                extents.iter_mut().for_each(|extent| extent.changed_at = extent.first);
            }
            reports.insert(node, NodeLogs::new(node, extents));
        }
        if let Ok(log_report) = LogReport::of((1..=self.setup.all_shards()).map(ShardId), &reports)
        {
            let visible = self.record.ledger.visible_now();
            for led in &log_report.shards {
                let last = visible.get(&led.shard.0).copied().unwrap_or(0);
                let missed = self.record.ledger.range(led.shard.0, led.changed_at, last).next();
                if let Some((index, _)) = missed {
                    self.record
                        .fail(Check::Surveys, format!("a survey misses entry {index}: {led:?}"));
                }
            }
            self.finish_snapshots(&log_report);
            self.backup.log_report = Some(log_report);
        }
        let pause = if self.sched.rng.chance(self.setup.backup_pauses) { 4_000 } else { 5 };
        let wait = self.sched.rng.millis(0, pause);
        self.sched.after(wait, SimEvent::Backup(BackupEvent::Hold));
    }

    fn begin_cut(&mut self) {
        if self.is_winding_down || self.backup.log_report.is_none() {
            return self.next_round();
        }
        let token = Uuid::from_u128(self.backup.step.into());
        self.backup.cut = Some(RunningCut {
            token,
            began: self.record.ledger.visible_now(),
            phase: CutPhase::Holding,
            held: BTreeMap::new(),
            left: 0,
            is_void: false,
        });
        let max = Duration::from_millis([20, 50, 400, 1_000][self.sched.rng.below(4)]);
        self.begin_step(CutPhase::Holding, |_, _| HoldStep::Begin { token, max });
    }

    /// Sends a step to the leaders of all shards.
    fn begin_step(&mut self, phase: CutPhase, request: impl Fn(&RunningCut, u32) -> HoldStep) {
        let CutCoordinator { log_report: Some(log_report), cut: Some(cut), step, .. } =
            &mut self.backup
        else {
            return;
        };
        *step += 1;
        (cut.phase, cut.left) = (phase, log_report.shards.len());
        let spread = [1, 30, 300][self.sched.rng.below(3)];
        for led in &log_report.shards {
            let (step, node, shard) = (*step, led.leader, led.shard.0);
            let event = BackupEvent::Request { step, node, shard, request: request(cut, shard) };
            let wait = self.sched.rng.millis(0, spread);
            self.sched.after(wait, SimEvent::Backup(event));
        }
        self.sched.after(STEP_TIMEOUT, SimEvent::Backup(BackupEvent::Timeout(*step)));
    }

    fn record_held(&mut self, shard: u32, held: Result<HeldAt>) {
        let Some(cut) = &mut self.backup.cut else { return };
        match held {
            Ok(held) if cut.phase == CutPhase::Holding => {
                cut.held.insert(shard, held.index);
            }
            Ok(_) => {}
            Err(_) => cut.is_void = true,
        }
        cut.left -= 1;
        if cut.left == 0 {
            self.end_step();
        }
    }

    fn end_step(&mut self) {
        let Some(cut) = &mut self.backup.cut else { return };
        cut.is_void |= cut.left > 0;
        match cut.phase {
            CutPhase::Holding => {
                self.begin_step(CutPhase::Releasing, |cut, shard| HoldStep::End {
                    token: cut.token,
                    index: cut.held.get(&shard).copied().unwrap_or(0),
                    unused: false,
                });
            }
            CutPhase::Releasing => {
                self.backup.step += 1;
                if let Some(cut) = self.backup.cut.take().filter(|cut| !cut.is_void) {
                    self.sched.log(|| format!("a cut by holding: {:?}", cut.held));
                    self.backup.cuts += 1;
                    if let Err(error) = self.check_cut(&cut) {
                        self.record.fail(
                            Check::HeldCuts,
                            format!("the cut {:?} is wrong: {error}", cut.held),
                        );
                    } else {
                        let wait = self.sched.rng.millis(1, 600);
                        let ship = BackupEvent::Ship(cut.held);
                        return self.sched.after(wait, SimEvent::Backup(ship));
                    }
                }
                self.next_round();
            }
        }
    }

    /// Checks a cut that counts as valid.
    fn check_cut(&mut self, cut: &RunningCut) -> Result<()> {
        let ledger = &self.record.ledger;
        let indices = &cut.held;
        if let Some(fault) = ledger.order_fault(indices, &cut.began) {
            return Err(Error::internal(fault));
        }
        if self.backup.shards.is_empty() {
            let empty = |id: &u32| empty_shard(ShardId(*id), self.setup.shards);
            self.backup.shards = indices.keys().filter_map(empty).collect();
        }
        for (shard, index) in self.backup.shards.iter_mut().zip(indices.values()) {
            ledger.replay(shard, *index)?;
        }
        let shards = &self.backup.shards;
        let progress = shards.iter().map(|shard| Ok((shard.id, MessageProgress::of(shard)?)));
        let message_fault = self.record.cuts.fault_of(&progress.collect::<Result<_>>()?);
        let fault = message_fault.or_else(|| slot_fault(shards));
        fault.map_or(Ok(()), |fault| Err(Error::internal(fault)))
    }
}

/// A slot with several owners, or with none although no shard is giving it.
fn slot_fault(shards: &[Shard]) -> Option<String> {
    let owned: Vec<Slots> = shards.iter().map(|shard| shard.store.slot_record().slots).collect();
    let giving =
        shards.iter().filter_map(|shard| Some(shard.store.slot_record().giving.as_ref()?.slots));
    let giving: Vec<Slots> = giving.collect();
    // Owners change only at the ends of ranges.
    let ends = owned.iter().chain(&giving).flat_map(|slots| [slots.start, slots.end]);
    ends.chain([0]).filter(|slot| Slots::ALL.has(*slot)).find_map(|slot| {
        let owners = owned.iter().filter(|slots| slots.has(slot)).count();
        let is_moving = giving.iter().any(|slots| slots.has(slot));
        (owners > 1 || (owners == 0 && !is_moving))
            .then(|| format!("slot {slot} has {owners} owners"))
    })
}
