//! The interface by which the web UI and the server's own jobs call the API within the process. The gateway implements
//! it. So both compile in parallel with the gateway, and tests put a fake in its place.
//!
//! What lives here: [`Rpcs`], [`PageBackend`], the caller's identity, and the plain data that both sides exchange. What
//! may not: implementations of the RPCs.
//!
//! ```text
//! jobs ─▶ Rpcs ────────┐
//!                      ├─ gateway
//! web ──▶ PageBackend ─┘
//! ```

pub mod batch;
mod caller;
mod calls;
pub mod counts;
mod origin;
mod pages;
mod queues;

pub use caller::{CallerIdentity, Certificate, caller_name};
pub use calls::{CLIENT_NAME, CallOrigin, PAGE_CLIENT, Rpcs, Sender, TIMEOUT, parse_timeout};
pub use origin::is_same_origin;
pub use pages::{
    HttpRoutes, LimitVerdicts, LocalChannel, PageBackend, PassiveRole, ReaderCredentials,
};
pub use queues::{ListedQueue, QueueListing};
