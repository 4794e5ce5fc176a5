//! A standby, and the changes of roles between it and its primary.
//!
//! ```text
//!            switch-over             take-over in the store
//!  Primary ──────────────▶ HandingOver ──────────────────▶ Standby
//!   ▲  │ ◀──────────────────────┘ nobody took over            │
//!   │  └─▶ Fenced: a later epoch is in the store              │
//!   └─────────────────────────────────────────────────────────┘ promote, or an offer in the store
//! ```
//!
//! The clusters never talk to each other. They compete for the next manifest's number, and the store decides. Within a
//! cluster, the stored role names a number before any node writes an offer or a take-over with it, and keeps naming it
//! until a manifest has it. So the late write of a deposed metadata leader is either still wanted, or fails.

mod apply;
mod check;
mod commands;
mod decide;
mod head;
mod leader;
mod metrics;
mod orders;
mod repair;
mod service;
mod start;
mod unshipped;

pub use crate::{standby_record::StandbyRecord, store_head::StoreHead};
pub use check::{CheckRecord, CheckVerdict};
pub use decide::{
    NextStep, Observation, Succession, after_applying, before_applying, decide, take_over,
    withdrawal,
};
pub use orders::{PromoteOrder, SwitchOverOrder};
pub use service::StandbyService;
pub use start::{become_standby, check_take_over, start_frozen};
pub use unshipped::UnshippedStream;
