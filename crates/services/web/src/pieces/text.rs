//! Renders user-supplied text: IDs truncated in the middle, numbers, and copy buttons.

use maud::{Html, html};

use super::{encoded, mark::icon};

/// Shortest text that may be truncated in the middle, in characters.
const CUT_MIN: usize = 24;
/// Number of characters that stay visible at the end of a truncated ID.
const END: usize = 8;

/// Splits an ID into a start that may be truncated and an end that stays visible, because IDs often differ only at the
/// end.
fn halves(id: &str) -> (&str, &str) {
    let count = id.chars().count();
    if count < CUT_MIN || encoded::is_in(id) {
        return (id, "");
    }
    let at = id.char_indices().nth(count - END).map_or(id.len(), |(at, _)| at);
    id.split_at(at)
}

/// Draws an ID on one line, truncated in the middle if it does not fit.
pub(crate) fn id(text: &str) -> Html {
    let (start, end) = halves(text);
    html! { span.cut title=(text) { span { (start) } @if !end.is_empty() { span { (end) } } } }
}

/// Draws a server message, with the commands and settings between backticks formatted as code.
pub(crate) fn with_commands(text: &str) -> Html {
    html! {
        @for (n, part) in text.split('`').enumerate() {
            @if n % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// Draws a button that copies `text` to the clipboard. `what` names the text for screen readers.
pub(crate) fn copy(text: &str, what: &str) -> Html {
    html! {
        button.copy type="button" data-copy=(text) aria-label={ "Copy " (what) } { (icon("copy")) }
    }
}

/// Like [`copy`], but the browser fetches the text from `address` when the button is clicked.
pub(crate) fn copy_from(address: &str, what: &str) -> Html {
    html! {
        button.copy type="button" data-copy-from=(address) aria-label={ "Copy " (what) } { (icon("copy")) }
    }
}

/// Formats a number with thousands separators: "48,213".
pub(crate) fn number(n: impl TryInto<u64>) -> String {
    let digits = n.try_into().unwrap_or(0).to_string();
    let mut out = String::new();
    for (at, digit) in digits.char_indices() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats a count with its noun in singular or plural: "1 shard", "17 shards".
pub(crate) fn many(n: impl TryInto<u64>, one: &str) -> String {
    let n: u64 = n.try_into().unwrap_or(0);
    format!("{} {one}{}", number(n), if n == 1 { "" } else { "s" })
}

/// A size in bytes: "3.9 kB", "85 GB".
pub(crate) fn size(bytes: impl TryInto<u64>) -> String {
    everspan_types::amount::rough_size(bytes.try_into().unwrap_or(0))
}

/// Capitalizes the first letter of a text.
pub(crate) fn capital(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

/// Spells out a number below ten, and writes others in digits: "two", "14".
pub(crate) fn word(n: usize) -> String {
    const WORDS: [&str; 10] =
        ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];
    WORDS.get(n).map_or_else(|| number(n as u64), |word| (*word).to_owned())
}

/// Truncates a text to `max` characters and an ellipsis. A text with an embedded payload is left for the browser to
/// truncate.
pub(crate) fn short(text: &str, max: usize) -> String {
    match text.char_indices().nth(max).filter(|_| !encoded::is_in(text)) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Returns at most the first `max` bytes of a text. A text with an embedded payload is left for the browser to
/// truncate.
pub(crate) fn head(text: &str, max: usize) -> &str {
    if encoded::is_in(text) {
        return text;
    }
    let end = (0..=max.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}

/// The end of a text, with at most `max` bytes.
pub(crate) fn tail(text: &str, max: usize) -> &str {
    let start = (text.len().saturating_sub(max)..text.len()).find(|at| text.is_char_boundary(*at));
    &text[start.unwrap_or(text.len())..]
}

/// A text of about `max` bytes at most. A longer one keeps its start and its end, and says how much is left out.
pub(crate) fn without_middle(text: &str, max: usize) -> String {
    if text.len() <= max || encoded::is_in(text) {
        return text.to_owned();
    }
    let (start, end) = (head(text, max / 2), tail(text, max / 2));
    format!("{start}\n… {} not shown …\n{end}", size(text.len() - start.len() - end.len()))
}

/// The first non-blank line of a text, trimmed.
pub(crate) fn first_line(text: &str) -> &str {
    text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_id_is_split_so_its_end_stays_visible() {
        assert_eq!(halves("order-84213-7c1e"), ("order-84213-7c1e", ""));
        let (start, end) = halves("refund-3d1f07aa-52be-4c0e-9a61-7f0b2c9d8e14");
        assert_eq!((start, end), ("refund-3d1f07aa-52be-4c0e-9a61-7f0b", "2c9d8e14"));
        assert_eq!(halves(&"ä".repeat(30)).1, "ä".repeat(8));
    }

    #[test]
    fn copy_button_and_id_escape_html() {
        let shown = copy("\"><script>", "ID").into_string() + &id("<b>").into_string();
        assert!(!shown.contains("<script") && !shown.contains("<b>"), "{shown}");
    }

    #[test]
    fn numbers_and_sizes_are_formatted_with_separators_and_units() {
        assert_eq!((number(7_u64), number(48_213_u64)), ("7".into(), "48,213".into()));
        assert_eq!((number(-1_i64), number(1_000_000_i64)), ("0".into(), "1,000,000".into()));
        assert_eq!((size(312_u64), size(3_912_u64)), ("312 bytes".into(), "3.9 kB".into()));
        assert_eq!(
            (size(85_400_000_000_u64), many(1, "shard")),
            ("85 GB".into(), "1 shard".into())
        );
        assert_eq!((word(2), word(14)), ("two".into(), "14".into()));
    }

    #[test]
    fn text_is_truncated_at_character_boundaries() {
        assert_eq!((short("äöü", 2), short("äöü", 3)), ("äö…".into(), "äöü".into()));
        assert_eq!((head("äöü", 3), head("äöü", 9)), ("ä", "äöü"));
        assert_eq!(first_line("\n  a b \nc"), "a b");
    }
}
