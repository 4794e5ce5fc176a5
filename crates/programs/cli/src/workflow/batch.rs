//! Starts a batch job for the workflows that match `--query`.

use std::time::{Duration, Instant};

use everspan_proto::workflowservice::{self as api, start_batch_operation_request::Operation};
use everspan_rpcs::batch::ReplacedRuns;
use everspan_types::error_text::NO_VISIBILITY_ARCHIVAL;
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

/// Longest time for which archived runs are counted before the question.
const COUNT_TIME_MAX: Duration = Duration::from_secs(10);
/// Archived runs that one call lists.
const PAGE_SIZE: i32 = 1_000;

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
    let action = action(session, &request, target.yes).await?;
    preview.await;
    warn_about_rate(target.rps.unwrap_or_default());
    session.confirm(&action, target.yes).await?;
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

/// The API does not report the server's limit, so this compares with its default.
fn warn_about_rate(requested: f32) {
    let default = everspan_types::Limits::default().batch_executions_per_second_max;
    if f64::from(requested) > default as f64 {
        printer::warn(&format!(
            "the server caps --rps at limits.batch_executions_per_second_max, which is {default} by default. \
             `everspan batch update` raises the rate of a running job"
        ));
    }
}

/// What the job does, and to how many. With `--yes`, a count that fails does not stop the job.
async fn action(
    session: &Session<'_>,
    job: &api::StartBatchOperationRequest,
    yes: bool,
) -> Result<String> {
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
            Ok(format!("{verb} an unknown number of {kind}s"))
        }
        count => Ok(format!("{verb} {}", count?)),
    }
}

fn is_mistake(code: Code) -> bool {
    matches!(code, Code::InvalidArgument | Code::NotFound | Code::Unauthenticated)
}

/// The number of runs that the job changes, in words.
async fn count(
    session: &Session<'_>,
    job: &api::StartBatchOperationRequest,
    kind: &str,
) -> Result<String> {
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
    let archived = match job.operation {
        Some(Operation::DeletionOperation(_)) => count_archived(session, job).await?,
        _ => None,
    };
    let archived = archived.map(|count| format!(", and {count} from the archive,"));
    let spared = (replaced.count > 0)
        .then(|| format!(", but not {} that later runs have replaced,", replaced.count));
    let others = archived.or(spared).unwrap_or_default();
    Ok(format!("{}{}{others}", replaced.qualifier(), pluralize(count, kind)))
}

/// The number of archived runs that match, in words. None if the namespace has no archive.
async fn count_archived(
    session: &Session<'_>,
    job: &api::StartBatchOperationRequest,
) -> Result<Option<String>> {
    let mut request = api::ListArchivedWorkflowExecutionsRequest {
        namespace: session.namespace(),
        page_size: PAGE_SIZE,
        query: job.visibility_query.clone(),
        ..Default::default()
    };
    let (began, mut count) = (Instant::now(), 0);
    loop {
        let page = match session.call(&request).await {
            Err(ClientError::Call(status))
                if status.code() == Code::InvalidArgument
                    && status.message().contains(NO_VISIBILITY_ARCHIVAL) =>
            {
                return Ok(None);
            }
            page => page?,
        };
        count += page.executions.len();
        if page.next_page_token.is_empty() {
            return Ok(Some(count.to_string()));
        }
        if began.elapsed() >= COUNT_TIME_MAX {
            return Ok(Some(format!("at least {count} (the count was cut off)")));
        }
        request.next_page_token = page.next_page_token;
    }
}
