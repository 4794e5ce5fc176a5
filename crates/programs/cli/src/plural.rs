//! Numbers with the words that agree with them.

use std::fmt::Display;

/// A number with its regular noun: "1 run", "2 runs".
pub(crate) fn pluralize(count: impl Display, noun: &str) -> String {
    counted_as(count, noun, &format!("{noun}s"))
}

/// A number with any words: "1 history is", "2 histories are".
pub(crate) fn counted_as(count: impl Display, one: &str, many: &str) -> String {
    let count = count.to_string();
    format!("{count} {}", if count == "1" { one } else { many })
}
