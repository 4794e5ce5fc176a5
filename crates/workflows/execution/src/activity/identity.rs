//! Matches task tokens to activity attempts, in open, closed and deleted runs alike.

use everspan_types::{TaskRef, TaskToken};
use serde::{Deserialize, Serialize};

use crate::{
    state::{Activity, State},
    transaction::started_elsewhere,
};

/// Identifies one started attempt of an activity. The attempt number is not enough: a reset changes it to 1, which an
/// earlier attempt had too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptIdentity {
    pub number: i32,
    /// The value that the attempt's task token must carry, assigned when the attempt started. For a migrated attempt,
    /// this is its attempt number on the old server.
    pub stamp: u32,
    /// True if the attempt started on another server and was migrated here.
    pub is_moved: bool,
}

impl AttemptIdentity {
    /// The identity of the activity's running attempt. None unless a worker has started one.
    pub(crate) fn of(state: &State, activity: &Activity) -> Option<Self> {
        let started = activity.started.as_ref()?;
        let is_moved =
            state.import.is_some() && started_elsewhere(started.stamp, &started.request_id);
        Some(Self { number: activity.attempt, stamp: started.stamp, is_moved })
    }

    /// True if `token`, which must belong to the same activity, was issued for this attempt.
    pub(crate) fn matches(self, token: &TaskToken) -> bool {
        let TaskRef::Activity { stamp, .. } = token.task else { return false };
        if stamp == TaskToken::MOVED_STAMP {
            return self.is_moved && u32::try_from(token.attempt) == Ok(self.stamp);
        }
        stamp == self.stamp && (token.attempt == self.number || self.number == 1)
    }
}

impl State {
    /// The activity whose started attempt has this token.
    pub(crate) fn activity_of(&self, token: &TaskToken) -> Option<&Activity> {
        let TaskRef::Activity { scheduled_event_id, .. } = token.task else { return None };
        let activity = self.activities.get(&scheduled_event_id)?;
        AttemptIdentity::of(self, activity)?.matches(token).then_some(activity)
    }
}
