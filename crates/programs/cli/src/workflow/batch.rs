//! Starts a batch job for the workflows that match `--query`.

use everspan_proto::workflowservice::{self as api, start_batch_operation_request::Operation};
use everspan_rpcs::batch::ReplacedRuns;
use tonic::Code;
use uuid::Uuid;

use super::{
    error::{ClientError, Result},
    flags::TargetFlags,
    json::JsonObject,
    printer,
    session::Session,
};
use crate::plural::pluralize;

pub(crate) async fn start(
    session: &Session<'_>,
    target: &TargetFlags,
    operation: Operation,
) -> Result<()> {
    start_with_preview(session, target, operation, async {}).await
}

/// Like [`start`]. It awaits `preview` before the question.
pub(super) async fn start_with_preview(
    session: &Session<'_>,
    target: &TargetFlags,
    operation: Operation,
    preview: impl Future<Output = ()>,
) -> Result<()> {
    let (out, job_id) = (&session.out, Uuid::new_v4().to_string());
    let request = api::StartBatchOperationRequest {
        namespace: session.namespace(),
        visibility_query: target.query.clone().unwrap_or_default(),
        job_id: job_id.clone(),
        reason: target.reason(),
        max_operations_per_second: target.rps.unwrap_or_default(),
        operation: Some(operation),
        ..Default::default()
    };
    if !target.yes && out.is_json() {
        return Err(ClientError::Input("with JSON output, a batch job needs --yes".into()));
    }
    let (action, count) = action(session, &request, target.yes).await?;
    preview.await;
    session.confirm(&action, target.yes).await?;
    if !target.yes {
        confirm_growth(session, &request, count).await?;
    }
    // The server would run a finished job again under the same ID.
    let describe = api::DescribeBatchOperationRequest {
        namespace: session.namespace(),
        job_id: job_id.clone(),
    };
    let exists = async || match session.call(&describe).await {
        Err(ClientError::Call(status)) if status.code() == Code::NotFound => Ok(false),
        reply => reply.map(|_| true),
    };
    session.call_unless_done(&request, exists).await?;
    out.line(&format!("Started batch job {job_id}"))?;
    out.line(&format!(
        "For its progress: everspan batch describe --job-id {job_id}{}",
        session.target_flags()
    ))?;
    out.json(&JsonObject::default().text("batchJobId", &job_id).finish())
}

/// Asks again if more runs match than the user has agreed to. They may keep coming, so this question covers those too.
async fn confirm_growth(
    session: &Session<'_>,
    job: &api::StartBatchOperationRequest,
    confirmed: u64,
) -> Result<()> {
    let (action, count) = action(session, job, false).await?;
    if count <= confirmed {
        return Ok(());
    }
    printer::warn(&format!("{} more match now, and nothing has changed yet", count - confirmed));
    let action = action.trim_end_matches(',');
    session.confirm(&format!("{action}, and any that match until the job starts,"), false).await
}

/// What the job does, and to how many. With `--yes`, a count that fails does not stop the job.
async fn action(
    session: &Session<'_>,
    job: &api::StartBatchOperationRequest,
    yes: bool,
) -> Result<(String, u64)> {
    let (verb, kind) = match job.operation {
        Some(Operation::SignalOperation(_)) => ("Signal", "open workflow"),
        Some(Operation::CancellationOperation(_)) => ("Cancel", "open workflow"),
        Some(Operation::TerminationOperation(_)) => ("Terminate", "open workflow"),
        Some(Operation::DeletionOperation(_)) => ("Delete", "run"),
        Some(Operation::UnpauseActivitiesOperation(_)) => {
            ("Unpause activities of", "open workflow")
        }
        _ => ("Reset", "run"),
    };
    match count(session, job, kind).await {
        Err(ClientError::Call(status)) if yes && !is_mistake(status.code()) => {
            printer::warn(&format!("the count failed: {}", status.message()));
            Ok((format!("{verb} an unknown number of {kind}s"), 0))
        }
        counted => counted.map(|(words, count)| (format!("{verb} {words}"), count)),
    }
}

fn is_mistake(code: Code) -> bool {
    matches!(code, Code::InvalidArgument | Code::NotFound | Code::Unauthenticated)
}

/// The number of runs that the job changes, in words and as a number.
async fn count(
    session: &Session<'_>,
    job: &api::StartBatchOperationRequest,
    kind: &str,
) -> Result<(String, u64)> {
    let count = async |query: String| {
        let request = api::CountWorkflowExecutionsRequest { namespace: session.namespace(), query };
        session.call(&request).await.map(|reply| reply.count)
    };
    // The user's own filter goes first, so that an error points into it.
    count(job.visibility_query.clone()).await?;
    let count = count(everspan_rpcs::batch::filter(job)).await?;
    let mut replaced = ReplacedRuns::default();
    if matches!(job.operation, Some(Operation::ResetOperation(_))) {
        replaced = ReplacedRuns::find(
            &job.namespace,
            &job.visibility_query,
            async |list| session.call(&list).await.ok(),
            async |describe| session.call(&describe).await.ok(),
        )
        .await;
    }
    let count = count.unsigned_abs().saturating_sub(replaced.count);
    let others = match replaced.count {
        0 => String::new(),
        spared => format!(", but not {spared} that later runs have replaced,"),
    };
    Ok((format!("{}{}{others}", replaced.qualifier(), pluralize(count, kind)), count))
}
