//! What a statement needs of the server.

use std::{collections::BTreeSet, ops::Range};

use everspan_archive_format::{Column, Table};
use rusqlite::Connection;

use crate::{
    conditions::{self, FilterBuilder},
    schema, selects, time_mistakes,
    tokens::SqlToken,
};

/// Longest list filter that is sent, in bytes.
const FILTER_BYTES_MAX: usize = 256 << 10;

/// The tables and columns that SQLite reports for a statement. A table that is only counted has the column "".
pub(crate) type ReportedColumns = BTreeSet<(Table, String)>;

/// The part of a table that a statement needs.
#[derive(Clone, Debug)]
pub struct TableRead {
    pub table: Table,
    pub columns: Vec<&'static Column>,
    /// A list filter on the rows' runs; empty for all.
    pub filter: String,
    /// The number of rows that will do, if any rows will.
    pub rows_max: Option<usize>,
}

/// A statement that is checked, and what it needs.
#[derive(Clone, Debug)]
pub struct StatementPlan {
    /// The statement, with values in the place of the constants that its filters use.
    pub statement: String,
    /// The names of the result's columns.
    pub columns: Vec<String>,
    pub reads: Vec<TableRead>,
    /// Why the result would be wrong, if SQLite misreads a time in the statement.
    pub time_mistake: Option<String>,
}

/// The columns that a statement needs of a table. `None` if it does not read the table.
fn needed_columns(
    tokens: &[SqlToken],
    reported: &ReportedColumns,
    table: Table,
) -> Option<Vec<&'static Column>> {
    // SQLite does not report the columns of USING and NATURAL, nor a table that is read only for them.
    let has = |keyword| tokens.iter().any(|token| token.is(keyword));
    let (has_using, has_natural) = (has("using"), has("natural"));
    let is_joined = (has_using || has_natural) && selects::mentions(tokens, table.name()) > 0;
    let is_needed = |column: &&Column| {
        reported.contains(&(table, column.name.to_owned()))
            || has_natural
            || (has_using && tokens.iter().any(|token| token.name() == Some(column.name)))
    };
    let is_read = is_joined || reported.iter().any(|(read, _)| *read == table);
    is_read.then(|| schema::columns(table).filter(is_needed).collect())
}

pub(crate) fn with_values(statement: &str, mut constants: Vec<(Range<usize>, String)>) -> String {
    constants.sort_by_key(|(span, _)| std::cmp::Reverse(span.start));
    let mut statement = statement.to_owned();
    for (span, value) in constants {
        statement.replace_range(span, &format!(" '{}' ", value.replace('\'', "''")));
    }
    statement
}

impl StatementPlan {
    /// Plans a statement that SQLite has accepted.
    pub(crate) fn new(
        connection: &Connection,
        (statement, tokens): (&str, &[SqlToken]),
        columns: Vec<String>,
        reported: &ReportedColumns,
    ) -> Self {
        let (mut reads, mut constants) = (Vec::new(), Vec::new());
        for table in Table::ALL {
            let Some(columns) = needed_columns(tokens, reported, table) else { continue };
            let filter = selects::uses(tokens, table.name()).and_then(|uses| {
                conditions::any(uses.into_iter().map(|used| {
                    let constants = &mut constants;
                    FilterBuilder { connection, statement, table, used, constants }.filter()
                }))
            });
            let filter = filter.filter(|text| text.len() <= FILTER_BYTES_MAX).unwrap_or_default();
            reads.push(TableRead {
                table,
                columns,
                filter,
                rows_max: selects::plain_limit(tokens),
            });
        }
        Self {
            statement: with_values(statement, constants),
            columns,
            reads,
            time_mistake: time_mistakes::find(connection, statement, tokens),
        }
    }
}
