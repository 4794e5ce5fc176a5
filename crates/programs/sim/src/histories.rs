//! All runs that ever existed, in the form that checks need.

mod journal;
mod run;

use std::collections::BTreeMap;

use everspan_execution::{State, schedule::WORKFLOW_ID_PREFIX};
use everspan_proto::{
    enums::{EventType, WorkflowExecutionStatus as Status},
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::{RunId, Time, retention::Retention};

pub(crate) use self::{
    journal::{Commit, Journal, TimeSpan},
    run::Run,
};
use crate::{payload, setup::Setup};

/// Prefix of the identity with which schedules start and end workflows.
pub(crate) const SCHEDULER: &str = "temporal-scheduler-";

/// The events and the state of each run that the server has at the end.
pub(crate) type StoredRuns = BTreeMap<RunId, (Vec<HistoryEvent>, State)>;

/// All runs, including deleted ones.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    /// The runs of workflows, by run ID.
    pub(crate) runs: BTreeMap<String, Run>,
    /// The runs that hold schedules, by run ID.
    schedules: BTreeMap<String, Run>,
    /// The run IDs of each workflow ID, oldest first.
    order: BTreeMap<String, Vec<String>>,
    /// The commits after which no message was in flight.
    quiet: Vec<Commit>,
    /// Stored runs that no entry has created.
    pub(crate) invented: Vec<RunId>,
    pub(crate) retention: Retention,
}

/// The name of the call or command that sent a signal.
pub(crate) fn signal_of(attributes: &Attributes) -> Option<String> {
    let Attributes::WorkflowExecutionSignaledEventAttributes(a) = attributes else { return None };
    Some(payload::read(a.input.as_ref()))
}

/// The ID of an update that a reset has carried over.
pub(crate) fn admitted_update(attributes: &Attributes) -> Option<&str> {
    let Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(a) = attributes else {
        return None;
    };
    Some(&a.request.as_ref()?.meta.as_ref()?.update_id)
}

pub(crate) fn time(event: &HistoryEvent) -> Time {
    event.event_time.as_ref().map_or(Time::ZERO, Time::from_proto)
}

/// The status that an event gives to a run if it closes it.
pub(crate) fn closing_status(kind: EventType) -> Option<Status> {
    Some(match kind {
        EventType::WorkflowExecutionCompleted => Status::Completed,
        EventType::WorkflowExecutionFailed => Status::Failed,
        EventType::WorkflowExecutionCanceled => Status::Canceled,
        EventType::WorkflowExecutionTerminated => Status::Terminated,
        EventType::WorkflowExecutionTimedOut => Status::TimedOut,
        EventType::WorkflowExecutionContinuedAsNew => Status::ContinuedAsNew,
        _ => return None,
    })
}

/// The workflow task whose completion had the command for an event.
pub(crate) fn completed_by(event: &HistoryEvent) -> Option<i64> {
    Some(match event.attributes.as_ref()? {
        Attributes::ActivityTaskScheduledEventAttributes(a) => a.workflow_task_completed_event_id,
        Attributes::ActivityTaskCancelRequestedEventAttributes(a) => {
            a.workflow_task_completed_event_id
        }
        Attributes::TimerStartedEventAttributes(a) => a.workflow_task_completed_event_id,
        Attributes::TimerCanceledEventAttributes(a) => a.workflow_task_completed_event_id,
        Attributes::MarkerRecordedEventAttributes(a) => a.workflow_task_completed_event_id,
        Attributes::WorkflowPropertiesModifiedEventAttributes(a) => {
            a.workflow_task_completed_event_id
        }
        Attributes::UpsertWorkflowSearchAttributesEventAttributes(a) => {
            a.workflow_task_completed_event_id
        }
        Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
            a.workflow_task_completed_event_id
        }
        Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => {
            a.workflow_task_completed_event_id
        }
        Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a) => {
            a.workflow_task_completed_event_id
        }
        Attributes::NexusOperationScheduledEventAttributes(a) => a.workflow_task_completed_event_id,
        Attributes::NexusOperationCancelRequestedEventAttributes(a) => {
            a.workflow_task_completed_event_id
        }
        Attributes::WorkflowExecutionContinuedAsNewEventAttributes(a) => {
            a.workflow_task_completed_event_id
        }
        Attributes::WorkflowExecutionCompletedEventAttributes(a) => {
            a.workflow_task_completed_event_id
        }
        Attributes::WorkflowExecutionFailedEventAttributes(a) => a.workflow_task_completed_event_id,
        Attributes::WorkflowExecutionCanceledEventAttributes(a) => {
            a.workflow_task_completed_event_id
        }
        _ => return None,
    })
}

/// Scheduled and started event of the activity that an event closes.
pub(crate) fn closes_activity(event: &HistoryEvent) -> Option<(i64, i64)> {
    Some(match event.attributes.as_ref()? {
        Attributes::ActivityTaskCompletedEventAttributes(a) => {
            (a.scheduled_event_id, a.started_event_id)
        }
        Attributes::ActivityTaskFailedEventAttributes(a) => {
            (a.scheduled_event_id, a.started_event_id)
        }
        Attributes::ActivityTaskTimedOutEventAttributes(a) => {
            (a.scheduled_event_id, a.started_event_id)
        }
        Attributes::ActivityTaskCanceledEventAttributes(a) => {
            (a.scheduled_event_id, a.started_event_id)
        }
        _ => return None,
    })
}

/// The scheduled event of the Nexus operation that an event closes.
pub(crate) fn closes_operation(event: &HistoryEvent) -> Option<i64> {
    Some(match event.attributes.as_ref()? {
        Attributes::NexusOperationCompletedEventAttributes(a) => a.scheduled_event_id,
        Attributes::NexusOperationFailedEventAttributes(a) => a.scheduled_event_id,
        Attributes::NexusOperationCanceledEventAttributes(a) => a.scheduled_event_id,
        Attributes::NexusOperationTimedOutEventAttributes(a) => a.scheduled_event_id,
        _ => return None,
    })
}

/// An answer of another execution: to a child's start, a signal or a cancel request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExternalReply {
    pub(crate) initiated_event_id: i64,
    /// The child's started event, if this is the child's close; else 0.
    pub(crate) started_event_id: i64,
    /// False if another answer follows: a child that started will also close.
    pub(crate) is_last: bool,
}

/// The answer of another execution that an event reports, if it reports one.
pub(crate) fn answer(event: &HistoryEvent) -> Option<ExternalReply> {
    let last = |initiated_event_id| ExternalReply {
        initiated_event_id,
        started_event_id: 0,
        is_last: true,
    };
    let closed = |initiated_event_id, started_event_id| ExternalReply {
        initiated_event_id,
        started_event_id,
        is_last: true,
    };
    Some(match event.attributes.as_ref()? {
        Attributes::ChildWorkflowExecutionStartedEventAttributes(a) => {
            ExternalReply { is_last: false, ..last(a.initiated_event_id) }
        }
        Attributes::StartChildWorkflowExecutionFailedEventAttributes(a) => {
            last(a.initiated_event_id)
        }
        Attributes::ChildWorkflowExecutionCompletedEventAttributes(a) => {
            closed(a.initiated_event_id, a.started_event_id)
        }
        Attributes::ChildWorkflowExecutionFailedEventAttributes(a) => {
            closed(a.initiated_event_id, a.started_event_id)
        }
        Attributes::ChildWorkflowExecutionCanceledEventAttributes(a) => {
            closed(a.initiated_event_id, a.started_event_id)
        }
        Attributes::ChildWorkflowExecutionTimedOutEventAttributes(a) => {
            closed(a.initiated_event_id, a.started_event_id)
        }
        Attributes::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
            closed(a.initiated_event_id, a.started_event_id)
        }
        Attributes::ExternalWorkflowExecutionSignaledEventAttributes(a) => {
            last(a.initiated_event_id)
        }
        Attributes::SignalExternalWorkflowExecutionFailedEventAttributes(a) => {
            last(a.initiated_event_id)
        }
        Attributes::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => {
            last(a.initiated_event_id)
        }
        Attributes::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a) => {
            last(a.initiated_event_id)
        }
        _ => return None,
    })
}

impl Histories {
    pub(crate) fn new(journal: &Journal, mut stored: StoredRuns, setup: &Setup) -> Self {
        let (runs, quiet) = journal.replay();
        let mut runs: Vec<Run> =
            runs.into_iter().filter_map(|run| Run::new(run, &mut stored)).collect();
        runs.sort_by_key(|run| (run.created, run.closed));
        let mut all = Self {
            quiet,
            invented: stored.into_keys().collect(),
            retention: setup.retention_by_outcome(),
            ..Self::default()
        };
        for run in runs {
            let is_schedule = run.workflow_id.starts_with(WORKFLOW_ID_PREFIX);
            let by_id = if is_schedule { &mut all.schedules } else { &mut all.runs };
            let order = all.order.entry(run.workflow_id.clone()).or_default();
            if let Some(previous) = order.last().and_then(|id| by_id.get_mut(id)) {
                previous.replaced = run.created;
            }
            order.push(run.id.clone());
            by_id.insert(run.id.clone(), run);
        }
        all
    }

    pub(crate) fn run(&self, id: &str) -> Result<&Run, String> {
        self.runs.get(id).ok_or_else(|| format!("run {id} does not exist"))
    }

    /// The runs of a workflow ID, oldest first.
    pub(crate) fn of<'a>(&'a self, workflow_id: &str) -> impl Iterator<Item = &'a Run> + use<'a> {
        let ids = self.order.get(workflow_id).into_iter().flatten();
        ids.filter_map(|id| self.runs.get(id).or_else(|| self.schedules.get(id)))
    }

    /// The last run of a run's chain.
    pub(crate) fn last_of_chain<'a>(&'a self, run: &'a Run) -> &'a Run {
        let next = run.next_run().and_then(|id| self.runs.get(id));
        next.map_or(run, |next| self.last_of_chain(next))
    }

    /// The run that first had an event of `run`, before resets copied it.
    pub(crate) fn writer<'a>(&'a self, run: &'a Run, event_id: i64) -> &'a Run {
        let reset = run.reset.as_ref().filter(|_| event_id <= run.copied_up_to);
        let base = reset.and_then(|reset| self.runs.get(&reset.base));
        base.map_or(run, |base| self.writer(base, event_id))
    }

    /// The states that a request may have found during a span: those of the named run, or else of the latest one.
    pub(crate) fn targets(
        &self,
        workflow_id: &str,
        named: &str,
        span: TimeSpan,
    ) -> impl Iterator<Item = (&Run, &State)> {
        let runs = self.of(workflow_id).filter(move |run| named.is_empty() || run.id == named);
        runs.flat_map(move |run| {
            let end = if named.is_empty() { run.replaced } else { Commit::NEVER };
            run.states_before(end, span).map(move |state| (run, state))
        })
    }

    /// True if a request may have found no run during a span.
    pub(crate) fn lacks(&self, workflow_id: &str, named: &str, span: TimeSpan) -> bool {
        let mut runs = self.of(workflow_id).peekable();
        if !named.is_empty() {
            return runs.all(|run| run.id != named || run.deleted.at <= span.until);
        }
        runs.peek().is_none_or(|first| span.from <= first.created.at)
            || runs
                .any(|run| run.deleted < run.replaced && span.overlaps(run.deleted, run.replaced))
    }

    /// True if a run, or a later one of its workflow ID, was deleted before a commit.
    pub(crate) fn is_deleted_since(&self, run: &Run, by: Commit) -> bool {
        self.of(&run.workflow_id).any(|other| other.created >= run.created && other.deleted < by)
    }

    /// Checks the success of a cancel request. RequestCancelWorkflowExecution: "It returns success if the requested
    /// workflow is already closed."
    pub(crate) fn must_be_canceling(
        &self,
        workflow_id: &str,
        named: &str,
        span: TimeSpan,
    ) -> Result<(), String> {
        let targets = || self.targets(workflow_id, named, span);
        if targets().any(|(_, state)| state.info.cancel_requested || !state.is_running()) {
            return Ok(());
        }
        let run = targets().last().map_or("none", |(run, _)| &run.id);
        Err(format!("{workflow_id} (run {run}) was not asked to cancel in {span:?}"))
    }

    /// The commit by which all messages that were sent until `sent` had arrived, and those that they caused.
    pub(crate) fn delivered_by(&self, sent: Commit) -> Commit {
        let first = self.quiet.partition_point(|quiet| *quiet < sent);
        self.quiet.get(first).copied().unwrap_or(Commit::NEVER)
    }
}
