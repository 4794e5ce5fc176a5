//! Chooses what breaks in a cluster, and checks afterwards what the cluster promised.
//!
//! What lives here:
//! - [`Course`] draws the faults of `everspan dev --chaos` from a seed, never more than the cluster can bear.
//! - [`acknowledged`] tells what the server has promised with an answer, and [`RunFacts`] what a history holds.
//!   [`breaches`] compares the two.
//! - [`ChaosReport`] sums it all up for people.
//! - [`Drill`] decides what each node does in `everspan cluster drill`, and when that is refused or ends.
//!
//! What may not: clocks, processes, files and the network. The server breaks, asks and notes.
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
mod verdict;

pub use acknowledged::{Acknowledgement, Promise, acknowledged};
pub use course::{Course, is_whole, survives};
pub use drill::{
    CallSums, Drill, DrillAnswer, DrillKind, DrillPart, DrillQuestion, DrillRefusal, reason_to_end,
};
pub use fault::{Breakage, FaultKind, PlannedFault};
pub use history::{Repetition, RunFacts};
pub use report::{AcknowledgedCounts, ChaosReport};
pub use verdict::breaches;
