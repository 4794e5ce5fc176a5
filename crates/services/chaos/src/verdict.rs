//! Compares what was acknowledged with the histories.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::{
    acknowledged::{Acknowledgement, Promise},
    history::RunFacts,
};

/// The broken promises about one workflow ID. `runs` are its runs, by run ID.
#[must_use]
pub fn breaches(
    acknowledged: &[Acknowledgement],
    runs: &BTreeMap<String, RunFacts>,
) -> Vec<String> {
    let mut found = Vec::new();
    for (run_id, facts) in runs {
        found.extend(facts.wrong.iter().map(|what| format!("{what} (run {run_id})")));
    }
    if acknowledged.iter().any(|one| one.promise == Promise::Deleted) {
        return found;
    }
    let mut given: HashMap<(&str, i64, u32), u32> = HashMap::new();
    for Acknowledgement { run_id, promise, .. } in acknowledged {
        // A reset copies events to another run, and signals may have come before the call said which run it meant.
        let some_run = |has: &dyn Fn(&RunFacts) -> bool| runs.values().any(has);
        let missing = match promise {
            Promise::Started => (!runs.contains_key(run_id)).then(|| "run".to_owned()),
            Promise::Signaled(id) => (!some_run(&|run| run.signals.contains(id)))
                .then(|| format!("signal with the request ID {id}")),
            Promise::UpdateAccepted(id) => {
                (!some_run(&|run| run.accepted.contains(id))).then(|| format!("update {id}"))
            }
            Promise::UpdateCompleted(id) => (!some_run(&|run| run.completed.contains(id)))
                .then(|| format!("result of the update {id}")),
            Promise::CancelRequested => {
                // A request to a closed run succeeds without a trace.
                (!some_run(&|run| run.is_cancel_requested || run.is_closed))
                    .then(|| "request to cancel".to_owned())
            }
            Promise::Terminated => {
                (!some_run(&|run| run.is_terminated)).then(|| "termination".to_owned())
            }
            Promise::ActivityCompleted(event) => {
                let is_recorded =
                    runs.get(run_id).is_some_and(|run| run.activities.contains(event));
                (!is_recorded).then(|| format!("result of the activity of event {event}"))
            }
            Promise::ActivityGiven(event, stamp, _) => {
                *given.entry((run_id, *event, *stamp)).or_default() += 1;
                None
            }
            Promise::Deleted => None,
        };
        found.extend(missing.map(|what| {
            let run = if run_id.is_empty() { String::new() } else { format!(" (run {run_id})") };
            format!("the acknowledged {what} is in no history{run}")
        }));
    }
    for ((run_id, event, _), times) in given.into_iter().filter(|(_, times)| *times > 1) {
        found.push(format!(
            "workers got the same attempt of the activity of event {event} {times} times (run {run_id})"
        ));
    }
    found
}

/// The activity attempts that faults have hit on their way to workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LostAttempts {
    /// No worker got them, and they waited for their timeout, or still do.
    pub stranded: usize,
    /// A worker got them, but the server could not know that, and retried them.
    pub repeated: usize,
}

impl LostAttempts {
    /// Adds those of one workflow ID.
    pub fn add(&mut self, acknowledged: &[Acknowledgement], runs: &BTreeMap<String, RunFacts>) {
        let given = acknowledged.iter().filter_map(|one| match one.promise {
            Promise::ActivityGiven(event, _, attempt) => Some((&one.run_id, (event, attempt))),
            _ => None,
        });
        let given: HashSet<_> = given.collect();
        for (run_id, run) in runs {
            let is_given = |attempt: &&(i64, i32)| given.contains(&(run_id, **attempt));
            self.stranded += run.unanswered.iter().filter(|attempt| !is_given(attempt)).count();
            self.repeated += run.presumed_lost.iter().filter(is_given).count();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::tests::{run, signal};

    fn acknowledged(run_id: &str, promise: Promise) -> Acknowledgement {
        Acknowledgement {
            namespace: "default".into(),
            workflow_id: "order".into(),
            run_id: run_id.into(),
            promise,
        }
    }

    #[test]
    fn acknowledged_write_missing_from_histories_is_a_violation() {
        let runs = [
            ("one".to_owned(), run(vec![signal("a")])),
            ("two".to_owned(), run(vec![signal("b")])),
        ];
        let runs = runs.into();
        let kept = [
            acknowledged("one", Promise::Started),
            acknowledged("", Promise::Signaled("b".into())),
            acknowledged("one", Promise::ActivityGiven(5, 1, 1)),
            acknowledged("one", Promise::ActivityGiven(5, 2, 2)),
        ];
        assert_eq!(breaches(&kept, &runs), [""; 0]);
        for (promise, words) in [
            (Promise::Signaled("c".into()), "signal with the request ID c"),
            (Promise::UpdateCompleted("u".into()), "result of the update u"),
            (Promise::ActivityCompleted(5), "activity of event 5"),
            (Promise::CancelRequested, "request to cancel"),
        ] {
            let found = breaches(&[acknowledged("one", promise)], &runs);
            assert!(found.len() == 1 && found[0].contains(words), "{found:?}");
        }
        let gone = breaches(&[acknowledged("three", Promise::Started)], &runs);
        assert_eq!(gone, ["the acknowledged run is in no history (run three)"]);
    }

    #[test]
    fn activity_attempt_dispatched_twice_is_a_violation() {
        let given = || acknowledged("one", Promise::ActivityGiven(5, 1, 1));
        let found = breaches(&[given(), given()], &BTreeMap::new());
        assert!(found[0].contains("event 5 2 times"), "{found:?}");
    }

    #[test]
    fn attempt_is_stranded_only_if_not_given_and_repeated_only_if_given() {
        let mut facts = RunFacts::default();
        facts.unanswered = vec![(5, 1), (5, 2), (6, 1)];
        facts.presumed_lost = vec![(7, 1), (8, 1)];
        let given = [5, 7].map(|event| acknowledged("one", Promise::ActivityGiven(event, 9, 1)));
        let mut lost = LostAttempts::default();
        lost.add(&given, &[("one".to_owned(), facts)].into());
        assert_eq!(lost, LostAttempts { stranded: 2, repeated: 1 });
    }

    #[test]
    fn deleted_workflow_is_not_reported_as_lost() {
        let acknowledged =
            [acknowledged("one", Promise::Started), acknowledged("", Promise::Deleted)];
        assert_eq!(breaches(&acknowledged, &BTreeMap::new()), [""; 0]);
    }
}
