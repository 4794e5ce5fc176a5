//! Chooses what breaks in a cluster, and checks afterwards what the cluster promised.
//!
//! What lives here:
//! - [`Course`] draws the faults of `everspan dev --chaos` from a seed, never more than the cluster can
//!   tolerate.
//! - [`acknowledged`] derives the server's promises from a response, and [`RunFacts`] has the facts of a
//!   history. [`breaches`] compares the two.
//! - [`ChaosReport`] summarizes the results for the user.
//! - [`Drill`] decides what each node does in `everspan cluster drill`, and when that is refused or ends.
//!
//! What may not: clocks, processes, files and the network. The server injects the faults, sends the requests
//! and records the responses.
//!
//! ```text
//! seed, state of the cluster ─▶ Course ─▶ PlannedFault ─▶ server: a node dies, a disk is full …
//!
//! answers that leave nodes ─▶ acknowledged ─▶ Acknowledgement ─┐
//!                                                              ├▶ breaches ─▶ ChaosReport
//! histories, read by the API at the end ─▶ RunFacts ───────────┘
//! ```
//!
//! Architecture invariant: the checker knows what the API promises, and nothing of how the server keeps it.

mod acknowledged;
mod course;
mod draw;
mod drill;
mod fault;
mod history;
mod report;
mod suffering;
mod verdict;

pub use acknowledged::{Acknowledgement, Promise, acknowledged};
pub use course::{Course, is_whole, survives};
pub use drill::{
    CallTotals, Drill, DrillKind, DrillPart, DrillPeerRequest, DrillPeerResponse, DrillRefusal,
    reason_to_end,
};
pub use fault::{Breakage, FaultKind, PAUSE_COMMAND, PlannedFault};
pub use history::{Repetition, RunFacts};
pub use report::{AcknowledgedCounts, ChaosReport};
pub use suffering::Suffering;
pub use verdict::{LostAttempts, breaches};
