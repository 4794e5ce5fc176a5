//! Nexus operations in a test run: a worker takes a request and answers it, and the workflow that it
//! started closes.

use std::{cell::Cell, sync::LazyLock};

use everspan_execution::{
    message::Completion,
    nexus::{Endpoint, Endpoints, HandlerReply, handler_error},
    state::nexus::Phase,
};
use everspan_proto::{
    enums::EventType,
    failure::Failure,
    history::{HistoryEvent, WorkflowExecutionCompletedEventAttributes, history_event::Attributes},
};
use everspan_types::{NamespaceId, NexusToken, Poller, Time};

use super::Model;

const WORKERS: NamespaceId = NamespaceId(uuid::Uuid::from_u128(9));

thread_local! {
    static IS_GONE: Cell<bool> = const { Cell::new(false) };
}

/// The endpoint is deleted and created again all the time.
pub(crate) fn endpoints(now: Time) -> &'static Endpoints {
    IS_GONE.set(now.as_nanos() / 1_000_000_000 % 5 == 4);
    &ENDPOINTS
}

/// One endpoint for every name, with workers in another namespace.
static ENDPOINTS: LazyLock<Endpoints> = LazyLock::new(|| {
    Endpoints::new(|_| (!IS_GONE.get()).then(|| Endpoint::new("endpoint", WORKERS, "nexus")))
});

impl Model {
    /// A worker takes the nth waiting request. Its reply differs from the last one.
    pub(crate) fn take_nexus(&mut self, n: u8) {
        if !self.state.is_running() {
            return;
        }
        let waits = |phase: Option<&Phase>| matches!(phase, Some(Phase::Offered { .. }));
        let waiting = self.state.nexus.values().filter(|o| waits(o.request().map(|r| &r.phase)));
        let waiting: Vec<_> = waiting.map(|o| (o.scheduled_event_id, o.stamp)).collect();
        let Some((id, stamp)) = waiting.get(usize::from(n)).copied() else { return };
        let poller = Poller { request_id: format!("{id}/{stamp}"), ..Poller::default() };
        let first = self.transact(|t| t.start_nexus_task(id, stamp, &poller));
        assert!(first.is_some(), "an offer that stands can be taken");
        // The response to the same poll may have been lost.
        assert_eq!(self.transact(|t| t.start_nexus_task(id, stamp, &poller)), first);
        let other = Poller { request_id: "other".into(), ..Poller::default() };
        assert_eq!(self.transact(|t| t.start_nexus_task(id, stamp, &other)), None);
    }

    /// The worker with the nth request answers it, in one of several ways.
    pub(crate) fn answer_nexus(&mut self, n: u8, how: u8) {
        let taken = self.state.nexus.values().filter_map(|o| match o.request()?.phase {
            Phase::Taken { stamp, .. } => Some((o.scheduled_event_id, stamp)),
            _ => None,
        });
        let taken: Vec<(i64, u32)> = taken.collect();
        let Some((id, stamp)) = taken.get(usize::from(n)).copied() else { return };

        let error = |kind| HandlerReply::Error(Box::new(handler_error(kind, "")));
        let answer = match how {
            0 => HandlerReply::Completed { result: None, links: Vec::new() },
            1 => HandlerReply::Unsuccessful(Box::default()),
            2 => error("INTERNAL"),
            3 => error("NOT_FOUND"),
            4 => HandlerReply::Canceling,
            _ => HandlerReply::Started { token: "token".into(), links: Vec::new() },
        };
        let token = NexusToken {
            of_worker: WORKERS,
            namespace: self.state.info.namespace,
            workflow_id: String::new(),
            run_id: self.state.info.run_id,
            scheduled_event_id: id,
            stamp,
        };
        let stolen = NexusToken { of_worker: self.state.info.namespace, ..token.clone() };
        assert_eq!(self.transact(|t| t.answer_nexus(&stolen, answer.clone())), None);
        self.transact(|t| t.answer_nexus(&token, answer));
    }

    /// The workflow of the nth operation closes, maybe before the request is answered.
    pub(crate) fn end_nexus(&mut self, n: u8, completes: bool) {
        let operation = self.state.nexus.values().nth(usize::from(n)).cloned();
        let Some(operation) = operation else { return };
        let completed = WorkflowExecutionCompletedEventAttributes::default();
        let event = if completes {
            HistoryEvent {
                event_type: EventType::WorkflowExecutionCompleted as i32,
                attributes: Some(Attributes::WorkflowExecutionCompletedEventAttributes(completed)),
                ..HistoryEvent::default()
            }
        } else {
            HistoryEvent {
                attributes: Some(Attributes::WorkflowExecutionFailedEventAttributes(
                    everspan_proto::history::WorkflowExecutionFailedEventAttributes {
                        failure: Some(Failure::default()),
                        ..Default::default()
                    },
                )),
                ..HistoryEvent::default()
            }
        };
        let completion = Completion {
            callback: 0,
            request_id: operation.request_id,
            token: "token".into(),
            start_time: self.now,
            link: None,
            event,
        };
        let id = operation.scheduled_event_id;
        let is_open = self.state.is_running();
        let taken = self.transact(|t| t.nexus_completed(id, &completion));
        assert_eq!(taken.is_some(), is_open);
        assert_eq!(self.transact(|t| t.nexus_completed(id, &completion)), None, "it closes once");
    }
}
