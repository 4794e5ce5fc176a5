//! Faults that a server for tests causes to workers and clients, so that their bugs show before production.
//!
//! What lives here: the names of the faults, the text form of [`FaultRule`], and [`Courses`], which decides what each
//! workflow meets. What may not: clocks, randomness, I/O, and the API's messages. The gateway carries the faults out.
//!
//! ```text
//! --faults, PUT /faults ─▶ FaultRule ─▶ FaultPlan ─┐
//!                                                  ├─▶ Courses ─▶ InjectedFault ─▶ the gateway
//! a call, a task, a message of a workflow ─────────┘
//! ```
//!
//! Architecture invariants:
//! - A decision depends only on the seed, the workflow's ID, the fault, and the place in the workflow's course: the
//!   second signal `paid`, the third activity `charge`. So a test that runs again on a new server meets the same
//!   faults, whatever its threads did.
//! - No fault strikes the same place twice. So a workflow, an activity or a client that is right gets to its end, even
//!   if each fault of `all` strikes wherever it can; see [`InjectedFault::is_in_all`].

mod courses;
mod draw;
mod fault;
mod plan;
mod rule;
mod versions;

pub use courses::{ActivityAttempt, CallFaults, Courses, MessageFaults, TaskFaults, WorkflowKey};
pub use fault::InjectedFault;
pub use plan::FaultPlan;
pub use rule::{FaultRule, FaultScope, FaultShares, RuleError};
pub use versions::{QueueVersions, WantedVersion};
