//! Copies what holds work back on purpose: the pauses of `everspan pause`, and workflow rules. They must be in place
//! before a run begins, or its work would start at once.

use bytes::Bytes;
use everspan_admin_api::{
    ConcurrencyLimit, ListConcurrencyLimitsRequest, PauseWorkRequest, ResumeWorkRequest,
};
use everspan_proto::{rules::WorkflowRule, workflowservice as api};

use crate::{error::Result, remote::Remote, source::Source, target::Target};

/// Pauses and workflow rules of a namespace.
pub(crate) struct Pauses {
    /// The limits that have a pause.
    limits: Vec<ConcurrencyLimit>,
    rules: Vec<WorkflowRule>,
}

impl Pauses {
    /// Those that `from` has and `to` lacks.
    pub(crate) async fn missing(from: Source<'_>, to: Target<'_>) -> Result<Self> {
        let mut missing = Self::of(from.remote, from.namespace).await?;
        if !(missing.limits.is_empty() && missing.rules.is_empty()) {
            let own = Self::of(to.remote, to.namespace).await?;
            missing
                .limits
                .retain(|limit| own.limits.iter().all(|other| other.scope != limit.scope));
            missing.rules.retain(|rule| own.rules.iter().all(|other| id_of(other) != id_of(rule)));
        }
        Ok(missing)
    }

    async fn of(remote: &Remote, namespace: &str) -> Result<Self> {
        let request = ListConcurrencyLimitsRequest {
            namespace: namespace.into(),
            include_pauses: true,
            ..Default::default()
        };
        let mut limits = or_none(remote.list_concurrency_limits(request).await)?.limits;
        limits.retain(|limit| limit.pause.is_some());
        let (mut rules, mut next_page_token) = (Vec::new(), Bytes::new());
        loop {
            let request =
                api::ListWorkflowRulesRequest { namespace: namespace.into(), next_page_token };
            let page = or_none(remote.list_workflow_rules(request).await)?;
            rules.extend(page.rules);
            next_page_token = page.next_page_token;
            if next_page_token.is_empty() {
                return Ok(Self { limits, rules });
            }
        }
    }

    /// A line of a report for each.
    pub(crate) fn descriptions(&self) -> impl Iterator<Item = String> {
        let pauses = self.limits.iter().map(|limit| format!("the pause of {}", limit.description));
        pauses.chain(self.rules.iter().map(|rule| format!("workflow rule {}", id_of(rule))))
    }

    pub(crate) async fn copy_to(self, to: Target<'_>) -> Result<()> {
        let namespace = || to.namespace.to_owned();
        for ConcurrencyLimit { scope, pause, .. } in self.limits {
            let pause = pause.unwrap_or_default();
            let request = PauseWorkRequest {
                namespace: namespace(),
                scope: scope.clone(),
                reason: pause.reason,
                identity: pause.identity,
            };
            to.remote.pause_work(request).await?;
            if let rate @ Some(_) = pause.resume_rate {
                to.remote
                    .resume_work(ResumeWorkRequest { namespace: namespace(), scope, rate })
                    .await?;
            }
        }
        for rule in self.rules {
            let request = api::CreateWorkflowRuleRequest {
                namespace: namespace(),
                // A call that is sent again must not fail as a duplicate.
                request_id: id_of(&rule).to_owned(),
                spec: rule.spec,
                identity: rule.created_by_identity,
                description: rule.description,
                force_scan: false,
            };
            to.remote.create_workflow_rule(request).await?;
        }
        Ok(())
    }
}

fn id_of(rule: &WorkflowRule) -> &str {
    rule.spec.as_ref().map_or("", |spec| &spec.id)
}

/// An empty list if the server lacks the feature, or the namespace, as it may during a dry run.
fn or_none<T: Default>(listed: Result<T>) -> Result<T> {
    match listed {
        Err(error) if error.is_unsupported() || error.is_not_found() => Ok(T::default()),
        listed => listed,
    }
}
