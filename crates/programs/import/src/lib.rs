//! Migrates workflows and settings from a Temporal server, undoes a migration, and imports and exports history files.
//! It also copies one namespace of a backup into a running cluster ([`restore`]).
//!
//! What lives here: the steps that move a run, their order, and the calls that perform them. What may not: the command
//! line, TLS, and how a run begins on this server (`everspan_execution::import`).
//!
//! The *source* is the old server, and the *target* is this server ("here"). A *family* is a set of open workflows that
//! are parents and children of each other, and moves together. A *duplicate run* is a run on the source whose
//! workflow ID is already in use on the target.
//!
//! ```text
//!              old server                                    this server
//! plan         list, describe, read ─ fold ─▶ blockers
//! copy         read the history ────────────────────────────▶ the run arrives, and stands still
//! confirm      describe again ─▶ blockers
//! end          terminate, with the new address as the reason
//! complete     read what came in between ───────────────────▶ the run is ready, and claims its permits
//! begin                                                       the run begins; under concurrency limits, waiters last
//! verify       list, describe, read ◀───────── compare ─────▶ read
//! ```
//!
//! Architecture invariant: [`steps::next_step`] alone decides what happens next, from the state of both servers. So the
//! user can repeat an interrupted command, and a run is never active on both servers.

mod admission;
mod claims;
mod concurrency;
mod destination;
mod displaced;
mod duplicate_runs;
mod error;
mod family;
mod family_move;
pub mod files;
mod gate_hold;
mod histories;
mod lists;
mod merge;
mod migration;
pub mod move_blockers;
mod movement;
mod pace;
mod pauses;
mod plan;
mod remote;
mod report;
pub mod restore;
mod schedules;
mod settings;
mod size_limits;
mod source;
pub mod steps;
mod target;
mod task_queues;
mod undo;
mod undo_lease;
mod unknown_fields;
mod verify;

pub use duplicate_runs::DuplicateRunPolicy;
pub use error::Error;
pub use migration::{Migration, Options, Selection};
pub use remote::Remote;
pub use report::{Report, RunReport, ScheduleReport};
