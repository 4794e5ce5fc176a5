//! The index of a shard for lists and counts: records, rows, filter language, planner.
//!
//! What lives here:
//! - [`Record`] is the entry of a run in lists, and [`change`] updates its rows.
//! - [`Query`] is the filter language. [`list`] and [`count`] run a query on ordered rows.
//! - [`ListMerge`] builds one page from those of many shards.
//! - [`RecordTotals`] has the numbers that most counts ask for. [`count_from_totals`] reads them instead of records.
//! - [`WorkerQuery`] is the filter of workers.
//!
//! What may not: I/O, clocks. The shard writes the rows in the same batch as the change to the run. So lists
//! show every acknowledged change.
//!
//! Filters compare times to the microsecond. A range of numbers or times that matches more than 1,024 runs in a shard
//! uses no index, nor do numbers and times set by the server, except the start and close times. Filters of workers and
//! workflow rules do not support `NOW()`.
//!
//! ```text
//! v NAMESPACE p SORT            ─▶ Record        every run, in the order of lists
//! v NAMESPACE i ATTR VALUE SORT ─▶ (nothing)     one row for each indexed attribute
//! x NAMESPACE i ATTR VALUE SORT ─▶ (nothing)     the extra index: parents, roots, and start times of closed runs
//! y NAMESPACE i ATTR VALUE SORT ─▶ (nothing)     the value index: task queues, and custom numbers and times
//!
//! text ─ lex ─ syntax ─ parse ─▶ Query ─ plan ─▶ rows to read ─ scan ──▶ page, count
//!                                  └──── eval (does a record match?) ────┘
//! ```
//!
//! SORT is the default order of lists: first open runs, latest start first, then closed runs, latest close
//! first. Each index has this order within a value, so a page is read in order and never sorted. A page token
//! holds a position in this order. So a run that does not change is listed exactly once, even if other runs
//! start or close between two pages. `ORDER BY` reads the same rows: see `order` and `by_start`.

mod ast;
mod attribute;
mod by_start;
mod conditions;
mod count;
mod division;
mod eval;
mod groups;
mod intersection;
mod keyword;
mod legacy;
mod lex;
mod merge;
mod now;
mod numbers;
mod order;
mod page;
mod parse;
mod plan;
mod random_keys;
mod record;
mod record_totals;
mod rows;
mod rules;
mod scan;
mod starts;
mod stream;
mod syntax;
mod time;
mod value;
mod waiting;
mod workers;

pub use attribute::{
    AttributeType, DIVISION, is_system_attribute, settable_system_attribute, status_name,
    system_attributes,
};
pub use count::{CountCursor, count, count_part, count_response, merge_counts};
pub use division::Division;
pub use groups::{CountGroup, Counts, GROUPS_MAX};
pub use legacy::{closed_query, open_query};
pub use merge::{ListMerge, SourceRequest};
pub use page::{
    ListPage, PageToken, SearchPosition, lagging_pages, list, list_part, merge_pages, page_of,
    page_until, source_page,
};
pub use parse::{QUERY_BYTES_MAX, Query};
pub use random_keys::{is_random_key, random_range_from};
pub use record::Record;
pub use record_totals::{
    RecordTotals, count_from_totals, is_record_key, record_key, records_after,
};
pub use rows::{
    change, closed_keys, closed_run, extra_change, extra_rows, rows, run_in_id_key, status_keys,
    value_change, value_rows,
};
pub use rules::{RuleQuery, RuleSubject};
pub use scan::{Cursor, Search};
pub use stream::Rows;
pub use value::{Value, attributes, is_several_keywords, is_valid, keeps_type};
pub use workers::WorkerQuery;
