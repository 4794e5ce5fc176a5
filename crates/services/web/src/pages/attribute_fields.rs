//! A namespace's custom search attributes, as fields of a form.

use std::collections::{BTreeMap, HashMap};

use everspan_proto::{
    common::Payload, enums::IndexedValueType as Kind, operatorservice::ListSearchAttributesRequest,
};
use maud::{Html, html};
use serde_json::{Number, Value};

use crate::{
    pieces::form::{Field, FormFields},
    visit::Visit,
};

const PREFIX: &str = "attribute-";

/// Fetches the types of a namespace's custom search attributes, by name. Empty if the request fails.
pub(super) async fn custom(visit: &Visit, namespace: &str) -> BTreeMap<String, Kind> {
    let found = visit.call(&ListSearchAttributesRequest { namespace: namespace.to_owned() }).await;
    let all = found.map(|found| found.custom_attributes).unwrap_or_default();
    all.into_iter().map(|(name, kind)| (name, Kind::try_from(kind).unwrap_or_default())).collect()
}

/// The non-empty search attribute values in a submitted form, by attribute name.
pub(super) fn submitted_values(sent: &FormFields) -> BTreeMap<String, String> {
    let fields = sent.0.iter().filter(|(_, text)| !text.trim().is_empty());
    fields
        .filter_map(|(name, text)| {
            Some((name.strip_prefix(PREFIX)?.to_owned(), text.trim().to_owned()))
        })
        .collect()
}

fn example(kind: Kind) -> &'static str {
    match kind {
        Kind::KeywordList => "Keywords, separated by commas",
        Kind::Int => "A whole number",
        Kind::Double => "A number",
        Kind::Bool => "true or false",
        Kind::Datetime => "A time such as 2027-01-31T09:00:00Z",
        _ => "",
    }
}

pub(super) fn fields(known: &BTreeMap<String, Kind>, typed: &BTreeMap<String, String>) -> Html {
    html! {
        @if !known.is_empty() {
            details open[!typed.is_empty()] {
                summary { "Search attributes" }
                @for (name, kind) in known {
                    @let value = typed.get(name).map_or("", String::as_str);
                    (Field::new(&format!("{PREFIX}{name}"), name).value(value).placeholder(example(*kind)))
                }
            }
        }
    }
}

fn value(kind: Kind, text: &str) -> Option<Value> {
    Some(match kind {
        Kind::KeywordList => {
            text.split(',').map(str::trim).filter(|word| !word.is_empty()).collect()
        }
        Kind::Int => text.parse::<i64>().ok()?.into(),
        Kind::Double => Number::from_f64(text.parse().ok()?)?.into(),
        Kind::Bool => text.to_lowercase().parse::<bool>().ok()?.into(),
        Kind::Datetime => text.parse::<jiff::Timestamp>().ok()?.to_string().into(),
        _ => text.into(),
    })
}

/// Converts the entered search attribute values to payloads.
///
/// # Errors
/// If an attribute is unknown, or a value does not match its type.
pub(super) fn payloads(
    known: &BTreeMap<String, Kind>,
    typed: &BTreeMap<String, String>,
) -> Result<HashMap<String, Payload>, String> {
    let payload = |(name, text): (&String, &String)| {
        let kind =
            *known.get(name).ok_or_else(|| format!("Cannot find the search attribute {name}"))?;
        let value = value(kind, text)
            .ok_or_else(|| format!("{name} cannot be “{text}”. It takes: {}", example(kind)))?;
        let metadata = [("encoding".to_owned(), "json/plain".into())].into();
        Ok((
            name.clone(),
            Payload { metadata, data: value.to_string().into(), ..Payload::default() },
        ))
    };
    typed.iter().map(payload).collect()
}
