//! Finds the step that a run failed in, and the point from which a reset runs that step again.

use everspan_proto::{
    enums::WorkflowExecutionStatus as Status,
    failure::Failure,
    history::{HistoryEvent, history_event::Attributes},
};

use super::{
    failure,
    lane::{Lane, LaneEnd, LaneKind, Lanes},
    reset::{self, ResetBase, ResetEffect, ends_with_parent},
};

/// Why a run ended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FailedStep<'l> {
    /// The run's failure comes from this step.
    Certain(&'l Lane),
    /// The run's failure names no step. This is the last one that failed, and did not succeed later.
    Likely(&'l Lane),
    /// No step failed, so the workflow's code did.
    Code,
    TimedOut,
}

/// How to retry a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryPlan<'l> {
    pub(crate) failed: FailedStep<'l>,
    /// The event to reset to.
    pub(crate) point: i64,
    /// A child that ended with the run. The point is before it, since the new run would wait for it forever.
    pub(crate) restarted_child: Option<&'l Lane>,
}

/// True for the statuses of runs that can be retried.
pub(crate) fn is_failed(status: Status) -> bool {
    matches!(status, Status::Failed | Status::TimedOut)
}

impl<'l> FailedStep<'l> {
    pub(crate) fn lane(self) -> Option<&'l Lane> {
        match self {
            Self::Certain(lane) | Self::Likely(lane) => Some(lane),
            Self::Code | Self::TimedOut => None,
        }
    }

    fn of(lanes: &'l Lanes, failure: &Failure) -> Self {
        let named = failure::step(failure).and_then(|(event, _)| lanes.by_event(event));
        if let Some(lane) =
            named.filter(|lane| !lane.is_message() && lane.end != LaneEnd::Completed)
        {
            return Self::Certain(lane);
        }
        let mut succeeded = std::collections::HashSet::new();
        let mut failed = Vec::new();
        for lane in lanes.all.iter().rev().filter(|lane| !lane.is_message()) {
            let name = (lane.kind, &*lane.name);
            match lane.end {
                LaneEnd::Completed => drop(succeeded.insert(name)),
                LaneEnd::Failed if !succeeded.contains(&name) => failed.push(lane),
                _ => {}
            }
        }
        // Code that raises an error of its own often quotes the step's. So do the failures of local activities.
        let is_quoted = |lane: &&Lane| {
            let message = lane.failure.as_deref().filter(|message| !message.is_empty());
            message
                .is_some_and(|message| failure::chain(failure).any(|f| f.message.contains(message)))
        };
        let quoted = failed.iter().copied().find(is_quoted).map(Self::Certain);
        quoted
            .or(failed.iter().copied().max_by_key(|lane| lane.last).map(Self::Likely))
            .unwrap_or(Self::Code)
    }
}

/// The latest point from which a step runs again. Later points keep more of the work beside it.
fn latest_point(lanes: &Lanes, step: &Lane) -> Option<i64> {
    // A reset offers an open activity again, but it takes over the outcome of any other step.
    let is_offered_again =
        step.kind == LaneKind::Activity && step.end == LaneEnd::Failed && step.cancel_event == 0;
    let before = match step.started_event {
        _ if !is_offered_again => step.first,
        0 => step.last,
        started => started,
    };
    Some(reset::point(lanes, Some(before))?.event)
}

impl<'l> RetryPlan<'l> {
    /// Plans the retry of a run that closed with the event `last`. `None` if it neither failed nor timed out, or if
    /// it has no point to reset to.
    pub(crate) fn new(base: &ResetBase<'l>, last: &HistoryEvent) -> Option<Self> {
        let lanes = base.lanes;
        let failed = match last.attributes.as_ref()? {
            Attributes::WorkflowExecutionFailedEventAttributes(a) => a
                .failure
                .as_ref()
                .map_or(FailedStep::Code, |failure| FailedStep::of(lanes, failure)),
            Attributes::WorkflowExecutionTimedOutEventAttributes(_) => FailedStep::TimedOut,
            _ => return None,
        };
        let point = match failed.lane() {
            Some(step) => latest_point(lanes, step)?,
            None => reset::point(lanes, None)?.event,
        };
        let is_lost = |lane: &&Lane| base.effect(lane, point, None) == Some(ResetEffect::Lost);
        let restarted_child = lanes.all.iter().filter(|lane| ends_with_parent(lane)).find(is_lost);
        let point = match restarted_child {
            Some(child) => reset::point(lanes, Some(child.first))?.event,
            None => point,
        };
        Some(Self { failed, point, restarted_child })
    }
}
