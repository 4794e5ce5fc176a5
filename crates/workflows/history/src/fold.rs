//! Folds a history into steps, event by event.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use everspan_proto::{
    common::Payload,
    enums::WorkflowTaskFailedCause,
    failure::Failure,
    history::{HistoryEvent, MarkerRecordedEventAttributes, history_event::Attributes},
    workflow::PendingActivityInfo,
};
use everspan_types::{Time, size_limits::is_size_termination};

use crate::{
    failure,
    step::{ChildOptions, ResetOrigin, RunStep, StepKind, StepOutcome},
    task_search::TaskSearch,
};

/// All steps of a run, as far as its history was read.
#[derive(Clone, Debug, Default)]
pub struct RunSteps {
    pub all: Vec<RunStep>,
    /// The next event to fold.
    pub next: i64,
    /// Positions in `all`, by the event that began the step.
    by_event: HashMap<i64, usize>,
    names: HashSet<Arc<str>>,
    /// The events that ended workflow tasks. A reset can go to each.
    pub points: Vec<i64>,
    /// The first and the last of them that completed a task.
    completed_tasks: Option<(i64, i64)>,
    tasks: TaskSearch,
    /// Number of events that only pass work to workers.
    pub task_events: i64,
    /// Time of the first and of the latest event.
    pub times: Option<(Time, Time)>,
    /// The namespace of the run's parent, if it has one.
    pub parent_namespace: Option<String>,
    /// The latest reset in the history.
    pub origin: Option<ResetOrigin>,
    /// The event by which somebody requested to cancel the run.
    pub cancel_event: Option<i64>,
    /// The run's own ID; empty if the history lacks it.
    pub(crate) run_id: String,
    /// Names of admitted updates by their IDs. The event that accepts one lacks its request.
    admitted: HashMap<String, String>,
}

/// How a reader words the names of steps.
#[derive(Clone, Copy, Debug)]
pub struct StepWording {
    pub payload: fn(&Payload) -> String,
    pub summary: fn(&HistoryEvent) -> Option<String>,
    /// The name of a timer with this ID. Without one, its duration names it.
    pub timer: fn(&HistoryEvent, &str) -> Option<String>,
    pub duration: fn(Duration) -> String,
}

/// No summaries, and timers by their IDs.
const PLAIN: StepWording = StepWording {
    payload: |payload| serde_json::from_slice(&payload.data).unwrap_or_else(|_| "unnamed".into()),
    summary: |_| None,
    timer: |_, id| Some(id.to_owned()),
    duration: |duration| format!("{duration:?}"),
};

/// True for events that only pass work to workers. The events beside them say what it was.
pub fn is_about_tasks(attributes: &Attributes) -> bool {
    use Attributes as A;
    matches!(
        attributes,
        A::WorkflowTaskScheduledEventAttributes(_)
            | A::WorkflowTaskStartedEventAttributes(_)
            | A::WorkflowTaskCompletedEventAttributes(_)
            | A::ActivityTaskStartedEventAttributes(_)
            | A::ChildWorkflowExecutionStartedEventAttributes(_)
    )
}

/// The type of the local activity whose result a marker records. Each SDK has its own format.
fn local_activity(marker: &MarkerRecordedEventAttributes, wording: &StepWording) -> Option<String> {
    if !matches!(marker.marker_name.as_str(), "core_local_activity" | "LocalActivity") {
        return None;
    }
    let field = |name: &str| marker.details.get(name)?.payloads.first();
    let in_data = field("data").and_then(|data| {
        let data: serde_json::Value = serde_json::from_slice(&data.data).ok()?;
        Some(data["activity_type"].as_str().or(data["ActivityType"].as_str())?.to_owned())
    });
    in_data.or_else(|| field("type").map(wording.payload)).or_else(|| Some("unnamed".into()))
}

/// The failure with which an event ends a step.
fn failure_in(attributes: &Attributes) -> Option<&Failure> {
    use Attributes as A;
    match attributes {
        A::ActivityTaskFailedEventAttributes(a) => a.failure.as_ref(),
        A::ActivityTaskTimedOutEventAttributes(a) => a.failure.as_ref(),
        A::ChildWorkflowExecutionFailedEventAttributes(a) => a.failure.as_ref(),
        A::NexusOperationFailedEventAttributes(a) => a.failure.as_ref(),
        A::NexusOperationTimedOutEventAttributes(a) => a.failure.as_ref(),
        A::MarkerRecordedEventAttributes(a) => a.failure.as_ref(),
        _ => None,
    }
}

impl RunSteps {
    /// Folds the next event. Those that were folded already change nothing.
    pub fn fold(&mut self, event: &HistoryEvent) {
        self.fold_with(event, &PLAIN);
    }

    /// Like [`Self::fold`], with the reader's own names for steps.
    pub fn fold_with(&mut self, event: &HistoryEvent, wording: &StepWording) {
        if event.event_id < self.next {
            return;
        }
        self.next = event.event_id.saturating_add(1);
        let at = event.event_time.as_ref().map(Time::from_proto).unwrap_or_default();
        self.times = Some((self.times.map_or(at, |(first, _)| first), at));
        let Some(attributes) = &event.attributes else { return };
        self.fold_tasks(event, attributes);
        if let Some(mut step) = self.new_step(event, wording) {
            if !matches!(step.kind, StepKind::Timer | StepKind::Signal) {
                step.summary = (wording.summary)(event).map(|summary| self.intern(&summary));
            }
            self.by_event.insert(event.event_id, self.all.len());
            self.all.push(RunStep { first: event.event_id, begun: at, ..step });
        }
        self.fold_progress(event.event_id, at, attributes);
        self.fold_end(event.event_id, at, attributes);
    }

    /// Approximate memory, in bytes. It visits every step.
    pub fn bytes(&self) -> usize {
        /// An entry of a map, with the allocation of its text.
        const ENTRY_BYTES: usize = 64;
        let ids = self.all.iter().map(|step| step.id.len());
        let names = self.names.iter().map(|name| name.len());
        let admitted = self.admitted.iter().map(|(id, name)| id.len() + name.len());
        ids.chain(names).chain(admitted).map(|text| text + ENTRY_BYTES).sum::<usize>()
            + self.all.capacity() * size_of::<RunStep>()
            + self.points.capacity() * size_of::<i64>()
    }

    /// The namespace of the child that an event began. `own` is that of this run.
    pub fn child_namespace(&self, event: i64, own: &str) -> String {
        let named = self.by_event(event).and_then(|step| Some(&*step.child.as_ref()?.namespace));
        named.filter(|name| !name.is_empty()).unwrap_or(own).to_owned()
    }

    /// The events of the API's targets `FirstWorkflowTask` and `LastWorkflowTask`.
    pub fn first_and_last_task(&self) -> Option<(i64, i64)> {
        self.completed_tasks.or(self.tasks.fallback().map(|event| (event, event)))
    }

    fn fold_tasks(&mut self, event: &HistoryEvent, attributes: &Attributes) {
        use Attributes as A;
        let id = event.event_id;
        if self.tasks.find(std::slice::from_ref(event)).is_some() {
            self.completed_tasks.get_or_insert((id, id)).1 = id;
        }
        self.task_events += i64::from(is_about_tasks(attributes));
        if let A::WorkflowTaskCompletedEventAttributes(_)
        | A::WorkflowTaskFailedEventAttributes(_)
        | A::WorkflowTaskTimedOutEventAttributes(_) = attributes
        {
            self.points.push(id);
        }
        match attributes {
            A::WorkflowExecutionStartedEventAttributes(a) => {
                self.run_id.clone_from(&a.original_execution_run_id);
                self.parent_namespace =
                    Some(a.parent_workflow_namespace.clone()).filter(|name| !name.is_empty());
            }
            A::WorkflowTaskFailedEventAttributes(a)
                if a.cause() == WorkflowTaskFailedCause::ResetWorkflow
                    && !a.new_run_id.is_empty() =>
            {
                let reason = a.failure.as_ref().map(|f| f.message.clone()).unwrap_or_default();
                self.run_id.clone_from(&a.new_run_id);
                self.origin =
                    Some(ResetOrigin { event: id, base_run: a.base_run_id.clone(), reason });
            }
            // No worker took the first task in time. A reset offers it again.
            A::WorkflowExecutionTimedOutEventAttributes(_)
                if self.points.is_empty() && self.tasks.fallback().is_some() =>
            {
                self.points.push(id);
            }
            // A reset to this event keeps all work.
            _ if is_size_termination(event) => self.points.push(id),
            A::WorkflowExecutionCancelRequestedEventAttributes(_) => self.cancel_event = Some(id),
            _ => {}
        }
    }

    /// The step that an event begins, with the fields that depend on its kind.
    fn new_step(&mut self, event: &HistoryEvent, wording: &StepWording) -> Option<RunStep> {
        use Attributes as A;
        Some(match event.attributes.as_ref()? {
            A::ActivityTaskScheduledEventAttributes(a) => {
                let name = a.activity_type.as_ref().map(|t| t.name.as_str());
                RunStep {
                    type_name: name.map(|name| self.intern(name)),
                    task_queue: a.task_queue.as_ref().map(|queue| self.intern(&queue.name)),
                    ..self.new_named_step(
                        StepKind::Activity,
                        name.unwrap_or_default(),
                        &a.activity_id,
                    )
                }
            }
            A::TimerStartedEventAttributes(a) => {
                let timeout =
                    a.start_to_fire_timeout.and_then(everspan_types::duration::from_proto);
                let name = (wording.timer)(event, &a.timer_id);
                let is_named = name.is_some();
                let name = name.unwrap_or_else(|| (wording.duration)(timeout.unwrap_or_default()));
                RunStep {
                    timeout,
                    is_named,
                    ..self.new_named_step(StepKind::Timer, &name, &a.timer_id)
                }
            }
            A::MarkerRecordedEventAttributes(a) => {
                self.new_named_step(StepKind::LocalActivity, &local_activity(a, wording)?, "")
            }
            A::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => {
                self.new_named_step(StepKind::SentSignal, &a.signal_name, "")
            }
            A::WorkflowExecutionUpdateAdmittedEventAttributes(a) => {
                let request = a.request.as_ref()?;
                let (meta, input) = request.meta.as_ref().zip(request.input.as_ref())?;
                self.admitted.insert(meta.update_id.clone(), input.name.clone());
                return None;
            }
            A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => RunStep {
                type_name: a.workflow_type.as_ref().map(|t| self.intern(&t.name)),
                task_queue: a.task_queue.as_ref().map(|queue| self.intern(&queue.name)),
                child: Some(ChildOptions {
                    namespace: self.intern(&a.namespace),
                    run_id: None,
                    close: a.parent_close_policy(),
                    reuse: a.workflow_id_reuse_policy(),
                }),
                ..self.new_named_step(StepKind::Child, &a.workflow_id, &a.workflow_id)
            },
            A::NexusOperationScheduledEventAttributes(a) => self.new_named_step(
                StepKind::Operation,
                &format!("{}.{}", a.service, a.operation),
                "",
            ),
            A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
                let input = a.accepted_request.as_ref().and_then(|r| r.input.as_ref());
                let admitted = self.admitted.remove(&a.protocol_instance_id);
                let name = input.map(|input| input.name.clone()).or(admitted).unwrap_or_default();
                self.new_named_step(StepKind::Update, &name, &a.protocol_instance_id)
            }
            A::WorkflowExecutionSignaledEventAttributes(a) => {
                self.new_named_step(StepKind::Signal, &a.signal_name, "")
            }
            _ => return None,
        })
    }

    fn fold_progress(&mut self, id: i64, at: Time, attributes: &Attributes) -> Option<()> {
        use Attributes as A;
        let step = match attributes {
            A::ActivityTaskStartedEventAttributes(a) => self.set_attempt(
                a.scheduled_event_id,
                a.attempt,
                &a.identity,
                a.last_failure.as_ref(),
            )?,
            A::ActivityTaskCancelRequestedEventAttributes(a) => {
                self.by_event_mut(a.scheduled_event_id)?.cancel_event = id;
                return None;
            }
            A::ChildWorkflowExecutionStartedEventAttributes(a) => {
                let step = self.by_event_mut(a.initiated_event_id)?;
                step.child.as_mut()?.run_id =
                    a.workflow_execution.as_ref().map(|run| run.run_id.as_str().into());
                step
            }
            A::NexusOperationStartedEventAttributes(a) => {
                self.by_event_mut(a.scheduled_event_id)?
            }
            _ => return None,
        };
        (step.started, step.started_event) = (Some(at), id);
        Some(())
    }

    fn fold_end(&mut self, id: i64, at: Time, attributes: &Attributes) {
        use Attributes as A;
        use StepOutcome::{Canceled, Completed, Failed, StartFailed, Terminated, TimedOut};
        let mut texts = failure_in(attributes).map(failure::type_and_message);
        let (first, outcome) = match attributes {
            A::WorkflowExecutionSignaledEventAttributes(_) => (id, Completed),
            A::ActivityTaskCompletedEventAttributes(a) => (a.scheduled_event_id, Completed),
            A::ActivityTaskFailedEventAttributes(a) => (a.scheduled_event_id, Failed),
            A::ActivityTaskTimedOutEventAttributes(a) => (a.scheduled_event_id, TimedOut),
            A::ActivityTaskCanceledEventAttributes(a) => (a.scheduled_event_id, Canceled),
            A::TimerFiredEventAttributes(a) => (a.started_event_id, Completed),
            A::TimerCanceledEventAttributes(a) => (a.started_event_id, Canceled),
            A::StartChildWorkflowExecutionFailedEventAttributes(a) => {
                let prefix = "START_CHILD_WORKFLOW_EXECUTION_FAILED_CAUSE_";
                texts = Some([a.cause().as_str_name().trim_start_matches(prefix), ""]);
                (a.initiated_event_id, StartFailed)
            }
            A::ChildWorkflowExecutionCompletedEventAttributes(a) => {
                (a.initiated_event_id, Completed)
            }
            A::ChildWorkflowExecutionFailedEventAttributes(a) => (a.initiated_event_id, Failed),
            A::ChildWorkflowExecutionTimedOutEventAttributes(a) => (a.initiated_event_id, TimedOut),
            A::ChildWorkflowExecutionCanceledEventAttributes(a) => (a.initiated_event_id, Canceled),
            A::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
                (a.initiated_event_id, Terminated)
            }
            A::WorkflowExecutionUpdateCompletedEventAttributes(a) => {
                (a.accepted_event_id, Completed)
            }
            A::NexusOperationCompletedEventAttributes(a) => (a.scheduled_event_id, Completed),
            A::NexusOperationFailedEventAttributes(a) => (a.scheduled_event_id, Failed),
            A::NexusOperationTimedOutEventAttributes(a) => (a.scheduled_event_id, TimedOut),
            A::NexusOperationCanceledEventAttributes(a) => (a.scheduled_event_id, Canceled),
            A::MarkerRecordedEventAttributes(a) if a.failure.is_some() => (id, Failed),
            A::MarkerRecordedEventAttributes(_) => (id, Completed),
            A::ExternalWorkflowExecutionSignaledEventAttributes(a) => {
                (a.initiated_event_id, Completed)
            }
            A::SignalExternalWorkflowExecutionFailedEventAttributes(a) => {
                (a.initiated_event_id, Failed)
            }
            _ => return,
        };
        let texts = texts.map(|texts| texts.map(|text| self.intern(text)));
        let failure = failure_in(attributes).map(|f| self.intern(&failure::root_message(f)));
        if let Some(step) = self.by_event_mut(first) {
            (step.last, step.closed, step.outcome) = (id, Some(at), Some(outcome));
            (step.failure, step.last_failure) = (failure, texts.or(step.last_failure.take()));
        }
    }

    /// One copy of a text for all steps that have it.
    fn intern(&mut self, text: &str) -> Arc<str> {
        if let Some(known) = self.names.get(text) {
            return known.clone();
        }
        let shared: Arc<str> = text.into();
        self.names.insert(shared.clone());
        shared
    }

    fn new_named_step(&mut self, kind: StepKind, name: &str, id: &str) -> RunStep {
        let name = self.intern(name);
        RunStep { kind, name, id: id.into(), attempts: 1, is_named: true, ..RunStep::default() }
    }

    /// Records an activity's last attempt, with the failure of the one before it.
    fn set_attempt(
        &mut self,
        first: i64,
        attempt: i32,
        worker: &str,
        failure: Option<&Failure>,
    ) -> Option<&mut RunStep> {
        let worker = self.intern(worker);
        let texts = failure.map(|f| failure::type_and_message(f).map(|text| self.intern(text)));
        let step = self.by_event_mut(first)?;
        (step.attempts, step.worker) = (attempt.max(1), Some(worker));
        step.last_failure = texts.or(step.last_failure.take());
        Some(step)
    }

    /// Adds the attempts of activities that have not ended, from the run's description. Call it after the last event.
    pub fn add_pending(&mut self, pending: &[PendingActivityInfo]) {
        // An activity that has ended may have the same ID.
        let by_id: HashMap<_, _> =
            self.open(StepKind::Activity).map(|step| (step.id.clone(), step.first)).collect();
        for info in pending {
            let start = info.last_started_time.as_ref().map(Time::from_proto);
            let (worker, failure) = (&info.last_worker_identity, info.last_failure.as_ref());
            if (start.is_some() || info.attempt > 1 || failure.is_some())
                && let Some(first) = by_id.get(info.activity_id.as_str())
                && let Some(step) = self.set_attempt(*first, info.attempt, worker, failure)
            {
                step.started = start;
            }
        }
    }

    /// The steps of a kind that have not ended.
    pub fn open(&self, kind: StepKind) -> impl Iterator<Item = &RunStep> {
        self.all.iter().filter(move |step| step.kind == kind && step.is_open())
    }

    /// The steps without those that had ended before a reset copied them. They are the work of an earlier run.
    pub fn own(&self) -> impl Iterator<Item = &RunStep> {
        let reset = self.origin.as_ref().map_or(0, |origin| origin.event);
        self.all.iter().filter(move |step| step.is_open() || step.last >= reset)
    }

    fn by_event_mut(&mut self, event: i64) -> Option<&mut RunStep> {
        self.by_event.get(&event).and_then(|position| self.all.get_mut(*position))
    }

    /// The step that an event began.
    pub fn by_event(&self, event: i64) -> Option<&RunStep> {
        self.by_event.get(&event).and_then(|position| self.all.get(*position))
    }

    /// The open timer that fires first.
    pub fn next_timer(&self) -> Option<&RunStep> {
        self.open(StepKind::Timer).min_by_key(|step| step.fire_time())
    }
}
