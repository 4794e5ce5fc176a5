//! Reads timelines: finds restore points, checks their objects, and streams their rows.
//!
//! Nothing here writes to the store. A missing or damaged object is a [`Fault`]. A search that passes over one returns
//! it with its result.

mod error;
mod fetch;
mod lasting;
mod pin;
mod rows;
mod search;
mod timeline;
mod timeline_report;
mod whole;

pub use error::{Fault, RestorePointError};
pub use lasting::LastingRows;
pub use pin::RestorePointPin;
pub use rows::ShardRows;
pub use search::FoundManifest;
pub use timeline::Timeline;
pub use timeline_report::{GAP_MIN, RefusedRange, Stretch, TimelineReport};
