//! What a change reveals about the application: how long work waited, and how attempts ended.

use std::time::Duration;

use smallvec::SmallVec;

/// Most changes have at most one, which then needs no allocation.
pub type Measurements = SmallVec<Measurement, 1>;

/// One observation for the metrics and the statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Measurement {
    /// A run began. It is a retry if it repeats an earlier one, after a failure or a reset.
    RunStarted { workflow_type: String, is_retry: bool },
    /// A worker took a workflow task that had been due for `wait`.
    WorkflowTaskStarted { workflow_type: String, queue: String, wait: Duration },
    /// A worker took an attempt of an activity that had been due for `wait`.
    AttemptStarted { activity_type: String, queue: String, wait: Duration, is_retry: bool },
    /// An attempt that a worker had started ended after `duration`.
    AttemptEnded { activity_type: String, outcome: AttemptOutcome, duration: Duration },
    /// A schedule started a workflow `delay` after its time.
    ScheduleStarted { delay: Duration },
}

/// How an attempt of an activity ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    Completed,
    Failed,
    /// It exceeded a timeout, or its worker was lost.
    TimedOut,
    Canceled,
}
