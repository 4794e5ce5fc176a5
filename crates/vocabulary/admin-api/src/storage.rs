//! Sums up what a namespace stores, by workflow type, from the pages of the table `workflows`. Pure.

use std::{cmp::Reverse, collections::HashMap};

use serde::Serialize;

use crate::{ReadTableRequest, TableColumn, TablePage};

const COLUMNS: [&str; 5] = ["type", "workflow_id", "run_id", "status", "history_size_bytes"];

/// The stored runs of one workflow type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TypeStorage {
    pub namespace: String,
    pub workflow_type: String,
    pub runs: u64,
    pub open_runs: u64,
    /// Bytes of history, before compression and replication.
    pub bytes: u64,
}

/// One large run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RunStorage {
    pub namespace: String,
    pub workflow_type: String,
    pub workflow_id: String,
    pub run_id: String,
    pub status: String,
    /// Bytes of history, before compression and replication.
    pub bytes: u64,
}

/// The totals of the pages so far. A run that closes between two pages may count twice.
#[derive(Debug)]
pub struct StorageScan {
    types: HashMap<(String, String), TypeStorage>,
    /// Largest first.
    largest: Vec<RunStorage>,
    largest_max: usize,
    /// The runs that were read.
    pub runs: u64,
}

impl StorageScan {
    /// A scan that keeps the `largest_max` largest runs.
    #[must_use]
    pub fn new(largest_max: usize) -> Self {
        Self { types: HashMap::new(), largest: Vec::new(), largest_max, runs: 0 }
    }

    /// The request for the first page of a namespace.
    #[must_use]
    pub fn request(namespace: &str) -> ReadTableRequest {
        ReadTableRequest {
            namespace: namespace.to_owned(),
            table: "workflows".to_owned(),
            columns: COLUMNS.map(str::to_owned).into(),
            skip_archive: true,
            ..ReadTableRequest::default()
        }
    }

    /// Adds a page of a namespace. `None` if the page lacks columns.
    #[inline]
    #[must_use]
    pub fn add(&mut self, namespace: &str, page: &TablePage) -> Option<()> {
        let [types, ids, runs, statuses, sizes] =
            <[_; 5]>::try_from(page.decode_columns()?).ok()?;
        for row in 0..page.rows() {
            let text = |column: &TableColumn| column.text(row).unwrap_or_default().to_owned();
            let bytes = sizes.integer(row).map_or(0, i64::unsigned_abs);
            self.runs += 1;
            let total = self.types.entry((namespace.to_owned(), text(&types))).or_default();
            total.runs += 1;
            total.open_runs += u64::from(matches!(statuses.text(row), Some("Running" | "Paused")));
            total.bytes += bytes;
            if self.largest.partition_point(|run| run.bytes >= bytes) < self.largest_max {
                let run = RunStorage {
                    namespace: namespace.to_owned(),
                    workflow_type: text(&types),
                    workflow_id: text(&ids),
                    run_id: text(&runs),
                    status: text(&statuses),
                    bytes,
                };
                self.largest.retain(|other| other.run_id != run.run_id);
                self.largest.push(run);
                self.largest.sort_by_key(|run| Reverse(run.bytes));
                self.largest.truncate(self.largest_max);
            }
        }
        Some(())
    }

    /// The workflow types, largest first.
    #[must_use]
    pub fn types(&self) -> Vec<TypeStorage> {
        let named =
            |((namespace, workflow_type), total): (&(String, String), &TypeStorage)| TypeStorage {
                namespace: namespace.clone(),
                workflow_type: workflow_type.clone(),
                ..*total
            };
        let mut types: Vec<_> = self.types.iter().map(named).collect();
        types.sort_by_cached_key(|total| (Reverse(total.bytes), total.workflow_type.clone()));
        types
    }

    /// The largest runs, largest first.
    #[must_use]
    pub fn largest_runs(&self) -> &[RunStorage] {
        &self.largest
    }
}
