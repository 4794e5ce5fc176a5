//! What the handler of a call gets and returns.

use everspan_types::{Result, Time};

use crate::{
    call::{CallId, Reply, options::CallOptions},
    outcome::Outcome,
    shard::Shard,
};

/// The reply to a call. None if the reply comes later, or was already added to the outcome's effects.
pub(crate) type CallResult = Result<Option<Reply>>;

/// Context of a call: its shard, time and ID, and the outcome to fill.
pub(crate) struct CallCx<'c> {
    pub(crate) shard: &'c mut Shard,
    pub(crate) now: Time,
    pub(crate) id: CallId,
    /// When the caller stops waiting.
    pub(crate) deadline: Time,
    pub(crate) options: Option<&'c CallOptions>,
    pub(crate) out: &'c mut Outcome,
}
