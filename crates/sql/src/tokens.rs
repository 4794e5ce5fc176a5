//! Splits a statement into tokens, as SQLite does.

use std::ops::Range;

/// Symbols of several characters, the longest first.
const SYMBOLS: [&str; 10] = ["->>", "->", "||", "<<", ">>", "<=", ">=", "<>", "!=", "=="];
const BYTE_ORDER_MARK: char = '\u{feff}';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenKind {
    /// A keyword, or a name without quotes.
    Word,
    QuotedName,
    Text,
    Number,
    Symbol,
}

#[derive(Clone, Debug)]
pub(crate) struct SqlToken {
    pub(crate) kind: TokenKind,
    /// Without its quotes, and in lower case.
    pub(crate) text: String,
    /// Its bytes in the statement.
    pub(crate) span: Range<usize>,
    /// Number of parentheses around it. A parenthesis does not count itself.
    pub(crate) depth: usize,
}

impl SqlToken {
    /// True for this keyword or symbol.
    pub(crate) fn is(&self, text: &str) -> bool {
        matches!(self.kind, TokenKind::Word | TokenKind::Symbol) && self.text == text
    }

    pub(crate) fn is_any(&self, texts: &[&str]) -> bool {
        texts.iter().any(|text| self.is(text))
    }

    /// The name that it may stand for. SQLite takes a text for a name where only a name can stand.
    pub(crate) fn name(&self) -> Option<&str> {
        (!matches!(self.kind, TokenKind::Number | TokenKind::Symbol)).then_some(&self.text)
    }
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '$') || !c.is_ascii()
}

/// The content and the length of a quoted token.
fn quoted(text: &str, end: char) -> (String, usize) {
    let (mut content, mut chars) = (String::new(), text.char_indices().skip(1).peekable());
    while let Some((at, c)) = chars.next() {
        if c == end && (end == ']' || chars.next_if(|(_, next)| *next == end).is_none()) {
            return (content, at + 1);
        }
        content.push(c);
    }
    (content, text.len())
}

/// The length of the space or the comment at the start of a text.
fn gap(text: &str) -> Option<usize> {
    let until = |end: &str| text[2..].find(end).map_or(text.len(), |at| 2 + at + end.len());
    match text.chars().next()? {
        c if c.is_ascii_whitespace() || c == '\u{b}' || c == BYTE_ORDER_MARK => Some(c.len_utf8()),
        _ if text.starts_with("--") => Some(until("\n")),
        _ if text.starts_with("/*") => Some(until("*/")),
        _ => None,
    }
}

/// The tokens of a statement, without semicolons.
pub(crate) fn tokens(statement: &str) -> Vec<SqlToken> {
    let (mut tokens, mut at, mut depth) = (Vec::new(), 0, 0usize);
    while let Some(first) = statement[at..].chars().next() {
        let rest = &statement[at..];
        if let Some(length) = gap(rest).or((first == ';').then_some(1)) {
            at += length;
            continue;
        }
        let plain = |length: usize| (rest[..length].to_owned(), length);
        let run = |has: fn(char) -> bool| plain(rest.find(|c| !has(c)).unwrap_or(rest.len()));
        let (kind, (text, length)) = match first {
            '\'' => (TokenKind::Text, quoted(rest, first)),
            '"' | '`' => (TokenKind::QuotedName, quoted(rest, first)),
            '[' => (TokenKind::QuotedName, quoted(rest, ']')),
            '0'..='9' => (TokenKind::Number, run(|c| is_in_word(c) || c == '.')),
            _ if is_in_word(first) => (TokenKind::Word, run(is_in_word)),
            _ => {
                let long = SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol));
                (TokenKind::Symbol, plain(long.map_or(1, |symbol| symbol.len())))
            }
        };
        depth = depth.saturating_sub(usize::from(first == ')'));
        tokens.push(SqlToken {
            kind,
            text: text.to_ascii_lowercase(),
            span: at..at + length,
            depth,
        });
        depth += usize::from(first == '(');
        at += length;
    }
    tokens
}

/// The tokens outside all parentheses of a part of a statement, with their positions.
pub(crate) fn outermost(tokens: &[SqlToken]) -> impl Iterator<Item = (usize, &SqlToken)> + Clone {
    let depth = tokens.first().map_or(0, |first| first.depth);
    tokens.iter().enumerate().filter(move |(_, token)| token.depth == depth)
}

/// The parts between the tokens at these ascending positions.
pub(crate) fn split_at(
    tokens: &[SqlToken],
    positions: impl IntoIterator<Item = usize>,
) -> Vec<&[SqlToken]> {
    let (mut parts, mut start) = (Vec::new(), 0);
    for at in positions {
        parts.push(&tokens[start..at]);
        start = at + 1;
    }
    parts.push(&tokens[start..]);
    parts
}

/// The parts between the outermost of these keywords or symbols.
pub(crate) fn split<'t>(tokens: &'t [SqlToken], separators: &[&str]) -> Vec<&'t [SqlToken]> {
    let found = outermost(tokens).filter(|(_, token)| token.is_any(separators));
    split_at(tokens, found.map(|(at, _)| at))
}

/// What is inside, if one pair of parentheses encloses all tokens.
pub(crate) fn enclosed(tokens: &[SqlToken]) -> Option<&[SqlToken]> {
    let [open, inside @ .., close] = tokens else { return None };
    let is_one = inside.iter().all(|token| token.depth > open.depth);
    (open.is("(") && close.is(")") && is_one).then_some(inside)
}
