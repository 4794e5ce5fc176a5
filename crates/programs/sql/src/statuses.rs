//! Rewrites the literals that a statement compares with a status to the tables' spelling, and rejects unknown ones.
//!
//! `status` is the only column with fixed values. Computed strings and patterns are left as written.

use std::{collections::BTreeSet, ops::Range};

use everspan_archive_format::Table;

use crate::{
    plan::with_values,
    schema,
    tokens::{SqlToken, TokenKind, outermost, split, tokens},
};

pub(crate) const COLUMN: &str = "status";
const EQUALITIES: [&str; 10] = [
    "=",
    "==",
    "!=",
    "<>",
    "is",
    "is not",
    "is distinct from",
    "is not distinct from",
    "like",
    "not like",
];
/// Operators that make their neighbor part of a larger operand.
const TIGHTER: [&str; 9] = [".", "||", "->", "->>", "+", "-", "*", "/", "%"];
/// A name after one of these keywords is not an alias.
const BEFORE_OPERAND: &str =
    "all and between by case distinct else from having is like not on or select then when where";

/// The form that all spellings of a status share.
fn canonical_form(text: &str) -> String {
    let text = text.to_ascii_lowercase().replace(['_', '-', ' '], "");
    text.trim_start_matches("workflowexecutionstatus").replace("cancelled", "canceled")
}

struct StatusUses(Vec<SqlToken>);

impl StatusUses {
    /// False outside the statement, so callers may subtract with wrapping.
    fn is(&self, at: usize, texts: &[&str]) -> bool {
        self.0.get(at).is_some_and(|token| token.is_any(texts))
    }

    /// The first token of a column, which may be qualified.
    fn start_of(&self, mut at: usize) -> usize {
        while at >= 2 && self.is(at - 1, &["."]) {
            at -= 2;
        }
        at
    }

    /// `None` unless the token names a result column. Then true if that column is a plain `status`.
    fn defines_status(&self, at: usize) -> Option<bool> {
        let before = &self.0[at.checked_sub(1)?];
        if before.is_any(&["(", ","]) {
            // The column list in `WITH name(columns) AS (…)`.
            let close = at + self.0[at..].iter().position(|t| t.depth < self.0[at].depth)?;
            let is_list =
                self.is(close + 1, &["as"]) && self.is(close + 2, &["(", "materialized", "not"]);
            return is_list.then_some(false);
        }
        if (before.kind == TokenKind::Symbol && !before.is(")"))
            || BEFORE_OPERAND.split(' ').any(|word| before.is(word))
        {
            return None;
        }
        let value = (at - 1).checked_sub(usize::from(before.is("as")))?;
        let is_whole = self.is(self.start_of(value).wrapping_sub(1), &["select", "distinct", ","]);
        Some(is_whole && self.0[value].text == COLUMN && self.0[value].kind != TokenKind::Text)
    }

    /// True if a name means a status wherever the statement defines it.
    fn is_status_name(&self, name: &str) -> bool {
        let named = (0..self.0.len()).filter(|at| self.0[*at].text == name);
        let definitions: Vec<bool> = named.filter_map(|at| self.defines_status(at)).collect();
        (name == COLUMN || !definitions.is_empty()) && !definitions.contains(&false)
    }

    /// The string literals that an operand is compared with.
    fn compared_with(&self, Range { start, end }: Range<usize>) -> Vec<usize> {
        let is_whole = |start: usize, end: usize| {
            !self.is(start.wrapping_sub(1), &TIGHTER) && !self.is(end, &TIGHTER)
        };
        let mut found = Vec::new();
        if !is_whole(start, end) {
            return found;
        }
        for operator in EQUALITIES {
            let length = operator.split(' ').count();
            let is_at =
                |at: usize| operator.split(' ').zip(at..).all(|(word, at)| self.is(at, &[word]));
            found.extend(is_at(end).then_some(end + length));
            found.extend(start.checked_sub(length + 1).filter(|at| is_at(at + 1)));
        }
        let keyword = end + usize::from(self.is(end, &["not"]));
        if self.is(keyword, &["in"])
            && self.is(keyword + 1, &["("])
            && !self.is(keyword + 2, &["select", "with", "values"])
        {
            let mut at = keyword + 2;
            let length =
                self.0[at..].iter().take_while(|t| t.depth > self.0[keyword].depth).count();
            for item in split(&self.0[at..at + length], &[","]) {
                found.extend((item.len() == 1).then_some(at));
                at += item.len() + 1;
            }
        }
        if self.is(start.wrapping_sub(1), &["case"]) && self.is(end, &["when"]) {
            let mut open = 1;
            for (offset, token) in outermost(&self.0[end..]) {
                open += i32::from(token.is("case")) - i32::from(token.is("end"));
                if open == 0 {
                    break;
                }
                found.extend((open == 1 && token.is("when")).then_some(end + offset + 1));
            }
        }
        found.retain(|&at| {
            self.0.get(at).is_some_and(|t| t.kind == TokenKind::Text) && is_whole(at, at + 1)
        });
        found
    }

    /// True if the statement may select this literal itself, as in `UNION SELECT 'Total'`.
    fn is_selected(&self, literal: &SqlToken) -> bool {
        self.0.iter().any(|token| token.is("union"))
            && self.0.iter().filter(|token| token.text == literal.text).count() > 1
    }
}

/// Returns the rewritten statement, which SQLite must have accepted. `status_reads` prepares a statement, and returns
/// the table of each reference to a status column.
pub(crate) fn normalize(
    statement: &str,
    mut status_reads: impl FnMut(&str) -> Option<Vec<Table>>,
) -> Result<String, String> {
    let uses = StatusUses(tokens(statement));
    let all = status_reads(statement).unwrap_or_default();
    let mut values = Vec::new();
    for (at, token) in uses.0.iter().enumerate() {
        if !matches!(token.kind, TokenKind::Word | TokenKind::QuotedName) {
            continue;
        }
        let start = uses.start_of(at);
        let function = ["lower", "upper"].into_iter().find(|name| {
            uses.is(start.wrapping_sub(2), &[*name])
                && uses.is(start - 1, &["("])
                && uses.is(at + 1, &[")"])
        });
        let literals =
            uses.compared_with(if function.is_some() { start - 2..at + 2 } else { start..at + 1 });
        if literals.is_empty() || (token.text != COLUMN && !uses.is_status_name(&token.text)) {
            continue;
        }
        // Let SQLite resolve the name: without this reference, its table has fewer reads.
        let mut variant = statement.to_owned();
        variant.replace_range(uses.0[start].span.start..token.span.end, " NULL ");
        let Some(rest) = status_reads(&variant) else { continue };
        let count = |reads: &[Table], table: Table| reads.iter().filter(|t| **t == table).count();
        let mut tables: Vec<Table> =
            Table::ALL.into_iter().filter(|t| count(&rest, *t) < count(&all, *t)).collect();
        // SQLite does not report aliases, or the columns of subqueries.
        let is_indirect = tables.is_empty();
        if is_indirect {
            if all.is_empty() || !uses.is_status_name(&token.text) {
                continue;
            }
            tables.clone_from(&all);
        }
        let known: BTreeSet<&str> = tables.into_iter().flat_map(schema::statuses).collect();
        for at in literals {
            let literal = &uses.0[at];
            let status =
                known.iter().find(|name| canonical_form(name) == canonical_form(&literal.text));
            let value = match (status, function) {
                (Some(status), Some("lower")) => status.to_ascii_lowercase(),
                (Some(status), Some(_)) => status.to_ascii_uppercase(),
                (Some(status), None) => (*status).to_owned(),
                (None, _) if uses.is(at - 1, &["like"]) && literal.text.contains(['%', '_']) => {
                    continue;
                }
                (None, _) if is_indirect && uses.is_selected(literal) => continue,
                (None, _) => {
                    let text = &statement[literal.span.clone()];
                    let known = known.iter().copied().collect::<Vec<_>>().join(", ");
                    return Err(format!("unknown status {text}: use one of {known}"));
                }
            };
            values.push((literal.span.clone(), value));
        }
    }
    values.dedup_by_key(|(span, _)| span.start);
    Ok(with_values(statement, values))
}
