//! Terminal output: escapes control sequences, and fits tables to the terminal's width.

use std::borrow::Cow;

use console::{Term, measure_text_width, truncate_str};
pub use everspan_types::text::is_unsafe;

/// Space between two columns.
const GAP: &str = "  ";
/// Width that a column keeps as long as another one can be narrowed.
const WIDTH_MIN: usize = 10;
/// Narrowest output. On a narrower terminal, lines wrap instead of losing all their text.
const COLUMNS_MIN: usize = 30;
/// Marks the place of what was cut.
const ELLIPSIS: &str = "…";

/// The text as one line, with escapes such as `\n` and `\u{1b}` for [unsafe](is_unsafe) characters.
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unsafe) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped.into()
}

/// Like [`escape`], but keeps line breaks and expands tabs. Lines after the first are indented by `indent` spaces, so
/// that none passes for the command's own.
pub fn escape_lines(text: &str, indent: usize) -> String {
    let lines = text.trim_end_matches('\n').lines();
    let lines: Vec<String> = lines.map(|line| escape(&line.replace('\t', "    ")).into()).collect();
    lines.join(&format!("\n{}", " ".repeat(indent)))
}

/// Columns that standard output has: the variable `COLUMNS`, or the terminal's. `None` for a pipe or a file.
pub fn width() -> Option<usize> {
    let named = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    let measured = || Term::stdout().size_checked().map(|(_, columns)| usize::from(columns));
    named.filter(|columns| *columns > 0).or_else(measured).map(|columns| columns.max(COLUMNS_MIN))
}

/// The number of lines of the terminal. `None` if the output goes to a pipe or a file.
pub fn height() -> Option<usize> {
    Term::stdout().size_checked().map(|(lines, _)| usize::from(lines))
}

/// What happens to a column if its table is too wide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    /// It is cut only if cutting the others is not enough.
    Keep,
    /// Its cells lose their end.
    CutEnd,
    /// Its cells lose their middle. IDs often differ only at their end.
    CutMiddle,
}

/// A table that is printed page by page. Later pages may widen columns.
#[derive(Debug)]
pub struct TextTable<'c> {
    columns: &'c [Overflow],
    width_max: Option<usize>,
    /// The widest cell of each column so far.
    widest: Vec<usize>,
}

impl<'c> TextTable<'c> {
    /// A table whose lines are at most `width_max` wide. Without it, nothing is cut.
    pub fn new(columns: &'c [Overflow], width_max: Option<usize>) -> Self {
        Self { columns, width_max, widest: Vec::new() }
    }

    /// Formats the next rows, with [escapes](escape).
    pub fn format(&mut self, rows: &[Vec<String>]) -> String {
        let rows: Vec<Vec<Cow<'_, str>>> =
            rows.iter().map(|row| row.iter().map(|cell| escape(cell)).collect()).collect();
        for row in &rows {
            self.widest.resize(self.widest.len().max(row.len()), 0);
            for (widest, cell) in self.widest.iter_mut().zip(row) {
                *widest = measure_text_width(cell).max(*widest);
            }
        }
        let widths = self.widths();
        let mut text = String::new();
        for row in &rows {
            let mut line = String::new();
            for (column, (cell, &width)) in row.iter().zip(&widths).enumerate() {
                let cell = cut(cell, width, self.overflow(column));
                line += &cell;
                line += &" ".repeat(width.saturating_sub(measure_text_width(&cell)));
                line += GAP;
            }
            text += line.trim_end();
            text.push('\n');
        }
        text
    }

    fn overflow(&self, column: usize) -> Overflow {
        self.columns.get(column).copied().unwrap_or(Overflow::Keep)
    }

    /// Narrows the widest column until the table fits.
    fn widths(&self) -> Vec<usize> {
        let Some(width_max) = self.width_max else { return self.widest.clone() };
        let room = width_max.saturating_sub(GAP.len() * self.widest.len().saturating_sub(1));
        let mut widths: Vec<usize> = self.widest.iter().map(|width| room.min(*width)).collect();
        for _ in room..widths.iter().sum() {
            let rank = |column: &usize| {
                let width = widths[*column];
                (self.overflow(*column) != Overflow::Keep && width > WIDTH_MIN, width)
            };
            if let Some(column) = (0..widths.len()).max_by_key(rank) {
                widths[column] -= 1;
            }
        }
        widths
    }
}

fn cut(cell: &str, width: usize, overflow: Overflow) -> Cow<'_, str> {
    if measure_text_width(cell) <= width {
        return cell.into();
    }
    if width == 0 {
        return "".into();
    }
    let end_width = if overflow == Overflow::CutMiddle { (width - 1) / 2 } else { 0 };
    // Characters without a width must not make the search long.
    let starts = cell.char_indices().rev().take(2 * end_width).map(|(at, _)| &cell[at..]);
    let end = starts.take_while(|end| measure_text_width(end) <= end_width).last().unwrap_or("");
    let head = truncate_str(cell, width - 1 - measure_text_width(end), "");
    format!("{head}{ELLIPSIS}{end}").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::cells;

    const COLUMNS: [Overflow; 3] = [Overflow::Keep, Overflow::CutMiddle, Overflow::CutEnd];

    #[test]
    fn table_never_exceeds_terminal_width() {
        let rows = [cells(["Running", &"注文".repeat(30), "a\u{1b}[2Jb"]), cells(["x", "", "y"])];
        for width in 4..150 {
            let text = TextTable::new(&COLUMNS, Some(width)).format(&rows);
            assert!(text.lines().all(|line| measure_text_width(line) <= width), "{width}: {text}");
            assert!(!text.contains('\u{1b}'));
        }
    }

    #[test]
    fn table_truncates_ids_in_the_middle() {
        let rows = [cells(["Running", "order-of-a-customer-17", "a long explanation"])];
        let text = TextTable::new(&COLUMNS, Some(33)).format(&rows);
        assert_eq!(text, "Running  order…er-17  a long exp…\n");
    }

    #[test]
    fn escape_lines_indents_continuation_lines_and_escapes_controls() {
        assert_eq!(escape_lines("a\r\n\tb\u{202e}\n", 2), "a\n      b\\u{202e}");
    }
}
