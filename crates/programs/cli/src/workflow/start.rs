//! `everspan workflow start` and `execute`.

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use everspan_proto::{
    common::WorkflowExecution,
    enums::{WorkflowIdConflictPolicy, WorkflowIdReusePolicy},
    errordetails::WorkflowExecutionAlreadyStartedFailure,
    workflowservice::StartWorkflowExecutionRequest,
};
use everspan_types::duration;
use uuid::Uuid;

use super::{
    error::{ClientError, Result},
    flags::RequestIdFlag,
    history::{HistoryOrder, HistoryPages},
    json::JsonObject,
    outcome, printer,
    session::{self, Session},
    show,
};
use crate::api_client::new_workflow::{NewWorkflowFlags, proto_duration};

#[derive(Debug, Args)]
pub(crate) struct StartFlags {
    #[command(flatten)]
    workflow: NewWorkflowFlags,
    /// Fail if the ID is in use. Without it, the command reports the existing run
    #[arg(long)]
    pub(super) fail_existing: bool,
    /// What happens if an open workflow has the ID
    #[arg(long, value_name = "POLICY", value_enum, ignore_case = true)]
    id_conflict_policy: Option<ConflictPolicyFlag>,
    /// What happens if a closed workflow has the ID
    #[arg(long, value_name = "POLICY", value_enum, ignore_case = true)]
    id_reuse_policy: Option<ReusePolicyFlag>,
    /// Delay before the first workflow task
    #[arg(long, value_name = "TIME", value_parser = duration::flag)]
    start_delay: Option<Duration>,
    /// Cron schedule on which the workflow repeats
    #[arg(long, value_name = "SCHEDULE")]
    cron: Option<String>,
    #[command(flatten)]
    request_id: RequestIdFlag,
}

#[derive(Debug, Args)]
pub(crate) struct ExecuteFlags {
    #[command(flatten)]
    start: StartFlags,
    /// Show all fields of each event. In JSON, add the history
    #[arg(long)]
    detailed: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "verbatim")]
enum ConflictPolicyFlag {
    Fail,
    UseExisting,
    TerminateExisting,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "verbatim")]
enum ReusePolicyFlag {
    AllowDuplicate,
    AllowDuplicateFailedOnly,
    RejectDuplicate,
    TerminateIfRunning,
}

impl StartFlags {
    pub(super) fn request(&self, session: &Session<'_>) -> Result<StartWorkflowExecutionRequest> {
        use {WorkflowIdConflictPolicy as Conflict, WorkflowIdReusePolicy as Reuse};
        let conflict_policy = match self.id_conflict_policy {
            None => Conflict::Unspecified,
            Some(ConflictPolicyFlag::Fail) => Conflict::Fail,
            Some(ConflictPolicyFlag::UseExisting) => Conflict::UseExisting,
            Some(ConflictPolicyFlag::TerminateExisting) => Conflict::TerminateExisting,
        };
        // `temporal` still offers the deprecated policy.
        #[allow(deprecated)]
        let reuse_policy = match self.id_reuse_policy {
            None => Reuse::Unspecified,
            Some(ReusePolicyFlag::AllowDuplicate) => Reuse::AllowDuplicate,
            Some(ReusePolicyFlag::AllowDuplicateFailedOnly) => Reuse::AllowDuplicateFailedOnly,
            Some(ReusePolicyFlag::RejectDuplicate) => Reuse::RejectDuplicate,
            Some(ReusePolicyFlag::TerminateIfRunning) => Reuse::TerminateIfRunning,
        };
        let new = self.workflow.info()?;
        Ok(StartWorkflowExecutionRequest {
            namespace: session.namespace(),
            workflow_id: match new.workflow_id.is_empty() {
                true => Uuid::new_v4().to_string(),
                false => new.workflow_id,
            },
            workflow_type: new.workflow_type,
            task_queue: new.task_queue,
            input: new.input,
            header: new.header,
            workflow_execution_timeout: new.workflow_execution_timeout,
            workflow_run_timeout: new.workflow_run_timeout,
            workflow_task_timeout: new.workflow_task_timeout,
            workflow_start_delay: proto_duration(self.start_delay),
            identity: session.identity(),
            request_id: self.request_id.or_random(),
            workflow_id_reuse_policy: reuse_policy.into(),
            workflow_id_conflict_policy: conflict_policy.into(),
            cron_schedule: self.cron.clone().unwrap_or_default(),
            memo: new.memo,
            search_attributes: new.search_attributes,
            user_metadata: new.user_metadata,
            priority: new.priority,
            ..Default::default()
        })
    }
}

/// The run that a start began or found.
struct ReportedRun {
    execution: WorkflowExecution,
    workflow_type: String,
    task_queue: String,
}

/// Starts the workflow, or finds the run that has its ID.
async fn send(session: &Session<'_>, flags: &StartFlags) -> Result<ReportedRun> {
    let request = flags.request(session)?;
    let (run_id, is_new) = match session.call(&request).await {
        Ok(reply) => (reply.run_id, reply.started),
        Err(ClientError::Call(status)) if !flags.fail_existing => {
            let existing = session::detail::<WorkflowExecutionAlreadyStartedFailure>(&status);
            (existing.ok_or(ClientError::Call(status))?.run_id, false)
        }
        Err(error) => return Err(error),
    };
    let execution = WorkflowExecution { workflow_id: request.workflow_id, run_id };
    if is_new {
        let (workflow_type, task_queue) =
            (flags.workflow.workflow_type.clone(), flags.workflow.task_queue.clone());
        return Ok(ReportedRun { execution, workflow_type, task_queue });
    }
    let taken = format!("nothing was started: the workflow {} exists", execution.workflow_id);
    if flags.fail_existing {
        return Err(ClientError::Outcome(taken));
    }
    printer::warn(&taken);
    let info = session.info(&execution).await?;
    let workflow_type = info.r#type.unwrap_or_default().name;
    Ok(ReportedRun { execution, workflow_type, task_queue: info.task_queue })
}

fn print_card(session: &Session<'_>, run: &ReportedRun) -> Result<()> {
    let fields = [
        ("Workflow ID", run.execution.workflow_id.clone()),
        ("Run ID", run.execution.run_id.clone()),
        ("Type", run.workflow_type.clone()),
        ("Namespace", session.namespace()),
        ("Task queue", run.task_queue.clone()),
    ];
    session.out.card("Workflow", &fields)
}

fn to_object(session: &Session<'_>, run: &ReportedRun) -> JsonObject {
    JsonObject::default()
        .text("workflowId", &run.execution.workflow_id)
        .text("runId", &run.execution.run_id)
        .text("type", &run.workflow_type)
        .text("namespace", &session.namespace())
        .text("taskQueue", &run.task_queue)
}

pub(super) async fn start(session: &Session<'_>, flags: &StartFlags) -> Result<()> {
    let run = send(session, flags).await?;
    print_card(session, &run)?;
    session.out.json(&to_object(session, &run).finish())
}

pub(super) async fn execute(session: &Session<'_>, flags: &ExecuteFlags) -> Result<()> {
    let (out, began) = (&session.out, Instant::now());
    let run = send(session, &flags.start).await?;
    let execution = &run.execution;
    let progress = async {
        print_card(session, &run)?;
        out.line("")?;
        show::print_events(session, execution.clone(), HistoryOrder::Follow, flags.detailed)
            .await?;
        out.line("")
    };
    if !out.is_json() {
        match progress.await {
            // The exit code must still say how the workflow ended.
            Ok(()) | Err(ClientError::ClosedPipe) => {}
            Err(error) => return Err(error),
        }
    }
    let (_, close) = outcome::wait(session, execution.clone()).await?;
    let mut object =
        to_object(session, &run).json("durationMillis", &began.elapsed().as_millis().to_string());
    if flags.detailed && out.is_json() {
        let (mut pages, mut all) =
            (HistoryPages::new(session, execution, HistoryOrder::Forward), Vec::new());
        while let Some(events) = pages.next().await? {
            for event in &events {
                all.push(show::replayable(event)?);
            }
        }
        object = object.json("history", &format!("{{\"events\":[{}]}}", all.join(",")));
    }
    outcome::report(out, object, &close)
}
