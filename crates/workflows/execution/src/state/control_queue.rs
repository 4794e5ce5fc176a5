//! The control queues on which the workers of started activities receive commands.

use serde::{Deserialize, Serialize};

use super::tracked::Entry;

/// The control queue of an attempt's worker. Since [`everspan_types::wire::WORKER_COMMANDS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlQueue {
    pub name: String,
    /// The attempt number in the worker's token, like `stamp`. It is stored here because a reset changes the activity's
    /// own number.
    pub attempt: i32,
    pub stamp: u32,
}

impl Entry for ControlQueue {}
