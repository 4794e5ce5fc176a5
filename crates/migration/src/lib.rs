//! Takes workflows and settings over from a Temporal server, gives them back, and reads and writes histories as files.
//!
//! What lives here: which steps move a run, in which order, and the calls that do them. What may not: the command line,
//! TLS, and how a run begins on this server (`everspan_execution::import`).
//!
//! ```text
//!              old server                                    this server
//! plan         list, describe, read ─ fold ─▶ obstacles
//! copy         read the history ────────────────────────────▶ the run arrives, and stands still
//! end          terminate, with the new address as the reason
//! complete     read what came in between ───────────────────▶ the run is ready
//! begin                                                       the run begins
//! ```
//!
//! Architecture invariant: [`steps::next_step`] alone decides what happens next, from the state of both servers. So a
//! command that was interrupted can be repeated, and a run never lives on both.

mod error;
mod family;
pub mod files;
mod histories;
mod movement;
pub mod obstacles;
mod pace;
mod plan;
mod remote;
mod report;
mod schedules;
mod settings;
pub mod steps;
mod target;
mod undo;

pub use error::Error;
pub use movement::{Migration, Selection};
pub use remote::{Access, Remote};
pub use report::{Report, RunReport, ScheduleReport};
