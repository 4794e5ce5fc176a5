//! `everspan workflow list` and `count`.
//!
//! If a request fails partway through a listing, the JSON array is left unclosed.

use std::collections::HashSet;

use bytes::Bytes;
use clap::Args;
use everspan_client::terminal::Overflow;
use everspan_history::Standstill;
use everspan_proto::{workflow::WorkflowExecutionInfo, workflowservice as api};
use everspan_types::filter::ListOrder;

use super::{
    error::Result,
    printer,
    session::{self, Session},
    text,
};

/// Workflows in a page, unless the user chooses.
const PAGE_SIZE: u32 = 1_000;
/// Most open runs that a list tracks. Later ones may appear twice.
const OPEN_RUNS_MAX: usize = 1_000_000;

#[derive(Debug, Args)]
pub(crate) struct ListFlags {
    /// A filter, such as "ExecutionStatus = 'Running' AND WorkflowType = 'Order'". It may end in ORDER BY StartTime
    /// or ORDER BY CloseTime, with ASC or DESC
    #[arg(long, short = 'q', value_name = "FILTER")]
    query: Option<String>,
    /// Maximum number of workflows to show; 0 is all
    #[arg(long, value_name = "N", default_value = "0")]
    limit: usize,
    /// Maximum number of workflows to fetch in one call
    #[arg(long, value_name = "N")]
    page_size: Option<u32>,
    /// List archived workflows, on a server that has archives
    #[arg(long)]
    archived: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CountFlags {
    /// A filter. It may end in GROUP BY and a keyword, such as ExecutionStatus or WorkflowType
    #[arg(long, short = 'q', value_name = "FILTER")]
    query: Option<String>,
}

/// The IDs of the open runs so far. The server lists open runs first, and lists one again if it closes meanwhile.
#[derive(Default)]
struct ListedOpenRuns(HashSet<String>);

impl ListedOpenRuns {
    /// Records a run. Returns false if it was listed before.
    fn insert(&mut self, info: &WorkflowExecutionInfo) -> bool {
        let Some(run) = &info.execution else { return true };
        let is_new = !self.0.contains(&run.run_id);
        if session::is_open(info.status()) && self.0.len() < OPEN_RUNS_MAX {
            self.0.insert(run.run_id.clone());
        }
        is_new
    }
}

pub(super) async fn list(session: &Session<'_>, flags: &ListFlags) -> Result<()> {
    let out = &session.out;
    let columns = [Overflow::Keep, Overflow::CutMiddle, Overflow::CutEnd, Overflow::Keep];
    let order = flags.query.as_deref().and_then(ListOrder::split);
    let is_by_close = order.is_some_and(|(_, order)| order.is_by_close());
    let time = if is_by_close { "CLOSED" } else { "STARTED" };
    let mut table = out.table(&["STATUS", "WORKFLOW ID", "TYPE", time], &columns);
    let mut json = out.json_list();
    let limit = if flags.limit == 0 { usize::MAX } else { flags.limit };
    let (mut token, mut shown) = (Bytes::new(), 0);
    let mut open_runs = ListedOpenRuns::default();
    loop {
        let (mut executions, next) = page(session, flags, token, limit).await?;
        executions.retain(|info| open_runs.insert(info));
        executions.truncate(limit - shown);
        shown += executions.len();
        if out.is_json() {
            executions.iter().try_for_each(|info| json.print(&out.to_json(info)?))?;
        } else {
            let row = |info: WorkflowExecutionInfo| {
                vec![
                    Standstill::of(&info)
                        .map_or_else(|| text::status(info.status()), |mode| mode.name().into()),
                    info.execution.unwrap_or_default().workflow_id,
                    info.r#type.unwrap_or_default().name,
                    out.time(if is_by_close { info.close_time } else { info.start_time }),
                ]
            };
            table.print(executions.into_iter().map(row).collect())?;
        }
        token = next;
        if token.is_empty() || shown == limit {
            break;
        }
    }
    if shown == 0 && !out.is_json() {
        printer::warn(&format!("no workflows found in the namespace {}", session.namespace()));
    }
    json.finish()
}

async fn page(
    session: &Session<'_>,
    flags: &ListFlags,
    next_page_token: Bytes,
    limit: usize,
) -> Result<(Vec<WorkflowExecutionInfo>, Bytes)> {
    let (namespace, query) = (session.namespace(), flags.query.clone().unwrap_or_default());
    let size = flags.page_size.filter(|size| *size > 0).unwrap_or(PAGE_SIZE) as usize;
    let page_size = i32::try_from(size.min(limit)).unwrap_or(i32::MAX);
    if flags.archived {
        let request = api::ListArchivedWorkflowExecutionsRequest {
            namespace,
            page_size,
            next_page_token,
            query,
        };
        return session.call(&request).await.map(|page| (page.executions, page.next_page_token));
    }
    let request =
        api::ListWorkflowExecutionsRequest { namespace, page_size, next_page_token, query };
    session.call(&request).await.map(|page| (page.executions, page.next_page_token))
}

pub(super) async fn count(session: &Session<'_>, flags: &CountFlags) -> Result<()> {
    let (namespace, query) = (session.namespace(), flags.query.clone().unwrap_or_default());
    let mut reply = session.call(&api::CountWorkflowExecutionsRequest { namespace, query }).await?;
    let out = &session.out;
    out.line(&format!("Total: {}", reply.count))?;
    for group in &mut reply.groups {
        let values = group.group_values.iter().map(|value| text::prose(Some(value)));
        out.line(&format!("  {}: {}", values.collect::<Vec<_>>().join(", "), group.count))?;
        // A payload with a type has no shorthand.
        for value in &mut group.group_values {
            value.metadata.remove("type");
        }
    }
    out.json(&out.to_json(&reply)?)
}

#[cfg(test)]
mod tests {
    use everspan_proto::{common::WorkflowExecution, enums::WorkflowExecutionStatus as Status};

    use super::*;

    #[test]
    fn a_run_that_closes_during_a_list_appears_once() {
        let mut open_runs = ListedOpenRuns::default();
        let listed = [("a", Status::Running), ("b", Status::Completed), ("a", Status::Completed)];
        let shown = listed.map(|(run_id, status)| {
            let execution =
                Some(WorkflowExecution { workflow_id: "w".into(), run_id: run_id.into() });
            let status = status.into();
            open_runs.insert(&WorkflowExecutionInfo { execution, status, ..Default::default() })
        });
        assert_eq!(shown, [true, true, false]);
    }
}
