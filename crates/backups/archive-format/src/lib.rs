//! The format of the archive of closed runs. docs/operations/archive.md describes it for users, and it must stay
//! compatible.
//!
//! What lives here: the tables and their rows, Parquet files, objects of histories, the catalogue and the index. What
//! may not: I/O, clocks, and decisions about when to write or merge.
//!
//! ```text
//! Root ─┬─ DayEntry ─▶ DayCatalogue ─┬─ TableFile ─▶ Footer ─▶ RowGroup ─▶ Row ─ HistoryLocation ─┐
//!       │                            └─ HistoriesObject ─▶ block ◀────────────────────────────────┘
//!       └─ IndexFile ─▶ page ─▶ IndexEntry (workflow ID ─▶ close time)
//! ```
//!
//! Each arrow is one request to a store. A checksum covers every part that is read, and is verified before a library
//! parses the part: the Parquet library may panic on damaged input.

mod catalogue;
mod column_buffer;
mod columns;
mod deletions;
mod error;
mod filter;
mod footer;
mod histories;
mod index;
pub mod names;
mod order;
mod steps;
mod table;
mod table_writer;
mod workflows;

pub use catalogue::{
    DayCatalogue, DayEntry, HistoriesObject, Root, StoredSettings, TableFile, VERSION,
};
pub use columns::{Column, ColumnKind};
pub use deletions::{DayExpiry, DeletedRuns, DeletionMark, ErasuresFile};
pub use error::{FormatError, Result};
pub use filter::RowFilter;
pub use footer::{Footer, RowGroup, decode_table, recover_table_file};
pub use histories::{
    HistoriesWriter, HistoryLocation, block_size, decode_block, first_block, split_events,
    verify_blocks,
};
pub use index::{IndexEntry, IndexFile, decode_index, encode_index};
pub use order::{Day, MicrosRange, RunKey};
pub use steps::{StepRows, Steps};
pub use table::{Cell, ColumnSet, Row, Table, row_bytes};
pub use table_writer::TableWriter;
pub use workflows::{
    description_of, encode_description, history_location, record_of, set_history_location,
    workflow_cell, workflow_row,
};
