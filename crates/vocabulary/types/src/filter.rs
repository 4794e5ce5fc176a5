//! Writes filters of lists. `everspan-visibility` parses them.

use serde::{Deserialize, Serialize};

/// A text as a literal of the filter language.
#[must_use]
pub fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// The order of a list. By close time, open runs come last in both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListOrder {
    /// Without `ORDER BY`: open runs by their start, then closed runs by their close, each latest first.
    #[default]
    Default,
    StartAscending,
    StartDescending,
    CloseAscending,
    CloseDescending,
}

impl ListOrder {
    /// True if it sorts by start time.
    #[must_use]
    pub fn is_by_start(self) -> bool {
        matches!(self, Self::StartAscending | Self::StartDescending)
    }

    /// True if it sorts by close time.
    #[must_use]
    pub fn is_by_close(self) -> bool {
        matches!(self, Self::CloseAscending | Self::CloseDescending)
    }

    /// True if the earliest time comes first.
    #[must_use]
    pub fn is_ascending(self) -> bool {
        matches!(self, Self::StartAscending | Self::CloseAscending)
    }

    /// Appends the `ORDER BY` clause to a filter.
    #[must_use]
    pub fn append_to(self, filter: &str) -> String {
        if self == Self::Default {
            return filter.to_owned();
        }
        let column = if self.is_by_start() { "StartTime" } else { "CloseTime" };
        let direction = if self.is_ascending() { "ASC" } else { "DESC" };
        // The line break ends a comment in the filter.
        format!("{filter}\nORDER BY {column} {direction}")
    }

    /// Splits a filter from a supported `ORDER BY` clause at its end. None if it has no such clause.
    #[must_use]
    pub fn split(text: &str) -> Option<(&str, Self)> {
        let descending = strip_word(text, "DESC");
        let rest = descending.or_else(|| strip_word(text, "ASC")).unwrap_or(text);
        let (rest, column) = rest.trim_end().rsplit_once(char::is_whitespace)?;
        let order = match (column.trim_matches('`'), descending.is_some()) {
            ("StartTime", false) => Self::StartAscending,
            ("StartTime", true) => Self::StartDescending,
            ("CloseTime", false) => Self::CloseAscending,
            ("CloseTime", true) => Self::CloseDescending,
            _ => return None,
        };
        Some((strip_word(strip_word(rest, "BY")?, "ORDER")?.trim(), order))
    }
}

/// The text before its last word, if that is `word` in any case.
fn strip_word<'a>(text: &'a str, word: &str) -> Option<&'a str> {
    let text = text.trim_end();
    let (rest, last) = text.rsplit_once(char::is_whitespace).unwrap_or(("", text));
    last.eq_ignore_ascii_case(word).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trailing_order_by_clause_is_split_from_filter() {
        let order = ListOrder::CloseDescending;
        assert_eq!(ListOrder::split(&order.append_to("A = 1")), Some(("A = 1", order)));
        assert_eq!(ListOrder::split("order  by StartTime "), Some(("", ListOrder::StartAscending)));
        for text in ["", "A = ' ORDER BY StartTime '", "ORDER BY A", "reorder by StartTime"] {
            assert_eq!(ListOrder::split(text), None, "{text}");
        }
    }
}
