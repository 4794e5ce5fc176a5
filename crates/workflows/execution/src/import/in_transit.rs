//! Converts a run's buffered events and undelivered messages in a backup to history events.

use std::collections::{HashMap, HashSet};

use everspan_proto::{
    enums::{EventType, WorkflowTaskFailedCause},
    history::{HistoryEvent, WorkflowTaskFailedEventAttributes, history_event::Attributes},
};
use everspan_types::{Limits, RunId, Time, retention::Retention};

use crate::{
    message::{Body, Message},
    state::State,
    transaction::{Ctx, SERVER_IDENTITY, Transaction},
};

/// Data in a cluster's backup that is not in any history yet, such as buffered events and undelivered messages.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InTransit {
    /// Events that waited for the end of a workflow task, in order of arrival.
    pub buffered: HashMap<RunId, Vec<HistoryEvent>>,
    /// Undelivered messages, in each sender's order.
    pub messages: Vec<Message>,
    /// Read-only imports: their histories are open, but they must never be activated.
    pub inactive_copies: HashSet<RunId>,
    /// True if some runs were moving between two shards, and so could not be read.
    pub has_moving_runs: bool,
}

impl State {
    /// Builds the history events to append to a run that is imported from a backup, from its buffered events and the
    /// replies that had not reached it. A running workflow task fails first, because its worker would respond to
    /// another run.
    #[must_use]
    pub fn events_in_transit(
        mut self,
        now: Time,
        buffered: &[HistoryEvent],
        replies: &[&Message],
    ) -> Vec<HistoryEvent> {
        *self.import = None;
        let (limits, endpoints, routing) = (Limits::default(), <_>::default(), <_>::default());
        let (limits, endpoints, routing) = (&limits, &endpoints, &routing);
        let concurrency = &everspan_types::concurrency::KnownLimits::None;
        let ctx = Ctx {
            now,
            limits,
            retention: Retention::default(),
            principal: None,
            protocol: everspan_types::wire::PROTOCOL_OLDEST,
            concurrency,
            endpoints,
            routing,
        };
        let mut tx = Transaction::new(&mut self, ctx);
        if let Some(task) = tx.state.info.workflow_task.take_if(|task| task.started_event_id > 0) {
            let attributes = WorkflowTaskFailedEventAttributes {
                scheduled_event_id: task.scheduled_event_id,
                started_event_id: task.started_event_id,
                cause: WorkflowTaskFailedCause::FailoverCloseCommand as i32,
                identity: SERVER_IDENTITY.into(),
                ..WorkflowTaskFailedEventAttributes::default()
            };
            let attributes = Attributes::WorkflowTaskFailedEventAttributes(attributes);
            tx.write(EventType::WorkflowTaskFailed, attributes);
        }
        buffered.iter().for_each(|event| tx.hold_event(event.clone()));
        for reply in replies {
            tx.flush_buffer();
            let id = reply.sender.initiated_event_id;
            match &reply.body {
                Body::ChildStarted { run_id, header } => {
                    tx.child_started(id, *run_id, header.clone());
                }
                Body::ChildNotStarted { cause } => tx.child_not_started(id, *cause),
                Body::ChildClosed { first_run_id, run_id, event } => {
                    tx.child_closed(id, *first_run_id, *run_id, event);
                }
                Body::SignalAnswer { failed } => tx.signal_answered(id, *failed),
                Body::CancelAnswer { failed } => tx.cancel_answered(id, *failed),
                _ => {}
            }
        }
        tx.flush_buffer();
        std::mem::take(&mut tx.events)
    }
}
