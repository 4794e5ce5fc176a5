//! Turns a WHERE clause into a list filter that the run of every matching row passes.
//!
//! A filter may match more than its clause, never less. `None` stands for the filter that matches all runs. Each
//! filter also rejects the NULLs of an outer join, so a row that it leaves out cannot come back as such NULLs.

use std::ops::Range;

use everspan_archive_format::Table;
use everspan_types::filter::quote;
use rusqlite::Connection;

use crate::{
    schema::statuses,
    selects::TableUse,
    time,
    tokens::{SqlToken, TokenKind, inside_parentheses, outermost, split, split_at},
};

/// Deepest nesting of conditions that is looked at.
const DEPTH_MAX: usize = 16;
const SECOND_MICROS: i64 = 1_000_000;
const DAY_MICROS: i64 = 86_400 * SECOND_MICROS;
/// Functions that a constant may call.
const FUNCTIONS: [&str; 7] =
    ["date", "datetime", "strftime", "unixepoch", "julianday", "lower", "upper"];
/// What else a constant may have, besides literals. These operators bind more tightly than comparisons.
const IN_CONSTANTS: [&str; 10] =
    ["(", ")", ",", "+", "-", "*", "/", "||", "current_date", "current_timestamp"];
/// Each comparison with its negation, and with what it becomes if its sides change places.
const COMPARISONS: [(&str, &str, &str); 6] = [
    ("=", "!=", "="),
    ("!=", "=", "!="),
    ("<", ">=", ">"),
    ("<=", ">", ">="),
    (">", "<=", "<"),
    (">=", "<", "<="),
];

/// A field of list filters, by its name there.
#[derive(Clone, Copy, Debug)]
enum FilterField {
    Keyword(&'static str),
    Status,
    Time(&'static str),
    /// `date(column)`.
    Day(&'static str),
}

/// The field of a run that has the same value as a column.
fn field_of(table: Table, column: &str) -> Option<FilterField> {
    use FilterField::{Keyword, Status, Time};
    Some(match (table == Table::Workflows, column) {
        (_, "workflow_id") => Keyword("WorkflowId"),
        (_, "run_id") => Keyword("RunId"),
        (true, "type") | (false, "workflow_type") => Keyword("WorkflowType"),
        (true, "close_time") | (false, "workflow_close_time") => Time("CloseTime"),
        (true, "status") => Status,
        (true, "task_queue") => Keyword("TaskQueue"),
        (true, "parent_workflow_id") => Keyword("ParentWorkflowId"),
        (true, "parent_run_id") => Keyword("ParentRunId"),
        (true, "root_workflow_id") => Keyword("RootWorkflowId"),
        (true, "root_run_id") => Keyword("RootRunId"),
        (true, "start_time") => Time("StartTime"),
        (true, "execution_time") => Time("ExecutionTime"),
        _ => return None,
    })
}

fn join_filters(mut filters: Vec<String>, operator: &str) -> Option<String> {
    filters.dedup();
    if filters.len() < 2 {
        return filters.pop();
    }
    Some(format!("({})", filters.join(&format!(" {operator} "))))
}

/// A filter for runs that pass any of these.
pub(crate) fn any(filters: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    join_filters(filters.into_iter().collect::<Option<_>>()?, "OR")
}

fn all(filters: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    join_filters(filters.into_iter().flatten().collect(), "AND")
}

/// The operands of the outermost OR or AND. `None` if they are not certain.
fn operands<'t>(tokens: &'t [SqlToken], operator: &str) -> Option<Vec<&'t [SqlToken]>> {
    let (mut positions, mut open_cases, mut open_betweens) = (Vec::new(), 0usize, 0);
    for (at, token) in outermost(tokens) {
        if token.is("case") {
            open_cases += 1;
        } else if token.is("end") {
            // END may also be a name. Then there is one too many.
            open_cases = open_cases.checked_sub(1)?;
        } else if open_cases > 0 {
            continue;
        } else if token.is("between") {
            open_betweens += 1;
        } else if open_betweens > 0 && token.is("or") {
            return None;
        } else if open_betweens > 0 && token.is("and") {
            open_betweens -= 1;
        } else if token.is(operator) {
            positions.push(at);
        }
    }
    Some(split_at(tokens, positions))
}

/// Translates the condition of one use of a table.
pub(crate) struct FilterBuilder<'b> {
    /// Evaluates constants.
    pub(crate) connection: &'b Connection,
    pub(crate) statement: &'b str,
    pub(crate) table: Table,
    pub(crate) used: TableUse<'b>,
    /// The constants that were evaluated, with their values. The statement must run with the same, since `'now'` moves.
    pub(crate) constants: &'b mut Vec<(Range<usize>, String)>,
}

impl FilterBuilder<'_> {
    pub(crate) fn filter(mut self) -> Option<String> {
        self.condition(self.used.condition, false, 0)
    }

    fn condition(&mut self, tokens: &[SqlToken], is_negated: bool, depth: usize) -> Option<String> {
        if depth > DEPTH_MAX || tokens.first()?.is_any(&["select", "with", "values"]) {
            return None;
        }
        for operator in ["or", "and"] {
            let parts = operands(tokens, operator)?;
            if parts.len() > 1 {
                let filters = parts.iter().map(|part| self.condition(part, is_negated, depth + 1));
                return if (operator == "or") != is_negated { any(filters) } else { all(filters) };
            }
        }
        match (tokens, inside_parentheses(tokens)) {
            (_, Some(inside)) => self.condition(inside, is_negated, depth + 1),
            ([not, rest @ ..], _) if not.is("not") => self.condition(rest, !is_negated, depth + 1),
            _ => self.predicate(tokens, is_negated),
        }
    }

    fn predicate(&mut self, tokens: &[SqlToken], is_negated: bool) -> Option<String> {
        const OPERATORS: [&str; 13] =
            ["=", "==", "!=", "<>", "<", "<=", ">", ">=", "not", "in", "between", "is", "glob"];
        let (at, operator) = outermost(tokens).find(|(_, token)| token.is_any(&OPERATORS))?;
        let (left, right) = (&tokens[..at], &tokens[at + 1..]);
        match (operator.text.as_str(), right) {
            ("in", list) => self.among(left, list, is_negated),
            ("not", [next, list @ ..]) if next.is("in") => self.among(left, list, !is_negated),
            ("is", [null]) if null.is("null") => self.is_null(left, is_negated),
            ("is", [not, null]) if not.is("not") && null.is("null") => {
                self.is_null(left, !is_negated)
            }
            ("between", _) if !is_negated => {
                let (field, [from, to]) = (self.field(left)?, &split(right, &["and"])[..]) else {
                    return None;
                };
                let (from, to) = (self.constant(from)?, self.constant(to)?);
                all([comparison_filter(field, ">=", &from), comparison_filter(field, "<=", &to)])
            }
            ("glob", _) if !is_negated => {
                let FilterField::Keyword(name) = self.field(left)? else { return None };
                let pattern = self.constant(right)?;
                // GLOB takes these for one another.
                let end = pattern.find(['*', '?', '[', '\u{fffd}', '\u{fffe}', '\u{ffff}']);
                let start = &pattern[..end.unwrap_or(pattern.len())];
                (!start.is_empty()).then(|| format!("{name} STARTS_WITH {}", quote(start)))
            }
            ("==", _) => self.comparison((left, "=", right), is_negated),
            ("<>", _) => self.comparison((left, "!=", right), is_negated),
            (operator, _) => self.comparison((left, operator, right), is_negated),
        }
    }

    fn comparison(
        &mut self,
        (left, operator, right): (&[SqlToken], &str, &[SqlToken]),
        is_negated: bool,
    ) -> Option<String> {
        let row = |operator: &str| COMPARISONS.into_iter().find(|row| row.0 == operator);
        let (operator, _, mirrored) = row(if is_negated { row(operator)?.1 } else { operator })?;
        match self.field(left) {
            Some(field) => comparison_filter(field, operator, &self.constant(right)?),
            None => comparison_filter(self.field(right)?, mirrored, &self.constant(left)?),
        }
    }

    fn among(&mut self, left: &[SqlToken], list: &[SqlToken], is_negated: bool) -> Option<String> {
        let (field, list) = (self.field(left)?, split(inside_parentheses(list)?, &[","]));
        let values: Vec<String> =
            list.iter().map(|one| self.constant(one)).collect::<Option<_>>()?;
        let name = keyword_name(field, &values)?;
        let values: Vec<String> = values.iter().map(|value| quote(value)).collect();
        Some(format!("{name} {}IN ({})", if is_negated { "NOT " } else { "" }, values.join(", ")))
    }

    fn is_null(&self, left: &[SqlToken], is_negated: bool) -> Option<String> {
        let FilterField::Time(name @ "CloseTime") = self.field(left)? else { return None };
        match is_negated {
            true => Some(format!("{name} IS NOT NULL")),
            false => (!self.used.has_outer_join()).then(|| format!("{name} IS NULL")),
        }
    }

    /// The field, if the tokens are a column of this use of the table, or its day.
    fn field(&self, tokens: &[SqlToken]) -> Option<FilterField> {
        let column = match tokens {
            [column] => column,
            [table, dot, column] if dot.is(".") && table.name() == Some(self.used.alias) => column,
            [date, rest @ ..] if date.is("date") && rest.len() <= 5 => {
                let FilterField::Time(name) = self.field(inside_parentheses(rest)?)? else {
                    return None;
                };
                return Some(FilterField::Day(name));
            }
            _ => return None,
        };
        let name = column.name().filter(|_| column.kind != TokenKind::Text)?;
        field_of(self.table, name).filter(|_| !self.used.is_join_column(name))
    }

    /// The value, if the tokens are an expression without columns that gives a text.
    fn constant(&mut self, tokens: &[SqlToken]) -> Option<String> {
        let is_constant = |(at, token): (usize, &SqlToken)| {
            matches!(token.kind, TokenKind::Text | TokenKind::Number)
                || token.is_any(&IN_CONSTANTS)
                || (token.is_any(&FUNCTIONS) && tokens.get(at + 1).is_some_and(|next| next.is("(")))
        };
        let span = tokens.first()?.span.start..tokens.last()?.span.end;
        if let Some((_, value)) = self.constants.iter().find(|(known, _)| *known == span) {
            return Some(value.clone());
        }
        if !tokens.iter().enumerate().all(is_constant) {
            return None;
        }
        let select = format!("SELECT ({})", &self.statement[span.clone()]);
        let value: String = self.connection.query_row(&select, [], |row| row.get(0)).ok()?;
        if !matches!(tokens, [literal] if literal.kind == TokenKind::Text) {
            self.constants.push((span, value.clone()));
        }
        Some(value)
    }
}

/// The name of a field that list filters can compare with these values for equality.
fn keyword_name(field: FilterField, values: &[impl AsRef<str>]) -> Option<&'static str> {
    match field {
        FilterField::Keyword(name) => Some(name),
        FilterField::Status => values
            .iter()
            .all(|v| statuses(Table::Workflows).contains(&v.as_ref()))
            .then_some("ExecutionStatus"),
        FilterField::Time(_) | FilterField::Day(_) => None,
    }
}

fn comparison_filter(field: FilterField, operator: &str, value: &str) -> Option<String> {
    let (name, before, after) = match field {
        FilterField::Time(name) => (name, 0, 0),
        // date() may round up.
        FilterField::Day(name) => (name, SECOND_MICROS, DAY_MICROS),
        FilterField::Keyword(_) | FilterField::Status => {
            let name = keyword_name(field, &[value]).filter(|_| matches!(operator, "=" | "!="))?;
            return Some(format!("{name} {operator} {}", quote(value)));
        }
    };
    let micros = time::first_from(value)?;
    let from = format!("{name} >= {}", time::for_filter(micros - before));
    let until = format!("{name} <= {}", time::for_filter(micros + after));
    match operator {
        ">" | ">=" => Some(from),
        "<" | "<=" => Some(until),
        "=" => all([Some(from), Some(until)]),
        _ => None,
    }
}
