//! Finds uses of times that SQLite accepts and misreads, because times are texts to it.

use std::ops::Range;

use everspan_archive_format::{ColumnKind, Table};
use rusqlite::{Connection, types::Value};

use crate::{
    time,
    tokens::{SqlToken, TokenKind},
};

const COMPARISONS: [&str; 9] = ["=", "==", "!=", "<>", "<", "<=", ">", ">=", "between"];
const DATE_FUNCTIONS: [&str; 5] = ["date", "datetime", "julianday", "strftime", "unixepoch"];
const TIME_TYPES: [&str; 5] = ["date", "datetime", "time", "timestamp", "timestamptz"];
const NOW: [&str; 2] = ["current_date", "current_timestamp"];
/// These end an operand of a comparison.
const BOUNDS: &str = ", and as case else end except from group having inner intersect join left limit not on or \
    order select then union when where";

struct TimeUses<'a> {
    connection: &'a Connection,
    statement: &'a str,
    tokens: &'a [SqlToken],
}

/// The first mistake, with its remedy. SQLite must have accepted the statement.
pub(crate) fn find(
    connection: &Connection,
    statement: &str,
    tokens: &[SqlToken],
) -> Option<String> {
    let uses = TimeUses { connection, statement, tokens };
    (0..tokens.len()).find_map(|at| uses.in_call(at).or_else(|| uses.around(uses.time_at(at)?)))
}

impl TimeUses<'_> {
    fn is(&self, at: usize, texts: &[&str]) -> bool {
        self.tokens.get(at).is_some_and(|token| token.is_any(texts))
    }

    /// The tokens of a call of one of these functions.
    fn call_at(&self, at: usize, names: &[&str]) -> Option<Range<usize>> {
        let open = self.tokens.get(at + 1).filter(|open| open.is("(") && self.is(at, names))?;
        let inside = self.tokens[at + 2..].iter().position(|token| token.depth == open.depth)?;
        Some(at..at + inside + 3)
    }

    /// The text and the value of an expression that reads no row.
    fn constant(&self, range: Range<usize>) -> Option<(&str, Value)> {
        let tokens = self.tokens.get(range).filter(|all| !all.iter().any(|t| t.is("select")))?;
        let text = &self.statement[tokens.first()?.span.start..tokens.last()?.span.end];
        Some((
            text,
            self.connection.query_row(&format!("SELECT {text}"), [], |row| row.get(0)).ok()?,
        ))
    }

    fn in_call(&self, at: usize) -> Option<String> {
        if self.call_at(at, &["cast"]).is_some_and(|call| self.is(call.end - 2, &TIME_TYPES)) {
            return Some("SQLite casts a time to its year: use date(…) or datetime(…)".into());
        }
        let (text, value) = self.constant(self.call_at(at, &DATE_FUNCTIONS)?)?;
        (value == Value::Null).then(|| {
            format!(
                "{text} is no time. Write times as '2026-12-29 16:00', and count in seconds, minutes, hours, \
                 days, months or years"
            )
        })
    }

    /// The tokens of an expression that is the text of a time.
    fn time_at(&self, at: usize) -> Option<Range<usize>> {
        let token = &self.tokens[at];
        let mut columns = Table::ALL.into_iter().flat_map(Table::columns);
        let is_alias = |pair: &[SqlToken]| pair[0].is("as") && pair[1].text == token.text;
        let is_column = token.kind != TokenKind::Text
            && columns.any(|c| c.kind == ColumnKind::Time && c.name == token.text)
            && !self.tokens.windows(2).any(is_alias);
        if is_column || token.is_any(&NOW) {
            let has_table = at >= 2 && self.is(at - 1, &["."]);
            return Some(if has_table { at - 2 } else { at }..at + 1);
        }
        self.call_at(at, &["date", "datetime"])
    }

    fn around(&self, time: Range<usize>) -> Option<String> {
        let (before, depth) = (time.start.checked_sub(1)?, self.tokens[time.start].depth);
        if self.is(before, &["+", "-"]) || self.is(time.end, &["+", "-"]) {
            let remedy = "use datetime(TIME, '-14 days'), or subtract unixepoch(…) of two times";
            return Some(format!("SQLite calculates with the year of a time: {remedy}"));
        }
        let goes_on = |token: &&SqlToken| {
            token.depth > depth || (token.depth == depth && !BOUNDS.split(' ').any(|b| token.is(b)))
        };
        let after = |at: usize| {
            at + 1..at + 1 + self.tokens.iter().skip(at + 1).take_while(goes_on).count()
        };
        let (operator, mut others) =
            (time.end + usize::from(self.is(time.end, &["not"])), Vec::new());
        if self.is(operator, &COMPARISONS) {
            others.push(after(operator));
            others.extend(self.is(operator, &["between"]).then(|| after(after(operator).end)));
        }
        if self.is(before, &COMPARISONS) {
            others.push(
                before - self.tokens[..before].iter().rev().take_while(goes_on).count()..before,
            );
        }
        others.into_iter().find_map(|other| match self.constant(other)? {
            (_, Value::Null) => None,
            (_, Value::Text(value)) if time::has_form(&value) => None,
            (text, _) => Some(format!(
                "{text} does not compare with a time, which is a text in UTC such as '2026-12-29 16:00'. \
                 datetime(…) reads a T and a zone, and datetime(…, 'unixepoch') seconds"
            )),
        })
    }
}

#[cfg(test)]
mod tests {
    fn is_refused(condition: &str) -> bool {
        let statement = format!("select count(*) from workflows w where {condition} group by type");
        crate::Database::open().unwrap().plan(&statement).unwrap().time_mistake.is_some()
    }

    #[test]
    fn a_time_is_read_right_or_refused() {
        let right = "'2026-12-29'|'2026-12-29 16:00:01'|datetime('2026-12-29T16:00+02:00')|current_date|\
            date('now', '-7 days')|start_time|(select max(start_time) from workflows)";
        let wrong = "'2026-12-29T16:00:00Z'|'2026-12-29 16:00:00+02:00'|'2026/12/29'|'2026-1-5'|2026-12-29|\
            cast('2026-12-29' as timestamp)|current_date - 14|datetime('now', '-1 week')|'now'|\
            unixepoch('now', '-7 days')|start_time + 60";
        let forms =
            ["close_time >= X", "(X < w.close_time)", "date(close_time) between '2020' and X"];
        for (times, is_wrong) in [(right, false), (wrong, true)] {
            for condition in times.split('|').flat_map(|time| forms.map(|f| f.replace('X', time))) {
                assert_eq!(is_refused(&condition), is_wrong, "{condition}");
            }
        }
        assert!(is_refused("cast(close_time as date) >= '2026-12-29'"));
        assert!(!is_refused("unixepoch(close_time) - unixepoch(start_time) > 60"));
        assert!(!is_refused("workflow_id = '2026-12-29T16:00'"));
    }
}
