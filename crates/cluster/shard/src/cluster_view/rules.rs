//! Workflow rules, which pause the activities that they match.

use everspan_execution::{
    State,
    state::{Activity, pause::Pause},
};
use everspan_proto::rules::{WorkflowRule, workflow_rule_spec::Trigger};
use everspan_types::{NamespaceId, Time};
use everspan_visibility::{RuleQuery, RuleSubject, status_name};

use crate::cluster_view::ClusterView;

pub(crate) fn subject<'a>(state: &'a State, activity: &'a Activity) -> RuleSubject<'a> {
    let ended = activity.last_attempt_complete_time.filter(|_| activity.attempt > 1);
    let backoff = ended.map(|ended| activity.attempt_scheduled_time.since(ended).as_secs());
    RuleSubject {
        workflow_type: &state.info.workflow_type,
        workflow_id: &state.info.workflow_id,
        start_time: state.info.start_time,
        execution_status: status_name(state.info.status),
        activity_type: &activity.activity_type,
        activity_id: &activity.activity_id,
        attempt: activity.attempt.into(),
        backoff_seconds: backoff.map(|seconds| i64::try_from(seconds).unwrap_or(i64::MAX)),
        task_queue: &activity.task_queue,
    }
}

pub(crate) fn is_about(rule: &WorkflowRule, subject: &RuleSubject<'_>) -> bool {
    let Some(spec) = &rule.spec else { return false };
    let Some(Trigger::ActivityStart(trigger)) = &spec.trigger else { return false };
    // The rule was validated when it was created.
    RuleQuery::parse(&spec.visibility_query, &trigger.predicate)
        .is_ok_and(|query| query.matches(subject))
}

impl dyn ClusterView {
    /// True if a namespace has active rules.
    pub(crate) fn has_rules(&self, namespace: NamespaceId, now: Time) -> bool {
        !self.rules(namespace, now).is_empty()
    }

    /// A rule by its ID.
    pub(crate) fn rule_named(
        &self,
        namespace: NamespaceId,
        now: Time,
        id: &str,
    ) -> Option<WorkflowRule> {
        let is_it = |rule: &WorkflowRule| rule.spec.as_ref().is_some_and(|spec| spec.id == id);
        self.rules(namespace, now).into_iter().find(is_it)
    }

    /// The pause to apply to an activity, from the first workflow rule that matches it. None if no rule matches.
    pub(crate) fn pause_by_rule(
        &self,
        state: &State,
        activity: &Activity,
        now: Time,
    ) -> Option<Pause> {
        let rules = self.rules(state.info.namespace, now);
        if rules.is_empty() {
            return None;
        }
        let subject = subject(state, activity);
        let rule = rules.into_iter().find(|rule| is_about(rule, &subject))?;
        let id = rule.spec.unwrap_or_default().id;
        Some(Pause::by_rule(state.clock(now), &id, rule.created_by_identity, rule.description))
    }
}
