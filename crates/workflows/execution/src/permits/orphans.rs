//! An activity attempt keeps its concurrency-limit permits even after its run is deleted. The shard then stores an
//! [`OrphanedAttempt`] instead of the run.
//!
//! To release such a permit early, fail the activity by its workflow ID and activity ID. That request returns
//! `NOT_FOUND`, but takes effect.

use everspan_proto::enums::TimeoutType;
use everspan_types::{NamespaceId, RunId, TaskRef, Time};
use serde::{Deserialize, Serialize};

use super::lingering::STOP_GRACE_PERIOD;
use crate::{
    activity::{ActivityRef, AttemptIdentity},
    gate::{GateCall, PermitId},
    message::Message,
    state::{
        State,
        permits::{Permit, PermitPhase},
    },
};

/// A running activity attempt of a deleted run. Times are by the node's clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrphanedAttempt {
    pub namespace: NamespaceId,
    pub workflow_id: String,
    pub run_id: RunId,
    pub scheduled_event_id: i64,
    pub activity_id: String,
    pub attempt: AttemptIdentity,
    pub permits: Vec<Permit>,
    /// When the attempt's permits are released.
    pub until: Time,
    /// The attempt's earliest timeout other than the heartbeat timeout. No heartbeat extends `until` beyond it.
    pub deadline: Time,
}

impl OrphanedAttempt {
    /// True if a worker's report to this run is about this attempt.
    #[must_use]
    pub fn is(&self, which: ActivityRef<'_>) -> bool {
        match which {
            ActivityRef::Id(id) => id == self.activity_id,
            ActivityRef::Token(token) => {
                self.attempt.matches(token)
                    && matches!(token.task, TaskRef::Activity { scheduled_event_id: id, .. }
                        if id == self.scheduled_event_id)
            }
        }
    }

    /// Records a heartbeat. The worker gets an error that tells it to stop, so the permits end after a grace period.
    pub fn take_heartbeat(&mut self, now: Time) {
        self.until = self.deadline.min(now + STOP_GRACE_PERIOD);
    }

    /// Builds the messages that release the attempt's concurrency-limit permits.
    pub fn releases(&self) -> impl Iterator<Item = Message> {
        self.permits.iter().map(|Permit { gate, number, .. }| {
            let call = GateCall::Release(PermitId { run_id: self.run_id, number: *number });
            Message::to_gate(self.namespace, &self.workflow_id, gate.clone(), call)
        })
    }
}

impl State {
    /// Removes from a run that is being deleted the activity attempts that still hold concurrency-limit permits, and
    /// returns them so that they can outlive it.
    #[must_use]
    pub fn take_orphans(&mut self) -> Vec<OrphanedAttempt> {
        let orphans = self.permits.iter().filter_map(|(owner, own)| {
            let PermitPhase::Lingering { until } = own.standing.phase else { return None };
            let activity = self.activities.get(owner)?;
            let fixed = activity.timeouts(true).filter(|(_, kind)| *kind != TimeoutType::Heartbeat);
            Some(OrphanedAttempt {
                namespace: self.info.namespace,
                workflow_id: self.info.workflow_id.clone(),
                run_id: self.info.run_id,
                scheduled_event_id: *owner,
                activity_id: activity.activity_id.clone(),
                attempt: AttemptIdentity::of(self, activity)?,
                permits: own.all().cloned().collect(),
                until,
                deadline: fixed.map(|(at, _)| self.wall_clock(at)).min().unwrap_or(until),
            })
        });
        let orphans: Vec<_> = orphans.collect();
        for orphan in &orphans {
            self.permits.remove(&orphan.scheduled_event_id);
        }
        orphans
    }
}
