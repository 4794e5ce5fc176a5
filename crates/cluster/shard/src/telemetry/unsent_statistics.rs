//! What this node's shards have counted, until the shard with each namespace's statistics has stored it. Pure.
//!
//! A batch stays here unchanged until it is acknowledged. It may be sent any number of times, and counts once.

use std::{borrow::Cow, collections::BTreeMap};

use everspan_execution::{AttemptOutcome, Measurement};
use everspan_types::{
    NamespaceId, Time,
    failure::shorten,
    statistics::{OTHER_TYPES, Resolution, SeriesKind, TypeTotals},
    wire::Tagged,
};
use foldhash::HashMap;
use uuid::Uuid;

use crate::rows::statistics::{IntervalTotals, StatisticsBatch};

/// Most unsent rows of a namespace. Beyond that, new names count as [`OTHER_TYPES`].
const UNSENT_MAX: usize = 2_000;
/// Most rows of a batch.
const BATCH_MAX: usize = 200;

/// The unsent totals of all namespaces.
#[derive(Debug)]
pub struct UnsentStatistics {
    sender: Uuid,
    /// The sequence number of the latest batch.
    sequence: u64,
    namespaces: HashMap<NamespaceId, UnsentTotals>,
}

/// The unsent totals of one namespace.
#[derive(Debug, Default)]
pub(crate) struct UnsentTotals {
    series: BTreeMap<(Time, SeriesKind), HashMap<String, TypeTotals>>,
    rows: usize,
    unacknowledged: Option<StatisticsBatch>,
}

impl UnsentTotals {
    /// The totals of a series in the interval that contains `now`.
    pub(crate) fn totals(&mut self, now: Time, kind: SeriesKind, name: &str) -> &mut TypeTotals {
        let series = self.series.entry((Resolution::Minutes.floor(now), kind)).or_default();
        let mut name = Cow::Borrowed(name);
        if !series.contains_key(name.as_ref()) {
            // The parts of a failure's name are short already.
            if kind != SeriesKind::Failure {
                name = shorten(&name).into();
            }
            if self.rows >= UNSENT_MAX && !series.contains_key(name.as_ref()) {
                name = OTHER_TYPES.into();
            }
            self.rows += usize::from(!series.contains_key(name.as_ref()));
            return series.entry(name.into_owned()).or_default();
        }
        series.get_mut(name.as_ref()).expect("the series exists")
    }

    /// Removes the oldest rows, as many as fit a batch.
    fn take_rows(&mut self) -> Vec<IntervalTotals> {
        let mut rows = Vec::new();
        while rows.len() < BATCH_MAX
            && let Some(((start, kind), series)) = self.series.pop_first()
        {
            let mut series = series.into_iter();
            let row = |(name, totals)| IntervalTotals { start, kind, name, totals: Tagged(totals) };
            rows.extend(series.by_ref().take(BATCH_MAX - rows.len()).map(row));
            if series.len() > 0 {
                self.series.insert((start, kind), series.collect());
            }
        }
        self.rows -= rows.len();
        rows
    }
}

fn count_start(totals: &mut TypeTotals, is_retry: bool) {
    *(if is_retry { &mut totals.retried } else { &mut totals.started }) += 1;
}

impl UnsentStatistics {
    /// `sender` must be unique among all server processes.
    pub(crate) fn new(sender: Uuid) -> Self {
        Self { sender, sequence: 0, namespaces: HashMap::default() }
    }

    pub(crate) fn of(&mut self, namespace: NamespaceId) -> &mut UnsentTotals {
        self.namespaces.entry(namespace).or_default()
    }

    /// Counts the measurements of a committed change.
    pub(crate) fn record(&mut self, now: Time, namespace: NamespaceId, all: &[Measurement]) {
        use SeriesKind::{Activity, Workflow};
        for measurement in all {
            match measurement {
                Measurement::RunStarted { workflow_type, is_retry } => {
                    count_start(self.of(namespace).totals(now, Workflow, workflow_type), *is_retry);
                }
                Measurement::WorkflowTaskStarted { workflow_type, wait, .. } => {
                    self.of(namespace).totals(now, Workflow, workflow_type).waits.record(*wait);
                }
                Measurement::AttemptStarted { activity_type, wait, is_retry, .. } => {
                    let totals = self.of(namespace).totals(now, Activity, activity_type);
                    count_start(totals, *is_retry);
                    totals.waits.record(*wait);
                }
                Measurement::AttemptEnded { activity_type, outcome, duration } => {
                    let totals = self.of(namespace).totals(now, Activity, activity_type);
                    match outcome {
                        AttemptOutcome::Completed => {
                            totals.completed += 1;
                            totals.durations.record(*duration);
                        }
                        AttemptOutcome::Failed | AttemptOutcome::TimedOut => totals.failed += 1,
                        AttemptOutcome::Canceled => totals.stopped += 1,
                    }
                }
                Measurement::ScheduleStarted { .. } => {}
            }
        }
    }

    /// The namespaces that may have something to send.
    pub(crate) fn namespaces(&self) -> Vec<NamespaceId> {
        self.namespaces.keys().copied().collect()
    }

    /// The number of batches that hold all that a namespace has counted so far.
    pub(crate) fn batches(&self, namespace: NamespaceId) -> usize {
        self.namespaces.get(&namespace).map_or(0, |unsent| {
            usize::from(unsent.unacknowledged.is_some()) + unsent.rows.div_ceil(BATCH_MAX)
        })
    }

    /// The batch to send next: the same as before, until it is acknowledged.
    pub(crate) fn next_batch(&mut self, namespace: NamespaceId) -> Option<StatisticsBatch> {
        let unsent = self.namespaces.get_mut(&namespace)?;
        if unsent.unacknowledged.is_none() && unsent.rows > 0 {
            self.sequence += 1;
            let (sender, sequence, rows) = (self.sender, self.sequence, unsent.take_rows());
            unsent.unacknowledged = Some(StatisticsBatch { sender, sequence, rows });
        }
        unsent.unacknowledged.clone()
    }

    /// Records that a batch is stored.
    pub(crate) fn acknowledge(&mut self, namespace: NamespaceId, sequence: u64) {
        let Some(unsent) = self.namespaces.get_mut(&namespace) else { return };
        unsent.unacknowledged.take_if(|batch| batch.sequence == sequence);
        if unsent.unacknowledged.is_none() && unsent.rows == 0 {
            self.forget(namespace);
        }
    }

    /// Drops all that a namespace has not sent.
    pub(crate) fn forget(&mut self, namespace: NamespaceId) {
        self.namespaces.remove(&namespace);
    }
}
