//! Finds uses of times that SQLite accepts and misreads, because times are texts to it.
//!
//! The check misses a time that passes through `json_each`, a window or a text function, or that is mixed with other
//! values, as in `coalesce(close_time, 'open')`. It does not follow an alias inside a function call.

mod attributes;
mod choices;

use std::ops::Range;

use everspan_archive_format::{ColumnKind, Table};
use rusqlite::{Connection, types::Value};

pub(crate) use self::attributes::in_attributes;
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
/// A whole operand begins after these.
const BEFORE_OPERAND: [&str; 11] =
    ["(", ",", "and", "by", "having", "not", "on", "or", "select", "when", "where"];

/// Finds the tokens of a kind of time at a position.
type FindTime<T> = fn(&T, usize) -> Option<Range<usize>>;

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
    (0..tokens.len()).find_map(|at| {
        uses.in_call(at)
            .or_else(|| uses.mixed_types(at))
            .or_else(|| uses.around(uses.operand_at(at, TimeUses::time_at)?))
    })
}

/// True if a token does not end the comparison that has the token `part`.
fn continues(token: &SqlToken, part: &SqlToken) -> bool {
    token.depth > part.depth
        || (token.depth == part.depth && !BOUNDS.split(' ').any(|b| token.is(b)))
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

    /// The tokens of the operand that follows an operator.
    fn operand_after(&self, at: usize, depth_of: usize) -> Range<usize> {
        let rest = self.tokens.iter().skip(at + 1);
        at + 1..at + 1 + rest.take_while(|token| continues(token, &self.tokens[depth_of])).count()
    }

    /// The places at which the statement may give something this name.
    fn definitions(&self, name: &str) -> Vec<usize> {
        let defines = |at: &usize| {
            let before = &self.tokens[at - 1];
            let is_operator = before.kind == TokenKind::Symbol && !before.is(")");
            self.tokens[*at].text == name && !is_operator && !before.is_any(&BEFORE_OPERAND)
        };
        (1..self.tokens.len()).filter(defines).collect()
    }

    /// A comparison of a number with a text. SQLite sorts all numbers before all texts.
    fn mixed_types(&self, at: usize) -> Option<String> {
        let is_duration = self.is(at, &["duration"]) && self.definitions("duration").is_empty();
        let end = if is_duration {
            at + 1
        } else {
            self.call_at(at, &["julianday", "strftime", "unixepoch"])?.end
        };
        if !self.is(at.checked_sub(1)?, &BEFORE_OPERAND) || !self.is(end, &COMPARISONS) {
            return None;
        }
        let other = self.operand_after(end, at);
        // A cast converts the other side too.
        let is_unclear = |token: &SqlToken| {
            token.kind == TokenKind::QuotedName
                || token.is_any(&COMPARISONS)
                || token.is_any(&["cast", "in", "is"])
        };
        if self.tokens.get(other.clone())?.iter().any(is_unclear) {
            return None;
        }
        let (text, value) = self.constant(other)?;
        let is_text = self.is(at, &["strftime"]);
        let remedy = match value {
            Value::Integer(_) | Value::Real(_) if is_text => {
                "a text: use cast(strftime(…) as integer)"
            }
            Value::Text(value) if is_text || value.is_empty() => return None,
            Value::Text(value) if is_duration && value.trim().parse::<f64>().is_err() => {
                "a duration, which is a number of seconds"
            }
            Value::Text(_) if !is_duration => "a number: use the same function on both sides",
            _ => return None,
        };
        Some(format!("{text} does not compare with {remedy}"))
    }

    /// True for a name whose only meaning in the statement is an expression that `find` finds.
    fn is_alias(&self, at: usize, find: FindTime<Self>) -> bool {
        let token = &self.tokens[at];
        let mut columns = Table::ALL.into_iter().flat_map(Table::columns);
        let is_operand = self.is(at + 1, &COMPARISONS) || self.is(at + 1, &["+", "-"]);
        if token.kind != TokenKind::Word || !is_operand || columns.any(|c| c.name == token.text) {
            return false;
        }
        let names_time = |name: &usize| {
            let last = (name - 1).saturating_sub(usize::from(self.is(name - 1, &["as"])));
            let is_whole = |time: Range<usize>| {
                time.end == last + 1 && self.is(time.start.saturating_sub(1), &["select", ","])
            };
            self.is(name + 1, &[",", "from"])
                && (0..=last).filter_map(|at| self.chosen_or_plain(at, find)).any(is_whole)
        };
        let definitions = self.definitions(&token.text);
        !definitions.is_empty() && definitions.iter().all(names_time)
    }

    /// The tokens of what `find` finds, of a choice among such times, or of a name for either.
    fn operand_at(&self, at: usize, find: FindTime<Self>) -> Option<Range<usize>> {
        self.chosen_or_plain(at, find)
            .or_else(|| self.is_alias(at, find).then(|| self.with_table(at)))
    }

    /// The tokens of an expression that is the text of a time.
    fn time_at(&self, at: usize) -> Option<Range<usize>> {
        self.column_at(at).or_else(|| self.call_at(at, &["date", "datetime"]))
    }

    fn with_table(&self, at: usize) -> Range<usize> {
        let start = if at >= 2 && self.is(at - 1, &["."]) { at - 2 } else { at };
        start..at + 1
    }

    /// The tokens of a column or a keyword that is a time.
    fn column_at(&self, at: usize) -> Option<Range<usize>> {
        let token = &self.tokens[at];
        let mut columns = Table::ALL.into_iter().flat_map(Table::columns);
        let is_alias = |pair: &[SqlToken]| pair[0].is("as") && pair[1].text == token.text;
        let is_column = token.kind != TokenKind::Text
            && columns.any(|c| c.kind == ColumnKind::Time && c.name == token.text)
            && !self.tokens.windows(2).any(is_alias);
        (is_column || token.is_any(&NOW)).then(|| self.with_table(at))
    }

    fn calculation(&self, time: &Range<usize>) -> Option<String> {
        let remedy = "use datetime(TIME, '-14 days'), or subtract unixepoch(…) of two times";
        (self.is(time.start.checked_sub(1)?, &["+", "-"]) || self.is(time.end, &["+", "-"]))
            .then(|| format!("SQLite calculates with the year of a time: {remedy}"))
    }

    /// The operands that a time is compared with.
    fn compared_with(&self, time: &Range<usize>) -> Vec<Range<usize>> {
        let before = time.start.saturating_sub(1);
        let goes_on = |token: &&SqlToken| continues(token, &self.tokens[time.start]);
        let after = |at: usize| self.operand_after(at, time.start);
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
        others
    }

    fn around(&self, time: Range<usize>) -> Option<String> {
        if let Some(mistake) = self.calculation(&time) {
            return Some(mistake);
        }
        self.compared_with(&time).into_iter().find_map(|other| match self.constant(other)? {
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
    fn time_comparison_that_sqlite_would_misread_is_rejected() {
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
        for (form, right, wrong) in [
            ("(select max(X) - min(X) from workflows)", "duration", "start_time"),
            (
                "(select s - 1 from (select X s from workflows))",
                "unixepoch(start_time)",
                "start_time",
            ),
            ("unixepoch(start_time) > X", "strftime('%s', 'now') - 9", "strftime('%s', 'now')"),
            ("julianday(start_time) > X('now')", "julianday", "datetime"),
            ("strftime('%H', start_time) = X", "'08'", "8"),
            ("X strftime('%H', start_time) = 8", "0 +", "not"),
            ("duration > X", "1", "'1s'"),
        ] {
            assert!(!is_refused(&form.replace('X', right)), "{form}");
            assert!(is_refused(&form.replace('X', wrong)), "{form}");
        }
        assert!(is_refused("cast(close_time as date) >= '2026-12-29'"));
        assert!(!is_refused("unixepoch(close_time) - unixepoch(start_time) > 60"));
        assert!(!is_refused("workflow_id = '2026-12-29T16:00'"));
    }
}
