//! Formats a result as a human-readable table.

use std::io::{self, Write};

use everspan_client::terminal::TextTable;
use everspan_sql::{ResultValue, RowWriter, display};

/// Rows that are aligned at a time. Later ones may widen columns.
const ROWS_AT_ONCE: usize = 1_000;

pub(super) struct TableWriter<'w> {
    out: &'w mut dyn Write,
    table: TextTable<'static>,
    rows: Vec<Vec<String>>,
}

impl<'w> TableWriter<'w> {
    pub(super) fn new(out: &'w mut dyn Write) -> Self {
        Self { out, table: TextTable::new(&[], None), rows: Vec::new() }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.write_all(self.table.format(&std::mem::take(&mut self.rows)).as_bytes())?;
        self.out.flush()
    }
}

impl RowWriter for TableWriter<'_> {
    fn begin(&mut self, columns: &[String]) -> io::Result<()> {
        self.rows.push(columns.to_vec());
        Ok(())
    }

    fn row(&mut self, values: &[ResultValue<'_>]) -> io::Result<()> {
        self.rows.push(values.iter().map(display).collect());
        if self.rows.len() < ROWS_AT_ONCE { Ok(()) } else { self.flush() }
    }

    fn end(&mut self) -> io::Result<()> {
        self.flush()
    }
}
