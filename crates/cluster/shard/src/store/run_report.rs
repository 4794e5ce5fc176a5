//! Stores the errors of activities' earlier attempts, and reports them together with a run's size and timers, which its
//! API description lacks.

use std::collections::BTreeMap;

use everspan_execution::{RetriedAttempt, State};
use everspan_storage::Batch;
use everspan_types::{
    Error, Result, RunId, Time,
    run_report::{ActivityErrors, PendingTimer, RunReport, RunSize},
};
use serde::{Deserialize, Serialize};

use crate::{
    rows::keys,
    store::{ShardStore, blockers::BlockersCall},
};

/// Most timers in a run's report. The same limit applies to its pending activities, and to its recent activities.
const REPORTED_MAX: usize = 10;

/// Requests a [`RunReport`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunReportQuery {
    pub run: BlockersCall,
    /// If set, only the errors of the activity with this scheduled event ID are reported.
    pub activity: Option<i64>,
}

pub(crate) fn run_size(state: &State) -> RunSize {
    let info = &state.info;
    RunSize {
        workflow_id: info.workflow_id.clone(),
        run_id: info.run_id.to_string(),
        start_nanos: i64::try_from(info.start_time.since(Time::ZERO).as_nanos()).unwrap_or(0),
        ..state.sizes()
    }
}

fn errors_key(run: RunId, scheduled_event_id: i64) -> Vec<u8> {
    keys::run_row(run, &State::attempt_errors_row(scheduled_event_id))
}

fn decode_errors(raw: &[u8]) -> Result<ActivityErrors> {
    ActivityErrors::from_bytes(raw).map_err(|e| Error::internal(format!("errors of attempts: {e}")))
}

impl ShardStore {
    /// The errors of an activity's earlier attempts, if it has any. `id` is the ID of its scheduled event.
    pub(crate) fn activity_errors(&self, run: RunId, id: i64) -> Result<Option<ActivityErrors>> {
        self.get(&errors_key(run, id))?.as_deref().map(decode_errors).transpose()
    }

    /// Adds the error of a retried attempt to its activity's stored errors. If those are unreadable, they are replaced,
    /// since no decision depends on them.
    pub(crate) fn record_attempt_error(
        &self,
        run: RunId,
        attempt: &RetriedAttempt,
        batch: &mut Batch,
    ) {
        let id = attempt.scheduled_event_id;
        let mut errors =
            self.activity_errors(run, id).ok().flatten().unwrap_or_else(|| ActivityErrors {
                scheduled_event_id: id,
                activity_id: attempt.activity_id.clone(),
                activity_type: attempt.activity_type.clone(),
                ..ActivityErrors::default()
            });
        errors.add(attempt.error.clone());
        batch.put(errors_key(run, id), errors.to_bytes());
    }

    /// Reports a run's size, earlier activity errors and timers. None if there is no such run.
    pub(crate) fn run_report(&self, query: &RunReportQuery) -> Result<Option<RunReport>> {
        let report = |state: &State| {
            let (run, size) = (state.info.run_id, state.is_running().then(|| run_size(state)));
            Ok(match query.activity {
                Some(id) => {
                    let errors = Vec::from_iter(self.activity_errors(run, id)?);
                    RunReport { size, errors, timers: Vec::new() }
                }
                None => RunReport {
                    size,
                    errors: self.relevant_errors(state)?,
                    timers: self.timers(state)?,
                },
            })
        };
        self.read_run(&query.run, report)?.transpose()
    }

    /// Everything about a run that has a limit. None if it is closed or missing.
    pub(crate) fn run_size(&self, run: &BlockersCall) -> Result<Option<RunSize>> {
        Ok(self.read_run(run, |state| state.is_running().then(|| run_size(state)))?.flatten())
    }

    fn relevant_errors(&self, state: &State) -> Result<Vec<ActivityErrors>> {
        let run = state.info.run_id;
        let (start, end) = (errors_key(run, 0), errors_key(run, i64::MAX));
        let mut all = BTreeMap::new();
        for (_, raw) in
            self.table.scan(&start, &end, REPORTED_MAX, true).map_err(crate::rows::unreadable)?
        {
            let errors = decode_errors(&raw)?;
            all.insert(errors.scheduled_event_id, errors);
        }
        let failing = state.activities.values().filter(|activity| activity.last_failure.is_some());
        for id in failing.take(REPORTED_MAX).map(|activity| activity.scheduled_event_id) {
            all.extend(self.activity_errors(run, id)?.map(|errors| (id, errors)));
        }
        Ok(all.into_values().collect())
    }

    fn timers(&self, state: &State) -> Result<Vec<PendingTimer>> {
        let mut timers: Vec<_> = state.timers.iter().filter(|_| state.is_running()).collect();
        timers.sort_by_key(|(_, timer)| timer.fires_at);
        let first = timers.into_iter().take(REPORTED_MAX).map(|(id, timer)| {
            let event = self.event(state.info.run_id, timer.started_event_id)?;
            let summary = event.user_metadata.and_then(|metadata| metadata.summary);
            let summary = summary.and_then(|summary| serde_json::from_slice(&summary.data).ok());
            Ok(PendingTimer {
                timer_id: id.clone(),
                summary: summary.unwrap_or_default(),
                fire_time: timer.fires_at,
            })
        });
        first.collect()
    }
}
