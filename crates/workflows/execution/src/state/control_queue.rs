//! The control queues on which the workers of started activities receive commands.

use serde::{Deserialize, Serialize};

use super::tracked::Entry;

/// The control queue of an attempt's worker. Since [`everspan_types::wire::WORKER_COMMANDS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlQueue {
    pub name: String,
    /// As in the worker's token, like the stamp. A reset of the activity changes its own number.
    pub attempt: i32,
    pub stamp: u32,
}

impl Entry for ControlQueue {}
