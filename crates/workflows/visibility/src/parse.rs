//! Converts a syntax tree to conditions on records, and checks them against the known attributes. Refuses the
//! same filters as the Temporal server, with the same messages.

use everspan_proto::enums::WorkflowExecutionStatus;
use everspan_types::{Error, Result, Time, failure, filter::ListOrder};
use serde::{Deserialize, Serialize};

use crate::{
    Record,
    ast::{Ast, AstNode, Literal, RelativeTime},
    attribute::{AttributeType, DIVISION, Field, STATUSES, WAITS_IN_QUEUE, status, status_name},
    eval::{Comparison, Constant, Expr, Op, Test},
    now::ResolvedTimes,
    syntax, time,
};

/// Longest filter, in bytes.
pub const QUERY_BYTES_MAX: usize = 1 << 20;

/// How a count groups runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Grouping {
    None,
    Status,
    Division,
    Keyword {
        field: Field,
        /// The start of all values, which clients do not see.
        prefix: String,
    },
}

/// A parsed filter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Query {
    pub(crate) filter: Option<Expr>,
    pub(crate) grouping: Grouping,
    /// True if the filter names the namespace division. Only then does it match runs in a division.
    pub(crate) names_division: bool,
    checksum: u32,
    /// None if the filter has no `NOW()`. Only the node that parsed it needs this.
    #[serde(skip)]
    times: Option<ResolvedTimes>,
    /// Requests between nodes carry it separately, so that the encoding stays that of earlier releases.
    #[serde(skip)]
    pub(crate) order: ListOrder,
    /// See [`Self::with_open_sizes`]. Requests between nodes carry it separately too.
    #[serde(skip)]
    pub(crate) wants_open_sizes: bool,
}

impl Query {
    /// Parses a filter. An empty filter matches every run. `custom` returns the types of custom search
    /// attributes. It refuses `NOW()` and `ORDER BY`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the reason and the position.
    pub fn parse(text: &str, custom: &dyn Fn(&str) -> Option<AttributeType>) -> Result<Query> {
        Query::read(text, FilterReader::new(custom, None))
    }

    /// Matches the running workflows whose predefined keyword list `attribute` has a value with this prefix. An index
    /// serves that, but the filter language has no `STARTS_WITH` for lists.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if there is no such attribute.
    pub fn running_with_prefix(attribute: &str, prefix: &str) -> Result<Query> {
        let text = format!("{attribute} = '' AND ExecutionStatus = 'Running'");
        let mut query = Query::parse(&text, &|_| None)?;
        if let Some(Expr::And(all)) = &mut query.filter
            && let Some(Expr::Test(test)) = all.first_mut()
        {
            test.op = Op::StartsWith(prefix.to_owned());
        }
        Ok(query)
    }

    /// Like [`Self::parse`], with `now` for `NOW()`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the reason and the position.
    pub fn parse_at(
        text: &str,
        custom: &dyn Fn(&str) -> Option<AttributeType>,
        now: Time,
    ) -> Result<Query> {
        Query::read(text, FilterReader::new(custom, Some(now)))
    }

    /// Like [`Self::parse_at`], for a list. It may have `ORDER BY`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the reason and the position.
    pub fn parse_list(
        text: &str,
        custom: &dyn Fn(&str) -> Option<AttributeType>,
        now: Time,
    ) -> Result<Query> {
        Query::read(
            text,
            FilterReader { usage: QueryUsage::List, ..FilterReader::new(custom, Some(now)) },
        )
    }

    /// Like [`Self::parse_at`], for a count. It may group by any keyword: see [`Self::groups_by_keyword`]. It accepts
    /// the `ORDER BY` of a list, which does not change a total.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the reason and the position.
    pub fn parse_count(
        text: &str,
        custom: &dyn Fn(&str) -> Option<AttributeType>,
        now: Time,
    ) -> Result<Query> {
        Query::read(
            text,
            FilterReader { usage: QueryUsage::Count, ..FilterReader::new(custom, Some(now)) },
        )
    }

    fn read(text: &str, mut reader: FilterReader<'_>) -> Result<Query> {
        let invalid = |e: String| Error::invalid(format!("invalid query: {e}"));
        let malformed = |e| invalid(format!("malformed SQL query: {e}"));
        if text.len() > QUERY_BYTES_MAX {
            return Err(malformed(format!("longer than {QUERY_BYTES_MAX} bytes")));
        }
        let statement = syntax::parse(text).map_err(malformed)?;
        let (filter, grouping) = reader.statement(&statement).map_err(invalid)?;
        let order = reader.order(&statement).map_err(invalid)?;
        let names_division = reader.names_division;
        let times = reader.times.filter(|times| !times.is_empty());
        Ok(Query {
            filter,
            grouping,
            names_division,
            checksum: checksum(text),
            times,
            order,
            wants_open_sizes: false,
        })
    }

    /// The order of the list.
    #[must_use]
    pub fn order(&self) -> ListOrder {
        self.order
    }

    /// The same filter with another order.
    #[must_use]
    pub fn with_order(self, order: ListOrder) -> Query {
        Query { order, ..self }
    }

    /// Sets whether the listed records of open runs get their current size and length, for one more read each.
    #[must_use]
    pub fn with_open_sizes(self, wants_open_sizes: bool) -> Query {
        Query { wants_open_sizes, ..self }
    }

    /// See [`Self::with_open_sizes`].
    #[must_use]
    pub fn wants_open_sizes(&self) -> bool {
        self.wants_open_sizes
    }

    /// The time of `NOW()`, if the filter has it. All pages of a list must use the same.
    #[must_use]
    pub fn now(&self) -> Option<Time> {
        self.times.as_ref().map(|times| times.now)
    }

    /// The filter with times in the place of `NOW()` and its durations. `text` is what the query was parsed from. None
    /// if it has no `NOW()`.
    #[must_use]
    pub fn absolute_text(&self, text: &str) -> Option<String> {
        self.times.as_ref()?.substitute(text)
    }

    /// Matches all runs, including those in namespace divisions.
    #[must_use]
    pub fn everything() -> Query {
        let (filter, grouping) = (None, Grouping::None);
        Query {
            filter,
            grouping,
            names_division: true,
            checksum: checksum("*"),
            times: None,
            order: ListOrder::Default,
            wants_open_sizes: false,
        }
    }

    /// Matches the runs of a workflow ID, also in a namespace division.
    #[must_use]
    pub fn runs_of(workflow_id: &str) -> Query {
        let is_id = Op::Compare(Comparison::Equal, Constant::Text(workflow_id.to_owned()));
        Query { names_division: true, ..Query::all_of(vec![Test::new(Field::WorkflowId, is_id)]) }
    }

    /// A query whose conditions must all hold.
    pub(crate) fn all_of(tests: Vec<Test>) -> Query {
        let filter = Some(Expr::And(tests.into_iter().map(Expr::Test).collect()));
        let checksum = checksum(&format!("{filter:?}"));
        Query {
            filter,
            grouping: Grouping::None,
            names_division: false,
            checksum,
            times: None,
            order: ListOrder::Default,
            wants_open_sizes: false,
        }
    }

    /// True if the record matches.
    #[must_use]
    pub fn matches(&self, record: &Record) -> bool {
        (self.names_division || !record.search_attributes.contains_key(DIVISION))
            && self.filter.as_ref().is_none_or(|f| f.holds(record))
    }

    /// False if it is certain that no run with this status matches.
    #[must_use]
    pub fn may_match(&self, status: WorkflowExecutionStatus) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.may_hold(status))
    }

    /// True if a closed run matched just before its end. False if that depends on its tasks, which no record has.
    #[must_use]
    pub fn matched_while_open(&self, closed: &Record) -> bool {
        let mut open = Record {
            status: WorkflowExecutionStatus::Running as i32,
            close_time: None,
            history_length: 0,
            history_size_bytes: 0,
            state_transition_count: 0,
            ..closed.clone()
        };
        open.search_attributes.retain(|name, _| !failure::ATTRIBUTES.contains(&name.as_str()));
        !self.names_queues() && self.matches(&open)
    }

    /// The names of the attributes in the filter.
    #[must_use]
    pub fn names(&self) -> Vec<&str> {
        self.tests().into_iter().map(|test| test.field.name()).collect()
    }

    /// All comparisons in the filter.
    pub(crate) fn tests(&self) -> Vec<&Test> {
        let (mut tests, mut left) = (Vec::new(), Vec::from_iter(&self.filter));
        while let Some(expr) = left.pop() {
            match expr {
                Expr::And(parts) | Expr::Or(parts) => left.extend(parts),
                Expr::Test(test) => tests.push(test),
            }
        }
        tests
    }

    /// A checksum of the filter's text. It detects page tokens of other queries.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        self.checksum
    }
}

/// FNV-1a. It only has to distinguish the queries of one client.
fn checksum(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// A name in a filter and its meaning.
struct NamedField {
    name: String,
    field: Field,
    kind: AttributeType,
}

/// What a query is for. That determines which clauses it may have.
#[derive(Clone, Copy, PartialEq)]
enum QueryUsage {
    Filter,
    List,
    Count,
}

struct FilterReader<'a> {
    custom: &'a dyn Fn(&str) -> Option<AttributeType>,
    usage: QueryUsage,
    /// None if the filter may not have `NOW()`.
    times: Option<ResolvedTimes>,
    names_division: bool,
}

type ReadResult<T> = std::result::Result<T, String>;

fn bad<T>(what: impl std::fmt::Display) -> ReadResult<T> {
    Err(format!("invalid expression: {what}"))
}

fn unsupported_error<T>(what: impl std::fmt::Display) -> ReadResult<T> {
    Err(format!("operation is not supported: {what}"))
}

impl<'a> FilterReader<'a> {
    fn new(custom: &'a dyn Fn(&str) -> Option<AttributeType>, now: Option<Time>) -> Self {
        Self {
            custom,
            usage: QueryUsage::Filter,
            times: now.map(ResolvedTimes::new),
            names_division: false,
        }
    }

    fn statement(&mut self, s: &syntax::Statement) -> ReadResult<(Option<Expr>, Grouping)> {
        if s.has_limit {
            return unsupported_error("'LIMIT' clause");
        }
        let filter = s.filter.as_ref().map(|f| self.condition(f, false)).transpose()?;
        let grouping = match &s.group_by[..] {
            [] => Grouping::None,
            [one] => {
                let named = self.name(one)?;
                let is_keyword =
                    matches!(named.kind, AttributeType::Keyword | AttributeType::KeywordList);
                match &named.field {
                    Field::Status => Grouping::Status,
                    Field::Attribute(name, _) if name == DIVISION => Grouping::Division,
                    field
                        if self.usage == QueryUsage::Count
                            && is_keyword
                            && field.name() != WAITS_IN_QUEUE =>
                    {
                        Grouping::Keyword { field: field.clone(), prefix: String::new() }
                    }
                    _ => {
                        return unsupported_error(format!(
                            "'GROUP BY' clause is not supported for search attribute {}",
                            named.name
                        ));
                    }
                }
            }
            _ => return unsupported_error("'GROUP BY' clause supports only a single field"),
        };
        Ok((filter, grouping))
    }

    fn order(&mut self, s: &syntax::Statement) -> ReadResult<ListOrder> {
        const COLUMNS: &str =
            "lists sort by either StartTime or CloseTime. For other orders, use `everspan sql`";
        let refuse = |why: &str| unsupported_error(format!("'ORDER BY' clause; {why}"));
        let mut columns = Vec::new();
        for (column, is_descending) in &s.order_by {
            let named = self.name(column)?;
            if named.kind == AttributeType::Text {
                return unsupported_error(format!(
                    "unable to sort by search attribute type Text; {COLUMNS}"
                ));
            }
            columns.push((named.field, *is_descending));
        }
        let counts_a_list = s.groups_last && self.usage == QueryUsage::Count;
        let order = match &columns[..] {
            [] => return Ok(ListOrder::Default),
            _ if self.usage == QueryUsage::Filter => {
                return refuse(
                    "only lists and counts of live executions accept it. \
                     `everspan sql` sorts archived workflows",
                );
            }
            _ if !s.group_by.is_empty() && !counts_a_list => {
                return refuse("to sort groups, use `everspan sql`");
            }
            [(Field::StartTime, false)] => ListOrder::StartAscending,
            [(Field::StartTime, true)] => ListOrder::StartDescending,
            [(Field::CloseTime, false)] => ListOrder::CloseAscending,
            [(Field::CloseTime, true)] => ListOrder::CloseDescending,
            _ => return refuse(COLUMNS),
        };
        Ok(if self.usage == QueryUsage::List { order } else { ListOrder::Default })
    }

    /// Converts a condition or its negation. NOT moves down to the comparisons. Then SQL's third truth value
    /// needs only one rule: a comparison with a missing value is false.
    fn condition(&mut self, ast: &Ast, is_negated: bool) -> ReadResult<Expr> {
        match &ast.node {
            AstNode::Paren(inner) => self.condition(inner, is_negated),
            AstNode::Not(inner) => self.condition(inner, !is_negated),
            AstNode::And(..) | AstNode::Or(..) => {
                let is_and = matches!(ast.node, AstNode::And(..));
                let mut parts = Vec::new();
                spine(ast, is_and, &mut parts);
                let parts = parts.into_iter().map(|part| self.condition(part, is_negated));
                let parts = parts.collect::<ReadResult<Vec<_>>>()?;
                Ok(if is_and != is_negated { Expr::And(parts) } else { Expr::Or(parts) })
            }
            AstNode::Compare(left, operator, right) => {
                let named = self.name(left)?;
                let value = self.value(right, &named)?;
                let (op, inverts) = comparison(&named, operator, value)?;
                Ok(Expr::Test(Test { field: named.field, op, is_negated: inverts != is_negated }))
            }
            AstNode::Range { left, is_not, from, to } => {
                let named = self.name(left)?;
                use AttributeType as T;
                if matches!(named.kind, T::Text | T::KeywordList | T::Bool) {
                    return bad(format!(
                        "cannot do range condition on search attribute '{}' of type {}",
                        named.name,
                        named.kind.name()
                    ));
                }
                let from = scalar(self.value(from, &named)?)?;
                let to = scalar(self.value(to, &named)?)?;
                let op = Op::Between(from, to);
                Ok(Expr::Test(Test { field: named.field, op, is_negated: is_not != &is_negated }))
            }
            AstNode::IsNull(inner, is_not) => {
                let field = self.name(inner)?.field;
                let is_negated = *is_not != is_negated;
                Ok(Expr::Test(Test { field, op: Op::IsNull, is_negated }))
            }
            AstNode::IsOther(inner) => {
                self.name(inner)?;
                bad("'IS' operator can only be used as 'IS NULL' or 'IS NOT NULL'")
            }
            AstNode::Function | AstNode::Now(_) => unsupported_error("function expression"),
            AstNode::Column(_) => bad("incomplete expression"),
            other => unsupported_error(format!("expression of type {}", other.type_name())),
        }
    }

    fn name(&mut self, ast: &Ast) -> ReadResult<NamedField> {
        let AstNode::Column(parts) = &ast.node else {
            return bad(format!("must be a column name but was {}", ast.node.type_name()));
        };
        let name = parts.join(".").replace('`', "");
        let Some(field) = Field::resolve(&name, self.custom) else {
            let shown = ast.to_string().replace('`', "");
            return Err(format!("invalid search attribute: {shown}"));
        };
        self.names_division |= matches!(&field, Field::Attribute(name, _) if name == DIVISION);
        let kind = field.kind();
        Ok(NamedField { name, field, kind })
    }

    fn value(&mut self, ast: &Ast, named: &NamedField) -> ReadResult<Constant> {
        match &ast.node {
            AstNode::Value(literal, text) => constant(raw(ast, *literal, text)?, named),
            AstNode::Bool(b) => fit(Constant::Bool(*b), named),
            AstNode::Tuple(all) => {
                let all = all.iter().map(|one| self.value(one, named));
                Ok(Constant::Tuple(all.collect::<ReadResult<_>>()?))
            }
            AstNode::Unary(op, inner) => {
                if !matches!(*op, "+" | "-") {
                    return unsupported_error(format!("unary operator {}", quote(op)));
                }
                match &inner.node {
                    AstNode::Value(literal, _) if *literal != Literal::Text => {}
                    _ => {
                        let shown = quote(&ast.to_string());
                        return bad(format!("unary operator not supported in {shown}"));
                    }
                }
                match (self.value(inner, named)?, *op) {
                    (Constant::Int(n), "-") => Ok(Constant::Int(n.wrapping_neg())),
                    (Constant::Double(n), "-") => Ok(Constant::Double(-n)),
                    (same @ (Constant::Int(_) | Constant::Double(_)), _) => Ok(same),
                    _ => bad(format!("unary expression {}", quote(&ast.to_string()))),
                }
            }
            AstNode::Now(relative) => self.relative_time(relative, named),
            AstNode::GroupConcat => unsupported_error("'group_concat'"),
            AstNode::Function => unsupported_error("nested func"),
            AstNode::Column(_) => unsupported_error(format!(
                "column name on the right side of comparison expression (did you forget to \
                 quote {}?)",
                quote(&ast.to_string())
            )),
            other => bad(format!("unexpected value type {}", other.type_name())),
        }
    }

    fn relative_time(&mut self, time: &RelativeTime, named: &NamedField) -> ReadResult<Constant> {
        let Some(times) = &mut self.times else { return unsupported_error("nested func") };
        if named.kind != AttributeType::Datetime {
            return bad(format!(
                "NOW() is a time, but search attribute {} has the type {}",
                named.name,
                named.kind.name()
            ));
        }
        times.resolve(time).map(|nanos| Constant::Time(crate::eval::micros(nanos))).or_else(bad)
    }
}

/// The operands of a chain of the same operator, from left to right. Uses a loop, because chains are nested on
/// the left and can be long.
fn spine<'a>(mut ast: &'a Ast, is_and: bool, parts: &mut Vec<&'a Ast>) {
    loop {
        match &ast.node {
            AstNode::And(left, right) if is_and => (parts.push(right), ast = left).1,
            AstNode::Or(left, right) if !is_and => (parts.push(right), ast = left).1,
            _ => break,
        }
    }
    parts.push(ast);
    parts.reverse();
}

/// A literal as text or number, regardless of its attribute. Keeps its exact value.
fn raw(ast: &Ast, literal: Literal, text: &str) -> ReadResult<Constant> {
    if literal == Literal::Text || text.is_empty() {
        return Ok(Constant::Text(text.to_owned()));
    }
    // These digits have another base. Reading them as decimal would give another number.
    if matches!(literal, Literal::Hex | Literal::Bits) {
        return bad(format!("unable to parse value {}", quote(&ast.to_string())));
    }
    if let Ok(n) = text.parse() {
        return Ok(Constant::Int(n));
    }
    match text.parse::<f64>() {
        Ok(n) if n.is_finite() => Ok(Constant::Double(n)),
        _ => bad(format!("unable to parse value {}", quote(&ast.to_string()))),
    }
}

fn constant(raw: Constant, named: &NamedField) -> ReadResult<Constant> {
    let unexpected =
        |name: &str| bad(format!("unexpected value type float64 for search attribute {name}"));
    match (&named.field, raw) {
        (Field::Status, Constant::Text(text)) => match status(&text) {
            Some(n) => Ok(Constant::Status(n, text)),
            None => bad(format!("invalid ExecutionStatus value '{text}'")),
        },
        (Field::Status, Constant::Int(n)) => {
            match i32::try_from(n).ok().filter(|status| STATUSES.contains(status)) {
                Some(status) => Ok(Constant::Status(status, status_name(status).to_owned())),
                None => bad(format!("invalid ExecutionStatus value {n}")),
            }
        }
        (Field::Status, _) => unexpected("ExecutionStatus"),
        (Field::ExecutionDuration, Constant::Int(n)) => Ok(Constant::Int(n)),
        (Field::ExecutionDuration, Constant::Text(text)) => match time::duration(&text) {
            Some(nanos) => Ok(Constant::Int(nanos)),
            None => bad(format!(
                "invalid duration value for search attribute ExecutionDuration: {text}"
            )),
        },
        (Field::ExecutionDuration, _) => unexpected("ExecutionDuration"),
        (_, raw) => fit(raw, named),
    }
}

/// Converts a constant to the type of its attribute.
fn fit(raw: Constant, named: &NamedField) -> ReadResult<Constant> {
    use AttributeType as T;
    match (named.kind, raw) {
        (T::Int | T::Double, raw @ (Constant::Int(_) | Constant::Double(_)))
        | (T::Bool, raw @ Constant::Bool(_))
        | (T::Keyword | T::KeywordList, raw @ Constant::Text(_)) => Ok(raw),
        (T::Datetime, Constant::Int(nanos)) => Ok(Constant::Time(nanos.div_euclid(1000))),
        (T::Datetime, Constant::Text(text)) => match time::datetime(&text) {
            Some(nanos) => Ok(Constant::Time(crate::eval::micros(nanos))),
            None => bad(format!("unable to parse datetime '{text}'")),
        },
        (T::Text, Constant::Text(text)) if text.trim().is_empty() => {
            bad(format!("no tokens found filtering on Text type search attribute {}", named.name))
        }
        (T::Text, raw @ Constant::Text(_)) => Ok(raw),
        (kind, raw) => {
            let (shown, of) = match &raw {
                Constant::Text(text) => (quote(text), "string"),
                Constant::Int(n) => (n.to_string(), "int64"),
                Constant::Double(n) => (n.to_string(), "float64"),
                other => (other.to_string(), "bool"),
            };
            bad(format!(
                "invalid value type for search attribute {} of type {}: {shown} (type: {of})",
                named.name,
                kind.name()
            ))
        }
    }
}

/// The operation for an operator, and whether it is negated.
fn comparison(
    named: &NamedField,
    operator: &'static str,
    value: Constant,
) -> ReadResult<(Op, bool)> {
    use AttributeType as T;
    let is_supported = match operator {
        "=" | "!=" => true,
        "in" | "not in" => named.kind != T::Text,
        "<" | "<=" | ">" | ">=" => !matches!(named.kind, T::Text | T::KeywordList),
        "starts_with" | "not starts_with" => named.kind == T::Keyword,
        _ => false,
    };
    if !is_supported {
        return unsupported_error(format!(
            "operator '{}' not supported for {} type search attribute '{}'",
            operator.to_uppercase(),
            named.kind.name(),
            named.name
        ));
    }
    Ok(match operator {
        "in" | "not in" => {
            let Constant::Tuple(all) = value else { return bad("unexpected value type") };
            let nested = |e: String| match named.kind {
                T::KeywordList => e.replacen("value type", "value type in tuple", 1),
                _ => e,
            };
            let all =
                all.into_iter().map(|c| scalar(c).map_err(nested)).collect::<ReadResult<_>>()?;
            (Op::in_set(all), operator == "not in")
        }
        "starts_with" | "not starts_with" => match value {
            Constant::Text(prefix) => (Op::StartsWith(prefix), operator == "not starts_with"),
            other => {
                return bad(format!(
                    "right-hand side of \"{operator}\" operator must be a literal string \
                     (got: {other})"
                ));
            }
        },
        _ => {
            let value = scalar(value)?;
            match operator {
                "=" => (Op::Compare(Comparison::Equal, value), false),
                "!=" => (Op::Compare(Comparison::Equal, value), true),
                "<" => (Op::Compare(Comparison::Less, value), false),
                "<=" => (Op::Compare(Comparison::AtMost, value), false),
                ">" => (Op::Compare(Comparison::More, value), false),
                _ => (Op::Compare(Comparison::AtLeast, value), false),
            }
        }
    })
}

/// Refuses lists where only a single value makes sense.
fn scalar(value: Constant) -> ReadResult<Constant> {
    match value {
        Constant::Tuple(all) => {
            let all: Vec<_> = all.iter().map(|one| format!("'{one}'")).collect();
            bad(format!("unexpected value type (expected string, got ({}))", all.join(", ")))
        }
        one => Ok(one),
    }
}

/// Quotes a string like Go.
fn quote(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c if c.is_control() && u32::from(c) < 0x80 => {
                out.push_str(&format!("\\x{:02x}", u32::from(c)));
            }
            other => out.push(other),
        }
    }
    out.push('"');
    out
}
