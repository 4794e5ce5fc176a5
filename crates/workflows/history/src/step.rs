//! The steps of a run: its activities, timers, children, signals, updates and Nexus operations.

use std::{sync::Arc, time::Duration};

use everspan_proto::enums::{ParentClosePolicy, WorkflowIdReusePolicy};
use everspan_types::Time;

/// What a step is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum StepKind {
    #[default]
    Activity,
    LocalActivity,
    Timer,
    Child,
    Signal,
    /// A signal that the run sent to another workflow.
    SentSignal,
    Update,
    Operation,
}

impl StepKind {
    /// Its name in a sentence.
    pub fn name(self) -> &'static str {
        match self {
            Self::Activity => "activity",
            Self::LocalActivity => "local activity",
            Self::SentSignal => "outgoing signal",
            Self::Timer => "timer",
            Self::Child => "child",
            Self::Signal => "signal",
            Self::Update => "update",
            Self::Operation => "Nexus operation",
        }
    }
}

/// How a step ended. A timer that fired has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepOutcome {
    Completed,
    Failed,
    StartFailed,
    TimedOut,
    Canceled,
    Terminated,
}

/// The classes of outcomes that a timeline and a reset tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepEnd {
    Open,
    Completed,
    /// It failed or timed out.
    Failed,
    /// It was cancelled or terminated.
    Ended,
}

/// One thing that a run did, or that happened to it.
#[derive(Clone, Debug, Default)]
pub struct RunStep {
    pub kind: StepKind,
    /// What people call it. Many steps share a name.
    pub name: Arc<str>,
    /// Its ID within the run: of an activity, a timer or a child workflow.
    pub id: Box<str>,
    /// The event that began it.
    pub first: i64,
    pub begun: Time,
    /// When its last attempt started.
    pub started: Option<Time>,
    /// The event that ended it.
    pub last: i64,
    pub closed: Option<Time>,
    pub outcome: Option<StepOutcome>,
    /// Number of the last attempt, from 1.
    pub attempts: i32,
    /// How long a timer waits.
    pub timeout: Option<Duration>,
    /// False for a timer that has only the ID that an SDK gave it. Its name is then its duration.
    pub is_named: bool,
    /// What the workflow's code says about it, without markup. A timer has that as its name.
    pub summary: Option<Arc<str>>,
    /// The event that started its last attempt; 0 if there is none.
    pub started_event: i64,
    /// The event by which the run requested to cancel an activity; 0 if there is none.
    pub cancel_event: i64,
    /// The message of its failure's innermost cause.
    pub failure: Option<Arc<str>>,
    /// The type and the message of its latest failure, which may be that of an earlier attempt.
    pub last_failure: Option<[Arc<str>; 2]>,
    /// The type of an activity or a child.
    pub type_name: Option<Arc<str>>,
    pub task_queue: Option<Arc<str>>,
    /// The worker of an activity's last attempt. `None` if no attempt is known.
    pub worker: Option<Arc<str>>,
    pub child: Option<ChildOptions>,
}

/// A child's run, what becomes of it when its parent closes, and whether its ID can start again.
#[derive(Clone, Debug)]
pub struct ChildOptions {
    /// Empty if the history names none.
    pub namespace: Arc<str>,
    pub run_id: Option<Box<str>>,
    pub close: ParentClosePolicy,
    pub reuse: WorkflowIdReusePolicy,
}

/// The reset that began a run.
#[derive(Clone, Debug)]
pub struct ResetOrigin {
    /// The first event that differs from the base run.
    pub event: i64,
    pub base_run: String,
    pub reason: String,
}

impl RunStep {
    /// True for what came from outside. The workflow's code began all others.
    pub fn is_message(&self) -> bool {
        matches!(self.kind, StepKind::Signal | StepKind::Update)
    }

    /// True if the history lacks its end.
    pub fn is_open(&self) -> bool {
        self.outcome.is_none()
    }

    /// The class of its outcome.
    pub fn end(&self) -> StepEnd {
        use StepOutcome as O;
        match self.outcome {
            None => StepEnd::Open,
            Some(O::Completed) => StepEnd::Completed,
            Some(O::Failed | O::StartFailed | O::TimedOut) => StepEnd::Failed,
            Some(O::Canceled | O::Terminated) => StepEnd::Ended,
        }
    }

    /// When a timer fires.
    pub fn fire_time(&self) -> Option<Time> {
        (self.kind == StepKind::Timer).then(|| self.begun + self.timeout.unwrap_or_default())
    }
}
