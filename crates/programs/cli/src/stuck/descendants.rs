//! Finds the stuck children of one workflow, and their stuck children in turn.

use std::collections::VecDeque;

use everspan_admin_api::{ListStuckRequest, StuckGroup};
use everspan_client::{
    connect::{Client, Connection, user_message},
    terminal::escape,
};
use everspan_proto::{
    common::WorkflowExecution,
    workflowservice::{
        DescribeWorkflowExecutionRequest, workflow_service_client::WorkflowServiceClient,
    },
};
use serde::Serialize;

use super::wrap_text;

/// Most descendants that are checked. Each takes two calls.
const CHECKS_MAX: usize = 50;

#[derive(Default, Serialize)]
pub(super) struct Descendants {
    #[serde(rename = "stuck_descendants", skip_serializing_if = "Vec::is_empty")]
    stuck: Vec<StuckDescendant>,
    /// Why some descendants were not checked. Empty if all were.
    #[serde(rename = "unchecked_descendants", skip_serializing_if = "String::is_empty")]
    unchecked: String,
}

#[derive(Serialize)]
struct StuckDescendant {
    workflow_id: String,
    parent_workflow_id: String,
    groups: Vec<StuckGroup>,
}

impl Descendants {
    /// Checks the nearest descendants first.
    pub(super) async fn check(
        mut admin: Client,
        mut workflows: WorkflowServiceClient<Connection>,
        namespace: &str,
        workflow_id: &str,
    ) -> Self {
        let (mut found, mut checks) = (Self::default(), 0);
        let mut queue = VecDeque::from([(None, workflow_id.to_owned())]);
        while let Some((parent, id)) = queue.pop_front() {
            if let Some(parent_workflow_id) = parent {
                if checks == CHECKS_MAX {
                    found.unchecked = format!("there are more than {CHECKS_MAX}");
                    break;
                }
                checks += 1;
                // A child may have continued as new, so this checks its latest run.
                let request = ListStuckRequest {
                    namespace: namespace.to_owned(),
                    workflow_id: id.clone(),
                    ..Default::default()
                };
                match admin.list_stuck(request).await.map(|reply| reply.into_inner().groups) {
                    Ok(groups) if groups.is_empty() => {}
                    Ok(groups) => found.stuck.push(StuckDescendant {
                        workflow_id: id.clone(),
                        parent_workflow_id,
                        groups,
                    }),
                    Err(status) => found.unchecked = format!("{id}: {}", user_message(status)),
                }
            }
            match started_children(&mut workflows, namespace, &id).await {
                Ok(children) => {
                    queue.extend(children.into_iter().map(|child| (Some(id.clone()), child)));
                }
                Err(error) => found.unchecked = format!("{id}: {error}"),
            }
        }
        found
    }

    pub(super) fn format(&self, width: usize) -> String {
        let mut lines = Vec::new();
        for StuckDescendant { workflow_id, parent_workflow_id, groups } in &self.stuck {
            lines.extend(groups.iter().map(|group| {
                format!(
                    "Child {workflow_id} of {parent_workflow_id} is stuck: {}",
                    group.message.clone()
                )
            }));
        }
        if !self.unchecked.is_empty() {
            lines.push(format!("Not all child workflows were checked: {}", self.unchecked));
        }
        lines.iter().map(|line| wrap_text("", &escape(line), width)).collect()
    }
}

/// The workflow IDs of the started children that an open workflow still waits for.
async fn started_children(
    workflows: &mut WorkflowServiceClient<Connection>,
    namespace: &str,
    workflow_id: &str,
) -> Result<Vec<String>, String> {
    let execution =
        WorkflowExecution { workflow_id: workflow_id.to_owned(), run_id: String::new() };
    let request = DescribeWorkflowExecutionRequest {
        namespace: namespace.to_owned(),
        execution: Some(execution),
    };
    let run =
        workflows.describe_workflow_execution(request).await.map_err(user_message)?.into_inner();
    let is_open = run.workflow_execution_info.is_some_and(|info| info.close_time.is_none());
    let started =
        run.pending_children.into_iter().filter(|child| is_open && !child.run_id.is_empty());
    Ok(started.map(|child| child.workflow_id).collect())
}
