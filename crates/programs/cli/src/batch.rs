//! `everspan batch`: the jobs that commands with `--query` start. Flags are those of `temporal batch`.

use clap::{Args, Subcommand};
use everspan_admin_api::{BatchJobDetails, DescribeBatchJobRequest, UpdateBatchJobRequest};
use everspan_client::terminal::Overflow;
use everspan_proto::{
    batch::BatchOperationInfo,
    enums::{BatchOperationState, BatchOperationType},
    workflowservice as api,
};

use crate::api_client::{
    self, ApiCommandArgs,
    error::{ClientError, Result},
    flags::not_blank,
    json::JsonObject,
    printer,
    session::Session,
    text::enum_name,
};
use crate::plural::counted_as;

/// Flags of `everspan batch`.
pub(crate) type BatchArgs = ApiCommandArgs<BatchCommand>;

#[derive(Debug, Subcommand)]
pub(crate) enum BatchCommand {
    /// List batch jobs
    List {
        /// Maximum number of jobs to show; 0 is all
        #[arg(long, value_name = "N", default_value_t = 0)]
        limit: usize,
    },
    /// Show the progress of a batch job
    Describe(JobFlag),
    /// Change the rate of a running batch job
    Update {
        #[command(flatten)]
        job: JobFlag,
        /// Workflows per second. If the server sets limits.batch_executions_per_second_max, more needs the role admin
        /// in all namespaces
        #[arg(long, value_name = "N")]
        rps: f64,
    },
    /// Stop a batch job. What it has done stays done
    Terminate {
        #[command(flatten)]
        job: JobFlag,
        /// Reason that the server records
        #[arg(long, value_name = "TEXT", value_parser = not_blank, allow_hyphen_values = true)]
        reason: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct JobFlag {
    /// Job ID
    #[arg(long, value_name = "ID", value_parser = not_blank)]
    job_id: String,
}

/// Runs the command.
pub(crate) fn run(args: &BatchArgs) -> Result<()> {
    api_client::run(&args.common, async |session| match &args.command {
        BatchCommand::List { limit: 0 } => list(session, usize::MAX).await,
        BatchCommand::List { limit } => list(session, *limit).await,
        BatchCommand::Describe(job) => print(session, job).await,
        BatchCommand::Update { job, rps } => update(session, job, *rps).await,
        BatchCommand::Terminate { job, reason } => terminate(session, job, reason).await,
    })
}

fn state(state: BatchOperationState) -> String {
    enum_name(state.as_str_name(), "BATCH_OPERATION_STATE_")
}

fn operation(kind: BatchOperationType) -> String {
    enum_name(kind.as_str_name(), "BATCH_OPERATION_TYPE_")
}

async fn list(session: &Session<'_>, limit: usize) -> Result<()> {
    let (out, namespace) = (&session.out, session.namespace());
    let mut request = api::ListBatchOperationsRequest { namespace, ..Default::default() };
    let mut table =
        out.table(&["STATE", "JOB ID", "OPERATION", "STARTED", "CLOSED"], &[Overflow::Keep; 5]);
    let (mut json, mut shown) = (out.json_list(), 0);
    let row = |job: &BatchOperationInfo| {
        let (started, closed) = (out.time(job.start_time), out.time(job.close_time));
        vec![
            state(job.state()),
            job.job_id.clone(),
            operation(job.operation_type()),
            started,
            closed,
        ]
    };
    loop {
        let mut page = session.call(&request).await?;
        page.operation_info.truncate(limit - shown);
        shown += page.operation_info.len();
        if out.is_json() {
            page.operation_info.iter().try_for_each(|job| json.print(&out.to_json(job)?))?;
        }
        table.print(page.operation_info.iter().map(row).collect())?;
        if page.next_page_token.is_empty() || shown == limit {
            break;
        }
        request.next_page_token = page.next_page_token;
    }
    if shown == 0 && !out.is_json() {
        printer::warn(&format!("no batch jobs found in the namespace {}", session.namespace()));
    }
    json.finish()
}

async fn describe(
    session: &Session<'_>,
    job: &JobFlag,
) -> Result<api::DescribeBatchOperationResponse> {
    let (namespace, job_id) = (session.namespace(), job.job_id.clone());
    match session.call(&api::DescribeBatchOperationRequest { namespace, job_id }).await {
        // The server has Temporal's text, since a job is a workflow there.
        Err(ClientError::Call(status)) if status.message().starts_with("workflow not found") => {
            Err(ClientError::Outcome(format!("there is no batch job {}", job.job_id)))
        }
        found => found,
    }
}

async fn print(session: &Session<'_>, job: &JobFlag) -> Result<()> {
    let (out, found) = (&session.out, describe(session, job).await?);
    let left = count_still_matching(session, &found).await;
    let details = details(session, job).await;
    let closed = details.map_or(0, |details| details.already_closed);
    let rate = details.filter(|_| found.state() == BatchOperationState::Running);
    let fields = [
        ("ID", found.job_id.clone()),
        ("State", state(found.state())),
        ("Operation", operation(found.operation_type())),
        ("Filter", found.query.clone()),
        ("Done", format!("{} of {}", found.complete_operation_count, found.total_operation_count)),
        (
            "Already closed",
            if closed > 0 { format!("{closed} of those done") } else { String::new() },
        ),
        ("Rate", rate.map(|job| rate_text(job.per_second)).unwrap_or_default()),
        ("Failed", found.failure_operation_count.to_string()),
        ("Started", out.time(found.start_time)),
        ("Closed", out.time(found.close_time)),
        ("By", found.identity.clone()),
        ("Reason", found.reason.clone()),
    ];
    out.card("Batch job", &fields)?;
    let mut json = JsonObject::from_object(&out.to_json(&found)?);
    if closed > 0 {
        json = json.json("alreadyClosed", &closed.to_string());
    }
    match left {
        Ok(0) => {}
        Ok(count) => {
            let matching =
                counted_as(count, "open workflow still matches", "open workflows still match");
            printer::warn(&format!(
                "{matching} the filter. A job does not reach workflows that start after it. To hold new ones, run \
                 `everspan pause --workflow-type TYPE{}`, then terminate them again",
                session.target_flags()
            ));
            json = json.json("stillMatching", &count.to_string());
        }
        Err(error) => {
            printer::warn(&format!("cannot count the workflows that still match: {error}"))
        }
    }
    out.json(&json.finish())
}

fn rate_text(per_second: f64) -> String {
    if per_second > 0.0 {
        format!("{per_second} per second")
    } else {
        "as idle capacity allows".into()
    }
}

/// None from a Temporal server.
async fn details(session: &Session<'_>, job: &JobFlag) -> Option<BatchJobDetails> {
    let (namespace, job_id) = (session.namespace(), job.job_id.clone());
    let request = session.with_headers(DescribeBatchJobRequest { namespace, job_id });
    Some(session.admin().await.ok()?.describe_batch_job(request).await.ok()?.into_inner())
}

async fn update(session: &Session<'_>, job: &JobFlag, per_second: f64) -> Result<()> {
    let (namespace, job_id) = (session.namespace(), job.job_id.clone());
    let request = session.with_headers(UpdateBatchJobRequest { namespace, job_id, per_second });
    session.admin().await?.update_batch_job(request).await.map_err(ClientError::Call)?;
    print(session, job).await
}

/// The number of open workflows that match the filter of a completed termination job. Zero for any other job.
// The server reports the deprecated type for jobs that older clients can start.
#[allow(deprecated)]
async fn count_still_matching(
    session: &Session<'_>,
    job: &api::DescribeBatchOperationResponse,
) -> Result<i64> {
    use BatchOperationType::{Terminate, TerminateWorkflow};
    let is_termination = matches!(job.operation_type(), Terminate | TerminateWorkflow);
    if !is_termination || job.state() != BatchOperationState::Completed || job.query.is_empty() {
        return Ok(0);
    }
    let again = api::StartBatchOperationRequest {
        visibility_query: job.query.clone(),
        ..Default::default()
    };
    let (namespace, query) = (session.namespace(), everspan_rpcs::batch::filter(&again));
    Ok(session.call(&api::CountWorkflowExecutionsRequest { namespace, query }).await?.count)
}

/// Waits until the count of a stopped job stays the same. The job stores it once more, after its last calls have ended.
async fn await_last_count(session: &Session<'_>, job: &JobFlag) -> Result<()> {
    let mut before = describe(session, job).await?.complete_operation_count;
    loop {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        let now = describe(session, job).await?.complete_operation_count;
        if std::mem::replace(&mut before, now) == now {
            return Ok(());
        }
    }
}

async fn terminate(session: &Session<'_>, job: &JobFlag, reason: &str) -> Result<()> {
    let has_ended =
        async || Ok(describe(session, job).await?.state() != BatchOperationState::Running);
    if has_ended().await? {
        return Err(ClientError::Outcome(format!(
            "the batch job {} has already ended",
            job.job_id
        )));
    }
    let request = api::StopBatchOperationRequest {
        namespace: session.namespace(),
        job_id: job.job_id.clone(),
        reason: reason.to_owned(),
        identity: session.identity(),
    };
    session.call_unless_done(&request, has_ended).await?;
    await_last_count(session, job).await?;
    session.out.line("Stopped the batch job")?;
    print(session, job).await
}
