//! The interface by which the page and the server's own jobs call the API within the process. The gateway implements
//! it, so they build beside the gateway, and tests put a fake in its place.
//!
//! What lives here: [`Rpcs`], [`PageBackend`], who makes a call, and the plain data that both sides exchange. What may
//! not: answers.
//!
//! ```text
//! jobs ─▶ Rpcs ────────┐
//!                      ├─ gateway
//! web ──▶ PageBackend ─┘
//! ```

pub mod batch;
mod caller;
mod calls;
mod pages;
mod queues;
mod stuck;

pub use caller::{CallerIdentity, Certificate, caller_name};
pub use calls::{CLIENT_NAME, CallOrigin, PAGE_CLIENT, Rpcs, Sender, TIMEOUT, parse_timeout};
pub use pages::{HttpRoutes, LocalChannel, PageBackend, ReaderCredentials};
pub use queues::{ListedQueue, QueueListing};
pub use stuck::{StuckCause, StuckGroup, StuckListing};
