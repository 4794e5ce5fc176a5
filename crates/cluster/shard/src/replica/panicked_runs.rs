//! The runs whose decisions have panicked, and when each is retried. Pure.
//!
//! Nothing is stored: another leader finds these runs when it retries them.

use std::{collections::BTreeMap, time::Duration};

use everspan_execution::{FailingPart, StuckReason};
use everspan_types::{Backoff, NamespaceId, RunId, Time};

use crate::run_key::RunKey;

const RETRIES: Backoff = Backoff::from_millis(1_000, 60_000);
/// How long the record of a panic is kept past its retry time if no retry happens, as when the run has another leader.
const EXPIRY: Duration = Duration::from_secs(60);
/// Most records of panics that are kept. Further runs are retried at the longest interval.
const ENTRIES_MAX: usize = 1_000;

/// The kinds of decisions that back off separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DecisionKind {
    Timer,
    Task,
    Message,
    /// A client's call. It is never delayed after a panic, so that the run can be terminated or deleted.
    Call,
}

#[derive(Debug)]
struct PanicRecord {
    namespace: NamespaceId,
    workflow_id: String,
    since: Time,
    delay: Duration,
    retry_at: Time,
}

#[derive(Debug, Default)]
pub(super) struct PanickedRuns(BTreeMap<(RunId, DecisionKind), PanicRecord>);

impl PanickedRuns {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records a panic, and returns the time of the retry.
    pub(super) fn record(&mut self, now: Time, run: RunKey<'_>, kind: DecisionKind) -> Time {
        let earlier = self.0.remove(&(run.run_id, kind));
        if self.0.len() >= ENTRIES_MAX {
            return now + RETRIES.max;
        }
        let (since, delay) =
            earlier.map_or((now, RETRIES.first), |old| (old.since, RETRIES.after(old.delay)));
        let (namespace, workflow_id) = (run.namespace, run.workflow_id.to_owned());
        let record = PanicRecord { namespace, workflow_id, since, delay, retry_at: now + delay };
        self.0.insert((run.run_id, kind), record);
        now + delay
    }

    pub(super) fn retry_at(&self, run: RunId, kind: DecisionKind) -> Option<Time> {
        self.0.get(&(run, kind)).map(|record| record.retry_at)
    }

    pub(super) fn forget(&mut self, run: RunId, kind: DecisionKind) {
        self.0.remove(&(run, kind));
    }

    pub(super) fn forget_run(&mut self, run: RunId) {
        self.0.retain(|(id, _), _| *id != run);
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.0.retain(|_, record| now < record.retry_at + EXPIRY);
    }

    /// For each run whose decision has panicked, the reason to show in a report of stuck executions.
    pub(super) fn reasons(&self) -> BTreeMap<RunId, (NamespaceId, StuckReason)> {
        let reasons = self.0.iter().rev().map(|((run, kind), record)| {
            let detail = match kind {
                DecisionKind::Timer => "a timer cannot fire",
                DecisionKind::Task => "a task cannot start",
                DecisionKind::Message => "a message from another execution fails",
                DecisionKind::Call => "a request fails",
            };
            let reason = StuckReason {
                part: FailingPart::Server,
                name: record.workflow_id.clone(),
                detail: detail.to_owned(),
                since: record.since,
                activity_id: String::new(),
            };
            (*run, (record.namespace, reason))
        });
        reasons.collect()
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn key(number: usize) -> RunKey<'static> {
        let run_id = RunId(Uuid::from_u128(number as u128));
        RunKey { namespace: NamespaceId(Uuid::nil()), workflow_id: "w", run_id }
    }

    #[test]
    fn panicked_run_retries_back_off_and_records_expire() {
        let (mut runs, mut now) = (PanickedRuns::default(), Time::ZERO);
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            runs.expire(now);
            let next = runs.record(now, key(1), DecisionKind::Timer);
            assert_eq!(next.since(now).as_secs(), seconds);
            now = next;
        }
        assert_eq!(runs.retry_at(key(1).run_id, DecisionKind::Task), None);
        runs.expire(now + EXPIRY);
        assert!(runs.is_empty());
    }

    #[test]
    fn panicked_runs_get_maximum_backoff_once_too_many_are_tracked() {
        let mut runs = PanickedRuns::default();
        let times = (0..=ENTRIES_MAX).map(|n| runs.record(Time::ZERO, key(n), DecisionKind::Timer));
        assert_eq!(times.max(), Some(Time::ZERO + RETRIES.max));
        assert_eq!(runs.reasons().len(), ENTRIES_MAX);
    }
}
