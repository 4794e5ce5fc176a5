//! The rows that a node keeps on disk beside the log.
//!
//! What lives here:
//! - [`Batch`] is one atomic change.
//! - [`Store`] is the narrow trait of an engine: [`SqliteStore`] for new directories, [`SledStore`] for
//!   earlier ones, and [`MemStore`], which loses unflushed rows. [`SwitchedStore`] can simulate a full disk.
//! - [`SegmentedStore`] wraps an engine, and writes the changes of random keys together.
//! - [`Table`] is a shard's view of its rows. It shows, newest first, proposed rows, committed rows, rows in
//!   the current checkpoint, and stored rows.
//! - [`RowCopy`] fills a table from another replica.
//!
//! What may not: the meaning of rows, threads, clocks.
//!
//! ```text
//! stage(seq, batch) ─▶ staged ─ commit(seq) ─▶ committed ─ begin_checkpoint ─▶ frozen
//!                                                                                │ write, flush
//!            get, scan: staged, committed, frozen, store                        ▼
//!                                                                              store
//! ```
//!
//! Architecture invariants:
//! - No call waits for a write to the store, which costs ten microseconds or more for each row. The log makes
//!   changes durable.
//! - The applied index of a shard never reaches the disk before the rows up to it. So after a crash at any
//!   point, or a partly failed write, the shard applies the log from that index again, and is correct.

mod batch;
mod copy;
pub mod dirs;
mod disk_switch;
mod engine;
mod mem;
mod row_copy;
mod segments;
mod store;
mod table;

pub use batch::Batch;
pub use copy::{Page, TableCopy};
pub use disk_switch::{DiskSwitch, SwitchedStore};
pub use engine::{
    Engine, SledMode, SledOptions, SledStore, SqliteOptions, SqliteStore, database_exists,
    open as open_store, set_aside, take_restored_rows,
};
pub use mem::MemStore;
pub use row_copy::{Fetch, PageOutcome, RowCopy};
pub use segments::{RandomKeys, SegmentSizes, SegmentedStore};
pub use store::{Error, Ops, Result, SegmentSupport, Store, conformance};
pub use table::{
    Checkpoint, FilterBudget, GroupLength, LARGE_ROW_BYTES, ScanPart, Table, past, remove_rows,
};
