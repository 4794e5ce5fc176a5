//! Checks schedules. Each action is taken once, every time that was due is counted, and overlap policies
//! and limits hold.
//!
//! Each schedule has one client, which makes one call after the other. So the schedule's definition is
//! known between two calls. Times that are due during a call may count or not.

use std::collections::{BTreeMap, BTreeSet};

use everspan_execution::schedule::WORKFLOW_ID_PREFIX;
use everspan_proto::{
    enums::ScheduleOverlapPolicy as Policy,
    schedule::{Schedule, ScheduleInfo, ScheduleState},
    workflowservice::DescribeScheduleResponse,
};
use everspan_shard::call::{Call, Reply};
use everspan_types::{Error, Time};
use prost_types::Timestamp;

use crate::{
    histories::{Histories, Run},
    record::{CallRecord, Observations},
    workload::schedules::{LAST_DESCRIBE, id_of},
};

/// A catch-up window longer than any seed, in seconds.
const LONG: i64 = 3_600;

/// When a schedule acts, and its policies.
#[derive(Clone, Debug)]
struct ScheduleRule {
    every: i64,
    phase: i64,
    jitter: i64,
    policy: Policy,
    /// True if the catch-up window is so short that times may be missed.
    is_short: bool,
    state: ScheduleState,
}

impl ScheduleRule {
    fn new(schedule: &Schedule) -> Self {
        let spec = schedule.spec.clone().unwrap_or_default();
        let interval = spec.interval.first().copied().unwrap_or_default();
        let policies = schedule.policies.unwrap_or_default();
        let window = policies.catchup_window.map_or(i64::MAX, |window| window.seconds);
        Self {
            every: interval.interval.map_or(1, |every| every.seconds),
            phase: interval.phase.map_or(0, |phase| phase.seconds),
            jitter: spec.jitter.map_or(0, |jitter| jitter.seconds),
            policy: policies.overlap_policy(),
            is_short: window < LONG,
            state: schedule.state.clone().unwrap_or_default(),
        }
    }

    fn has(&self, second: i64) -> bool {
        second.rem_euclid(self.every) == self.phase
    }

    /// True if it acts by itself, as long as it has actions left.
    fn is_on(&self) -> bool {
        !self.state.paused
    }
}

/// The definition of a schedule after a call. Times are by the nodes' clocks.
#[derive(Debug)]
struct SchedulePeriod {
    /// Earliest time at which it can have begun.
    from: Time,
    /// Latest time at which it can have begun.
    by: Time,
    /// None after the schedule was deleted.
    rule: Option<ScheduleRule>,
    /// True if the call replaced the whole definition.
    is_defined: bool,
}

/// The definitions of a schedule over time, as its client saw them.
#[derive(Debug, Default)]
struct ScheduleTimeline {
    eras: Vec<SchedulePeriod>,
    /// Times that triggers and backfills requested, and whether each one must lead to an action.
    requested: BTreeMap<(i64, i32), bool>,
    /// Requested times whose actions may overlap others.
    overlapping: BTreeSet<(i64, i32)>,
    /// The schedule at the end.
    last: Option<DescribeScheduleResponse>,
}

/// Adds all violations to `wrong`.
pub(crate) fn check(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    let mut by_id: BTreeMap<&str, Vec<&CallRecord>> = BTreeMap::new();
    let is_ours = |op: &&CallRecord| op.request.workflow_id.starts_with(WORKFLOW_ID_PREFIX);
    for op in record.ops.iter().filter(is_ours) {
        by_id.entry(id_of(&op.request.workflow_id)).or_default().push(op);
    }
    let mut taken: BTreeMap<&str, Vec<&Run>> = BTreeMap::new();
    for run in histories.runs.values().filter(|run| run.is_scheduled) {
        if let Some((id, _)) = run.workflow_id.split_once('-') {
            taken.entry(id).or_default().push(run);
        }
    }
    for (id, ops) in by_id {
        let mut report = |what: String| wrong.push(format!("schedule {id}: {what}"));
        let life = ScheduleTimeline::new(&ops, record, &mut report);
        let runs = taken.remove(id).unwrap_or_default();
        if !life.is_raised() {
            life.check(id, &runs, histories, &mut report);
        }
    }
    for (id, _) in taken {
        wrong.push(format!("schedule {id} has actions, and nobody made it"));
    }
}

/// True time of the first success: by then the call had its effect.
fn effect(op: &CallRecord) -> Option<Time> {
    op.left.iter().find(|left| left.result.is_ok()).map(|left| left.sent)
}

impl ScheduleTimeline {
    fn new(ops: &[&CallRecord], record: &Observations, report: &mut dyn FnMut(String)) -> Self {
        let mut life = ScheduleTimeline::default();
        for (n, op) in ops.iter().enumerate() {
            let Some(first_sent) = op.first_sent else { continue };
            let next = ops.get(n + 1).and_then(|op| op.first_sent).unwrap_or(Time::MAX);
            let deletes = matches!(op.request.call, Call::DeleteSchedule(_));
            // Later answers are for packets that were delayed.
            for left in op.left.iter().filter(|left| left.sent < next) {
                match &left.result {
                    Err(Error::NotFound(what)) if !deletes => {
                        report(format!("{} was refused: {what}", op.name));
                    }
                    Err(Error::FailedPrecondition(what)) if !life.may_change_by_itself() => {
                        report(format!("{} was refused: {what}", op.name));
                    }
                    _ => {}
                }
            }
            let from = record.clock(first_sent);
            // A delete that does not find the schedule also shows that it is gone.
            let last = op.left.last().map(|left| left.sent);
            let by = if deletes { last } else { effect(op) };
            let by = by.map_or(Time::MAX, |at| record.clock(at) + record.skew);
            life.take(op, from, by);
        }
        life
    }

    fn rule(&self) -> Option<&ScheduleRule> {
        self.eras.last()?.rule.as_ref()
    }

    /// True if the schedule's conflict token can change without a call.
    fn may_change_by_itself(&self) -> bool {
        self.eras.iter().flat_map(|era| &era.rule).any(|rule| rule.state.limited_actions)
    }

    fn take(&mut self, op: &CallRecord, from: Time, by: Time) {
        let mut begin =
            |rule, is_defined| self.eras.push(SchedulePeriod { from, by, rule, is_defined });
        match &op.request.call {
            Call::DeleteSchedule(_) => begin(None, true),
            _ if by == Time::MAX => {}
            Call::CreateSchedule(r) => begin(r.schedule.as_ref().map(ScheduleRule::new), true),
            Call::UpdateSchedule(r) => begin(r.schedule.as_ref().map(ScheduleRule::new), true),
            Call::PatchSchedule(r) => {
                let patch = r.patch.clone().unwrap_or_default();
                let rule = self.rule().cloned();
                for (notes, paused) in [(&patch.pause, true), (&patch.unpause, false)] {
                    if let (Some(rule), false) = (&rule, notes.is_empty()) {
                        let state = ScheduleState { paused, ..rule.state.clone() };
                        let rule = Some(ScheduleRule { state, ..rule.clone() });
                        self.eras.push(SchedulePeriod { from, by, rule, is_defined: false });
                    }
                }
                if let Some(trigger) = &patch.trigger_immediately {
                    let time = trigger.scheduled_time.unwrap_or_default();
                    self.expect_action((time.seconds, time.nanos), true, trigger.overlap_policy());
                }
                for requested in &patch.backfill_request {
                    let second = |time: Option<Timestamp>| time.map_or(0, |time| time.seconds);
                    let (start, end) = (second(requested.start_time), second(requested.end_time));
                    let Some(rule) = &rule else { continue };
                    for at in (start - rule.jitter..=end).filter(|at| rule.has(*at)) {
                        let is_sure = at >= start && at + rule.jitter <= end;
                        self.expect_action((at, 0), is_sure, requested.overlap_policy());
                    }
                }
            }
            Call::DescribeSchedule(_) if op.kind.name == LAST_DESCRIBE.name => {
                if let Some((_, Reply::DescribeSchedule(r))) = op.acknowledged().last() {
                    self.last = Some((**r).clone());
                }
            }
            _ => {}
        }
    }

    fn expect_action(&mut self, time: (i64, i32), is_sure: bool, policy: Policy) {
        self.requested.insert(time, is_sure);
        let is_overlapping = match policy {
            Policy::Unspecified => self.may_overlap(),
            policy => policy == Policy::AllowAll,
        };
        if is_overlapping {
            self.overlapping.insert(time);
        }
    }

    /// True if the schedule ever allowed its actions to overlap.
    fn may_overlap(&self) -> bool {
        self.eras.iter().flat_map(|era| &era.rule).any(|rule| rule.policy == Policy::AllowAll)
    }

    /// True if a deleted schedule exists again. A delayed copy of the create call does that, as in the
    /// Temporal server.
    fn is_raised(&self) -> bool {
        self.last.is_some() && self.eras.iter().any(|era| era.rule.is_none())
    }

    /// Times of the schedule's own spec, and whether each one must lead to an action.
    fn own_times(&self) -> BTreeMap<i64, bool> {
        let mut times = BTreeMap::new();
        for (n, era) in self.eras.iter().enumerate() {
            let Some(rule) = era.rule.as_ref().filter(|rule| rule.is_on()) else { continue };
            let next = self.eras.get(n + 1);
            let end = next.map_or(era.by, |next| next.by);
            // The last call ends the schedule. If it got no answer, the time of that is unknown.
            let end = if end == Time::MAX { era.from } else { end };
            let seconds = |time: Time| time.to_proto().seconds;
            for at in seconds(era.from) - rule.jitter..=seconds(end) + 1 {
                if !rule.has(at) {
                    continue;
                }
                let starts_later = at > seconds(era.by) + 1;
                let is_due = next.is_some_and(|next| at + rule.jitter < seconds(next.from));
                let is_sure = starts_later && is_due && !rule.state.limited_actions;
                *times.entry(at).or_default() |= is_sure;
            }
        }
        times
    }

    fn check(
        &self,
        id: &str,
        runs: &[&Run],
        histories: &Histories,
        report: &mut dyn FnMut(String),
    ) {
        let own = self.own_times();
        let mut taken: BTreeMap<(i64, i32), &Run> = BTreeMap::new();
        for run in runs {
            let time = run.workflow_id.strip_prefix(id).and_then(|rest| rest.strip_prefix('-'));
            let Some(time) = time.and_then(|time| time.parse::<Timestamp>().ok()) else {
                report(format!("{} is named for no time", run.workflow_id));
                continue;
            };
            let time = (time.seconds, time.nanos);
            let is_own = time.1 == 0 && own.contains_key(&time.0);
            if !is_own && !self.requested.contains_key(&time) {
                report(format!("{} is for no time of it", run.workflow_id));
            }
            if let Some(other) = taken.insert(time, run) {
                report(format!("runs {} and {} are the same action", other.id, run.id));
            }
        }
        self.no_overlap(&taken, histories, report);
        let is_gone = self.eras.iter().any(|era| era.rule.is_none());
        match &self.last {
            Some(last) => self.counts(last, &own, &taken, report),
            None if is_gone || self.eras.is_empty() => {}
            None => report("it is no more".into()),
        }
    }

    /// Every time that was due is counted as taken, missed, skipped or dropped.
    fn counts(
        &self,
        last: &DescribeScheduleResponse,
        own: &BTreeMap<i64, bool>,
        taken: &BTreeMap<(i64, i32), &Run>,
        report: &mut dyn FnMut(String),
    ) {
        let info = last.info.clone().unwrap_or_default();
        let ScheduleInfo { action_count, missed_catchup_window: missed, .. } = info;
        let (skipped, dropped) = (info.overlap_skipped, info.buffer_dropped);
        if action_count != taken.len() as i64 {
            report(format!("it counts {action_count} actions, and took {}", taken.len()));
        }
        if info.buffer_size != 0 || !info.running_workflows.is_empty() {
            report(format!("it waits for ever: {info:?}"));
        }
        if missed > 0 && !self.eras.iter().flat_map(|era| &era.rule).any(|rule| rule.is_short) {
            report(format!("it missed {missed} times, for which it had a year"));
        }
        let sure = |all: &mut dyn Iterator<Item = &bool>| all.filter(|is_sure| **is_sure).count();
        let least = sure(&mut own.values()) + sure(&mut self.requested.values());
        let most = own.len() + self.requested.len();
        let all = usize::try_from(action_count + missed + skipped + dropped).unwrap_or(0);
        if !(least..=most).contains(&all) {
            let lost: Vec<&i64> = own
                .iter()
                .filter(|(at, sure)| **sure && !taken.contains_key(&(**at, 0)))
                .map(|(at, _)| at)
                .collect();
            report(format!(
                "{action_count} actions taken, {missed} missed, {skipped} skipped and {dropped} dropped \
                 are not the {least} to {most} that there were; not taken: {lost:?}"
            ));
        }
        self.limit(last, taken, report);
    }

    /// The remaining actions are the limit minus the actions taken since it was set.
    fn limit(
        &self,
        last: &DescribeScheduleResponse,
        taken: &BTreeMap<(i64, i32), &Run>,
        report: &mut dyn FnMut(String),
    ) {
        let Some(era) = self.eras.iter().rfind(|era| era.is_defined) else { return };
        let Some(given) = era.rule.as_ref().map(|rule| &rule.state) else { return };
        let state = last.schedule.clone().unwrap_or_default().state.unwrap_or_default();
        if !given.limited_actions {
            return;
        }
        let own = || taken.iter().filter(|(time, _)| !self.requested.contains_key(time));
        let least = own().filter(|((at, _), _)| *at > era.by.to_proto().seconds).count() as i64;
        let most = own().filter(|(_, run)| run.started_at >= era.from).count() as i64;
        let (left, given) = (state.remaining_actions, given.remaining_actions);
        if left < 0 || left > given - least || left < given - most {
            report(format!(
                "it has {left} of {given} actions left, and took {least} to {most} of them"
            ));
        }
    }

    /// Actions overlap only if their policy allows it.
    fn no_overlap(
        &self,
        taken: &BTreeMap<(i64, i32), &Run>,
        histories: &Histories,
        report: &mut dyn FnMut(String),
    ) {
        if self.may_overlap() {
            return;
        }
        let alone = taken.iter().filter(|(time, _)| !self.overlapping.contains(time));
        let mut alone: Vec<(&Run, &Run)> =
            alone.map(|(_, run)| (*run, histories.last_of_chain(run))).collect();
        alone.sort_by_key(|(first, last)| (first.started_at, last.closed_at));
        // If two short runs are on nodes with different clocks, the later one may have the earlier time.
        let is_before = |closed: Option<Time>, next: &Run| {
            closed.is_some_and(|closed| closed <= next.started_at + histories.skew)
        };
        for pair in alone.windows(2) {
            let ((one, end_of_one), (two, end_of_two)) = (pair[0], pair[1]);
            if !is_before(end_of_one.closed_at, two) && !is_before(end_of_two.closed_at, one) {
                report(format!("{} and {} overlap", one.workflow_id, two.workflow_id));
            }
        }
    }
}
