//! Basic types that need none of the API's messages. Crates that need only these compile in parallel with
//! `everspan-proto`. All others use them through `everspan-types`.
//!
//! What lives here: time, durations and sizes, identifiers, the versioned envelope around stored and sent bytes, the
//! protocols between nodes, the roles that calls need, back-offs and rate limiters. What may not: I/O, clocks, unseeded
//! randomness, decisions. The exception is [`golden`], a test helper that reads and writes files.

pub mod amount;
mod backoff;
pub mod duration;
mod envelope;
pub mod golden;
mod id;
pub mod incarnation;
mod needs;
pub mod panics;
mod per_namespace;
mod rate;
pub mod splitmix;
pub mod text;
mod time;
pub mod wire;

pub use backoff::Backoff;
pub use envelope::{EnvelopeError, checksum, decode, encode};
pub use id::{NamespaceId, OWN_NAMESPACE, RunId, SLOTS, ShardId, slot};
pub use needs::Needs;
pub use per_namespace::PerNamespace;
pub use rate::{AllowedRate, RateLimiter};
pub use time::Time;
