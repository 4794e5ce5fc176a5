//! Lists of built-in kinds of executions. Each kind has a namespace division and its own attribute names.

use crate::{
    Query,
    attribute::{AttributeType, DIVISION, Field},
    eval::{Comparison, Constant, Expr, Op, Test},
    parse::Grouping,
};

/// A kind of executions with its own lists.
#[derive(Clone, Copy, Debug)]
pub struct Division<'a> {
    /// The namespace division.
    pub name: &'a str,
    /// The name of the workflow ID in filters.
    pub id: &'a str,
    /// The prefix that the server puts before a client's ID to get the workflow ID.
    pub id_prefix: &'a str,
    /// The name of the workflow type in filters.
    pub kind: &'a str,
    /// The kind's own attributes: their names in filters, and in records.
    pub attributes: &'a [(&'a str, &'a str)],
}

impl Division<'_> {
    /// True if the division defines this name for filters.
    #[must_use]
    pub fn names(&self, name: &str) -> bool {
        name == self.id || name == self.kind || self.attributes.iter().any(|(own, _)| *own == name)
    }
}

impl Query {
    /// Limits a filter to the executions of a division. The filter must have been parsed with the division's
    /// names as custom attributes of type Keyword.
    #[must_use]
    pub fn within(mut self, division: &Division<'_>) -> Query {
        let field = Field::Attribute(DIVISION.to_owned(), AttributeType::Keyword);
        let op = Op::Compare(Comparison::Equal, Constant::Text(division.name.to_owned()));
        let mut parts = vec![Expr::Test(Test { field, op, is_negated: false })];
        if let Some(mut filter) = self.filter.take() {
            rename(&mut filter, division);
            parts.push(filter);
        }
        if let Grouping::Keyword { field, prefix } = &mut self.grouping {
            rename_field(field, division).clone_into(prefix);
        }
        self.filter = Some(Expr::And(parts));
        self.names_division = true;
        self
    }
}

/// Replaces the division's names by those of the record's fields.
fn rename(expr: &mut Expr, division: &Division<'_>) {
    let test = match expr {
        Expr::And(parts) | Expr::Or(parts) => {
            return parts.iter_mut().for_each(|part| rename(part, division));
        }
        Expr::Test(test) => test,
    };
    lengthen(&mut test.op, rename_field(&mut test.field, division));
}

/// Replaces one name. Returns the prefix that the field's values have in records.
fn rename_field<'a>(field: &mut Field, division: &Division<'a>) -> &'a str {
    let Field::Attribute(name, _) = &*field else { return "" };
    if name == division.kind {
        *field = Field::WorkflowType;
    } else if name == division.id {
        *field = Field::WorkflowId;
        return division.id_prefix;
    } else if let Some((_, kept)) = division.attributes.iter().find(|(own, _)| own == name) {
        *field = Field::Attribute((*kept).to_owned(), AttributeType::Keyword);
    }
    ""
}

/// Adds a prefix to the texts in a comparison.
fn lengthen(op: &mut Op, prefix: &str) {
    let text = |text: &mut String| text.insert_str(0, prefix);
    let constant = |constant: &mut Constant| {
        if let Constant::Text(found) = constant {
            text(found);
        }
    };
    match op {
        Op::IsNull => {}
        Op::Compare(_, value) => constant(value),
        Op::Between(from, to) => [from, to].into_iter().for_each(constant),
        Op::StartsWith(start) => text(start),
        Op::InTexts(all) => all.iter_mut().for_each(text),
        Op::In(all) => all.iter_mut().for_each(constant),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{Record, Value};

    const ACTIVITIES: Division<'_> = Division {
        name: "Activity",
        id: "ActivityId",
        id_prefix: "activity:",
        kind: "ActivityType",
        attributes: &[("Place", "ActivityPlace")],
    };

    #[test]
    fn query_in_namespace_division_uses_its_attribute_names_and_matches_only_its_records() {
        let record = |id: &str, division: Option<&str>| Record {
            workflow_id: id.into(),
            workflow_type: "Charge".into(),
            status: 1,
            search_attributes: division
                .map(|name| (DIVISION.to_owned(), Value::Keyword(name.into())))
                .into_iter()
                .chain([("ActivityPlace".to_owned(), Value::Keyword("here".into()))])
                .collect(),
            ..Record::default()
        };
        let (own, other) = (record("activity:a1", Some("Activity")), record("a1", None));
        let schedule = record("activity:a1", Some("Schedule"));
        let is_in = |text: &str| {
            let known = |name: &str| ACTIVITIES.names(name).then_some(AttributeType::Keyword);
            let query = Query::parse(text, &known).unwrap().within(&ACTIVITIES);
            assert!(!query.matches(&other) && !query.matches(&schedule), "{text}");
            query.matches(&own)
        };
        for text in [
            "",
            "ActivityId = 'a1'",
            "ActivityId IN ('a0', 'a1')",
            "ActivityId STARTS_WITH 'a'",
            "ActivityId BETWEEN 'a0' AND 'a2'",
            "ActivityType = 'Charge' AND ExecutionStatus = 'Running'",
            "Place = 'here'",
            "NOT (ActivityId = 'a2' OR ActivityType = 'Refund')",
        ] {
            assert!(is_in(text), "{text}");
        }
        for text in [
            "ActivityId = 'activity:a1'",
            "ActivityId != 'a1'",
            "ActivityType = 'Refund'",
            "Place = 'there'",
        ] {
            assert!(!is_in(text), "{text}");
        }
    }
}
