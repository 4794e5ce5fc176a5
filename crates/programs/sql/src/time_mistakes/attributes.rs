//! Finds misread times of search attributes. They have a `T` and a `Z`, so they sort after the other times of their day.

use std::ops::Range;

use rusqlite::{Connection, types::Value};

use super::TimeUses;
use crate::{
    time,
    tokens::{TokenKind, tokens},
};

const COLUMN: [&str; 1] = ["search_attributes"];

/// The first mistake, with its remedy. The rows must be loaded: only they tell which attributes are times.
pub(crate) fn in_attributes(connection: &Connection, statement: &str) -> Option<String> {
    let tokens = &tokens(statement);
    let uses = TimeUses { connection, statement, tokens };
    (0..tokens.len()).find_map(|at| {
        let time = uses.operand_at(at, TimeUses::attribute_at)?;
        let text = &statement[tokens[time.start].span.start..tokens[time.end - 1].span.end];
        if uses.compared_with(&time).into_iter().any(|other| uses.has_other_form(other)) {
            return Some(format!(
                "{text} is a text such as '2026-12-29T16:00:00Z', which does not compare with other forms of a \
                 time: pass both sides through unixepoch(…)"
            ));
        }
        uses.calculation(&time)
    })
}

impl TimeUses<'_> {
    /// The tokens of an expression that reads an attribute whose first value is a time.
    fn attribute_at(&self, at: usize) -> Option<Range<usize>> {
        let (path, range) = match self.call_at(at, &["json_extract"]) {
            Some(call) if self.is(call.end.checked_sub(4)?, &COLUMN) => (call.end - 2, call),
            None if self.is(at, &COLUMN) && self.is(at + 1, &["->>"]) => {
                (at + 2, self.with_table(at).start..at + 3)
            }
            _ => return None,
        };
        let path = self.tokens.get(path).filter(|path| path.kind == TokenKind::Text)?;
        let value = format!("search_attributes ->> {}", &self.statement[path.span.clone()]);
        let query =
            format!("SELECT {value} GLOB '????-??-??T*Z' FROM workflows WHERE {value} NOTNULL");
        let is_time: bool = self.connection.query_row(&query, [], |row| row.get(0)).ok()?;
        is_time.then_some(range)
    }

    fn has_other_form(&self, other: Range<usize>) -> bool {
        match self.constant(other.clone()) {
            Some((_, Value::Null)) => false,
            Some((_, Value::Text(text))) => {
                let in_utc = text.trim_end_matches('Z').trim_end_matches("+00:00");
                text.contains(' ') || !time::has_form(&in_utc.replace('T', " "))
            }
            Some(_) => true,
            None if !self.is(other.start, &["datetime"])
                && other.clone().any(|at| self.is(at, &["date"])) =>
            {
                false
            }
            None => {
                other.clone().any(|at| self.operand_at(at, Self::time_at).as_ref() == Some(&other))
            }
        }
    }
}
