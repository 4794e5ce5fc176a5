//! `everspan workflow retry`: plans all retries, asks, and then makes them one by one.

mod attempts;
mod entry;
mod failed;
mod waiting;

use std::{collections::HashSet, time::Duration};

use clap::{ArgGroup, Args};
use everspan_history::reset::{UNDONE_STEPS_ADVICE, retryable_statuses};
use everspan_proto::{common::WorkflowExecution, workflowservice as api};
use everspan_types::retry_now;
use futures::{StreamExt, stream};
use tokio::time::MissedTickBehavior;
use tonic::Code;
use uuid::Uuid;

use self::{
    attempts::LostWorkers,
    entry::{RetryEntry, RetryStatus},
};
use super::{
    error::{ClientError, Result},
    flags::{self, not_blank},
    printer,
    session::{self, Session},
};
use crate::plural::pluralize;

/// Runs that are read at a time.
const AT_ONCE: usize = 8;
const PAGE_SIZE: i32 = 1_000;
/// Planned retries after which the command reads no further page.
const ENTRIES_MAX: usize = 100_000;
/// The runs that `--now` reads. No search attribute marks an activity that has failed only once.
const RUNNING: &str = "ExecutionStatus = 'Running'";

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true).args(["workflow_id", "query"])))]
pub(crate) struct RetryFlags {
    /// Workflow ID
    #[arg(long, short = 'w', value_name = "ID", value_parser = not_blank)]
    workflow_id: Option<String>,
    /// Run ID [default: the latest run]
    #[arg(long, short = 'r', value_name = "ID", value_parser = not_blank, conflicts_with = "query")]
    run_id: Option<String>,
    /// Retry all failed and timed-out workflows that match this filter, or with --now all running ones
    #[arg(long, short = 'q', value_name = "FILTER", value_parser = not_blank)]
    query: Option<String>,
    /// Go back to the first activity or child workflow of this type, instead of the step that failed. Use it for
    /// workflows that undid earlier steps after the failure
    #[arg(long, value_name = "NAME", value_parser = not_blank, conflicts_with = "now")]
    from_step: Option<String>,
    /// Also retry workflows with a warning, such as an activity that would run twice
    #[arg(long, conflicts_with = "now")]
    include_warned: bool,
    /// Act on open workflows instead: immediately retry failing workflow tasks, and activities that are
    /// waiting for a retry
    #[arg(long)]
    now: bool,
    /// For --now: end and retry the running activities of this worker instead, which you know is gone. Repeatable
    #[arg(long, value_name = "IDENTITY", value_parser = not_blank, requires = "now")]
    #[arg(conflicts_with_all = ["include_warned", "reason"])]
    worker: Vec<String>,
    /// Show what would be retried, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Reason that the server records
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, conflicts_with = "now")]
    reason: Option<String>,
    /// Maximum retries per second
    #[arg(long, value_name = "N", default_value = "50")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rps: u32,
    /// Retry the workflows of a filter without confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

pub(super) async fn retry(session: &Session<'_>, flags: &RetryFlags) -> Result<()> {
    if flags.query.is_some() && session.out.is_json() && !flags.yes && !flags.dry_run {
        return Err(ClientError::Input("with JSON output, a filter needs --yes".into()));
    }
    let lost =
        if flags.now { Some(LostWorkers::find(session, &flags.worker).await?) } else { None };
    let (mut entries, is_cut) = match &flags.query {
        Some(query) => plan_all(session, flags, query, lost.as_ref()).await?,
        None => (plan_one(session, flags, lost.as_ref()).await?, false),
    };
    for entry in entries.iter_mut().filter(|e| !e.warnings.is_empty() && !flags.include_warned) {
        let is_compensated = entry.warnings.iter().any(|text| text.ends_with(UNDONE_STEPS_ADVICE));
        entry.skip(match is_compensated {
            true => "it has a warning; --from-step goes back further, and --include-warned retries it as it is",
            false => "it has a warning; --include-warned retries it",
        });
    }
    let planned = entries.iter().filter(|entry| entry.status == RetryStatus::Planned);
    let restarted: HashSet<_> =
        planned.flat_map(|entry| entry.restarted_children.clone()).collect();
    for entry in entries.iter_mut().filter(|entry| restarted.contains(&entry.workflow_id)) {
        entry.skip("the retry of its parent starts it again");
    }
    let ready = entries.iter().filter(|entry| entry.status == RetryStatus::Planned).count();
    let planned = pluralize(ready, if flags.now { "attempt" } else { "workflow" });
    let action = match entries.len() - ready {
        0 => format!("Retry {planned}"),
        skipped => format!("Retry {planned}, and skip {skipped},"),
    };
    match flags.query {
        _ if entries.is_empty() => printer::warn("the filter matches nothing to retry"),
        _ if flags.dry_run || ready == 0 => {}
        Some(_) => session.confirm(&action, flags.yes).await?,
        None => session.announce(&action),
    }
    let outcome = retry_all(session, flags, &mut entries).await;
    let expected = if flags.dry_run { RetryStatus::Planned } else { RetryStatus::Retried };
    let done = entries.iter().filter(|entry| entry.status == expected).count();
    // A single run that was named is expected to be retried.
    let obsolete =
        entries.iter().filter(|entry| entry.is_obsolete && flags.query.is_some()).count();
    let verb = if flags.dry_run { "would retry" } else { "retried" };
    let summary = format!("{verb} {done} of {}", entries.len());
    Err(ClientError::Outcome(match outcome {
        Err(error) => format!("{summary}, and then stopped: {error}"),
        Ok(()) if is_cut => {
            format!("{summary}. There may be more: run the command again, or narrow it")
        }
        Ok(()) if done + obsolete < entries.len() => summary,
        Ok(()) => return Ok(()),
    }))
}

/// The retries that a run needs: of its pending tasks with `--now`, or else of its failed step.
async fn plan(
    session: &Session<'_>,
    flags: &RetryFlags,
    run: &WorkflowExecution,
    lost: Option<&LostWorkers>,
) -> Result<Vec<RetryEntry>> {
    let Some(lost) = lost else {
        return failed::plan(session, run, flags.from_step.as_deref()).await.map(Vec::from_iter);
    };
    let described = session.describe(run).await?;
    let open =
        described.workflow_execution_info.as_ref().filter(|info| session::is_open(info.status()));
    let Some(run) = open.and_then(|info| info.execution.as_ref()) else { return Ok(Vec::new()) };
    Ok(match lost.are_named() {
        true => attempts::plan(run, &described.pending_activities, lost),
        false => waiting::plan(run, &described).into_iter().collect(),
    })
}

async fn plan_one(
    session: &Session<'_>,
    flags: &RetryFlags,
    lost: Option<&LostWorkers>,
) -> Result<Vec<RetryEntry>> {
    let run = WorkflowExecution {
        workflow_id: flags.workflow_id.clone().unwrap_or_default(),
        run_id: flags.run_id.clone().unwrap_or_default(),
    };
    let entries = plan(session, flags, &run, lost).await?;
    let why: &str = match lost {
        _ if !entries.is_empty() => return Ok(entries),
        Some(lost) => &attempts::why_none(session, &run, lost).await?,
        None => {
            "only the latest run of a workflow can be retried, and only if it failed or timed out, or exceeded a size limit. \
             For a stuck workflow, add --now"
        }
    };
    Err(ClientError::Outcome(why.into()))
}

/// The retries of a filter, and whether it has more.
async fn plan_all(
    session: &Session<'_>,
    flags: &RetryFlags,
    query: &str,
    lost: Option<&LostWorkers>,
) -> Result<(Vec<RetryEntry>, bool)> {
    let mut request = api::ListWorkflowExecutionsRequest {
        namespace: session.namespace(),
        page_size: 1,
        query: query.to_owned(),
        ..Default::default()
    };
    // The user's own filter goes first, so that an error points into it.
    session.call(&request).await?;
    request.query =
        format!("({query}) AND {}", lost.map_or(retryable_statuses(query), |_| RUNNING));
    request.page_size = PAGE_SIZE;
    let (mut entries, mut planned) = (Vec::new(), HashSet::new());
    loop {
        let page = session.call(&request).await?;
        let runs = stream::iter(page.executions.into_iter().filter_map(|info| info.execution));
        let plans = runs.map(|run| async move { (plan(session, flags, &run, lost).await, run) });
        let mut plans = plans.buffered(AT_ONCE);
        while let Some((found, run)) = plans.next().await {
            let found = match found {
                Err(ClientError::Call(status)) if status.code() == Code::NotFound => continue,
                Err(error) if is_of_one_run(&error) => {
                    let mut entry = RetryEntry::new(&run);
                    entry.skip(&format!("it cannot be read: {error}"));
                    vec![entry]
                }
                found => found?,
            };
            if !found.is_empty() && planned.insert(run.run_id) {
                entries.extend(found);
            }
        }
        if page.next_page_token.is_empty() || entries.len() >= ENTRIES_MAX {
            return Ok((entries, !page.next_page_token.is_empty()));
        }
        request.next_page_token = page.next_page_token;
    }
}

/// True if a call had no effect, and calls for other runs may succeed.
fn is_of_one_run(error: &ClientError) -> bool {
    use Code::{DataLoss, FailedPrecondition, InvalidArgument, NotFound};
    matches!(error, ClientError::Call(status)
        if matches!(status.code(), DataLoss | FailedPrecondition | InvalidArgument | NotFound))
}

/// Makes the planned retries, and prints each entry.
async fn retry_all(
    session: &Session<'_>,
    flags: &RetryFlags,
    entries: &mut [RetryEntry],
) -> Result<()> {
    let reason = flags.reason.as_deref().unwrap_or("Retry from the failed step");
    let (command_id, ..) = Uuid::new_v4().as_fields();
    let reason = format!("{}: {reason} (command {command_id:08x})", flags::user());
    let mut turns = tokio::time::interval(Duration::from_secs(1) / flags.rps);
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut json = session.out.json_list();
    for entry in entries {
        if entry.status == RetryStatus::Planned && !flags.dry_run {
            turns.tick().await;
            let outcome = match entry.attempt_start {
                Some(started) => attempts::retry(session, entry, started).await,
                None if flags.now => waiting::retry(session, entry).await,
                None => failed::retry(session, entry, &reason).await,
            };
            match outcome {
                Err(ClientError::Call(status)) if flags.now && status.code() == Code::NotFound => {
                    entry.skip_as_obsolete(status.message());
                }
                Err(error) if is_of_one_run(&error) => {
                    entry.skip(retry_now::explain(&error.to_string()))
                }
                Err(error) => return json.finish().and(Err(error)),
                Ok(()) => {}
            }
        }
        entry.lines().iter().try_for_each(|line| session.out.line(line))?;
        if session.out.is_json() {
            json.print(&serde_json::to_string(entry)?)?;
        }
    }
    json.finish()
}
