//! RPCs for workflow queries.
//!
//! A query failure of more than 4,000 bytes is truncated, because many clients accept only 16 kB of headers.

use std::{sync::Arc, time::Duration};

use everspan_meta::{DeploymentName, Namespace};
use everspan_proto::{
    common::WorkflowExecution,
    enums::{VersioningBehavior, WorkerDeploymentVersionStatus as Status},
    workflow::{WorkflowExecutionVersioningInfo, versioning_override::Override},
    workflowservice as api,
};
use everspan_types::{Error, Result, Version};
use tokio::time::{Instant, sleep, timeout};

use super::{CallContext, Frontend};
use crate::validate;

/// Time before its deadline at which a query fails with an error that gives the reason.
const QUERY_MARGIN: Duration = Duration::from_millis(5);
/// Wait after which the server checks whether any worker could answer a query.
const POLLER_CHECK_DELAY: Duration = Duration::from_secs(1);
/// Interval at which an unanswered query checks whether a node has failed.
const NODE_CHECK_INTERVAL: Duration = Duration::from_secs(3);

impl Frontend {
    pub(crate) async fn query_workflow(
        &self,
        cx: CallContext,
        r: api::QueryWorkflowRequest,
    ) -> Result<api::QueryWorkflowResponse> {
        let workflow_id = validate::execution(r.execution.as_ref())?.to_owned();
        let Some(query) = &r.query else {
            return Err(Error::invalid("WorkflowQuery is not set on request."));
        };
        if query.query_type.is_empty() {
            return Err(Error::invalid("QueryType is not set on request."));
        }
        let namespace = self.namespace(&r.namespace)?;
        self.check_blob(&namespace.name, query.query_args.as_ref())?;
        let execution = r.execution.clone().unwrap_or_default();
        let end = Instant::now() + cx.wait().saturating_sub(QUERY_MARGIN);
        let answer = self.unless_stopping(self.send_query(&cx, &namespace, &workflow_id, r));
        tokio::pin!(answer);
        if Instant::now() + POLLER_CHECK_DELAY < end {
            if let Ok(answer) = timeout(POLLER_CHECK_DELAY, &mut answer).await {
                return answer;
            }
            tokio::select! {
                answer = &mut answer => return answer,
                lost = self.lost_version(&cx, &namespace, execution) => {
                    if let Some(version) = lost {
                        return Err(Error::FailedPrecondition(format!(
                            "the workflow is pinned to version '{version}', which is drained and has no workers; \
                             deploy some to answer the query, or override the workflow's version"
                        )));
                    }
                }
            }
        }
        tokio::time::timeout_at(end, answer).await.unwrap_or_else(|_| {
            Err(Error::DeadlineExceeded("query timed out before a worker could process it".into()))
        })
    }

    /// Sends a query, and once more if nodes come or go meanwhile: its task may be lost with a worker's poll.
    async fn send_query(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        workflow_id: &str,
        request: api::QueryWorkflowRequest,
    ) -> Result<api::QueryWorkflowResponse> {
        let peers = &self.inner.peers;
        if peers.is_alone() {
            return self.send_request(cx, namespace, workflow_id, request).await;
        }
        let (view, copy) = (peers.view(), request.clone());
        let again = Box::pin(async {
            while Arc::ptr_eq(&view, &peers.view()) {
                sleep(NODE_CHECK_INTERVAL).await;
            }
            self.send_request(cx, namespace, workflow_id, copy).await
        });
        tokio::select! {
            answer = self.send_request(cx, namespace, workflow_id, request) => answer,
            Ok(answer) = again => Ok(answer),
        }
    }

    /// The version that a workflow is pinned to, if it has no workers any more.
    async fn lost_version(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        execution: WorkflowExecution,
    ) -> Option<Version> {
        let workflow_id = execution.workflow_id.clone();
        let call = api::DescribeWorkflowExecutionRequest {
            namespace: namespace.name.clone(),
            execution: Some(execution),
        };
        let described = self.send_request(cx, namespace, &workflow_id, call).await.ok()?;
        let version = pinned_to(described.workflow_execution_info?.versioning_info?)?;
        let snapshot = self.inner.meta.snapshot().clone();
        let known = snapshot
            .deployment(namespace.id, &version.deployment)
            .and_then(|deployment| deployment.versions.get(&version.build_id));
        let is_drained = known.is_none_or(|known| known.status() == Status::Drained);
        let name = DeploymentName { namespace: namespace.id, name: version.deployment.clone() };
        let is_lost = is_drained && !self.has_pollers(&snapshot, &name, &version).await.ok()?;
        is_lost.then_some(version)
    }
}

/// The only version whose workers may process a workflow's tasks.
fn pinned_to(info: WorkflowExecutionVersioningInfo) -> Option<Version> {
    let is_pinned = info.behavior() == VersioningBehavior::Pinned;
    let version = match info.versioning_override.and_then(|given| given.r#override) {
        Some(Override::Pinned(pinned)) => pinned.version,
        Some(Override::OneTime(once)) => once.target_deployment_version,
        Some(Override::AutoUpgrade(_)) => None,
        None => info.deployment_version.filter(|_| is_pinned),
    };
    version.as_ref().map(Version::from_proto)
}
