//! The syntax tree of a filter, and its text for error messages.

use std::{fmt, ops::Range};

use crate::keyword::{Class, classify};

/// Deepest tree. Recursion over the tree must not overflow the stack.
pub(crate) const DEPTH_MAX: u16 = 1000;
/// Levels of the tree above a filter.
const ROOT_DEPTH: u16 = 2;

/// An expression and the height of its tree.
#[derive(Clone, Debug)]
pub(crate) struct Ast {
    pub(crate) node: AstNode,
    pub(crate) height: u16,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Literal {
    Text,
    Int,
    Float,
    HexNumber,
    Hex,
    Bits,
    Argument,
}

/// `NOW()`, plus or minus durations.
#[derive(Clone, Debug)]
pub(crate) struct RelativeTime {
    /// The sign and the text of each duration. None for an operand that is no text.
    pub(crate) offsets: Vec<(i8, Option<String>)>,
    /// The expression in the trimmed filter, with the spaces before it.
    pub(crate) bytes: Range<usize>,
}

#[derive(Clone, Debug)]
pub(crate) enum AstNode {
    And(Box<Ast>, Box<Ast>),
    Or(Box<Ast>, Box<Ast>),
    Not(Box<Ast>),
    Paren(Box<Ast>),
    Compare(Box<Ast>, &'static str, Box<Ast>),
    Range {
        left: Box<Ast>,
        is_not: bool,
        from: Box<Ast>,
        to: Box<Ast>,
    },
    IsNull(Box<Ast>, bool),
    /// `IS TRUE` and similar.
    IsOther(#[allow(dead_code, reason = "drops the operand with the node")] Box<Ast>),
    Column(Vec<String>),
    Value(Literal, String),
    Bool(bool),
    Null,
    Tuple(Vec<Ast>),
    Unary(&'static str, Box<Ast>),
    Now(Box<RelativeTime>),
    Function,
    GroupConcat,
    /// An expression that filters cannot contain, by its name in error messages.
    Other(&'static str),
}

pub(crate) type ParseResult = Result<Ast, String>;

pub(crate) fn leaf(node: AstNode) -> Ast {
    Ast { node, height: 0 }
}

pub(crate) fn above(inner: Ast, node: impl FnOnce(Box<Ast>) -> AstNode) -> ParseResult {
    let height = inner.height + 1;
    node_within_depth(node(Box::new(inner)), height)
}

pub(crate) fn both(
    left: Ast,
    right: Ast,
    node: impl FnOnce(Box<Ast>, Box<Ast>) -> AstNode,
) -> ParseResult {
    let height = left.height.max(right.height) + 1;
    node_within_depth(node(Box::new(left), Box::new(right)), height)
}

pub(crate) fn node_within_depth(node: AstNode, height: u16) -> ParseResult {
    if height + ROOT_DEPTH >= DEPTH_MAX {
        return Err("max ast depth reached".into());
    }
    Ok(Ast { node, height })
}

impl AstNode {
    /// The name of the expression's type in error messages.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            AstNode::And(..) => "*sqlparser.AndExpr",
            AstNode::Or(..) => "*sqlparser.OrExpr",
            AstNode::Not(_) => "*sqlparser.NotExpr",
            AstNode::Paren(_) => "*sqlparser.ParenExpr",
            AstNode::Compare(..) => "*sqlparser.ComparisonExpr",
            AstNode::Range { .. } => "*sqlparser.RangeCond",
            AstNode::IsNull(..) | AstNode::IsOther(_) => "*sqlparser.IsExpr",
            AstNode::Column(_) => "*sqlparser.ColName",
            AstNode::Value(..) => "*sqlparser.SQLVal",
            AstNode::Bool(_) => "sqlparser.BoolVal",
            AstNode::Null => "*sqlparser.NullVal",
            AstNode::Tuple(_) => "sqlparser.ValTuple",
            AstNode::Unary(..) => "*sqlparser.UnaryExpr",
            AstNode::Function | AstNode::Now(_) => "*sqlparser.FuncExpr",
            AstNode::GroupConcat => "*sqlparser.GroupConcatExpr",
            AstNode::Other(name) => name,
        }
    }
}

/// Prints the expression as in error messages.
impl fmt::Display for Ast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            AstNode::Column(parts) => {
                for (i, part) in parts.iter().enumerate() {
                    let dot = if i == 0 { "" } else { "." };
                    let is_variable = part.starts_with("@@");
                    let is_plain = part.char_indices().all(|(i, c)| {
                        c.is_ascii_alphabetic()
                            || matches!(c, '_' | '@')
                            || i > 0 && c.is_ascii_digit()
                            || is_variable && matches!(c, '.' | '\'' | '"' | '`')
                    });
                    let lower = part.to_ascii_lowercase();
                    match classify(&lower).0 {
                        Class::Name if is_plain => write!(f, "{dot}{part}")?,
                        Class::Name => write!(f, "{dot}`{}`", part.replace('`', "``"))?,
                        _ => write!(f, "{dot}`{lower}`")?,
                    }
                }
                Ok(())
            }
            AstNode::Value(Literal::Text, text) => write_text(f, text),
            AstNode::Value(Literal::Hex, digits) => write!(f, "X'{digits}'"),
            AstNode::Value(Literal::Bits, digits) => write!(f, "B'{digits}'"),
            AstNode::Value(_, text) => f.write_str(text),
            AstNode::Bool(b) => write!(f, "{b}"),
            AstNode::Null => f.write_str("null"),
            AstNode::Paren(inner) => write!(f, "({inner})"),
            AstNode::Tuple(all) => {
                for (i, one) in all.iter().enumerate() {
                    write!(f, "{}{one}", if i == 0 { "(" } else { ", " })?;
                }
                f.write_str(")")
            }
            AstNode::Unary(op, inner) => match inner.node {
                AstNode::Unary(..) => write!(f, "{op} {inner}"),
                _ => write!(f, "{op}{inner}"),
            },
            _ => f.write_str("…"),
        }
    }
}

fn write_text(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    let mut out = String::from("'");
    for c in text.chars() {
        match c {
            '\0' => out.push_str("\\0"),
            '\'' | '"' | '\\' => out.extend(['\\', c]),
            '\u{8}' => out.push_str("\\b"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{1a}' => out.push_str("\\Z"),
            other => out.push(other),
        }
    }
    out.push('\'');
    f.write_str(&out)
}
