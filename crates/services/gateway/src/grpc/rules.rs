//! Workflow rules: they keep matching activities from starting until an operator intervenes.

use everspan_clock::now;
use everspan_meta::{BatchName, BatchOrder, Namespace, Rule};
use everspan_proto::{
    rules::{WorkflowRule, WorkflowRuleSpec},
    workflowservice::{self as api, trigger_workflow_rule_request::Rule as Triggered},
};
use everspan_rpcs::batch;
use everspan_types::{Error, Result};
use everspan_visibility::RuleQuery;
use uuid::Uuid;

use super::{CallContext, Frontend};
use crate::validate;

/// Prefix of the job ID of a batch operation that triggers a rule. The API has no such operation, so the reason
/// carries the rule's ID.
const RULE_JOB: &str = "workflow-rule-";
/// Filter of a rule that names no workflows.
const ANY_WORKFLOW: &str = "ExecutionStatus = 'Running' OR ExecutionStatus = 'Paused'";

impl Frontend {
    pub(crate) async fn create_workflow_rule(
        &self,
        cx: CallContext,
        r: api::CreateWorkflowRuleRequest,
    ) -> Result<api::CreateWorkflowRuleResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let Some(spec) = r.spec else {
            return Err(Error::invalid("Rule Specification is not set."));
        };
        self.check_rule_id(&spec.id)?;
        check_spec(&spec)?;
        let api::CreateWorkflowRuleRequest {
            request_id, identity, description, force_scan, ..
        } = r;
        let create_time = Some(now().to_proto());
        let rule = WorkflowRule {
            create_time,
            spec: Some(spec),
            created_by_identity: identity,
            description,
        };
        let rule = Rule { namespace: namespace.id, rule, request_id };
        let rule = self.meta().create_rule(now(), rule).await?;
        let mut job_id = String::new();
        if force_scan {
            match self.scan(&cx, &namespace, &rule).await {
                Ok(id) => job_id = id,
                Err(error) => {
                    // Undo the creation, so that the client can retry. Keep a rule that an earlier request created.
                    if rule.rule.create_time == create_time {
                        self.meta().delete_rule(namespace.id, rule.id().to_owned()).await?;
                    }
                    return Err(error);
                }
            }
        }
        Ok(api::CreateWorkflowRuleResponse { rule: Some(rule.rule.clone()), job_id })
    }

    /// Starts a batch operation that triggers a rule for all open workflows. There is one for each rule, so the
    /// call is idempotent. Returns the job ID.
    async fn scan(&self, cx: &CallContext, namespace: &Namespace, rule: &Rule) -> Result<String> {
        let spec = rule.rule.spec.clone().unwrap_or_default();
        let made = rule.rule.create_time.map(|at| at.to_string()).unwrap_or_default();
        let id = Uuid::new_v5(&namespace.id.0, format!("{made} {}", spec.id).as_bytes());
        let job_id = format!("{RULE_JOB}{id}");
        let workflows = spec.visibility_query.trim();
        let request = api::StartBatchOperationRequest {
            namespace: namespace.name.clone(),
            visibility_query: if workflows.is_empty() { ANY_WORKFLOW } else { workflows }.into(),
            job_id: job_id.clone(),
            reason: spec.id,
            ..Default::default()
        };
        self.parse(namespace, &batch::filter(&request))?;
        let name = BatchName { namespace: namespace.id, job_id: job_id.clone() };
        let request = Box::new(request);
        let order = BatchOrder { id: Uuid::new_v4(), start_time: cx.now, request };
        match self.meta().start_batch(name, order, self.limits().batches_max, None).await {
            Ok(()) | Err(Error::AlreadyStarted { .. }) => Ok(job_id),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn trigger_workflow_rule(
        &self,
        cx: CallContext,
        r: api::TriggerWorkflowRuleRequest,
    ) -> Result<api::TriggerWorkflowRuleResponse> {
        let workflow_id = validate::execution(r.execution.as_ref())?.to_owned();
        let namespace = self.namespace(&r.namespace)?;
        match &r.rule {
            Some(Triggered::Id(id)) => {
                self.check_rule_id(id)?;
                let snapshot = self.meta().snapshot_if_led().await?;
                if snapshot.rule(namespace.id, id)?.is_expired(now()) {
                    return Err(Error::FailedPrecondition("the workflow rule has expired".into()));
                }
            }
            Some(Triggered::Spec(spec)) => check_spec(spec)?,
            None => {
                return Err(Error::invalid("Either a rule's ID or its specification must be set."));
            }
        }
        self.send_request(&cx, &namespace, &workflow_id, r).await
    }

    pub(crate) async fn describe_workflow_rule(
        &self,
        _: CallContext,
        r: api::DescribeWorkflowRuleRequest,
    ) -> Result<api::DescribeWorkflowRuleResponse> {
        let namespace = self.namespace(&r.namespace)?;
        self.check_rule_id(&r.rule_id)?;
        let snapshot = self.meta().snapshot_if_led().await?;
        let rule = snapshot.rule(namespace.id, &r.rule_id)?;
        Ok(api::DescribeWorkflowRuleResponse { rule: Some(rule.rule.clone()) })
    }

    pub(crate) async fn delete_workflow_rule(
        &self,
        _: CallContext,
        r: api::DeleteWorkflowRuleRequest,
    ) -> Result<api::DeleteWorkflowRuleResponse> {
        let namespace = self.namespace(&r.namespace)?;
        self.check_rule_id(&r.rule_id)?;
        self.meta().delete_rule(namespace.id, r.rule_id).await?;
        Ok(api::DeleteWorkflowRuleResponse {})
    }

    pub(crate) async fn list_workflow_rules(
        &self,
        _: CallContext,
        r: api::ListWorkflowRulesRequest,
    ) -> Result<api::ListWorkflowRulesResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let snapshot = self.meta().snapshot_if_led().await?;
        // There are few rules, so one page has them all.
        let rules = snapshot.rules_of(namespace.id).map(|rule| rule.rule.clone()).collect();
        Ok(api::ListWorkflowRulesResponse { rules, ..Default::default() })
    }

    fn check_rule_id(&self, id: &str) -> Result<()> {
        if id.is_empty() {
            return Err(Error::invalid("Workflow Rule ID is not set."));
        }
        if id.len() > self.limits().id_length_max {
            return Err(Error::invalid("Workflow Rule ID length exceeds limit."));
        }
        Ok(())
    }
}

/// Validates a rule's conditions and actions.
fn check_spec(spec: &WorkflowRuleSpec) -> Result<()> {
    let Some(trigger) = &spec.trigger else {
        return Err(Error::invalid("a workflow rule needs a trigger"));
    };
    if spec.actions.is_empty() || spec.actions.iter().any(|action| action.variant.is_none()) {
        return Err(Error::invalid("a workflow rule needs an action"));
    }
    RuleQuery::parse(&spec.visibility_query, Rule::predicate(trigger)).map(drop)
}
