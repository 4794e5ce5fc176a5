//! The token of a client that reads a run in several calls: pages of its history, or changes of its description.
//!
//! A position counts events or changes, and these numbers repeat after a restore. So a bookmark also records the
//! run's state at the time it was issued. The run can then detect a client that has read events which the
//! restore lost.

use bytes::Bytes;
use everspan_types::{Time, decode, encode};
use serde::{Deserialize, Serialize};

/// The format version of page tokens that include the run's state. Version 1 has only the reader's position.
const VERSION: u8 = 2;

/// A client's page token: its position in a run's history or changes, and the state of the run when it got there.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Bookmark {
    /// The client's position in the run's history or changes, encoded as a token of version 1.
    pub(crate) position: Bytes,
    /// The run's state when the token was issued. None in tokens from before release 0.4.0, and
    /// for the pages of a workflow task.
    pub(crate) seen: Option<SeenRun>,
}

/// A fingerprint of a run's state at the time of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SeenRun {
    pub(crate) last_event_id: i64,
    pub(crate) last_event_time: Time,
    /// A checksum of the state of a standalone activity or Nexus operation, which also changes without events.
    pub(crate) standalone: u32,
}

impl Bookmark {
    pub(crate) fn to_bytes(&self) -> Bytes {
        match self.seen {
            Some(_) => encode(VERSION, self).into(),
            None => self.position.clone(),
        }
    }

    /// Decodes a bookmark. Any other bytes are treated as a plain position, which is validated when it is decoded.
    pub(crate) fn from_bytes(raw: &[u8]) -> Self {
        decode(VERSION, raw)
            .unwrap_or_else(|_| Self { position: Bytes::copy_from_slice(raw), seen: None })
    }
}
