//! The invariants of a run, which hold after every change. The check after a change reads only the run's `Info` and the
//! pending items that the change touched.

use everspan_proto::enums::WorkflowExecutionStatus as Status;

use crate::{
    state::{State, WorkflowTask, permits::Permits},
    transaction::Transition,
};

/// Which entries of a state the invariant check reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryScope {
    /// Only the entries that changed since the last write.
    Changed,
    All,
}

impl State {
    /// Returns a description of each invariant that the state violates.
    #[must_use]
    pub fn broken_invariants(&self, scope: EntryScope) -> Vec<&'static str> {
        let mut broken = Vec::new();
        let mut require = |invariant: &'static str, holds: bool| {
            if !holds {
                broken.push(invariant);
            }
        };
        let info = &self.info;
        let is_open = info.status == Status::Running as i32 || self.is_paused();
        require("exactly the closed runs have a close time", is_open == info.close_time.is_none());
        require(
            "an empty buffer has no bytes",
            !self.buffered.is_empty() || info.buffered_bytes == 0,
        );
        let is_sound = |own: &Permits| own.is_sound(info.close_time.is_some());
        require(
            "at most one permit of an owner waits, and those of a closed run have an end",
            self.permits.is_empty()
                || match scope {
                    EntryScope::Changed => self.permits.changed_values().all(is_sound),
                    EntryScope::All => self.permits.values().all(is_sound),
                },
        );
        if !self.is_running() {
            return broken;
        }
        require(
            "events are buffered only while a worker has the workflow task",
            self.buffered.is_empty() || self.started_workflow_task().is_some(),
        );
        let is_written = |event_id: i64| (1..info.next_event_id).contains(&event_id);
        let has_events = |task: &WorkflowTask| {
            is_written(task.scheduled_event_id)
                && task.is_started() == is_written(task.started_event_id)
        };
        require(
            "the history has the events of the workflow task",
            info.workflow_task.as_ref().is_none_or(|task| task.is_unwritten() || has_events(task)),
        );
        macro_rules! are_written {
            ($map:ident.$event_id:ident) => {
                self.$map.is_empty()
                    || match scope {
                        EntryScope::Changed => {
                            self.$map.changed_values().all(|e| is_written(e.$event_id))
                        }
                        EntryScope::All => self.$map.values().all(|e| is_written(e.$event_id)),
                    }
            };
        }
        require(
            "the history has the first event of all pending work",
            are_written!(activities.scheduled_event_id)
                && are_written!(timers.started_event_id)
                && are_written!(children.initiated_event_id)
                && are_written!(external_signals.initiated_event_id)
                && are_written!(external_cancels.initiated_event_id)
                && are_written!(nexus.scheduled_event_id),
        );
        broken
    }
}

/// Where a history ended before a change.
#[derive(Clone, Copy, Debug)]
pub struct HistoryEnd {
    next_event_id: i64,
    is_closed: bool,
}

impl HistoryEnd {
    /// The current end of a run's history.
    #[must_use]
    pub fn of(state: &State) -> Self {
        Self { next_event_id: state.info.next_event_id, is_closed: state.info.close_time.is_some() }
    }

    /// Returns the first invariant that `change` violates, whatever the run's earlier state was. `self` is where the
    /// history ended before the change, and `after` is the resulting state.
    #[must_use]
    pub fn broken_by(self, change: &Transition, after: &State) -> Option<&'static str> {
        let ids = change.events.iter().map(|event| event.event_id);
        let is_closed = after.info.close_time.is_some();
        if after.info.next_event_id < self.next_event_id
            || !ids.eq(self.next_event_id..after.info.next_event_id)
        {
            Some("new events continue the history without a gap")
        } else if self.is_closed && !(is_closed && change.events.is_empty()) {
            Some("a closed run stays closed, and gets no events")
        } else if change.next.is_some() && !is_closed {
            Some("a run closes before the next one starts")
        } else {
            change.next.as_ref()?.state.broken_invariants(EntryScope::Changed).pop()
        }
    }
}
