//! Converts tokens to a syntax tree. Accepts WHERE, GROUP BY, ORDER BY and LIMIT as in the Temporal server,
//! including parts that filters cannot contain. This gives the same errors.

use crate::{
    ast::{Ast, AstNode, Literal, ParseResult, RelativeTime, above, both, leaf, node_within_depth},
    keyword::Class,
    lex::{Lexer, Token, TokenKind},
};

/// Most nested parentheses, NOTs and signs.
const NESTING_MAX: usize = 200;
/// A parsed statement.
#[derive(Debug, Default)]
pub(crate) struct Statement {
    pub(crate) filter: Option<Ast>,
    pub(crate) group_by: Vec<Ast>,
    /// Each column, and true if it is descending.
    pub(crate) order_by: Vec<(Ast, bool)>,
    /// True if GROUP BY follows ORDER BY. Temporal's web UI appends it to the query of a list.
    pub(crate) groups_last: bool,
    pub(crate) has_limit: bool,
}

/// Parses a filter.
pub(crate) fn parse(text: &str) -> Result<Statement, String> {
    const SELECT: usize = "select * from table1 ".len();
    const WHERE: usize = "where ".len();
    let text = text.trim();
    let starts = |s: &str| text.get(..s.len()).is_some_and(|t| t.eq_ignore_ascii_case(s));
    let has_filter = !text.is_empty() && !starts("order by") && !starts("group by");
    let offset = SELECT + if has_filter { WHERE } else { 0 };
    let mut lexer = Lexer::new(text, offset);
    let token = lexer.next();
    let mut parser = Parser { lexer, token, nesting: 0 };
    parser.statement(has_filter).map_err(|error| {
        // Commands put a user's filter in parentheses to add their own conditions.
        match parser.take("order") && parser.take("by") {
            true => format!("{error}: ORDER BY works only in lists, at the end of the filter"),
            false => error,
        }
    })
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    /// The next token, which is not consumed yet.
    token: Token,
    nesting: usize,
}

impl Parser<'_> {
    fn statement(&mut self, has_filter: bool) -> Result<Statement, String> {
        let mut s = Statement::default();
        if has_filter {
            s.filter = Some(self.expression(OR)?);
        }
        if self.take("group") {
            self.expect("by")?;
            s.group_by = self.expressions()?;
        }
        if self.take("having") {
            self.expression(OR)?;
        }
        if self.take("order") {
            self.expect("by")?;
            loop {
                let column = self.expression(OR)?;
                s.order_by.push((column, !self.take("asc") && self.take("desc")));
                if !self.take_symbol(",") {
                    break;
                }
            }
            if s.group_by.is_empty() && self.take("group") {
                self.expect("by")?;
                s.group_by = self.expressions()?;
                s.groups_last = true;
            }
        }
        if self.take("limit") {
            s.has_limit = true;
            self.expression(OR)?;
            if self.take_symbol(",") || self.take("offset") {
                self.expression(OR)?;
            }
        }
        if self.take("for") {
            self.expect("update")?;
        } else if self.take("lock") {
            for word in ["in", "share", "mode"] {
                self.expect(word)?;
            }
        }
        if self.take("union") {
            return Err(self.syntax());
        }
        self.take_symbol(";");
        if self.token.kind == TokenKind::End { Ok(s) } else { Err(self.syntax()) }
    }

    fn expressions(&mut self) -> Result<Vec<Ast>, String> {
        let mut all = vec![self.expression(OR)?];
        while self.take_symbol(",") {
            all.push(self.expression(OR)?);
        }
        Ok(all)
    }

    /// Parses an expression whose operators bind at least as tightly as `level`.
    fn expression(&mut self, level: u8) -> ParseResult {
        let mut left = if self.is("not") {
            self.enter()?;
            self.advance();
            let inner = self.expression(NOT)?;
            self.leave();
            above(inner, AstNode::Not)?
        } else {
            self.condition()?
        };
        loop {
            if self.take("is") {
                left = self.is_suffix(left)?;
            } else if level <= AND && self.take("and") {
                let right = self.expression(NOT)?;
                left = both(left, right, AstNode::And)?;
            } else if level <= OR && self.take("or") {
                let right = self.expression(AND)?;
                left = both(left, right, AstNode::Or)?;
            } else {
                return Ok(left);
            }
        }
    }

    fn is_suffix(&mut self, left: Ast) -> ParseResult {
        let is_not = self.take("not");
        if self.take("null") {
            above(left, |l| AstNode::IsNull(l, is_not))
        } else if self.take("true") || self.take("false") {
            above(left, AstNode::IsOther)
        } else {
            Err(self.syntax())
        }
    }

    fn condition(&mut self) -> ParseResult {
        if self.take("exists") {
            if !self.is_symbol("(") {
                return Err(self.syntax());
            }
            self.enter()?;
            self.advance();
            if !self.is("select") {
                return Err(self.syntax());
            }
            self.skip_to_close()?;
            return Ok(leaf(AstNode::Other("*sqlparser.ExistsExpr")));
        }
        if self.take("default") {
            if self.is_symbol("(") {
                self.enter()?;
                self.advance();
                if self.token.kind != TokenKind::Name {
                    return Err(self.syntax());
                }
                self.advance();
                self.close()?;
            }
            return Ok(leaf(AstNode::Other("*sqlparser.Default")));
        }
        let left = self.value(0)?;
        if let TokenKind::Symbol(op @ ("=" | "!=" | "<" | "<=" | ">" | ">=" | "<=>")) =
            self.token.kind
        {
            self.advance();
            let right = self.value(0)?;
            return both(left, right, |l, r| AstNode::Compare(l, op, r));
        }
        let is_not = self.take("not");
        let op = |plain, negated| if is_not { negated } else { plain };
        if self.take("in") {
            let right = self.in_list()?;
            return both(left, right, |l, r| AstNode::Compare(l, op("in", "not in"), r));
        }
        if self.take("between") {
            let from = self.value(0)?;
            self.expect("and")?;
            let to = self.value(0)?;
            let height = left.height.max(from.height).max(to.height) + 1;
            let (left, from, to) = (Box::new(left), Box::new(from), Box::new(to));
            return node_within_depth(AstNode::Range { left, is_not, from, to }, height);
        }
        let op = if self.take("like") {
            op("like", "not like")
        } else if self.take("regexp") {
            op("regexp", "not regexp")
        } else if self.take("starts_with") {
            op("starts_with", "not starts_with")
        } else if is_not {
            return Err(self.syntax());
        } else {
            return Ok(left);
        };
        let right = self.value(0)?;
        if op.ends_with("like") && self.take("escape") {
            self.value(0)?;
        }
        both(left, right, |l, r| AstNode::Compare(l, op, r))
    }

    fn in_list(&mut self) -> ParseResult {
        if self.token.kind == TokenKind::ListArgument {
            self.advance();
            return Ok(leaf(AstNode::Other("sqlparser.ListArg")));
        }
        if !self.is_symbol("(") {
            return Err(self.syntax());
        }
        self.parse_parentheses(|all| {
            let height = all.iter().map(|a| a.height).max().unwrap_or(0) + 2;
            node_within_depth(AstNode::Tuple(all), height)
        })
    }

    /// Parses parentheses: a subquery, or a list that `make` converts to a node.
    fn parse_parentheses(&mut self, make: impl FnOnce(Vec<Ast>) -> ParseResult) -> ParseResult {
        self.enter()?;
        self.advance();
        if self.is("select") {
            self.skip_to_close()?;
            return Ok(leaf(AstNode::Other("*sqlparser.Subquery")));
        }
        let all = self.expressions()?;
        self.close()?;
        make(all)
    }

    /// Parses a value whose operators bind at least as tightly as `level`.
    fn value(&mut self, level: u8) -> ParseResult {
        let mut left = self.primary()?;
        loop {
            let priority = match &self.token.kind {
                TokenKind::Symbol("|") => 1,
                TokenKind::Symbol("&") => 2,
                TokenKind::Symbol("<<" | ">>") => 3,
                TokenKind::Symbol("+" | "-") => 4,
                TokenKind::Symbol("*" | "/" | "%") | TokenKind::Keyword(_, "div" | "mod") => 5,
                TokenKind::Symbol("^") => 6,
                TokenKind::Keyword(_, "collate") => COLLATE,
                _ => return Ok(left),
            };
            if priority < level {
                return Ok(left);
            }
            left = self.operation(left, priority)?;
        }
    }

    /// Parses an operator and its right operand. As a part of [`Self::value`], it would take stack in each parenthesis.
    fn operation(&mut self, mut left: Ast, priority: u8) -> ParseResult {
        let operator = self.advance().kind;
        if let (AstNode::Now(time), TokenKind::Symbol(sign @ ("+" | "-"))) =
            (&mut left.node, operator)
        {
            self.offset(time, if sign == "-" { -1 } else { 1 }, priority)?;
            return node_within_depth(left.node, left.height + 1);
        }
        let (name, right) = if priority == COLLATE {
            if !matches!(self.token.kind, TokenKind::Name | TokenKind::Text) {
                return Err(self.syntax());
            }
            self.advance();
            ("*sqlparser.CollateExpr", 0)
        } else {
            ("*sqlparser.BinaryExpr", self.value(priority + 1)?.height)
        };
        node_within_depth(AstNode::Other(name), left.height.max(right) + 1)
    }

    /// Parses the operand after `NOW() +` or `NOW() -`.
    fn offset(&mut self, time: &mut RelativeTime, sign: i8, priority: u8) -> Result<(), String> {
        let duration = match self.value(priority + 1)?.node {
            AstNode::Value(Literal::Text, text) => Some(text),
            _ => None,
        };
        time.offsets.push((sign, duration));
        time.bytes.end = self.lexer.previous_end;
        Ok(())
    }

    fn parentheses_or_tuple(&mut self) -> ParseResult {
        let start = self.lexer.token_start;
        let mut ast = self.parse_parentheses(|mut all| {
            let height = all.iter().map(|a| a.height).max().unwrap_or(0);
            match (all.pop(), all.is_empty()) {
                (Some(one), true) if matches!(one.node, AstNode::Now(_)) => Ok(one),
                (Some(one), true) => node_within_depth(AstNode::Paren(Box::new(one)), height + 1),
                (last, _) => {
                    all.extend(last);
                    node_within_depth(AstNode::Tuple(all), height + 2)
                }
            }
        })?;
        // The time replaces the parentheses too, because a plain value may have none.
        if let AstNode::Now(time) = &mut ast.node {
            time.bytes = start..self.lexer.previous_end;
        }
        Ok(ast)
    }

    fn primary(&mut self) -> ParseResult {
        let literal = match self.token.kind {
            TokenKind::Text => Some(Literal::Text),
            TokenKind::Integral => Some(Literal::Int),
            TokenKind::Float => Some(Literal::Float),
            TokenKind::HexNumber => Some(Literal::HexNumber),
            TokenKind::Hex => Some(Literal::Hex),
            TokenKind::Bits => Some(Literal::Bits),
            TokenKind::Argument => Some(Literal::Argument),
            _ => None,
        };
        if let Some(literal) = literal {
            return Ok(leaf(AstNode::Value(literal, self.advance().text)));
        }
        match self.token.kind {
            TokenKind::Symbol("(") => self.parentheses_or_tuple(),
            TokenKind::Symbol("+") => self.unary("+"),
            TokenKind::Symbol("-") => self.unary("-"),
            TokenKind::Symbol("~") => self.unary("~"),
            TokenKind::Symbol("!") => self.unary("!"),
            TokenKind::Keyword(_, "binary") => self.unary("binary "),
            TokenKind::Keyword(_, "_binary") => self.unary("_binary "),
            TokenKind::Name | TokenKind::Keyword(Class::Soft, _) => self.column(),
            TokenKind::Keyword(_, word) => self.keyword(word),
            _ => Err(self.syntax()),
        }
    }

    fn unary(&mut self, op: &'static str) -> ParseResult {
        self.enter()?;
        self.advance();
        let inner = self.value(COLLATE - 1)?;
        self.leave();
        match (op, inner.node) {
            // The sign is part of a whole number.
            ("+", node @ AstNode::Value(Literal::Int, _)) => Ok(leaf(node)),
            ("-", AstNode::Value(Literal::Int, digits)) => {
                let digits = match digits.strip_prefix('-') {
                    Some(positive) => positive.to_owned(),
                    None => format!("-{digits}"),
                };
                Ok(leaf(AstNode::Value(Literal::Int, digits)))
            }
            (_, node) => above(Ast { node, height: inner.height }, |i| AstNode::Unary(op, i)),
        }
    }

    /// Parses a column name or a function call.
    fn column(&mut self) -> ParseResult {
        let start = self.lexer.token_start;
        let mut parts = vec![self.advance().raw];
        while parts.len() < 3 && self.take_symbol(".") {
            match self.token.kind {
                TokenKind::Name | TokenKind::Keyword(Class::Soft | Class::Reserved, _) => {
                    parts.push(self.advance().raw);
                }
                _ => return Err(self.syntax()),
            }
        }
        if parts.len() < 3 && self.is_symbol("(") {
            self.enter()?;
            self.advance();
            let is_now = self.is_symbol(")")
                && matches!(&parts[..], [name] if name.eq_ignore_ascii_case("now"));
            self.skip_to_close()?;
            if is_now {
                let time =
                    RelativeTime { offsets: Vec::new(), bytes: start..self.lexer.previous_end };
                return Ok(leaf(AstNode::Now(Box::new(time))));
            }
            return Ok(leaf(AstNode::Function));
        }
        if self.take_symbol("->") || self.take_symbol("->>") {
            return match self.token.kind {
                TokenKind::Text
                | TokenKind::Integral
                | TokenKind::Float
                | TokenKind::HexNumber
                | TokenKind::Hex
                | TokenKind::Bits
                | TokenKind::Argument
                | TokenKind::Keyword(_, "null") => {
                    self.advance();
                    Ok(Ast { node: AstNode::Other("*sqlparser.BinaryExpr"), height: 3 })
                }
                _ => Err(self.syntax()),
            };
        }
        Ok(Ast { node: AstNode::Column(parts), height: 2 })
    }

    /// Parses a value that starts with a reserved word.
    fn keyword(&mut self, word: &'static str) -> ParseResult {
        let call = match word {
            "null" => AstNode::Null,
            "true" => AstNode::Bool(true),
            "false" => AstNode::Bool(false),
            "case" => return self.case(),
            "interval" => {
                self.enter()?;
                self.advance();
                self.value(0)?;
                self.leave();
                if !matches!(self.token.kind, TokenKind::Name | TokenKind::Keyword(Class::Soft, _))
                {
                    return Err(self.syntax());
                }
                AstNode::Other("*sqlparser.IntervalExpr")
            }
            "current_timestamp" | "utc_timestamp" | "utc_time" | "utc_date" | "localtime"
            | "localtimestamp" | "current_date" | "current_time" => {
                self.advance();
                if self.is_symbol("(") {
                    self.enter()?;
                    self.advance();
                    self.close()?;
                }
                return Ok(leaf(AstNode::Function));
            }
            "left" | "right" | "if" | "database" | "mod" | "replace" => AstNode::Function,
            "group_concat" => AstNode::GroupConcat,
            "convert" | "cast" => AstNode::Other("*sqlparser.ConvertExpr"),
            "substr" | "substring" => AstNode::Other("*sqlparser.SubstrExpr"),
            "values" => AstNode::Other("*sqlparser.ValuesFuncExpr"),
            "match" => AstNode::Other("*sqlparser.MatchExpr"),
            _ => return Err(self.syntax()),
        };
        self.advance();
        if matches!(word, "null" | "true" | "false" | "interval") {
            return Ok(leaf(call));
        }
        self.arguments()?;
        if word == "match" {
            self.expect("against")?;
            self.arguments()?;
        }
        Ok(leaf(call))
    }

    fn case(&mut self) -> ParseResult {
        // The Temporal server does not count this as nesting, but it uses as much stack here.
        self.enter()?;
        self.advance();
        if !self.is("when") {
            self.expression(OR)?;
        }
        self.expect("when")?;
        loop {
            self.expression(OR)?;
            self.expect("then")?;
            self.expression(OR)?;
            if !self.take("when") {
                break;
            }
        }
        if self.take("else") {
            self.expression(OR)?;
        }
        self.expect("end")?;
        self.leave();
        Ok(leaf(AstNode::Other("*sqlparser.CaseExpr")))
    }

    /// Skips the arguments of a call, because filters cannot contain calls.
    fn arguments(&mut self) -> Result<(), String> {
        if !self.is_symbol("(") {
            return Err(self.syntax());
        }
        self.enter()?;
        self.advance();
        self.skip_to_close()
    }

    fn skip_to_close(&mut self) -> Result<(), String> {
        let outer = self.nesting;
        loop {
            match self.token.kind {
                TokenKind::End | TokenKind::Error => return Err(self.syntax()),
                TokenKind::Symbol("(") => {
                    self.enter()?;
                    self.advance();
                }
                TokenKind::Symbol(")") => {
                    let is_last = self.nesting == outer;
                    self.close()?;
                    if is_last {
                        return Ok(());
                    }
                }
                _ => {
                    self.advance();
                }
            }
        }
    }

    fn advance(&mut self) -> Token {
        let next = self.lexer.next();
        std::mem::replace(&mut self.token, next)
    }

    fn is(&self, word: &str) -> bool {
        matches!(self.token.kind, TokenKind::Keyword(_, known) if known == word)
    }

    fn take(&mut self, word: &str) -> bool {
        let is = self.is(word);
        if is {
            self.advance();
        }
        is
    }

    fn expect(&mut self, word: &str) -> Result<(), String> {
        if self.take(word) { Ok(()) } else { Err(self.syntax()) }
    }

    fn is_symbol(&self, symbol: &str) -> bool {
        matches!(self.token.kind, TokenKind::Symbol(s) if s == symbol)
    }

    fn take_symbol(&mut self, symbol: &str) -> bool {
        let is = self.is_symbol(symbol);
        if is {
            self.advance();
        }
        is
    }

    fn close(&mut self) -> Result<(), String> {
        if !self.take_symbol(")") {
            return Err(self.syntax());
        }
        self.leave();
        Ok(())
    }

    /// Adds a level of nesting at the next token.
    fn enter(&mut self) -> Result<(), String> {
        self.nesting += 1;
        if self.nesting < NESTING_MAX {
            Ok(())
        } else {
            Err(self.error("max nesting level reached"))
        }
    }

    fn leave(&mut self) {
        self.nesting -= 1;
    }

    fn syntax(&self) -> String {
        self.error("syntax error")
    }

    fn error(&self, what: &str) -> String {
        let position = self.lexer.position();
        match self.token.text.as_str() {
            "" => format!("{what} at position {position}"),
            near => format!("{what} at position {position} near '{near}'"),
        }
    }
}

const OR: u8 = 1;
const AND: u8 = 2;
const NOT: u8 = 3;
const COLLATE: u8 = 8;
