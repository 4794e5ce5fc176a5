//! A workflow run or a standalone execution over time.

#![allow(dead_code, clippy::unwrap_used, clippy::expect_used)]

use std::{collections::BTreeMap, time::Duration};

use everspan_execution::{
    Ctx, PendingTask, State, TaskChange, Transaction, Transition, WorkflowTaskCompletion,
    message::Message,
    next_deadline,
    nexus::{Endpoints, delivery::waiting_deliveries},
    waiting_tasks,
};
use everspan_proto::{
    command::Command, enums::EventType, history::HistoryEvent, workflowservice as api,
};
use everspan_types::{Limits, Poller, Result, TaskKind, Time};

use super::{NOW, begin, ctx, token};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

pub(crate) fn kinds(events: &[HistoryEvent]) -> Vec<EventType> {
    events.iter().map(HistoryEvent::event_type).collect()
}

/// The execution, its stored rows and its history.
pub(crate) struct TestRun {
    pub(crate) limits: Limits,
    pub(crate) state: State,
    pub(crate) now: Time,
    pub(crate) endpoints: Endpoints,
    /// The result of the latest change.
    pub(crate) last: Transition,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) events: Vec<HistoryEvent>,
    /// Its waiting tasks.
    pub(crate) offered: Vec<PendingTask>,
    /// Its messages to other executions.
    pub(crate) messages: Vec<Message>,
}

impl TestRun {
    /// Starts a workflow with the default limits.
    pub(crate) fn new(request: api::StartWorkflowExecutionRequest) -> Self {
        Self::of(Limits::default(), begin(&Limits::default(), request))
    }

    /// Wraps an execution that started at `NOW`.
    pub(crate) fn of(limits: Limits, (state, begun): (State, Transition)) -> Self {
        let (rows, events) = (BTreeMap::new(), Vec::new());
        let (offered, messages) = (Vec::new(), Vec::new());
        let (endpoints, last) = (ctx(NOW, &limits).endpoints.clone(), Transition::default());
        let mut run =
            Self { limits, state, now: NOW, endpoints, last, rows, events, offered, messages };
        run.follow(begun);
        run
    }

    /// Applies a transition, and checks that the offers and the rows match the state.
    fn follow(&mut self, t: Transition) {
        self.events.extend_from_slice(&t.events);
        self.messages.extend_from_slice(&t.messages);
        for change in &t.tasks {
            match change {
                TaskChange::Add(task) | TaskChange::Keep(task) => self.offered.push(task.clone()),
                TaskChange::Remove(task) => {
                    let position = self.offered.iter().position(|other| other == task);
                    self.offered.remove(position.expect("only what is offered is taken back"));
                }
            }
        }
        // `waiting_tasks` lists the workflow task first.
        self.offered.sort_by_key(|task| task.kind != TaskKind::Workflow);
        let waiting = if self.state.is_running() {
            waiting_tasks(&self.state)
        } else {
            waiting_deliveries(&self.state).collect()
        };
        assert_eq!(self.offered, waiting);
        for (key, value) in self.state.take_changed_rows() {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
        let rows = self.rows.iter().map(|(key, value)| (&key[..], &value[..]));
        assert_eq!(State::from_rows(rows).unwrap(), self.state.stored_state());
        self.last = t;
    }

    /// Drops all that is only in memory, as a restart of the node does.
    pub(crate) fn crash(&mut self) {
        self.state = self.state.stored_state();
        self.offered = waiting_tasks(&self.state);
    }

    pub(crate) fn change<T>(
        &mut self,
        decide: impl FnOnce(&mut Transaction<'_>) -> Result<T>,
    ) -> Result<T> {
        let context = Ctx { endpoints: &self.endpoints, ..ctx(self.now, &self.limits) };
        let mut tx = Transaction::new(&mut self.state, context);
        let value = decide(&mut tx)?;
        let t = tx.finish();
        self.follow(t);
        Ok(value)
    }

    /// Makes a change that cannot fail.
    pub(crate) fn apply(&mut self, decide: impl FnOnce(&mut Transaction<'_>)) -> Transition {
        self.change(|tx| {
            decide(tx);
            Ok(())
        })
        .unwrap();
        self.last.clone()
    }

    /// A worker takes the waiting workflow task.
    pub(crate) fn start_task(&mut self) -> Transition {
        let stamp = self.state.info.workflow_task.as_ref().unwrap().stamp;
        self.change(|tx| tx.start_workflow_task(stamp, &Poller::default())).unwrap();
        self.last.clone()
    }

    /// A worker completes the workflow task with these commands. It takes the task first, if necessary.
    pub(crate) fn decide(&mut self, commands: Vec<Command>) -> WorkflowTaskCompletion {
        if self.state.started_workflow_task().is_none() {
            self.start_task();
        }
        let (token, identity) = (token(&self.state), "worker".into());
        let request =
            api::RespondWorkflowTaskCompletedRequest { commands, identity, ..Default::default() };
        self.change(|tx| tx.complete_workflow_task(&token, &request)).unwrap()
    }

    /// Advances time and handles everything that becomes due.
    pub(crate) fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(next) = next_deadline(&self.state).filter(|at| *at <= until) {
            self.now = next.max(self.now);
            self.apply(|tx| tx.wake());
        }
        self.now = until;
    }

    pub(crate) fn is_offered(&self) -> bool {
        !self.offered.is_empty()
    }
}
