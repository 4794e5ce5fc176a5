//! The *start stamp*: a 32-bit value that binds a task's token to exactly one start of that task.
//!
//! Event IDs, attempts and the stamps of offers are counters. They repeat when data goes back in time: after a
//! restore, after `recover`, or in a copy of a data directory. So whatever hands a task to a worker stores a
//! [`start_stamp`], and the token has the same. If a start survives the rollback, its token stays valid. The
//! token of a lost start matches another start only by a chance of one in 2³¹.
//!
//! In rows and tokens, this stamp replaces the offer's stamp. Earlier releases compare the two as well.

use everspan_types::{Time, checksum};

/// A bit that is set in every start stamp (the value that ties a task token to one start). Earlier releases put
/// counters in their tokens instead, which never reach this bit.
const IS_START: u32 = 1 << 31;

/// Computes the value that ties a task token to one start of the task, from the stamp of the task's queue entry
/// (`offer`), the start time and the request ID of the poll.
pub(crate) fn start_stamp(offer: u32, at: Time, poll: &str) -> u32 {
    checksum(&(offer, at, poll)) | IS_START
}

/// True if the start with this stamp, time and poll took the task queue entry whose stamp is `offer`. Earlier releases
/// stored `offer` itself as the start's stamp, which also matches.
pub(crate) fn took_offer(stamp: u32, at: Time, poll: &str, offer: u32) -> bool {
    stamp == start_stamp(offer, at, poll) || stamp == offer
}

/// True if the attempt with this stamp and poll ID started on another server, and was imported with its run.
pub(crate) fn started_elsewhere(stamp: u32, poll: &str) -> bool {
    stamp & IS_START == 0 && poll.is_empty()
}
