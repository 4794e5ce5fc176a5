//! Checks calls that reached the cluster once. However often a node repeats such a call, it takes effect at most once,
//! and not at all if its caller was refused.

use std::collections::BTreeMap;

use everspan_types::Error;

use crate::{
    histories::Histories,
    record::{Issuer, Observations},
};

/// Adds all violations to `wrong`.
pub(crate) fn check(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    // The number of runs that each call started, signaled or terminated.
    let mut effects: BTreeMap<&str, usize> = BTreeMap::new();
    // A reset copies events.
    for run in histories.runs.values().filter(|run| !record.reset_runs.contains(&run.workflow_id)) {
        let started_by = run.follows.is_empty().then_some(&run.started_by);
        let mut names: Vec<&String> =
            started_by.into_iter().chain(&run.signals).chain([&run.terminated_for]).collect();
        names.sort_unstable();
        names.dedup();
        names.into_iter().for_each(|name| *effects.entry(name).or_default() += 1);
    }
    let sent_once = record.ops.iter().filter(|op| op.attempts == 1 && !op.is_duplicated);
    for op in sent_once.filter(|op| matches!(op.issuer, Issuer::Client(_))) {
        let runs = effects.get(op.name.as_str()).copied().unwrap_or(0);
        let (name, kind) = (&op.name, op.kind.name);
        if runs > 1 {
            wrong.push(format!("{name} ({kind}) was sent once, and took effect in {runs} runs"));
        }
        for left in op.left.iter().filter(|_| runs > 0) {
            if let Err(
                error @ (Error::AlreadyStarted { .. }
                | Error::NotFound(_)
                | Error::ResourceExhausted { .. }),
            ) = &left.result
            {
                wrong.push(format!("{name} ({kind}) took effect, and was refused: {error}"));
            }
        }
    }
}
