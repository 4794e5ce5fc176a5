//! `everspan workflow erase`.

use clap::{ArgGroup, Args};
use everspan_admin_api::{GetArchiveRequest, MatchingRunsRequest};
use everspan_client::connect::message_of;
use uuid::Uuid;

use super::{
    error::{ClientError, Result},
    flags::not_blank,
    json::JsonObject,
    printer,
    session::Session,
};
use crate::matching_runs::{all_pages, filter_of, runs};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true).args(["workflow_id", "query"])))]
pub(crate) struct EraseFlags {
    /// Workflow ID
    #[arg(long, short = 'w', value_name = "ID", value_parser = not_blank)]
    workflow_id: Option<String>,
    /// Run ID [default: all runs of the workflow ID]
    #[arg(long, short = 'r', value_name = "ID", conflicts_with = "query")]
    run_id: Option<Uuid>,
    /// Erase all runs that match this filter
    #[arg(long, short = 'q', value_name = "FILTER", value_parser = not_blank)]
    query: Option<String>,
    /// Erase without confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

pub(super) async fn erase(session: &Session<'_>, flags: &EraseFlags) -> Result<()> {
    let by_id = flags.workflow_id.as_ref().map(|id| filter_of(id, flags.run_id));
    let (namespace, query) =
        (session.namespace(), by_id.or_else(|| flags.query.clone()).unwrap_or_default());
    let mut client = session.admin().await?;
    let status = GetArchiveRequest { namespace: namespace.clone(), ..Default::default() };
    let status = client.get_archive(session.with_headers(status)).await;
    let status = status.map_err(ClientError::Call)?.into_inner();
    if !status.exists {
        printer::warn(
            "the namespace has no archive. Restoring an earlier full backup into a new cluster brings the runs back",
        );
    }

    let request = MatchingRunsRequest { namespace, query, ..Default::default() };
    let mut call =
        async |page: MatchingRunsRequest| client.erase_runs(session.with_headers(page)).await;
    let dry_run = MatchingRunsRequest { is_dry_run: true, ..request.clone() };
    let count = all_pages(dry_run.clone(), &mut call).await.map_err(ClientError::Call)?;
    if count == 0 && flags.workflow_id.is_some() {
        return Err(ClientError::Outcome(format!(
            "the namespace {} has no such run",
            request.namespace
        )));
    }
    session.confirm(&format!("Erase {} permanently", runs(count)), flags.yes).await?;
    let count = all_pages(request, &mut call).await.map_err(|status| {
        ClientError::Outcome(format!(
            "the erasure is not complete, so repeat it: {}",
            message_of(&status)
        ))
    })?;
    let left = all_pages(dry_run, &mut call).await.map_err(ClientError::Call)?;
    if left > 0 {
        let what = format!("the filter still matches {}, so repeat the erasure", runs(left));
        return Err(ClientError::Outcome(what));
    }
    session.out.line(&format!("Erased {}", runs(count)))?;
    session.out.json(&JsonObject::default().text("count", &count.to_string()).finish())
}
