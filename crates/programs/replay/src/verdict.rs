//! Checks one run: its history, the place where it waits, its pending task, its signals and its timers.
//!
//! A worker drops a run from its cache only after a failure. So probes come before the queries that can succeed.

use std::time::SystemTime;

use everspan_import::files::RunHistory;
use everspan_proto::{
    common::WorkflowType,
    enums::{CommandType, TaskQueueKind},
    history::HistoryEvent,
    taskqueue::TaskQueue,
    workflowservice::PollWorkflowTaskQueueResponse as PolledTask,
};

use crate::{
    commands::CommandRules,
    events::{self, StuckTaskCause},
    options::ReplayOptions,
    output::{DROPPED_SIGNAL, FAILED_TASK},
    path::WorkflowPath,
    reply::{CodeStep, ENCODED, NONDETERMINISM, SdkError, TaskReply},
    server::ReplayServer,
    signals::ReceivedSignals,
    task::{self, END_MARK, HistoryProbe, METADATA_QUERY, STACK_QUERY, SdkFamily},
};

/// Attempts of a task whose failure may be transient, such as the deadlock detector of a worker that has just started.
const ATTEMPTS_MAX: usize = 3;
/// Consecutive tasks in which a Go worker is checked for dropped signals. Each costs one replay.
const SIGNAL_TASKS_MAX: usize = 20;

/// A run that the new code can continue.
#[derive(Debug)]
pub(crate) struct PassedRun {
    /// Set if the run is stuck on a failing task.
    pub(crate) next_step: Option<CodeStep>,
    pub(crate) are_signals_checked: bool,
    /// How the duration of a pending timer was edited, in words.
    pub(crate) edited_timer: Option<String>,
}

/// Why a run does not pass.
#[derive(Debug)]
pub(crate) enum RunProblem {
    Fails(SdkError),
    /// It breaks without an error.
    Diverges(String),
    /// The check cannot tell whether it would break.
    Undecided(String),
    Silence,
}

#[derive(Debug)]
pub(crate) struct RunCheck<'a> {
    pub(crate) server: &'a ReplayServer,
    pub(crate) options: ReplayOptions<'a>,
    pub(crate) rules: &'a CommandRules,
    pub(crate) sdk: SdkFamily,
    pub(crate) run: &'a RunHistory,
    pub(crate) path: &'a WorkflowPath,
}

impl RunCheck<'_> {
    pub(crate) fn has_tasks(&self) -> bool {
        !self.handled_events().is_empty() || !events::is_closed(&self.run.events)
    }

    fn handled_events(&self) -> &[HistoryEvent] {
        let handled = events::handled_events(&self.run.events);
        // A Go worker compares nothing once the workflow has returned.
        if self.sdk == SdkFamily::Go && events::is_closed(handled) {
            events::before_last_task(handled)
        } else {
            handled
        }
    }

    pub(crate) async fn verdict(&self) -> Result<PassedRun, RunProblem> {
        let verdict = self.check().await;
        // A check that ends early leaves its lines behind.
        self.log(&DROPPED_SIGNAL);
        verdict
    }

    async fn check(&self) -> Result<PassedRun, RunProblem> {
        let handled = self.handled_events();
        if events::is_closed(handled) {
            self.query(handled).await?;
        } else if !handled.is_empty() {
            self.check_history(handled).await?;
        }
        let edited_timer = match events::is_closed(&self.run.events) {
            true => None,
            false => self.check_timers(handled).await?,
        };
        let pending = events::with_pending_task(&self.run.events, SystemTime::now());
        let (mut next_step, mut replayable) = (None, pending.as_deref().unwrap_or(handled));
        if let Some(pending) = &pending {
            match events::stuck_cause(&self.run.events) {
                Some(cause) => {
                    next_step = Some(self.try_failing_task(pending, cause).await?);
                    if self.options.runs_local_activities && self.sdk != SdkFamily::Go {
                        replayable = handled;
                    }
                }
                None => {
                    self.try_pending_task(pending).await?;
                }
            }
        }
        let are_signals_checked = self.check_signals(replayable).await?;
        if !are_signals_checked && !self.options.allows_partial {
            return Err(RunProblem::Undecided(
                "it replays, but the check for lost signals is incomplete; --allow-partial accepts that".into(),
            ));
        }
        Ok(PassedRun { next_step, are_signals_checked, edited_timer })
    }

    /// A step beyond the history's end breaks each run that an old worker advances during the deployment.
    async fn check_history(&self, handled: &[HistoryEvent]) -> Result<(), RunProblem> {
        let all = &self.run.events;
        let finds_local_activity = !events::is_closed(all) && !events::ends_in_heartbeat(all);
        let probe = HistoryProbe { finds_local_activity, ..HistoryProbe::new(self.sdk, handled) };
        Err(match self.next_step(probe).await {
            Ok(CodeStep::Wait) => return Ok(()),
            Ok(step) if step.closes_run() => RunProblem::Diverges(
                "the new code ends the workflow, and the history continues".into(),
            ),
            Ok(step) => RunProblem::Diverges(format!(
                "the new code would {step} where the run waits, without a patch"
            )),
            Err(RunProblem::Fails(error)) if self.sdk != SdkFamily::Go => {
                // An SDK may describe the mark in words that this release does not know.
                self.query(handled).await?;
                let line = error.message.lines().next().unwrap_or_default();
                RunProblem::Undecided(format!(
                    "its history replays, but the check of its end failed: {line}"
                ))
            }
            Err(problem) => problem,
        })
    }

    /// None if the task cannot run to its end as a replay.
    async fn try_pending_task(
        &self,
        events: &[HistoryEvent],
    ) -> Result<Option<CodeStep>, RunProblem> {
        let probe = HistoryProbe::new(self.sdk, events);
        let probe = HistoryProbe { is_last_task_new: true, finds_local_activity: true, ..probe };
        let is_java = self.sdk == SdkFamily::Java;
        match self.next_step(probe).await {
            Ok(CodeStep::LocalActivity) => Ok(None),
            // Java hides a local activity, and stops at a side effect or at a version that has no marker.
            Ok(CodeStep::Wait | CodeStep::Command(CommandType::RecordMarker)) if is_java => {
                Ok(None)
            }
            Err(RunProblem::Fails(e)) if is_java && e.has_any(&["UnsupportedVersion"]) => Ok(None),
            step => step.map(Some),
        }
    }

    async fn try_failing_task(
        &self,
        events: &[HistoryEvent],
        cause: StuckTaskCause,
    ) -> Result<CodeStep, RunProblem> {
        let step = if self.options.runs_local_activities {
            match self.send(task::workflow_task(events[..events.len() - 1].to_vec())).await? {
                TaskReply::Completed(step, commands) => match self.rules.rejection(&commands) {
                    Some(reason) => return Err(RunProblem::Diverges(reason)),
                    None => Some(step),
                },
                TaskReply::Failed(error) => return Err(self.problem(error)),
                TaskReply::Answered(_) => None,
            }
        } else {
            self.try_pending_task(events).await?
        };
        Err(RunProblem::Undecided(match (cause, step) {
            (_, None) => "its failing task may need a local activity; --run-local-activities runs it for real".into(),
            (_, Some(CodeStep::LocalActivity)) => "a local activity takes longer than its failing task".into(),
            (_, Some(CodeStep::Command(CommandType::FailWorkflowExecution))) => "the new code would end the workflow as failed; deploy it only if you intend that".into(),
            (StuckTaskCause::Code, Some(step)) => return Ok(step),
            (StuckTaskCause::Update, _) => "its failing task has no new events, so it may fail on an update that is not in the history".into(),
            (StuckTaskCause::Server(cause), Some(step)) => format!(
                "it would {step}, but only the server can tell whether it still rejects the task with {cause:?}"
            ),
        }))
    }

    /// False if a part of the check was not possible.
    async fn check_signals(&self, events: &[HistoryEvent]) -> Result<bool, RunProblem> {
        let signals = ReceivedSignals::new(events, self.options.ignored_signals);
        if signals.is_empty() {
            return Ok(true);
        }
        let mut is_complete = self.options.output.is_some();
        // The Go SDK logs nothing during a replay.
        if is_complete && self.sdk == SdkFamily::Go {
            let tasks;
            (tasks, is_complete) = signals.tasks(SIGNAL_TASKS_MAX);
            for events in tasks {
                let probe = HistoryProbe::new(self.sdk, events);
                self.send(HistoryProbe { is_last_task_new: true, ..probe }.task()).await?;
            }
        }
        if let Some(name) =
            self.log(&DROPPED_SIGNAL).iter().find_map(|line| signals.dropped_in(line))
        {
            return Err(RunProblem::Diverges(format!(
                "the new code cannot decode the signal \"{name}\", and drops it"
            )));
        }
        let unhandled = match self.send(task::query(events.to_vec(), METADATA_QUERY)).await? {
            TaskReply::Answered(metadata) => signals.without_handler(&metadata),
            _ => None,
        };
        // The history does not show whether the old code handled it.
        match unhandled.as_deref() {
            Some([name, ..]) => Err(RunProblem::Undecided(format!(
                "the new code has no handler for the received signal \"{name}\"; --ignore-signal accepts that"
            ))),
            unhandled => Ok(is_complete && unhandled.is_some()),
        }
    }

    pub(crate) async fn next_step(&self, probe: HistoryProbe<'_>) -> Result<CodeStep, RunProblem> {
        let plain = HistoryProbe { finds_local_activity: false, ..probe };
        if self.sdk == SdkFamily::Go {
            return match self.next_command(probe).await {
                // A strict codec rejects the marker, which is not encoded.
                Err(RunProblem::Fails(e)) if e.has_any(&["marker name"]) => {
                    self.next_command(plain).await
                }
                step => step,
            };
        }
        let step = self.next_command(plain).await?;
        if self.sdk == SdkFamily::Java || !probe.finds_local_activity || step.closes_run() {
            return Ok(step);
        }
        match self.send_with_retries(|| probe.task()).await? {
            TaskReply::Failed(e) if e.has_any(&["Missing associated machine"]) => Ok(step),
            TaskReply::Failed(e) if e.is_timeout() => Err(self.problem(e)),
            _ => Ok(CodeStep::LocalActivity),
        }
    }

    async fn next_command(&self, probe: HistoryProbe<'_>) -> Result<CodeStep, RunProblem> {
        let mut reply = self.send_with_retries(|| probe.task()).await?;
        if let TaskReply::Failed(error) = &reply
            && let Some(id) = error.activity_id().map(str::to_owned)
        {
            reply = self
                .send_with_retries(|| HistoryProbe { activity_id: &id, ..probe }.task())
                .await?;
        }
        match reply {
            TaskReply::Completed(step, _) => Ok(step),
            // Old SDKs match the mark with any activity.
            TaskReply::Answered(_) => {
                Err(RunProblem::Undecided("the SDK does not report what the code does next".into()))
            }
            TaskReply::Failed(error) => {
                error.step_at(events::next_id(probe.events)).ok_or_else(|| self.problem(error))
            }
        }
    }

    async fn query(&self, events: &[HistoryEvent]) -> Result<(), RunProblem> {
        match self.send_with_retries(|| task::query(events.to_vec(), STACK_QUERY)).await? {
            TaskReply::Failed(error) => Err(self.problem(error)),
            _ => Ok(()),
        }
    }

    fn problem(&self, error: SdkError) -> RunProblem {
        if error.is_timeout() {
            RunProblem::Undecided(
                "the SDK's deadlock detector fired: the code blocks, or this machine is busy"
                    .into(),
            )
        } else if self.sdk == SdkFamily::Go && error.has_any(&[ENCODED]) {
            RunProblem::Undecided(
                "the worker encodes its errors, and its output does not show them".into(),
            )
        } else {
            RunProblem::Fails(error)
        }
    }

    pub(crate) async fn send_with_retries(
        &self,
        task: impl Fn() -> PolledTask,
    ) -> Result<TaskReply, RunProblem> {
        for _ in 1..ATTEMPTS_MAX {
            match self.send(task()).await? {
                TaskReply::Failed(error) if !error.has_any(&[NONDETERMINISM, END_MARK]) => {}
                reply => return Ok(reply),
            }
        }
        self.send(task()).await
    }

    pub(crate) async fn send(&self, task: PolledTask) -> Result<TaskReply, RunProblem> {
        let queue = &self.path.task_queue;
        let task = PolledTask {
            workflow_execution: Some(self.run.execution.clone()),
            workflow_type: Some(WorkflowType { name: self.path.workflow_type.clone() }),
            workflow_execution_task_queue: Some(TaskQueue {
                name: queue.clone(),
                kind: TaskQueueKind::Normal.into(),
                ..TaskQueue::default()
            }),
            ..task
        };
        let reply = self.server.run_task(queue, task, self.options.timeout).await;
        let mut reply = reply.ok_or(RunProblem::Silence)?;
        if let Some(line) = self.log(&FAILED_TASK).pop()
            && let TaskReply::Failed(error) = &mut reply
            && error.has_any(&[ENCODED])
            && let Some((_, logged)) = line.split_once("Error")
        {
            error.message = logged.trim_start_matches([' ', '=', ':', '"']).to_owned();
        }
        Ok(reply)
    }

    fn log(&self, phrases: &[&str]) -> Vec<String> {
        let run_id = &self.run.execution.run_id;
        self.options.output.map(|output| output.take(run_id, phrases)).unwrap_or_default()
    }
}
