//! Describes paused work and stopped schedules for the report on stuck executions.

use std::{cmp::Reverse, collections::BTreeMap};

use everspan_execution::state::{pause, permits};
use everspan_shard::{PausedKind, PausedRuns};
use everspan_types::{
    Time,
    concurrency::{ConcurrencyLimit, ConcurrencyScope},
    filter::quote,
    stuck::{StuckCause, StuckGroup},
};

use crate::problems::of_running;

/// The group of a paused or resuming limit, under which `count` executions wait. None for any other limit.
pub(crate) fn of_limit(limit: &ConcurrencyLimit, count: u64) -> Option<StuckGroup> {
    let pause = limit.pause.as_ref()?;
    let (cause, detail) = match pause.resume_rate() {
        Some(rate) => (StuckCause::Resuming, rate.in_words()),
        None => (StuckCause::Paused, pause.reason.clone()),
    };
    Some(StuckGroup {
        cause,
        subject: limit.scope.to_string(),
        detail,
        count,
        since: pause.time(),
        filter: of_running(&format!("{} = '{}'", permits::ATTRIBUTE, limit.number)),
        identity: pause.identity.clone(),
        resume_scope: Some(limit.scope.clone()),
        ..StuckGroup::default()
    })
}

/// Sums up the reports of all shards. The largest groups come first.
pub(crate) fn of_runs(reports: Vec<PausedRuns>) -> Vec<StuckGroup> {
    let mut all: BTreeMap<_, StuckGroup> = BTreeMap::new();
    for group in reports.into_iter().filter_map(of_report) {
        let empty = || StuckGroup { count: 0, ..group.clone() };
        let sum = all
            .entry((group.cause, group.subject.clone(), group.resume_scope.is_some()))
            .or_insert_with(empty);
        (sum.count, sum.since) = (sum.count + group.count, sum.since.min(group.since));
    }
    let mut all: Vec<_> = all.into_values().collect();
    all.sort_by_key(|group| Reverse(group.count));
    all
}

/// None for a kind that only a later release knows.
fn of_report(report: PausedRuns) -> Option<StuckGroup> {
    let name = quote(&report.name);
    let (cause, filter, resume_scope) = match PausedKind::try_from(report.kind).ok()? {
        kind @ (PausedKind::Activities | PausedKind::RuleActivities) => {
            let value = quote(&format!("{}{}", pause::ACTIVITY_TYPE, report.name));
            let filter = format!(
                "{} = {value} AND ExecutionStatus IN ('Running', 'Paused')",
                pause::ATTRIBUTE
            );
            let scope = ConcurrencyScope::ActivityType { activity_type: report.name.clone() };
            (
                StuckCause::ActivitiesPaused,
                filter,
                (kind == PausedKind::RuleActivities).then_some(scope),
            )
        }
        PausedKind::Workflows => {
            let filter = format!("WorkflowType = {name} AND ExecutionStatus = 'Paused'");
            (StuckCause::WorkflowsPaused, filter, None)
        }
        PausedKind::Schedule => {
            (StuckCause::ScheduleStopped, format!("TemporalScheduledById = {name}"), None)
        }
    };
    Some(StuckGroup {
        cause,
        subject: report.name,
        detail: report.reason,
        count: report.runs,
        since: Time::from_nanos(report.since_nanos),
        filter,
        identity: report.identity,
        resume_scope,
        ..StuckGroup::default()
    })
}
