//! The control queues on which the workers of started activities receive commands.

use serde::{Deserialize, Serialize};

use super::tracked::Entry;

/// The task queue on which the worker of an activity attempt receives cancel commands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlQueue {
    pub name: String,
    /// The attempt number in the worker's task token, which also carries `stamp`. The number is stored here because a
    /// reset changes the activity's own number.
    pub attempt: i32,
    pub stamp: u32,
}

impl Entry for ControlQueue {}
