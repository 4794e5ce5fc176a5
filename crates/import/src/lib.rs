//! Takes workflows and settings over from a Temporal server, gives them back, and reads and writes histories as files.
//!
//! What lives here: which steps move a run, in which order, and the calls that do them. What may not: the command line,
//! TLS, and how a run begins on this server (`everspan_execution::import`).
//!
//! ```text
//!              old server                                    this server
//! plan         list, describe, read ─ fold ─▶ obstacles
//! copy         read the history ────────────────────────────▶ the run arrives, and stands still
//! confirm      describe again ─▶ obstacles
//! end          terminate, with the new address as the reason
//! complete     read what came in between ───────────────────▶ the run is ready
//! begin                                                       the run begins
//! verify       list, describe, read ◀───────── compare ─────▶ read
//! ```
//!
//! Architecture invariant: [`steps::next_step`] alone decides what happens next, from the state of both servers. So a
//! command that was interrupted can be repeated, and a run never lives on both.

mod admission;
mod destination;
mod displaced;
mod error;
mod family;
mod family_move;
pub mod files;
mod histories;
mod lists;
mod merge;
mod migration;
mod movement;
pub mod obstacles;
mod pace;
mod plan;
mod raw_codec;
mod remote;
mod report;
mod reset_point;
mod schedules;
mod settings;
mod source;
pub mod steps;
mod target;
mod task_queues;
mod twins;
mod undo;
mod unknown_fields;
mod verify;

pub use error::Error;
pub use migration::{Migration, Options, Selection};
pub use remote::{Access, Remote};
pub use report::{Report, RunReport, ScheduleReport};
pub use twins::TwinPolicy;
