//! A node's memory budget.
//!
//! What lives here: the [`Pool`]s and their shares, the [`Budget`] that sums them, [`Reservation`]s for what clients
//! send and receive, and the limit of the machine. What may not: knowledge of what a pool holds, or of how to free it.
//! Each owner reads the [`Fill`] of its pool, and evicts or refuses by itself.
//!
//! ```text
//! shards, brokers, log ── Account ──▶ ┌────────┐ ◀── resident bytes of the process
//! calls ───────────── Reservation ──▶ │ Budget │ ──▶ Pressure ──▶ the share of each pool ──▶ Fill
//!                                     └────────┘
//! ```
//!
//! Pressure only shrinks shares, and never to nothing. So a node keeps working even if its allocator returns no memory.

mod budget;
pub mod machine;
mod pool;

pub use budget::{
    Account, Budget, budget,
    reservation::{Claim, Holder, Reservation, Urgency},
};
pub use pool::{Fill, Pool, Pressure};
