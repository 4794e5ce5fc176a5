//! The tokens of a statement, from a port of SQLite's tokenizer, and their nesting.

use std::ops::Range;

use sqlite3_parser::lexer::{
    Splitter,
    sql::{Error, TokenType, Tokenizer},
};

/// SQLite skips these too, but the port does not: a vertical tab and a byte order mark.
const RARE_SPACES: [char; 2] = ['\u{b}', '\u{feff}'];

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

/// The kind of a token, and its text without quotes.
fn classify(token: TokenType, text: &str) -> (TokenKind, String) {
    let inside = || &text[1..text.len() - 1];
    let unquoted = || inside().replace(&text[..1].repeat(2), &text[..1]);
    match (token, text.as_bytes()[0]) {
        (TokenType::TK_STRING, _) => (TokenKind::Text, unquoted()),
        (TokenType::TK_ID, b'"' | b'`') => (TokenKind::QuotedName, unquoted()),
        (TokenType::TK_ID, b'[') => (TokenKind::QuotedName, inside().into()),
        (TokenType::TK_INTEGER | TokenType::TK_FLOAT, _) => (TokenKind::Number, text.into()),
        (TokenType::TK_BLOB | TokenType::TK_VARIABLE, _) => (TokenKind::Symbol, text.into()),
        (TokenType::TK_ID, _) | (_, b'a'..=b'z' | b'A'..=b'Z') => (TokenKind::Word, text.into()),
        _ => (TokenKind::Symbol, text.into()),
    }
}

/// The tokens of a statement, without semicolons.
pub(crate) fn tokens(statement: &str) -> Vec<SqlToken> {
    let (mut tokens, mut at, mut depth) = (Vec::new(), 0, 0usize);
    while let Some(first) = statement[at..].chars().next() {
        let rest = &statement[at..];
        let (token, length) = match Tokenizer::new().split(rest.as_bytes()) {
            _ if first == ';' || RARE_SPACES.contains(&first) => (None, first.len_utf8()),
            Ok((token, length)) => {
                (token.map(|(_, token)| classify(token, &rest[..length])), length)
            }
            Err(Error::UnterminatedBlockComment(_)) => break,
            // SQLite refuses the statement, and says why.
            Err(_) => (Some((TokenKind::Symbol, rest.into())), rest.len()),
        };
        let span = at..at + length;
        at = span.end;
        let Some((kind, text)) = token else { continue };
        depth = depth.saturating_sub(usize::from(first == ')'));
        tokens.push(SqlToken { kind, text: text.to_ascii_lowercase(), span, depth });
        depth += usize::from(first == '(');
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
pub(crate) fn inside_parentheses(tokens: &[SqlToken]) -> Option<&[SqlToken]> {
    let [open, inside @ .., close] = tokens else { return None };
    let is_one = inside.iter().all(|token| token.depth > open.depth);
    (open.is("(") && close.is(")") && is_one).then_some(inside)
}

#[cfg(test)]
mod tests {
    #[test]
    fn tokenizer_strips_quotes_and_comments() {
        let all = super::tokens("\u{feff}SELECT 'it''s' -- a\n, [b c]<>\"É\"; /* open");
        let texts: Vec<_> = all.iter().map(|token| token.text.as_str()).collect();
        assert_eq!(texts, ["select", "it's", ",", "b c", "<>", "É"]);
    }
}
