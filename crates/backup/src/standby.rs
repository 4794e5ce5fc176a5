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
//! until a manifest has it. So the late write of a deposed meta leader is either still wanted, or fails.

mod apply;
mod commands;
mod decide;
mod head;
mod metrics;
mod orders;
mod record;
mod service;
mod start;
mod unshipped;

pub(crate) use decide::cluster_of;
pub use decide::{
    NextStep, Observation, StoreHead, Succession, after_applying, before_applying, decide,
    take_over, withdrawal,
};
pub(crate) use head::list_head;
pub use orders::{PromoteOrder, SwitchOverOrder};
pub use record::StandbyRecord;
pub(crate) use record::has_living_standby;
pub use service::StandbyService;
pub(crate) use start::{STORE_WAIT_MAX, has_workflows};
pub use start::{become_standby, check_take_over};
pub use unshipped::UnshippedStream;
