//! Calendar arithmetic: when cron workflows and Schedules are due.
//!
//! What lives here: [`Cron`], a workflow's `cron_schedule`; [`validate`], which checks it before a start;
//! [`backoff`], the delay before the next run of a cron workflow; [`Spec`], the times of a Schedule
//! (calendars, intervals, cron strings, exclusions, jitter); [`Zone`], a time zone from the database that is
//! linked in; [`words`] and [`rules`], which write a spec for people. What may not: clocks, files, the machine's own zone. The current time is a parameter, and a
//! result is an instant or a duration.
//!
//! ```text
//! text ─ parse ─▶ Cron ─┬─ Fields: sets of minutes, hours, days ─ search ─┐
//!                       └─ Every: a delay ───────────────────────────────┴─▶ Time
//!                              Zone: instant ◀─▶ date and clock
//! ```
//!
//! ```text
//! ScheduleSpec ─ compile ─▶ Spec ─ next(seed, after) ─▶ DueTime { nominal, next }
//!     cron strings, calendars ─ text ─▶ structured calendars, intervals
//! ```
//!
//! Cron strings of a Schedule differ from a workflow's. They may have seconds and years, and accept prefixes
//! of names. A day must match both of its fields.
//!
//! A text means the same as in the Temporal server. For workflows, that server uses the library `robfig/cron` 3.0.1
//! (`ParseStandard`); for Schedules, code of its own. `tests/robfig.rs` and `tests/temporal.rs` compare with the
//! results of both, so a migrated workflow keeps its times. They differ only around a change of the zone's offset,
//! where both skip or repeat local times. Here (`literal.rs`), a time with a fixed hour is due once a day.

mod civil;
mod cron;
mod literal;
mod numbers;
pub mod rules;
mod spec;
pub mod words;
mod zone;

pub use cron::{Cron, Error, InvalidCron, backoff, validate};
pub use spec::{DueTime, Error as SpecError, SEARCH_MAX, Spec, TooManyExcluded, fill_defaults};
pub use zone::Zone;
