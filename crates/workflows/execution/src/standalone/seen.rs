//! Long-poll tokens of clients that wait for a standalone execution to change.

use everspan_types::{EnvelopeError, Error, Result, RunId, decode, encode};
use serde::{Deserialize, Serialize};

/// The last state of an execution that a watching client has seen. Opaque to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LongPollToken {
    pub run_id: RunId,
    /// Number of changes up to that state.
    pub transitions: i64,
}

impl LongPollToken {
    const VERSION: u8 = 1;
    const TAG: u8 = 5;

    /// Encodes the token for the client.
    #[must_use]
    pub fn to_bytes(self) -> bytes::Bytes {
        encode(Self::VERSION, &(Self::TAG, self)).into()
    }

    /// Decodes a client's token.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an invalid token.
    pub fn from_bytes(raw: &[u8]) -> Result<Self> {
        let bad = || Error::invalid("invalid long poll token");
        let (tag, seen): (u8, Self) =
            decode(Self::VERSION, raw).map_err(|_: EnvelopeError| bad())?;
        if tag == Self::TAG { Ok(seen) } else { Err(bad()) }
    }
}
