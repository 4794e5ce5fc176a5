//! A run: its events, and its states over time.

use std::fmt;

use everspan_execution::State;
use everspan_proto::{
    enums::{WorkflowExecutionStatus as Status, WorkflowTaskFailedCause},
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::Time;

use super::{Commit, SCHEDULER, StoredRuns, TimeSpan, closing_status, journal::JournaledRun, time};

/// The reset that created a run.
#[derive(Debug)]
pub(crate) struct ResetOrigin {
    /// Name of the call.
    pub(crate) by: String,
    pub(crate) base: String,
}

/// A run, and what its events say.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) id: String,
    pub(crate) workflow_id: String,
    pub(crate) events: Vec<HistoryEvent>,
    /// The last state that the server stored.
    pub(crate) state: State,
    /// All its states, each with the commit that wrote it.
    pub(crate) states: Vec<(Commit, State)>,
    pub(crate) created: Commit,
    pub(crate) closed: Commit,
    /// Creation of the workflow ID's next run.
    pub(crate) replaced: Commit,
    pub(crate) deleted: Commit,
    /// True if the server has it at the end.
    pub(crate) is_stored: bool,
    /// By the node's clock.
    pub(crate) started_at: Time,
    /// A `WorkflowExecutionStatus`, from the closing event.
    pub(crate) status: i32,
    /// The first run of its chain.
    pub(crate) first_run: String,
    /// The previous run of its chain; empty for a first run.
    pub(crate) follows: String,
    /// The parent's run, and the event there that initiated this child.
    pub(crate) parent: Option<(String, i64)>,
    /// True for the first run of a schedule's action.
    pub(crate) is_scheduled: bool,
    pub(crate) reset: Option<ResetOrigin>,
    /// Last event that a reset copied from the base run; 0 if no reset created this run.
    pub(crate) copied_up_to: i64,
}

impl Run {
    /// Takes the run out of `stored`, if it is there.
    pub(super) fn new(journaled: JournaledRun, stored: &mut StoredRuns) -> Option<Self> {
        let last = &journaled.states.last()?.1;
        let stored = stored.remove(&last.info.run_id);
        let (created, is_stored) = (journaled.states.first()?.0, stored.is_some());
        let (events, state) = stored.unwrap_or_else(|| (journaled.events(), last.clone()));
        let (mut states, mut status) = (journaled.states, Status::Running as i32);
        if let Some(deleted) = journaled.deleted.filter(|_| state.is_running()) {
            status = Status::Terminated as i32;
            let mut terminated = state.clone();
            terminated.info.status = status;
            states.push((deleted, terminated));
        }
        let closed = states.iter().find(|(_, state)| !state.is_running());
        let mut run = Self {
            id: state.info.run_id.to_string(),
            workflow_id: state.info.workflow_id.clone(),
            events: Vec::new(),
            state,
            created,
            closed: closed.map_or(Commit::NEVER, |(commit, _)| *commit),
            replaced: Commit::NEVER,
            deleted: journaled.deleted.unwrap_or(Commit::NEVER),
            states,
            is_stored,
            started_at: events.first().map_or(Time::ZERO, time),
            status,
            first_run: String::new(),
            follows: String::new(),
            parent: None,
            is_scheduled: false,
            reset: None,
            copied_up_to: 0,
        };
        events.iter().for_each(|event| run.read(event));
        Some(Self { events, ..run })
    }

    fn read(&mut self, event: &HistoryEvent) {
        if let Some(status) = closing_status(event.event_type()) {
            self.status = status as i32;
        }
        match &event.attributes {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => {
                self.first_run.clone_from(&a.first_execution_run_id);
                self.follows.clone_from(&a.continued_execution_run_id);
                self.is_scheduled = self.follows.is_empty() && a.identity.starts_with(SCHEDULER);
                let parent = a.parent_workflow_execution.as_ref();
                self.parent = parent.map(|p| (p.run_id.clone(), a.parent_initiated_event_id));
            }
            Some(Attributes::WorkflowTaskFailedEventAttributes(a))
                if a.cause() == WorkflowTaskFailedCause::ResetWorkflow
                    && a.new_run_id == self.id =>
            {
                let by = a.failure.as_ref().map(|f| f.message.clone()).unwrap_or_default();
                self.reset = Some(ResetOrigin { by, base: a.base_run_id.clone() });
                self.copied_up_to = event.event_id - 1;
                self.started_at = time(event);
            }
            _ => {}
        }
    }

    /// True if it begins a chain.
    pub(crate) fn is_first_of_chain(&self) -> bool {
        self.follows.is_empty() && self.reset.is_none()
    }

    /// True if a client's call started it, and no earlier run, parent or schedule.
    pub(crate) fn is_first(&self) -> bool {
        self.is_first_of_chain() && self.parent.is_none() && !self.is_scheduled
    }

    /// True if its closing events were never stored. DeleteWorkflowExecution: "If the Workflow Execution is Running,
    /// it will be terminated before deletion."
    pub(crate) fn is_closed_by_deletion(&self) -> bool {
        self.deleted != Commit::NEVER && self.deleted == self.closed
    }

    /// The next run of the chain, as the closing event names it.
    pub(crate) fn next_run(&self) -> Option<&str> {
        let id = match self.events.last()?.attributes.as_ref()? {
            Attributes::WorkflowExecutionContinuedAsNewEventAttributes(a) => {
                &a.new_execution_run_id
            }
            Attributes::WorkflowExecutionCompletedEventAttributes(a) => &a.new_execution_run_id,
            Attributes::WorkflowExecutionFailedEventAttributes(a) => &a.new_execution_run_id,
            Attributes::WorkflowExecutionTimedOutEventAttributes(a) => &a.new_execution_run_id,
            _ => return None,
        };
        (!id.is_empty()).then_some(id)
    }

    /// The attributes of the event with this ID.
    pub(crate) fn attributes(&self, event_id: i64) -> Option<&Attributes> {
        self.events.get(usize::try_from(event_id - 1).ok()?)?.attributes.as_ref()
    }

    /// The events before the one with this ID.
    pub(crate) fn events_before(&self, event_id: i64) -> &[HistoryEvent] {
        &self.events[..self.events.partition_point(|event| event.event_id < event_id)]
    }

    /// The events of one of its states, with the buffered ones.
    pub(crate) fn events_of<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = &'a HistoryEvent> {
        let buffered = state.buffered.values().map(|buffered| &buffered.0);
        self.events_before(state.info.next_event_id).iter().chain(buffered)
    }

    /// True if such an event was committed by this true time.
    pub(crate) fn has_event_by(&self, at: Time, is_it: impl Fn(&Attributes) -> bool) -> bool {
        let state = self.states.iter().rfind(|(commit, _)| commit.at <= at);
        state.is_some_and(|(_, state)| self.events_of(state).flat_map(|e| &e.attributes).any(is_it))
    }

    /// The events that a reset copied or applied again.
    pub(crate) fn inherited_events(&self) -> &[HistoryEvent] {
        let first = self.states.first().filter(|_| self.reset.is_some());
        self.events_before(first.map_or(0, |(_, state)| state.info.next_event_id))
    }

    /// The events that happened to this run itself.
    pub(crate) fn own_events(&self) -> impl Iterator<Item = &HistoryEvent> {
        self.events_of(&self.state).skip(self.inherited_events().len())
    }

    /// The commit that added an event to the history. For one that stayed buffered, the run's end.
    pub(crate) fn commit_of(&self, event_id: i64) -> Commit {
        let first = self.states.iter().find(|(_, s)| (1..s.info.next_event_id).contains(&event_id));
        first.map_or(self.closed, |(commit, _)| *commit)
    }

    /// Its states during a span.
    pub(crate) fn states_in(&self, span: TimeSpan) -> impl Iterator<Item = &State> {
        self.states_before(Commit::NEVER, span)
    }

    pub(super) fn states_before(
        &self,
        end: Commit,
        span: TimeSpan,
    ) -> impl Iterator<Item = &State> {
        let is_there = span.overlaps(self.created, end.min(self.deleted));
        let first = self.states.partition_point(|(commit, _)| commit.at < span.from);
        self.states[first.saturating_sub(1)..]
            .iter()
            .take_while(move |(commit, _)| is_there && commit.at <= span.until && *commit < end)
            .map(|(_, state)| state)
    }

    /// Each commit after its creation, with the states before and after it.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (Commit, &State, &State)> {
        self.states.windows(2).map(|pair| (pair[1].0, &pair[0].1, &pair[1].1))
    }
}

/// One line for the trace of a failed seed.
impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "history of {}/{}", self.workflow_id, self.id)?;
        let milestones =
            [("created", self.created), ("closed", self.closed), ("deleted", self.deleted)];
        for (what, commit) in milestones.iter().filter(|(_, commit)| *commit != Commit::NEVER) {
            write!(f, ", {what} at {:?}", commit.at)?;
        }
        if let Some(ResetOrigin { by, base }) = &self.reset {
            write!(f, ", reset by {by} from {base} after event {}", self.copied_up_to)?;
        }
        self.events.iter().try_for_each(|e| write!(f, " {}:{:?}", e.event_id, e.event_type()))
    }
}
