//! The pure state machine of one workflow run.
//!
//! What lives here: how starts, calls, workers' responses and wake-ups change a run. What may not: clocks,
//! randomness, I/O, `async`, and knowledge of shards or storage. Every decision takes `(Ctx, input)` and returns
//! a [`Transition`]. It contains the events to append, the tasks to offer or withdraw, and whether the run
//! closed.
//!
//! ```text
//! request ─▶ Transaction ─ checks ─▶ events ─▶ fold (computes the state from events) ─▶ Transition
//!              │                                                                        events, tasks
//!              └─ error: state unchanged
//! ```
//!
//! The modules form layers. A module uses others of its own layer and below, but never in a circle, which a
//! test checks:
//!
//! ```text
//! calls      responses ─▶ commands    wake    reset    standalone    external    waits
//! new runs   start: the first run of a chain, and the next ones
//! endings    finish: the last step of a change, and the close of a run
//! timers     timers: what a run waits for, a file for each kind
//! features   activity    update    execution_options    nexus    signal    child    pause
//!            workflow_task    versioning    time_skipping    permits
//! writing    transaction: events, tasks for workers, messages to other executions
//! effects    fold: what events change, a file for each family of events
//! data       state: what is stored    message: what executions send each other
//! ```
//!
//! `describe`, `stuck`, `in_flight` and `invariants` only read the state. A `schedule` has no history, and a
//! transaction of its own.
//!
//! Architecture invariant: the history is the truth. Only [`fold`] changes the state that events describe.
//! Other state (attempts, heartbeats, task stamps) changes elsewhere; see the documentation of
//! [`fold::Durable`].
//!
//! Where to find things: a feature has its data in `state/`, the effects of its events in `fold/`, and its
//! decisions in a module of its own, as methods of [`Transaction`]. Each command of a worker has a file in
//! [`commands`], and each kind of timer one in `timers/`.

mod activity;
mod child;
pub mod commands;
pub mod convert;
mod cron;
mod describe;
mod endpoints;
mod errors;
mod execution_options;
mod external;
mod failure_record;
mod field_mask;
mod finish;
pub mod fold;
pub mod gate;
pub mod import;
mod in_flight;
pub mod invariants;
mod lost_task;
mod measurement;
pub mod message;
pub mod nexus;
mod outcome;
mod pause;
mod permits;
mod proto_serde;
pub mod requests;
pub mod reset;
mod responses;
pub mod retry;
mod retry_now;
pub mod schedule;
pub mod signal;
pub mod standalone;
mod standalone_id;
mod start;
pub mod state;
mod stuck;
mod time_skipping;
mod timers;
mod transaction;
pub mod update;
pub mod versioning;
pub mod waits;
mod wake;
mod workflow_task;

pub use activity::{
    ActivityRef, ActivityTask, AttemptIdentity, Heartbeat, OriginalOptions, ResetOptions, Selector,
    UnpauseOptions, select,
};
pub use cron::validate as validate_cron;
pub use describe::describe;
pub use failure_record::{exceeded_limit_record, failure_record, will_retry};
pub use in_flight::{InFlightTasks, TASK_PICKUP_WINDOW};
pub use measurement::{AttemptOutcome, Measurement, Measurements};
pub use permits::{OrphanedAttempt, PassedPermits, add_tickets};
pub use responses::WorkflowTaskCompletion;
pub use standalone_id::UNDO_LEASE_ID;
pub use start::{Chain, Start, may_repeat, start};
pub use state::State;
pub use stuck::{
    FailingPart, InstanceAttempt, LongAttempt, RunBlockers, RunDependency, SkippingSchedule,
    StuckReason, instance_attempts, long_attempts, skipping_schedule, stopped_schedule,
    stuck_errors, stuck_reasons,
};
pub use timers::next_deadline;
pub use transaction::{
    Ctx, NextRun, PendingTask, RetriedAttempt, TaskChange, Transaction, Transition,
    check_start_sizes, soft_task, waiting_tasks,
};
pub use workflow_task::{TransientEvents, speculative_deadline, transient_events};
