//! Applies workflow rules. They pause matching activities before a worker gets them, or when a
//! client triggers the rule.

use everspan_execution::state::{Activity, pause::Pause};
use everspan_proto::{
    rules::WorkflowRule,
    workflowservice::{self as api, trigger_workflow_rule_request::Rule},
};
use everspan_types::{Error, Result};

use crate::{
    call::Reply,
    cluster_view::rules::{is_about, subject},
    decisions::{
        context::{CallCx, CallResult},
        tasks::TaskCx,
    },
    run::Run,
};

/// True if the activity is waiting for a worker, and a task with this `stamp` is for its current attempt. Workers may
/// bring tasks of older attempts.
fn is_about_to_start(activity: &Activity, stamp: u32) -> bool {
    activity.started.is_none() && activity.paused.is_none() && activity.stamp == stamp
}

impl Run {
    /// Pauses an activity that is about to start, if a workflow rule matches it. The worker gets no task then.
    pub(crate) fn pause_before(
        &mut self,
        taking: &mut TaskCx<'_>,
        scheduled_event_id: i64,
        stamp: u32,
    ) -> Result<()> {
        let TaskCx { shard, now, out, .. } = taking;
        let is_workflow = self.state.is_running() && !self.state.is_standalone();
        let activity = self.state.activities.get(&scheduled_event_id);
        let Some(activity) = activity.filter(|a| is_workflow && is_about_to_start(a, stamp)) else {
            return Ok(());
        };
        let Some(pause) = shard.store.view.pause_by_rule(&self.state, activity, *now) else {
            return Ok(());
        };
        self.change(shard, *now, out, |tx| {
            tx.pause_each(&[scheduled_event_id], &pause);
            Ok(())
        })?;
        Err(Error::not_found("a workflow rule paused the activity"))
    }
}

impl Run {
    /// Handles `TriggerWorkflowRule`: pauses all waiting activities that match the rule now, without waiting for a
    /// worker to take them.
    pub(crate) fn trigger_workflow_rule(
        &mut self,
        cx: CallCx<'_>,
        r: api::TriggerWorkflowRuleRequest,
    ) -> CallResult {
        let CallCx { shard, now, out, .. } = cx;
        if !self.state.is_running() {
            return Err(Error::not_found("workflow execution already completed"));
        }
        let (rule, pause) = match r.rule {
            Some(Rule::Id(id)) => {
                let rule = shard.store.view.rule_named(self.state.info.namespace, now, &id);
                // The gateway has found the rule, so this node is only late.
                let unknown_rule =
                    || Error::unavailable("this node has not received the workflow rule yet");
                let rule = rule.ok_or_else(unknown_rule)?;
                let by = (rule.created_by_identity.clone(), rule.description.clone());
                (rule, Pause::by_rule(now, &id, by.0, by.1))
            }
            Some(Rule::Spec(spec)) => {
                let pause = Pause { time: now, identity: r.identity, ..Pause::default() };
                (WorkflowRule { spec: Some(spec), ..WorkflowRule::default() }, pause)
            }
            None => return Err(Error::invalid("the request specifies no workflow rule")),
        };
        let waits = |a: &&Activity| a.started.is_none() && a.paused.is_none();
        let waiting = self.state.activities.values().filter(waits);
        let meant = waiting.filter(|activity| is_about(&rule, &subject(&self.state, activity)));
        let ids: Vec<i64> = meant.map(|activity| activity.scheduled_event_id).collect();
        if !ids.is_empty() {
            self.change(shard, now, out, |tx| {
                tx.pause_each(&ids, &pause);
                Ok(())
            })?;
        }
        let applied = !ids.is_empty();
        Ok(Some(Reply::TriggerWorkflowRule(Box::new(api::TriggerWorkflowRuleResponse { applied }))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_task_offer_does_not_trigger_a_pause_rule() {
        let waiting = Activity { stamp: 3, ..Activity::default() };
        assert!(is_about_to_start(&waiting, 3));
        assert!(!is_about_to_start(&waiting, 2));
        let paused = Activity { paused: Some(Pause::default()), ..waiting };
        assert!(!is_about_to_start(&paused, 3));
    }
}
