//! Faults that a test server injects into workers and clients, so that their bugs show before production.
//!
//! What lives here: the names of the faults, the text form of [`FaultRule`], the [`FaultDecider`], and the
//! [`FaultJournal`] with its report. What may not: clocks, randomness, I/O, and the API's messages. The gateway injects
//! the faults.
//!
//! ```text
//! --faults, PUT /faults ─▶ FaultRule ─▶ FaultPlan ─┐
//!                                                  ├─▶ FaultDecider ─▶ gateway ─▶ FaultJournal ─▶ FaultReport
//! a call, a task, a message of a workflow ─────────┘
//! ```
//!
//! Architecture invariants:
//! - A decision depends only on the seed, the workflow's ID, the fault, and the opportunity: the second signal `paid`,
//!   the third activity `charge`. So a test that runs again on a new server gets the same faults, whatever its threads
//!   did. The exceptions: no fault delays a workflow beyond half of its timeout, and none of `all` discards long work.
//! - No fault fires twice at the same opportunity. So a correct program reaches its usual end, even if each fault of
//!   `all` fires at every opportunity; see [`InjectedFault::is_in_all`].

mod decider;
mod draw;
mod fault;
mod journal;
mod plan;
mod rule;
mod versions;

pub use decider::{
    ActivityAttempt, CallFaults, ClientCall, FaultDecider, MessageFaults, RunTimeouts, TaskFaults,
    TaskSummary, WorkflowKey,
};
pub use fault::{InjectedFault, LOST_WORK_MAX};
pub use journal::{
    FaultJournal, FaultReport, FaultSite, FaultTarget, FiredFault, RepeatedWork, ReplayFailure,
};
pub use plan::FaultPlan;
pub use rule::{FaultRates, FaultRule, FaultScope, RuleError};
pub use versions::{DesiredVersion, QueueVersions};
