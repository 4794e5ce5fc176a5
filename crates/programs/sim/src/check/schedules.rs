//! Checks schedules. Each action is taken once, every time that was due is counted, and overlap policies
//! and limits hold.
//!
//! Each schedule has one client, which makes one call after the other. So the schedule's definition is
//! known between two calls. Times that are due during a call may count or not.

use std::{collections::BTreeMap, time::Duration};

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
    histories::{Histories, Run, TimeSpan},
    record::{CallRecord, Observations},
    violation::{Check, Violation},
    workload::schedules::{LAST_DESCRIBE, id_of, state_of},
};

/// A catch-up window longer than any seed, in seconds.
const LONG_WINDOW_SECONDS: i64 = 3_600;
/// How long a deleted schedule's request is known: "deleted schedules" in compatibility.md.
const DELETED_REQUEST_RETENTION: Duration = Duration::from_secs(10 * 60);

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
            is_short: window < LONG_WINDOW_SECONDS,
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
    periods: Vec<SchedulePeriod>,
    /// Times that triggers and backfills requested, and whether each one must lead to an action.
    requested: BTreeMap<(i64, i32), bool>,
    /// When each of these times was requested, and with which policy.
    requests: BTreeMap<(i64, i32), (Time, Policy)>,
    /// Largest difference between the nodes' clocks.
    skew: Duration,
    /// The schedule at the end.
    last: Option<DescribeScheduleResponse>,
}

/// Returns all violations.
pub(super) fn check(record: &Observations, histories: &Histories) -> Vec<Violation> {
    let mut found = Vec::new();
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
        let mut report = |check: Check, what: String| {
            found.push(Violation { check, what: format!("schedule {id}: {what}") });
        };
        let runs = taken.remove(id).unwrap_or_default();
        if let [first, second, ..] =
            histories.of(&ops[0].request.workflow_id).collect::<Vec<_>>()[..]
        {
            let is_recent = second.state.info.start_time
                < first.state.info.start_time + DELETED_REQUEST_RETENTION;
            if is_recent {
                report(Check::RequestIds, "its request created it again after its deletion".into());
            }
            continue;
        }
        refusals(&ops, histories, &mut |what| report(Check::TrueRefusals, what));
        ScheduleTimeline::new(&ops, record).check(id, &runs, histories, &mut report);
    }
    let unknown = taken.keys().map(|id| format!("schedule {id} has actions, and nobody made it"));
    found.extend(Check::Schedules.violations(unknown.collect()));
    found
}

/// A call is refused only after the schedule's deletion, or if its conflict token is outdated.
fn refusals(ops: &[&CallRecord], histories: &Histories, report: &mut dyn FnMut(String)) {
    for (op, left) in ops.iter().flat_map(|op| op.left.iter().map(move |left| (op, left))) {
        let is_true = match (&left.result, &op.request.call) {
            (Err(Error::NotFound(_)), _)
            | (Err(Error::FailedPrecondition(_)), Call::CreateSchedule(_)) => {
                ops.iter().any(|other| {
                    matches!(other.request.call, Call::DeleteSchedule(_))
                        && other.first_sent.is_some_and(|sent| sent <= left.sent)
                })
            }
            (Err(Error::FailedPrecondition(_)), _) => {
                is_outdated(op, op.span_of(left), ops, histories)
            }
            _ => true,
        };
        if !is_true {
            report(format!("{op} was refused without reason: {:?}", left.result));
        }
    }
}

/// True if the schedule differs from the description whose token an update has.
fn is_outdated(
    op: &CallRecord,
    span: TimeSpan,
    ops: &[&CallRecord],
    histories: &Histories,
) -> bool {
    let Call::UpdateSchedule(update) = &op.request.call else { return false };
    let described =
        ops.iter().flat_map(|op| op.successful_replies()).find_map(|reply| match reply {
            Reply::DescribeSchedule(r) if r.conflict_token == update.conflict_token => {
                r.schedule.as_ref()
            }
            _ => None,
        });
    let mut states = histories.targets(&op.request.workflow_id, "", span);
    described.is_some_and(|described| states.any(|(_, state)| state_of(state) != described.state))
}

/// True time of the first success: by then the call had its effect.
fn effect(op: &CallRecord) -> Option<Time> {
    op.left.iter().find(|left| left.result.is_ok()).map(|left| left.sent)
}

impl ScheduleTimeline {
    fn new(ops: &[&CallRecord], record: &Observations) -> Self {
        let mut timeline = Self { skew: record.skew, ..Self::default() };
        for op in ops {
            let Some(first_sent) = op.first_sent else { continue };
            let deletes = matches!(op.request.call, Call::DeleteSchedule(_));
            let from = record.clock(first_sent);
            // A delete that does not find the schedule also shows that it is gone.
            let last = op.left.last().map(|left| left.sent);
            let by = if deletes { last } else { effect(op) };
            let by = by.map_or(Time::MAX, |at| record.clock(at) + record.skew);
            timeline.take(op, from, by);
        }
        timeline
    }

    fn rule(&self) -> Option<&ScheduleRule> {
        self.periods.last()?.rule.as_ref()
    }

    fn take(&mut self, op: &CallRecord, from: Time, by: Time) {
        let mut begin =
            |rule, is_defined| self.periods.push(SchedulePeriod { from, by, rule, is_defined });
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
                        self.periods.push(SchedulePeriod { from, by, rule, is_defined: false });
                    }
                }
                if let Some(trigger) = &patch.trigger_immediately {
                    let time = trigger.scheduled_time.unwrap_or_default();
                    self.expect_action(
                        (time.seconds, time.nanos),
                        true,
                        from,
                        trigger.overlap_policy(),
                    );
                }
                for requested in &patch.backfill_request {
                    let second = |time: Option<Timestamp>| time.map_or(0, |time| time.seconds);
                    let (start, end) = (second(requested.start_time), second(requested.end_time));
                    let Some(rule) = &rule else { continue };
                    for at in (start - rule.jitter..=end).filter(|at| rule.has(*at)) {
                        let is_sure = at >= start && at + rule.jitter <= end;
                        self.expect_action((at, 0), is_sure, from, requested.overlap_policy());
                    }
                }
            }
            Call::DescribeSchedule(_) if op.kind.name == LAST_DESCRIBE.name => {
                if let Some(Reply::DescribeSchedule(r)) = op.successful_replies().next_back() {
                    self.last = Some((**r).clone());
                }
            }
            _ => {}
        }
    }

    fn expect_action(&mut self, time: (i64, i32), is_sure: bool, from: Time, policy: Policy) {
        self.requested.insert(time, is_sure);
        self.requests.insert(time, (from, policy));
    }

    /// True if an action's request allowed overlap, or else the schedule did while the action was due.
    fn may_overlap(&self, time: (i64, i32), run: &Run) -> bool {
        let nominal = Time::from_proto(&Timestamp { seconds: time.0, nanos: 0 });
        let (due, policy) =
            self.requests.get(&time).copied().unwrap_or((nominal, Policy::Unspecified));
        if policy != Policy::Unspecified {
            return policy == Policy::AllowAll;
        }
        self.periods.iter().enumerate().any(|(n, period)| {
            period.rule.as_ref().is_some_and(|rule| rule.policy == Policy::AllowAll)
                && period.from <= run.started_at + self.skew
                && self.periods.get(n + 1).is_none_or(|next| due <= next.by)
        })
    }

    /// Most actions that can count against the limit of period `n` when the second `at` is due.
    fn counted_actions_max(&self, n: usize, at: i64, taken: &BTreeMap<(i64, i32), &Run>) -> i64 {
        let since = self.periods[..=n]
            .iter()
            .rfind(|period| period.is_defined)
            .map_or(Time::ZERO, |period| period.from);
        let own = taken.range(..(at, 0)).filter(|(time, _)| !self.requested.contains_key(time));
        own.filter(|(_, run)| run.started_at >= since).count() as i64
    }

    /// Times of the schedule's own spec, and whether each one must lead to an action.
    fn own_times(&self, taken: &BTreeMap<(i64, i32), &Run>) -> BTreeMap<i64, bool> {
        let mut times = BTreeMap::new();
        for (n, period) in self.periods.iter().enumerate() {
            let Some(rule) = period.rule.as_ref().filter(|rule| rule.is_on()) else { continue };
            let next = self.periods.get(n + 1);
            let end = next.map_or(period.by, |next| next.by);
            // The last call ends the schedule. If it got no answer, the time of that is unknown.
            let end = if end == Time::MAX { period.from } else { end };
            let seconds = |time: Time| time.to_proto().seconds;
            for at in seconds(period.from) - rule.jitter..=seconds(end) + 1 {
                if !rule.has(at) {
                    continue;
                }
                let starts_later = at > seconds(period.by) + 1;
                let is_due = next.is_some_and(|next| at + rule.jitter < seconds(next.from));
                let is_spent = rule.state.limited_actions
                    && self.counted_actions_max(n, at, taken) >= rule.state.remaining_actions;
                let is_sure = starts_later && is_due && !is_spent;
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
        report: &mut dyn FnMut(Check, String),
    ) {
        let mut wrong = |what| report(Check::Schedules, what);
        let mut taken: BTreeMap<(i64, i32), &Run> = BTreeMap::new();
        for run in runs {
            let time = run.workflow_id.strip_prefix(id).and_then(|rest| rest.strip_prefix('-'));
            let Some(time) = time.and_then(|time| time.parse::<Timestamp>().ok()) else {
                wrong(format!("{} is named for no time", run.workflow_id));
                continue;
            };
            if let Some(other) = taken.insert((time.seconds, time.nanos), run) {
                wrong(format!("runs {} and {} are the same action", other.id, run.id));
            }
        }
        let own = self.own_times(&taken);
        for (time, run) in &taken {
            let is_own = time.1 == 0 && own.contains_key(&time.0);
            if !is_own && !self.requested.contains_key(time) {
                wrong(format!("{} is for no time of it", run.workflow_id));
            }
        }
        match (&self.last, self.rule()) {
            (Some(last), Some(_)) => {
                self.counts(last, &own, &taken, &mut wrong);
                self.limit(last, &taken, &mut |what| report(Check::ActionLimits, what));
            }
            (Some(_), None) => wrong("it exists after its deletion".into()),
            (None, Some(_)) => wrong("it is no more".into()),
            (None, None) => {}
        }
        self.no_overlap(&taken, histories, &mut |what| report(Check::Overlaps, what));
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
        if missed > 0
            && !self.periods.iter().flat_map(|period| &period.rule).any(|rule| rule.is_short)
        {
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
    }

    /// The remaining actions are the limit minus the actions taken since it was set.
    fn limit(
        &self,
        last: &DescribeScheduleResponse,
        taken: &BTreeMap<(i64, i32), &Run>,
        report: &mut dyn FnMut(String),
    ) {
        let Some(period) = self.periods.iter().rfind(|period| period.is_defined) else { return };
        let Some(given) = period.rule.as_ref().map(|rule| &rule.state) else { return };
        let state = last.schedule.clone().unwrap_or_default().state.unwrap_or_default();
        if !given.limited_actions {
            return;
        }
        let own = || taken.iter().filter(|(time, _)| !self.requested.contains_key(time));
        let least = own().filter(|((at, _), _)| *at > period.by.to_proto().seconds).count() as i64;
        let most = own().filter(|(_, run)| run.started_at >= period.from).count() as i64;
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
        let alone = taken.iter().filter(|(time, run)| !self.may_overlap(**time, run));
        let mut alone: Vec<&Run> = alone.map(|(_, run)| *run).collect();
        alone.sort_by_key(|run| run.created);
        for pair in alone.windows(2) {
            if pair[1].created < histories.last_of_chain(pair[0]).closed {
                report(format!("{} and {} overlap", pair[0].workflow_id, pair[1].workflow_id));
            }
        }
    }
}
