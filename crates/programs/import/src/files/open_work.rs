//! The work that is open at the end of a file, and that its run must not repeat when it begins.
//!
//! A restarted activity's schedule-to-start timeout counts from the import, while its schedule-to-close timeout keeps
//! its deadline. Pending requests to another namespace fail because a history does not show what its worker is
//! authorized to do here.

use std::time::SystemTime;

use everspan_admin_api::ImportDescription;
use everspan_execution::{State, import::ImportedRun};
use everspan_proto::{
    common::WorkflowExecution,
    enums::PendingActivityState,
    history::{HistoryEvent, history_event::Attributes},
    workflow::PendingActivityInfo,
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::{Limits, NamespaceId, RunId};
use prost::Message;
use uuid::Uuid;

use crate::source::execution;

#[derive(Debug, Default)]
pub(super) struct OpenWork<'e> {
    /// The activities that must not get another attempt: the ID, and the reason.
    last_attempts: Vec<(&'e str, &'static str)>,
    /// The unanswered requests to other namespaces: the ID of the event, and the name.
    unreachable: Vec<(i64, &'e str)>,
    /// The started children whose events name another namespace, with that name.
    pub(super) distant_children: Vec<(WorkflowExecution, &'e str)>,
}

impl<'e> OpenWork<'e> {
    /// Finds nothing in an invalid history, which the server refuses.
    pub(super) fn of(events: &'e [HistoryEvent], namespace: &str) -> Self {
        let mut state = State::for_import(ImportedRun {
            namespace: NamespaceId(Uuid::nil()),
            namespace_name: namespace.to_owned(),
            workflow_id: String::new(),
            run_id: RunId(Uuid::nil()),
            source: String::new(),
        });
        let limits = Limits { history_events_max: i64::MAX, ..Limits::default() };
        let mut work = Self::default();
        if state.import_events(events, 0, &limits).is_err() {
            return work;
        }
        for event in events {
            let id = event.event_id;
            if let Some(Attributes::ActivityTaskScheduledEventAttributes(a)) = &event.attributes
                && let Some(activity) = state.activities.get(&id)
            {
                if activity.cancel_requested {
                    work.last_attempts.push((&a.activity_id, "has a cancel request"));
                } else if activity.retry.maximum_attempts == 1 {
                    work.last_attempts.push((&a.activity_id, "may run only once"));
                }
            } else if state.is_unanswered(id) {
                work.unreachable.extend(state.unreachable_namespace(event).map(|name| (id, name)));
            } else if let Some(child) = state.children.get(&id)
                && let Some(name) = state.unreachable_namespace(event)
            {
                work.distant_children.push((execution(&child.workflow_id, &child.run_id), name));
            }
        }
        work
    }

    /// Describes the last attempts as running. They began now at the latest.
    pub(super) fn description(&self) -> ImportDescription {
        let running = |(id, _): &(&str, &str)| PendingActivityInfo {
            activity_id: (*id).to_owned(),
            state: PendingActivityState::Started as i32,
            attempt: 1,
            last_started_time: Some(SystemTime::now().into()),
            ..Default::default()
        };
        let pending_activities = self.last_attempts.iter().map(running).collect();
        let described =
            DescribeWorkflowExecutionResponse { pending_activities, ..Default::default() };
        ImportDescription {
            description: described.encode_to_vec().into(),
            parent_run_id: String::new(),
        }
    }

    /// Remarks for the user.
    pub(super) fn notes(&self) -> Vec<String> {
        let activities = self.last_attempts.iter().map(|(id, reason)| {
            format!(
                "its activity {id:?} {reason}, and may have begun. No worker gets it: it times out, unless \
                 you complete it by ID"
            )
        });
        let requests = self.unreachable.iter().map(|(id, name)| {
            format!(
                "the unanswered request of event {id} fails, since it names the namespace {name:?}. If the file \
                 comes from there, delete the run, put the new name into that event, and import the file again"
            )
        });
        activities.chain(requests).collect()
    }
}
