//! Finds the reasons why a run cannot move, in its description and its history on the old server.

use std::collections::BTreeMap;

use everspan_history::{Standstill, reset::undo::is_started};
use everspan_proto::{
    enums::ParentClosePolicy,
    history::{HistoryEvent, history_event::Attributes},
    workflow::PendingChildExecutionInfo,
    workflowservice::DescribeWorkflowExecutionResponse,
};

/// Returns why the run cannot move, if so.
#[must_use]
pub fn blocker(description: &DescribeWorkflowExecutionResponse) -> Option<String> {
    if let Some(mode) = Standstill::from_description(description) {
        return Some(format!("it does not run on the old server {}", mode.until()));
    }
    if !description.callbacks.is_empty() {
        return Some(
            "a Nexus operation or another service waits for its result, and would see it as terminated on the \
             old server"
                .into(),
        );
    }
    if let Some(operation) = description.pending_nexus_operations.first() {
        return Some(format!(
            "its Nexus operation {:?} is in progress, and will send its result to the old server",
            operation.operation
        ));
    }
    let cancels = |child: &&PendingChildExecutionInfo| {
        child.parent_close_policy() == ParentClosePolicy::RequestCancel
    };
    description.pending_children.iter().find(cancels).map(|child| {
        format!(
            "terminating it on the old server would cancel its child {:?} (ParentClosePolicy REQUEST_CANCEL)",
            child.workflow_id
        )
    })
}

/// Returns the work in progress, if any, whose outcome would be unknown if the run ended now. It finishes shortly.
#[must_use]
pub fn in_progress(description: &DescribeWorkflowExecutionResponse) -> Option<String> {
    let child = description.pending_children.iter().find(|child| child.run_id.is_empty())?;
    Some(format!("its child {:?} is starting", child.workflow_id))
}

/// The type of an activity that a worker is running, if any. The old server would reject its result once the run has
/// ended there, and the activity would run again. The types in `completed_elsewhere` do not count.
pub(crate) fn running_activity<'d>(
    description: &'d DescribeWorkflowExecutionResponse,
    completed_elsewhere: &[String],
) -> Option<&'d str> {
    let started = description.pending_activities.iter().filter(|activity| is_started(activity));
    started
        .map(|activity| activity.activity_type.as_ref().map_or("", |kind| &kind.name))
        .find(|name| completed_elsewhere.iter().all(|other| other != name))
}

pub(crate) fn started_activities(description: &DescribeWorkflowExecutionResponse) -> u64 {
    description.pending_activities.iter().filter(|activity| is_started(activity)).count() as u64
}

/// The signals and cancel requests that a run has sent to other workflows, and that have no reply yet. If the run ends
/// now, it is unknown whether they arrived.
#[derive(Clone, Debug, Default)]
pub(crate) struct Requests {
    /// The workflow IDs of the receivers, by the ID of the event.
    unanswered: BTreeMap<i64, String>,
}

impl Requests {
    /// Takes the next event of the history.
    pub(crate) fn record(&mut self, event: &HistoryEvent) {
        let receiver = match &event.attributes {
            Some(Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(a)) => {
                &a.workflow_execution
            }
            Some(Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a)) => {
                &a.workflow_execution
            }
            Some(answer) => {
                self.unanswered.remove(&request_event_id(answer));
                return;
            }
            None => return,
        };
        self.unanswered.insert(event.event_id, receiver.clone().unwrap_or_default().workflow_id);
    }

    pub(crate) fn in_progress(&self) -> Option<String> {
        let receiver = self.unanswered.values().next()?;
        Some(format!("its signal or cancel request to {receiver:?} has not been delivered yet"))
    }
}

/// ID of the event whose request this one answers, or 0.
fn request_event_id(attributes: &Attributes) -> i64 {
    match attributes {
        Attributes::ExternalWorkflowExecutionSignaledEventAttributes(a) => a.initiated_event_id,
        Attributes::SignalExternalWorkflowExecutionFailedEventAttributes(a) => a.initiated_event_id,
        Attributes::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => {
            a.initiated_event_id
        }
        Attributes::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a) => {
            a.initiated_event_id
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::workflow::{CallbackInfo, PendingNexusOperationInfo};

    use super::*;

    #[test]
    fn run_cannot_migrate_if_terminating_it_would_cancel_work_it_started() {
        let mut described = DescribeWorkflowExecutionResponse::default();
        let child = |policy: ParentClosePolicy| PendingChildExecutionInfo {
            workflow_id: "payment".into(),
            run_id: "run".into(),
            parent_close_policy: policy as i32,
            ..Default::default()
        };
        described.pending_children =
            vec![child(ParentClosePolicy::Terminate), child(ParentClosePolicy::Abandon)];
        assert_eq!((blocker(&described), in_progress(&described)), (None, None));
        described.pending_children.push(child(ParentClosePolicy::RequestCancel));
        assert!(blocker(&described).is_some_and(|why| why.contains("payment")));
        described.pending_nexus_operations =
            vec![PendingNexusOperationInfo { operation: "charge".into(), ..Default::default() }];
        assert!(blocker(&described).is_some_and(|why| why.contains("charge")));
        described.callbacks = vec![CallbackInfo::default()];
        assert!(blocker(&described).is_some_and(|why| why.contains("waits for its result")));
        described.pending_children = vec![PendingChildExecutionInfo::default()];
        assert!(in_progress(&described).is_some());
    }
}
