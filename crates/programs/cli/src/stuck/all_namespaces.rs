//! `everspan stuck --all-namespaces`.

use everspan_admin_api::{ListStuckRequest, StuckExecutions};
use everspan_client::{
    connect::{Client, Connection, user_message},
    terminal::{self, escape},
};
use everspan_proto::workflowservice::{
    ListNamespacesRequest, workflow_service_client::WorkflowServiceClient,
};
use futures::{StreamExt, stream};
use serde::Serialize;

use super::{StuckArgs, format_causes, is_fine, output_width, wrap_text};
use crate::plural::pluralize;

/// Number of namespaces that are checked at a time. Each check asks every shard.
const CONCURRENT_CHECKS: usize = 4;

#[derive(Serialize)]
struct NamespaceReport {
    namespace: String,
    #[serde(flatten)]
    found: StuckExecutions,
    /// Why the check failed. Empty if it succeeded.
    error: String,
}

impl NamespaceReport {
    /// True if there is no cause, warning or error to show.
    fn is_empty(&self) -> bool {
        is_fine(&self.found) && self.found.schedules.is_empty() && self.found.warnings.is_empty()
    }
}

/// Prints the report. Returns true if every namespace was checked, and nothing is stuck.
pub(super) async fn report(
    args: &StuckArgs,
    admin: &Client,
    workflows: WorkflowServiceClient<Connection>,
) -> Result<bool, String> {
    let checks = stream::iter(names(workflows).await?).map(|name| check(admin.clone(), name));
    let reports: Vec<NamespaceReport> = checks.buffered(CONCURRENT_CHECKS).collect().await;
    args.output.show(&reports, || format_reports(&reports, args.filters, terminal::width()))?;
    Ok(reports.iter().all(|report| is_fine(&report.found)))
}

async fn names(mut workflows: WorkflowServiceClient<Connection>) -> Result<Vec<String>, String> {
    let (mut request, mut names) = (ListNamespacesRequest::default(), Vec::new());
    loop {
        let page =
            workflows.list_namespaces(request.clone()).await.map_err(user_message)?.into_inner();
        names.extend(
            page.namespaces.into_iter().filter_map(|found| Some(found.namespace_info?.name)),
        );
        if page.next_page_token.is_empty() {
            names.sort();
            return Ok(names);
        }
        request.next_page_token = page.next_page_token;
    }
}

async fn check(mut admin: Client, namespace: String) -> NamespaceReport {
    let request = ListStuckRequest { namespace: namespace.clone(), ..Default::default() };
    let (found, error) = match admin.list_stuck(request).await {
        Ok(reply) => (reply.into_inner(), String::new()),
        Err(status) => {
            (StuckExecutions { is_cut: true, ..Default::default() }, user_message(status))
        }
    };
    NamespaceReport { namespace, found, error }
}

fn format_reports(
    reports: &[NamespaceReport],
    has_filters: bool,
    terminal_width: Option<usize>,
) -> String {
    let mut sections = Vec::new();
    for NamespaceReport { namespace, found, error } in reports.iter().filter(|r| !r.is_empty()) {
        let body = if error.is_empty() {
            format_causes(found, namespace, has_filters, terminal_width)
        } else {
            wrap_text("Not checked: ", &escape(error), output_width(terminal_width))
        };
        sections.push(format!("Namespace {}\n{body}", escape(namespace)));
    }
    let rest = reports.len() - sections.len();
    if rest > 0 || reports.is_empty() {
        let noun = if sections.is_empty() { "namespace" } else { "other namespace" };
        sections.push(format!("Nothing is stuck in {}\n", pluralize(rest, noun)));
    }
    sections.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_whose_check_failed_is_named_and_not_counted_as_fine() {
        let report = |namespace: &str, error: &str| NamespaceReport {
            namespace: namespace.into(),
            found: StuckExecutions { is_cut: !error.is_empty(), ..Default::default() },
            error: error.into(),
        };
        assert_eq!(
            format_reports(&[report("mail", ""), report("shop", "timed out")], false, None),
            "Namespace shop\nNot checked: timed out\n\nNothing is stuck in 1 other namespace\n"
        );
    }
}
