//! What clients of the API derive from a run's history.
//!
//! What lives here: the pager of histories, the model of a run's steps, and the planner of resets. What may not:
//! connections, clocks and markup. The caller makes each call, and passes the time.
//!
//! ```text
//! HistoryPager ─ events ─┬─▶ RunSteps ─┬─▶ the web UI's timeline, rows of the archive and of SQL
//!                        │             └─▶ ResetBase ─▶ effects, warnings, RetryPlan
//!                        └─▶ TaskSearch, UndoPointSearch ─▶ the event to reset to
//! ```

pub mod failure;
mod fold;
mod metadata;
mod pager;
pub mod reset;
mod standstill;
mod step;
mod task_search;

pub use fold::{RunSteps, StepWording, is_about_tasks};
pub use metadata::{METADATA_QUERY, current_details};
pub use pager::{HistoryPager, next_run_id};
pub use standstill::Standstill;
pub use step::{ChildOptions, ResetOrigin, RunStep, StepEnd, StepKind, StepOutcome};
