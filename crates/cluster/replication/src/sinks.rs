//! Delivers the events of Raft groups to their callbacks (sinks).

use std::time::Instant;

use foldhash::HashMap;

use crate::{
    LogEvent, Sink,
    held::{GroupEvents, HeldEvents},
};

/// The event callbacks (sinks) of all open Raft groups.
#[derive(Default)]
pub(crate) struct Sinks {
    pub(crate) by_group: HashMap<u64, Sink>,
    pub(crate) held: HeldEvents,
}

impl Sinks {
    /// Passes the `reported` events to their groups' callbacks, except those that may be buffered. Also delivers the
    /// buffered events that are due.
    pub(crate) fn deliver(&mut self, reported: Vec<(u64, LogEvent)>) {
        let mut by_group = GroupEvents::default();
        for (group, event) in reported {
            by_group.entry(group).or_default().push(event);
        }
        let due = self.held.pass(Instant::now(), by_group);
        self.dispatch(due);
    }

    pub(crate) fn release_held(&mut self) {
        let held = self.held.release();
        self.dispatch(held);
    }

    fn dispatch(&mut self, by_group: GroupEvents) {
        for (group, events) in by_group {
            if let Some(sink) = self.by_group.get_mut(&group) {
                sink(events);
            }
        }
    }
}
