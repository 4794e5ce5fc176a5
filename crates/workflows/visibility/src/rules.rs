//! The filters of workflow rules. They select workflows, and activities of those workflows.
//!
//! The API's comments and the Temporal server have different names for three fields. Both names work.

use everspan_types::{Error, Result, Time};

use crate::{
    ast::Ast,
    conditions::{self, ConditionValue},
};

/// An activity that is about to start, with its workflow.
#[derive(Clone, Debug, Default)]
pub struct RuleSubject<'a> {
    pub workflow_type: &'a str,
    pub workflow_id: &'a str,
    /// When the workflow started.
    pub start_time: Time,
    /// The workflow's status, by its name in lists.
    pub execution_status: &'a str,
    pub activity_type: &'a str,
    pub activity_id: &'a str,
    /// The number of the attempt, from 1.
    pub attempt: i64,
    /// Seconds between the previous attempt and this one, rounded down. None for the first attempt.
    pub backoff_seconds: Option<i64>,
    /// The activity's task queue.
    pub task_queue: &'a str,
}

impl<'a> RuleSubject<'a> {
    fn of_workflow(&self, name: &str) -> Option<ConditionValue<'a>> {
        let text = match name {
            "WorkflowType" => self.workflow_type,
            "WorkflowId" => self.workflow_id,
            "ExecutionStatus" => self.execution_status,
            "StartTime" => {
                return Some(ConditionValue::Time(Some(i128::from(self.start_time.as_nanos()))));
            }
            _ => return None,
        };
        Some(ConditionValue::Text(text.into()))
    }

    fn of_activity(&self, name: &str) -> Option<ConditionValue<'a>> {
        let text = match name {
            "ActivityType" => self.activity_type,
            "ActivityId" => self.activity_id,
            // An activity that is about to start is neither running nor paused.
            "ActivityStatus" | "ActivityState" => "Scheduled",
            "TaskQueue" => self.task_queue,
            "ActivityAttempt" | "Attempts" => {
                return Some(ConditionValue::Number(Some(self.attempt)));
            }
            "BackoffInterval" => return Some(ConditionValue::Number(self.backoff_seconds)),
            _ => return None,
        };
        Some(ConditionValue::Text(text.into()))
    }
}

/// The filters of one rule.
#[derive(Clone, Debug)]
pub struct RuleQuery {
    workflows: Option<Ast>,
    activities: Option<Ast>,
}

impl RuleQuery {
    /// Parses the filters of workflows and of activities. An empty filter matches all.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a filter is malformed, or if a part of it can never match.
    pub fn parse(workflows: &str, activities: &str) -> Result<RuleQuery> {
        let any = RuleSubject::default();
        let read = |text: &str, field: &dyn Fn(&str) -> Option<ConditionValue<'static>>| {
            if text.trim().is_empty() {
                return Ok(None);
            }
            let filter = conditions::parse(text)?;
            match conditions::nonsense(&filter, field) {
                None => Ok(Some(filter)),
                Some(part) => Err(Error::InvalidArgument(format!(
                    "invalid filter: a rule cannot use the condition {part}"
                ))),
            }
        };
        Ok(RuleQuery {
            workflows: read(workflows, &|name| any.of_workflow(name))?,
            activities: read(activities, &|name| any.of_activity(name))?,
        })
    }

    /// True if the rule applies to the activity.
    #[must_use]
    pub fn matches(&self, subject: &RuleSubject<'_>) -> bool {
        holds(self.workflows.as_ref(), &|name| subject.of_workflow(name))
            && holds(self.activities.as_ref(), &|name| subject.of_activity(name))
    }
}

fn holds<'a>(filter: Option<&Ast>, field: &dyn Fn(&str) -> Option<ConditionValue<'a>>) -> bool {
    filter.is_none_or(|filter| conditions::holds(filter, field).unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject() -> RuleSubject<'static> {
        RuleSubject {
            workflow_type: "Order",
            workflow_id: "order-1",
            start_time: Time::from_millis(1_700_000_000_000),
            execution_status: "Running",
            activity_type: "charge",
            activity_id: "1",
            attempt: 3,
            backoff_seconds: Some(4),
            task_queue: "money",
        }
    }

    #[test]
    fn workflow_rule_filters_match_workflow_and_activity_fields() {
        for (workflows, activities, expected) in [
            ("", "", true),
            ("WorkflowType = 'Order'", "ActivityType = \"charge\"", true),
            ("WorkflowType = 'Other'", "ActivityType = 'charge'", false),
            ("WorkflowId STARTS_WITH 'order-' AND ExecutionStatus = 'Running'", "", true),
            ("StartTime > '2024-01-01T00:00:00Z'", "", false),
            ("", "ActivityAttempt >= 3 AND BackoffInterval BETWEEN 1 AND 4", true),
            ("", "Attempts > 3 OR TaskQueue = 'money'", true),
            ("", "ActivityStatus != 'Scheduled'", false),
        ] {
            let query = RuleQuery::parse(workflows, activities).expect(activities);
            assert_eq!(query.matches(&subject()), expected, "{workflows} / {activities}");
        }
        let first = RuleSubject { attempt: 1, backoff_seconds: None, ..subject() };
        let query = RuleQuery::parse("", "BackoffInterval < 100").expect("a filter");
        assert!(!query.matches(&first));
    }

    #[test]
    fn workflow_rule_filter_that_can_never_match_is_rejected() {
        for (workflows, activities) in [
            ("WorkflowType = ", ""),
            ("ActivityType = 'charge'", ""),
            ("", "ActivityType = 'charge' AND WorkflowType = 'Order'"),
            ("", "ActivityAttempt = 'many'"),
            ("", "ActivityType > 'a'"),
            ("", "NOT ActivityType = 'a'"),
        ] {
            let refused = RuleQuery::parse(workflows, activities);
            assert!(matches!(refused, Err(Error::InvalidArgument(_))), "{workflows}{activities}");
        }
    }
}
