//! Notifies other executions that a run closed: its parent or schedule, its children, and the targets of its callbacks.

use std::time::Duration;

use everspan_proto::{
    enums::ParentClosePolicy, history::HistoryEvent,
    workflowservice::RequestCancelWorkflowExecutionRequest,
};
use everspan_types::Time;

use super::close::is_reset;
use crate::{
    fold::closing_status,
    message::{Body, Message},
    state::{Child, Parent, State},
    transaction::{SERVER_IDENTITY, Transaction},
};

fn close_policy(child: &Child, first_run_id: String) -> Option<Body> {
    Some(match ParentClosePolicy::try_from(child.parent_close_policy) {
        Ok(ParentClosePolicy::Abandon) => return None,
        Ok(ParentClosePolicy::RequestCancel) => Body::Cancel {
            request: Box::new(RequestCancelWorkflowExecutionRequest {
                identity: SERVER_IDENTITY.into(),
                first_execution_run_id: first_run_id,
                ..Default::default()
            }),
            child_only: true,
            answer: false,
        },
        _ => Body::Terminate { first_run_id },
    })
}

impl State {
    /// Builds a message that asks this run's parent to resend its close policy, in case that message was lost.
    #[must_use]
    pub fn parent_check(&self) -> Option<Message> {
        // A restore brings a run back on purpose.
        let parent = self.info.parent.as_ref().filter(|_| self.import.is_none())?;
        Some(Message {
            namespace: parent.namespace,
            workflow_id: parent.workflow_id.clone(),
            run_id: Some(parent.run_id),
            sender: self.at_event(parent.initiated_event_id),
            body: Body::CheckWaits { is_after_loss: true },
        })
    }

    /// Builds the reply to a child's [`State::parent_check`]: the parent close policy message again, if this run has
    /// closed and the policy applies to that child. A run that a reset replaced does not reply, since the new run may
    /// have adopted the child in a lost message.
    #[must_use]
    pub fn repeat_close_policy(&self, check: &Message, last: &HistoryEvent) -> Option<Message> {
        let closed =
            self.info.close_time.filter(|_| self.info.reset_to.is_none() && !is_reset(last))?;
        let Parent { initiated_event_id, run_id, .. } = check.sender;
        let child = self.children.get(&initiated_event_id)?;
        // A later run may be the reset of a child that has obeyed.
        let is_earlier = run_id.0.get_timestamp().is_some_and(|began| {
            let (seconds, nanos) = began.to_unix();
            Time::ZERO + Duration::new(seconds, nanos) < self.wall_clock(closed)
        });
        let body = close_policy(child, String::new())?;
        let is_meant = is_earlier || child.run_id == run_id.to_string();
        is_meant
            .then(|| Message { sender: self.at_event(initiated_event_id), ..check.answer(body) })
    }
}

impl Transaction<'_> {
    /// Notifies others that the run closed: the parent, unless another run follows, and the children, by
    /// their close policies.
    pub(super) fn notify_of_close(&mut self) {
        // Drop the starts of children that this very change initiated.
        self.messages.retain(|m| !m.is_start());
        let is_reset = self.events.iter().any(is_reset);
        let is_last = self.state.info.new_run_id.is_empty() && !is_reset;
        if is_last {
            self.notify_starter(self.state.info.parent.clone());
            self.notify_starter(self.state.info.scheduled_by.clone());
            self.complete_callbacks();
        }
        if !is_reset {
            self.complete_update_callbacks();
        }
        // The next run takes over the children from before the reset point.
        let reset_to = self.state.info.reset_to.as_ref().filter(|_| is_reset);
        let kept_before = reset_to.map_or(0, |to| to.from_event_id);
        let initiated_now = self.first_event_id;
        let children: Vec<Child> = self
            .state
            .children
            .values()
            .filter(|child| child.initiated_event_id >= kept_before)
            .cloned()
            .collect();
        for child in children {
            if child.run_id.is_empty() && child.initiated_event_id >= initiated_now {
                continue;
            }
            // Without its first run, a child obeys only the run that is its parent. So one that a reset's new run has
            // adopted goes on.
            let is_passed = self.passed_children.contains(&child.initiated_event_id);
            let first_run_id = if is_passed { String::new() } else { child.run_id.clone() };
            let Some(body) = close_policy(&child, first_run_id) else { continue };
            let message = self.message(&child.workflow_id, child.initiated_event_id, body);
            self.messages.push(message);
        }
    }

    /// Notifies the parent workflow or the schedule that started this workflow that its last run has closed.
    fn notify_starter(&mut self, starter: Option<Parent>) {
        let Some(starter) = starter else { return };
        let closes = |event: &&HistoryEvent| closing_status(event.event_type()).is_some();
        let Some(event) = self.events.iter().rev().find(closes) else { return };
        let info = &self.state.info;
        let body = Body::ChildClosed {
            first_run_id: info.first_run_id,
            run_id: info.run_id,
            event: Box::new(event.clone()),
        };
        let sender = Parent { initiated_event_id: starter.initiated_event_id, ..self.as_sender(0) };
        self.messages.push(Message {
            namespace: starter.namespace,
            workflow_id: starter.workflow_id,
            run_id: Some(starter.run_id),
            sender,
            body,
        });
    }

    /// Reports this run's close to whatever started the workflow: a parent, a schedule or a Nexus operation. Used when
    /// a reset closed the run, but the new run belongs to a different workflow with the same workflow ID.
    pub fn abandon_starters(&mut self) {
        self.notify_starter(self.state.info.parent.clone());
        self.notify_starter(self.state.info.scheduled_by.clone());
        self.complete_callbacks();
        self.complete_update_callbacks();
    }
}
