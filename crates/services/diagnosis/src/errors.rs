//! Groups the executions in which one step keeps failing by their error. Users terminate or retry everything that a
//! report entry's filter matches, so it must match only executions with that entry's error.

use std::{cmp::Reverse, collections::BTreeMap};

use everspan_execution::state::failing;
use everspan_shard::ErrorRuns;
use everspan_types::{
    filter::quote,
    stuck::{OTHER_ERRORS, StuckCause, StuckGroup},
};

use super::problems::{cause_of, of_running, problem};

/// Most errors of one step with a line of their own.
const LINES_MAX: usize = 10;

/// Replaces each group whose errors are known with a line for each. The largest come first.
pub(super) fn split(groups: Vec<StuckGroup>, errors: Vec<ErrorRuns>) -> Vec<StuckGroup> {
    let mut known: BTreeMap<_, BTreeMap<String, StuckGroup>> = BTreeMap::new();
    for ErrorRuns { runs, cause } in errors {
        let lines = known.entry((cause_of(runs.part), runs.name)).or_default();
        let first = StuckGroup { detail: runs.detail, since: runs.since, ..StuckGroup::default() };
        let line = lines.entry(cause).or_insert(first);
        line.count += runs.runs;
        line.since = line.since.min(runs.since);
    }
    let mut all = Vec::new();
    for group in groups {
        match known.remove(&(group.cause, group.subject.clone())) {
            Some(errors) => all.extend(lines(group, errors.into_iter().collect())),
            None => all.push(group),
        }
    }
    all.sort_by_key(|group| (Reverse(group.count), group.since));
    all
}

fn lines(whole: StuckGroup, mut errors: Vec<(String, StuckGroup)>) -> Vec<StuckGroup> {
    let count = |errors: &[(String, StuckGroup)]| errors.iter().map(|(_, e)| e.count).sum::<u64>();
    // Executions whose error a shard has not reported may belong to any line.
    let is_estimate = count(&errors) < whole.count;
    errors.sort_by_key(|(_, error)| (Reverse(error.count), error.since));
    let small = errors.split_off(errors.len().min(LINES_MAX));
    let step = match whole.cause {
        StuckCause::ActivityFails => problem(failing::TYPE, &whole.subject),
        StuckCause::OperationFails => problem(failing::OPERATION, &whole.subject),
        _ => {
            format!("WorkflowType = {} AND {}", quote(&whole.subject), problem(failing::CODE, ""))
        }
    };
    let named = errors.iter().map(|(cause, _)| quote(&format!("{}{cause}", failing::ERROR)));
    let named = named.collect::<Vec<_>>().join(", ");
    let since = small.iter().map(|(_, error)| error.since).min().filter(|_| !is_estimate);
    let rest = StuckGroup {
        detail: OTHER_ERRORS.to_owned(),
        count: whole.count.saturating_sub(count(&errors)),
        is_estimate,
        since: since.unwrap_or(whole.since),
        filter: of_running(&format!("{step} AND {} NOT IN ({named})", failing::ATTRIBUTE)),
        ..whole.clone()
    };
    let lines = errors.into_iter().map(|(cause, error)| StuckGroup {
        cause: whole.cause,
        subject: whole.subject.clone(),
        is_estimate,
        filter: of_running(&format!("{} AND {step}", problem(failing::ERROR, &cause))),
        ..error
    });
    lines.chain((rest.count > 0).then_some(rest)).collect()
}
