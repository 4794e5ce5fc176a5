//! `everspan workflow reset`.

use clap::{ArgGroup, Args, ValueEnum};
use everspan_history::reset::{ResetTargetError, TaskSearch, build_point};
use everspan_proto::{
    batch::BatchOperationReset,
    common::{ResetOptions, WorkflowExecution, reset_options::Target},
    enums::{ResetReapplyExcludeType, ResetReapplyType},
    history::history_event::Attributes,
    workflow::WorkflowExecutionInfo,
    workflowservice::{ResetWorkflowExecutionRequest, start_batch_operation_request::Operation},
};
use tonic::Code;

use super::{
    batch,
    error::{ClientError, Result},
    flags::{self, RequestIdFlag, TargetFlags, not_blank},
    history::{HistoryOrder, HistoryPages},
    printer, reset_warnings,
    session::{self, Session},
};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("point").required(true).args(["reset_type", "event_id"])))]
#[command(mut_arg("reason", |reason| reason.required(true)))]
#[command(mut_arg("request_id", |id| id.conflicts_with("query")))]
pub(crate) struct ResetFlags {
    #[command(flatten)]
    target: TargetFlags,
    /// Point to reset to
    #[arg(long = "type", short = 't', value_name = "TYPE", value_enum, ignore_case = true)]
    reset_type: Option<ResetTypeFlag>,
    /// ID of the event that ended the workflow task that runs again, such as a WorkflowTaskCompleted
    #[arg(long, short = 'e', value_name = "ID", conflicts_with = "query")]
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    event_id: Option<i64>,
    /// For --type BuildId: the first workflow task of this build runs again, even in an earlier run
    #[arg(long, value_name = "ID", value_parser = not_blank)]
    build_id: Option<String>,
    /// Event types not to reapply to the new run. Repeatable
    #[arg(long, value_name = "KIND", value_enum, ignore_case = true, value_delimiter = ',')]
    reapply_exclude: Vec<ReapplyExcludeFlag>,
    /// Deprecated in `temporal`
    #[arg(long, value_enum, ignore_case = true, conflicts_with = "reapply_exclude", hide = true)]
    reapply_type: Option<ReapplyTypeFlag>,
    #[command(flatten)]
    request_id: RequestIdFlag,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "verbatim")]
enum ResetTypeFlag {
    FirstWorkflowTask,
    LastWorkflowTask,
    LastContinuedAsNew,
    BuildId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "verbatim")]
enum ReapplyExcludeFlag {
    All,
    Signal,
    Update,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "verbatim")]
enum ReapplyTypeFlag {
    All,
    Signal,
    None,
}

impl ResetFlags {
    fn reapply_exclude_types(&self) -> Vec<i32> {
        use ResetReapplyExcludeType as Kind;
        let kinds = self.reapply_exclude.iter().flat_map(|flag| match flag {
            ReapplyExcludeFlag::All => &[Kind::Signal, Kind::Update, Kind::Nexus][..],
            ReapplyExcludeFlag::Signal => &[Kind::Signal],
            ReapplyExcludeFlag::Update => &[Kind::Update],
        });
        kinds.map(|kind| i32::from(*kind)).collect()
    }

    fn reapply_type_value(&self) -> i32 {
        i32::from(match self.reapply_type {
            None | Some(ReapplyTypeFlag::All) => ResetReapplyType::AllEligible,
            Some(ReapplyTypeFlag::Signal) => ResetReapplyType::Signal,
            Some(ReapplyTypeFlag::None) => ResetReapplyType::None,
        })
    }
}

pub(super) async fn reset(session: &Session<'_>, flags: &ResetFlags) -> Result<()> {
    if flags.build_id.is_some() != (flags.reset_type == Some(ResetTypeFlag::BuildId)) {
        return Err(ClientError::Usage("--type BuildId and --build-id must be used together"));
    }
    let Some(execution) = flags.target.execution() else {
        let (operation, query) = (batch_operation(session, flags)?, flags.target.query.clone());
        let point = async |run: WorkflowExecution| find_point(session, flags, &run).await;
        let preview = reset_warnings::print_for_batch(
            session,
            query.unwrap_or_default(),
            flags.target.yes,
            point,
        );
        return batch::start_with_preview(session, &flags.target, operation, preview).await;
    };
    let (base, event_id) = find_point(session, flags, &execution).await?;
    let latest = session.latest(&base.workflow_id).await?.unwrap_or_default();
    session.announce(&format!("Reset 1 workflow, {},", base.workflow_id));
    #[allow(deprecated)]
    let request = ResetWorkflowExecutionRequest {
        namespace: session.namespace(),
        workflow_execution: Some(base.clone()),
        reason: format!("{}: {}", flags::user(), flags.target.reason()),
        workflow_task_finish_event_id: event_id,
        request_id: flags.request_id.or_random(),
        reset_reapply_type: flags.reapply_type_value(),
        reset_reapply_exclude_types: flags.reapply_exclude_types(),
        identity: session.identity(),
        ..Default::default()
    };
    let reply = match session.call(&request).await {
        Err(ClientError::Call(status))
            if flags.event_id.is_some() && status.code() == Code::InvalidArgument =>
        {
            let (hint, refusal) = (
                "`show` lists the WorkflowTaskCompleted events that you can reset to",
                status.message(),
            );
            return Err(ClientError::Input(format!(
                "cannot reset to event {event_id}; {hint}. The server replied: {refusal}"
            )));
        }
        reply => reply?,
    };
    let out = &session.out;
    let mut fields = vec![("Workflow ID", base.workflow_id.clone())];
    if flags.request_id.is_given() && is_earlier_run(session, &reply.run_id, &latest).await {
        printer::warn(
            "nothing was reset: an earlier command had this request ID, and started this run",
        );
        fields.push(("Run ID", reply.run_id.clone()));
    } else {
        let is_open = session::is_open(latest.status());
        let has_later_run = latest.execution.as_ref().is_some_and(|run| run.run_id != base.run_id);
        let terminated = latest.execution.filter(|_| is_open);
        if has_later_run {
            printer::warn(reset_warnings::LATER_RUNS);
        }
        // The reset has succeeded, so an error here must not fail the command.
        let warnings =
            reset_warnings::of_run(session, &base, terminated.as_ref(), event_id, event_id).await;
        let unknown = |_| vec![reset_warnings::repeats("any activity or child", event_id)];
        warnings.unwrap_or_else(unknown).iter().for_each(|warning| printer::warn(warning));
        fields.extend([
            ("Reset to", format!("event {event_id} of run {}", base.run_id)),
            ("Terminated run", terminated.unwrap_or_default().run_id),
            ("New run ID", reply.run_id.clone()),
        ]);
    }
    out.card("Reset", &fields)?;
    out.json(&out.to_json(&reply)?)
}

/// True if the run in a reset's reply existed before the call, when `latest` was the latest run.
async fn is_earlier_run(
    session: &Session<'_>,
    run_id: &str,
    latest: &WorkflowExecutionInfo,
) -> bool {
    let Some(known) = &latest.execution else { return false };
    if known.run_id == run_id {
        return true;
    }
    let started = |info: &WorkflowExecutionInfo| info.start_time.map(|at| (at.seconds, at.nanos));
    let run = WorkflowExecution { workflow_id: known.workflow_id.clone(), run_id: run_id.into() };
    // The reset has succeeded, so an error here must not fail the command.
    session.info(&run).await.is_ok_and(|info| started(&info) < started(latest))
}

fn batch_operation(session: &Session<'_>, flags: &ResetFlags) -> Result<Operation> {
    let target = match flags.reset_type {
        Some(ResetTypeFlag::FirstWorkflowTask) => Target::FirstWorkflowTask(()),
        Some(ResetTypeFlag::LastWorkflowTask) => Target::LastWorkflowTask(()),
        Some(ResetTypeFlag::BuildId) => Target::BuildId(flags.build_id.clone().unwrap_or_default()),
        Some(ResetTypeFlag::LastContinuedAsNew) | None => {
            return Err(ClientError::Usage("--type LastContinuedAsNew needs --workflow-id"));
        }
    };
    #[allow(deprecated)]
    let options = ResetOptions {
        target: Some(target),
        reset_reapply_type: flags.reapply_type_value(),
        reset_reapply_exclude_types: flags.reapply_exclude_types(),
        ..Default::default()
    };
    let (identity, options) = (session.identity(), Some(options));
    Ok(Operation::ResetOperation(BatchOperationReset { identity, options, ..Default::default() }))
}

/// The run and the event to reset to.
async fn find_point(
    session: &Session<'_>,
    flags: &ResetFlags,
    execution: &WorkflowExecution,
) -> Result<(WorkflowExecution, i64)> {
    let info = session.info(execution).await?;
    // From here on the run is named, since the event's ID means something else in the next run.
    let mut run = info.execution.unwrap_or_default();
    let event_id = match flags.reset_type {
        None => flags.event_id.unwrap_or_default(),
        Some(ResetTypeFlag::FirstWorkflowTask) => {
            workflow_task(session, &run, HistoryOrder::Forward).await?
        }
        Some(ResetTypeFlag::LastWorkflowTask) => {
            workflow_task(session, &run, HistoryOrder::Reverse).await?
        }
        Some(ResetTypeFlag::LastContinuedAsNew) => {
            run.run_id = previous_run_id(session, &run).await?;
            workflow_task(session, &run, HistoryOrder::Reverse).await?
        }
        Some(ResetTypeFlag::BuildId) => {
            let build_id = flags.build_id.clone().unwrap_or_default();
            let points = info.auto_reset_points.unwrap_or_default().points;
            // A longer retention keeps a run beyond its point's expiry, so the server decides for a single run.
            let now = if flags.target.query.is_some() {
                everspan_clock::now()
            } else {
                everspan_types::Time::ZERO
            };
            let (run_id, event_id) = build_point(points, &build_id, now, None).map_err(no_point)?;
            run.run_id = run_id;
            event_id
        }
    };
    Ok((run, event_id))
}

/// The first completed workflow task in this order. If none was completed, the event after the earliest scheduled one.
async fn workflow_task(
    session: &Session<'_>,
    run: &WorkflowExecution,
    order: HistoryOrder,
) -> Result<i64> {
    let (mut pages, mut search) = (HistoryPages::new(session, run, order), TaskSearch::default());
    while let Some(events) = pages.next().await? {
        if let Some(event_id) = search.find(&events) {
            return Ok(event_id);
        }
    }
    search.fallback().ok_or_else(|| no_point(ResetTargetError::NoTask))
}

fn no_point(why: ResetTargetError) -> ClientError {
    ClientError::Outcome(why.to_string())
}

async fn previous_run_id(session: &Session<'_>, run: &WorkflowExecution) -> Result<String> {
    let first = HistoryPages::new(session, run, HistoryOrder::Forward).find(&mut |_| true).await?;
    match first.and_then(|event| event.attributes) {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(started))
            if !started.continued_execution_run_id.is_empty() =>
        {
            Ok(started.continued_execution_run_id)
        }
        _ => Err(ClientError::Outcome("the run does not continue another one".into())),
    }
}
