//! Decides which errors are the same. Words with digits are IDs, times or amounts, and make no difference, unless they
//! look like the code of an error. In doubt two errors differ: people end or retry all runs of a cause at once.
//!
//! Errors that differ only after the first line, or in an unlabelled code such as `ORA-00054`, share a cause. A bare
//! number that could be an HTTP status, as in `amount 520 too high`, creates a separate cause.

use uuid::Uuid;

/// Replaces a word that differs between the errors of one cause.
const MASK: &str = "…";
/// The ends of words that a code follows, as in `status_code=7`.
const CODE_LABELS: [&str; 6] = ["code", "errno", "error", "http", "sqlstate", "status"];
/// Longest code, in bytes. Longer words after these labels are IDs.
const CODE_MAX: usize = 6;
/// Words that follow an amount.
const UNITS: [&str; 5] = ["bytes", "milliseconds", "ms", "s", "seconds"];

/// The 16 hexadecimal digits that errors share if they differ only in IDs. They are stored, so a change of the rule
/// splits the causes of earlier runs from those of later ones.
#[must_use]
pub fn cause_of(step: &str, error_type: &str, message: &str) -> String {
    let text = format!("{step}\0{error_type}\0{}", mask_message(message));
    format!("{:016x}", Uuid::new_v5(&Uuid::NAMESPACE_OID, text.as_bytes()).as_u64_pair().1)
}

/// What two messages of one cause have in common. Words that differ become "…".
#[must_use]
pub fn common_words(one: &str, other: &str) -> String {
    let words = one.split(' ').zip(other.split(' ')).map(|(a, b)| if a == b { a } else { MASK });
    words.collect::<Vec<_>>().join(" ")
}

fn mask_message(message: &str) -> String {
    // Some languages put no space before a number, so other letters than ASCII are words of their own.
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_./#".contains(c);
    let mut words = Vec::new();
    for piece in message.split_inclusive(is_separator) {
        let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
        words.extend(Some(word.trim_end_matches('.')).filter(|word| !word.is_empty()));
        words.extend(Some(separator).filter(|separator| !separator.is_ascii()));
    }
    let kept = words.iter().enumerate().map(|(n, word)| {
        let before = n.checked_sub(1).map_or("", |n| words[n]);
        let after = words.get(n + 1).copied().unwrap_or("");
        let has_digit = word.contains(|c: char| c.is_ascii_digit());
        if !has_digit || is_code(before, word, after) { *word } else { MASK }
    });
    kept.collect::<Vec<_>>().join(" ")
}

fn is_code(before: &str, word: &str, after: &str) -> bool {
    let (before, word) = (before.to_ascii_lowercase(), word.to_ascii_lowercase());
    let is_label = |text: &str| {
        CODE_LABELS.iter().any(|label| text.trim_end_matches(['-', '_']).ends_with(label))
    };
    let is_status = word.len() == 3
        && matches!(word.parse::<u16>(), Ok(400..=431 | 451 | 499..=511 | 520..=530));
    let letters = word.trim_end_matches(|c: char| c.is_ascii_digit());
    let has_label = (is_label(&before) && word.len() <= CODE_MAX)
        || (is_label(letters) && (1..=CODE_MAX).contains(&(word.len() - letters.len())));
    let is_type = (word.ends_with("error") || word.ends_with("exception")) && !word.contains('/');
    is_type || ((is_status || has_label) && !UNITS.contains(&after))
}
