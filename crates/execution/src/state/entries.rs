//! The entry types in the maps of a state, and their deadlines.

use everspan_types::Time;

use super::{
    Activity, AttachedRequest, BufferedEvent, Child, ExternalRequest, Streak, UserTimer,
    callback::{CompletionCallback, Delivery},
    nexus::{Operation, Phase},
    permits::Permits,
    standalone::StandaloneActivity,
    tracked::Entry,
    update::UpdateRecord,
};

impl Entry for () {}
impl Entry for AttachedRequest {}
impl Entry for BufferedEvent {}
impl Entry for Child {}
impl Entry for ExternalRequest {}
impl Entry for CompletionCallback {}
impl Entry for StandaloneActivity {}
impl Entry for Streak {}

impl Entry for UpdateRecord {
    fn is_unfinished(&self) -> bool {
        !self.is_accepted() || self.is_open()
    }
}

impl Entry for Permits {
    fn is_unfinished(&self) -> bool {
        self.waiting().is_some()
    }
}

impl Entry for UserTimer {
    fn deadline(&self) -> Option<Time> {
        Some(self.fires_at)
    }
}

impl Entry for Activity {
    /// For an activity of a workflow, whose timeouts exclude pauses.
    fn deadline(&self) -> Option<Time> {
        self.timeouts(false).map(|(at, _)| at).chain(self.backoff_end()).min()
    }
}

impl Entry for Operation {
    fn deadline(&self) -> Option<Time> {
        self.deadlines().min()
    }
}

impl Entry for Delivery {
    /// Uses the node's clock.
    fn deadline(&self) -> Option<Time> {
        match self.request.phase {
            Phase::Taken { until, .. } | Phase::BackingOff { until } => Some(until),
            _ => None,
        }
    }
}
