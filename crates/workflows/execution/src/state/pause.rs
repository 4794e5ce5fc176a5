//! The record of who paused a run or an activity, when and why.

use everspan_types::Time;
use serde::{Deserialize, Serialize};

/// Search attribute that lists what is paused in a run.
pub const ATTRIBUTE: &str = "TemporalPauseInfo";
/// Prefix of the values of [`ATTRIBUTE`] that name the type of a paused activity.
pub const ACTIVITY_TYPE: &str = "property:activityType=";

/// Who paused a run or an activity, when and why.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    pub time: Time,
    pub identity: String,
    /// The caller's reason.
    pub reason: String,
    /// Request ID of the call. It makes the call idempotent.
    pub request_id: String,
}

/// Prefix of the request ID if a workflow rule paused the activity. The rule's ID follows.
const BY_RULE: &str = "workflow-rule:";

impl Pause {
    /// Builds an activity's pause by a workflow rule.
    #[must_use]
    pub fn by_rule(time: Time, id: &str, identity: String, reason: String) -> Self {
        Self { time, identity, reason, request_id: format!("{BY_RULE}{id}") }
    }

    /// ID of the workflow rule that made the pause, if any.
    #[must_use]
    pub fn rule(&self) -> Option<&str> {
        self.request_id.strip_prefix(BY_RULE)
    }
}
