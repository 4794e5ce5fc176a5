//! Values of search attributes, and their conversion from and to the API's form.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use everspan_proto::common::{Payload, SearchAttributes};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::{AttributeType, attribute, time};

/// The value of a search attribute.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value {
    /// Compared as a whole.
    Keyword(String),
    Text(String),
    /// A set of keywords, never empty.
    KeywordList(Vec<String>),
    Int(i64),
    Double(f64),
    Bool(bool),
    /// Nanoseconds since the epoch. Negative before it.
    Datetime(i128),
}

impl Value {
    /// The approximate size, in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Value::Keyword(text) | Value::Text(text) => text.len(),
            Value::KeywordList(list) => list.iter().map(String::len).sum(),
            _ => size_of::<Self>(),
        }
    }

    /// The type of the value.
    #[must_use]
    pub fn kind(&self) -> AttributeType {
        match self {
            Value::Keyword(_) => AttributeType::Keyword,
            Value::Text(_) => AttributeType::Text,
            Value::KeywordList(_) => AttributeType::KeywordList,
            Value::Int(_) => AttributeType::Int,
            Value::Double(_) => AttributeType::Double,
            Value::Bool(_) => AttributeType::Bool,
            Value::Datetime(_) => AttributeType::Datetime,
        }
    }

    /// The value as filters see it if its attribute has this type. None if they see no value.
    #[must_use]
    #[allow(clippy::cast_precision_loss)]
    pub fn as_kind(&self, kind: AttributeType) -> Option<Value> {
        match (kind, self) {
            _ if kind == self.kind() => Some(self.clone()),
            (AttributeType::Text, Value::Keyword(text)) => Some(Value::Text(text.clone())),
            (AttributeType::KeywordList, Value::Keyword(text)) => {
                Some(Value::KeywordList(vec![text.clone()]))
            }
            (AttributeType::Double, Value::Int(n)) => Some(Value::Double(*n as f64)),
            _ => None,
        }
    }

    /// The value in the API's form: JSON, with the type in the metadata.
    #[must_use]
    pub fn to_payload(&self) -> Payload {
        let data = match self {
            Value::Keyword(s) | Value::Text(s) => Json::from(s.as_str()).to_string(),
            Value::KeywordList(all) => Json::from(all.as_slice()).to_string(),
            Value::Int(n) => n.to_string(),
            // Like Go, write whole numbers without a decimal point.
            Value::Double(n) if n.fract() == 0.0 && n.abs() < 1e21 => format!("{n:.0}"),
            Value::Double(n) => Json::from(*n).to_string(),
            Value::Bool(b) => b.to_string(),
            Value::Datetime(nanos) => format!("\"{}\"", time::show(*nanos)),
        };
        Payload {
            metadata: HashMap::from([
                ("encoding".to_owned(), Bytes::from_static(b"json/plain")),
                ("type".to_owned(), Bytes::from_static(self.kind().name().as_bytes())),
            ])
            .into_iter()
            .collect(),
            data: data.into(),
            ..Payload::default()
        }
    }

    /// Reads the text that [`Value::to_payload`] writes for a Datetime. Unlike in requests, it may have any year.
    #[must_use]
    pub fn from_shown_datetime(text: &str) -> Option<Value> {
        time::shown_datetime(text).map(Value::Datetime)
    }

    /// Reads a value from the API's form. The type comes from the system attribute `name`, else from the
    /// metadata, else from the JSON. None for null, for an empty list, and for values of another type.
    #[must_use]
    pub fn from_payload(name: &str, payload: &Payload) -> Option<Value> {
        let json: Json = serde_json::from_slice(&payload.data).ok()?;
        let named = || named_type(payload);
        let kind = attribute::predefined_type(name).or_else(named).or_else(|| guess(&json))?;
        from_json(kind, json)
    }
}

/// The type in a payload's metadata.
fn named_type(payload: &Payload) -> Option<AttributeType> {
    AttributeType::from_name(std::str::from_utf8(payload.metadata.get("type")?).ok()?)
}

fn guess(json: &Json) -> Option<AttributeType> {
    match json {
        Json::String(_) => Some(AttributeType::Keyword),
        Json::Bool(_) => Some(AttributeType::Bool),
        Json::Number(n) if n.is_i64() => Some(AttributeType::Int),
        Json::Number(_) => Some(AttributeType::Double),
        Json::Array(_) => Some(AttributeType::KeywordList),
        _ => None,
    }
}

fn from_json(kind: AttributeType, json: Json) -> Option<Value> {
    let text = |json: &Json| json.as_str().map(str::to_owned);
    if kind == AttributeType::KeywordList {
        let all = match &json {
            Json::Array(all) => all.iter().map(text).collect::<Option<Vec<_>>>()?,
            one => vec![text(one)?],
        };
        return (!all.is_empty()).then_some(Value::KeywordList(all));
    }
    // A list with one element counts as that element.
    let json = match json {
        Json::Array(mut all) if all.len() == 1 => all.pop()?,
        other => other,
    };
    Some(match kind {
        AttributeType::Keyword => Value::Keyword(text(&json)?),
        AttributeType::Text => Value::Text(text(&json)?),
        AttributeType::Int => Value::Int(json.as_i64()?),
        AttributeType::Double => Value::Double(json.as_f64()?),
        AttributeType::Bool => Value::Bool(json.as_bool()?),
        AttributeType::Datetime => Value::Datetime(time::datetime(json.as_str()?)?),
        AttributeType::KeywordList => return None,
    })
}

/// Reads search attributes. Omits values that are null, empty or of another type. Such values are refused
/// earlier.
#[must_use]
pub fn attributes(api: &SearchAttributes) -> BTreeMap<String, Value> {
    let read = |(name, payload): (&String, &Payload)| {
        Some((name.clone(), Value::from_payload(name, payload)?))
    };
    api.indexed_fields.iter().filter_map(read).collect()
}

/// True if a payload's value has the type in its metadata. The value of a KeywordList must be a list.
#[must_use]
pub fn is_valid(payload: &Payload) -> bool {
    let is_list = payload.data.first() == Some(&b'[');
    let kind = payload.metadata.get("type").map(Bytes::as_ref);
    kind.is_some_and(|kind| kind != AttributeType::KeywordList.name().as_bytes() || is_list)
        && Value::from_payload("", payload).is_some()
}

/// True if a payload is a list of two or more texts. A custom Keyword stores it with the type KeywordList, which all
/// releases index.
#[must_use]
pub fn is_several_keywords(payload: &Payload) -> bool {
    payload.data.first() == Some(&b'[')
        && serde_json::from_slice::<Vec<String>>(&payload.data).is_ok_and(|all| all.len() > 1)
}

/// True if a payload may keep the type in its metadata, although its attribute has the type `registered`. A record
/// takes the type from the payload, so filters must find the same value with either.
#[must_use]
pub fn keeps_type(name: &str, payload: &Payload, registered: AttributeType) -> bool {
    let Some(given) = named_type(payload) else { return false };
    let Ok(json) = serde_json::from_slice::<Json>(&payload.data) else { return true };
    let read = from_json(attribute::predefined_type(name).unwrap_or(given), json.clone());
    read.and_then(|value| value.as_kind(registered)) == from_json(registered, json)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(kind: &str, data: &'static str) -> Payload {
        let mut metadata = BTreeMap::new();
        if !kind.is_empty() {
            metadata.insert("type".to_owned(), Bytes::from(kind.to_owned()));
        }
        Payload {
            metadata: metadata.into_iter().collect(),
            data: data.into(),
            ..Default::default()
        }
    }

    #[test]
    fn attribute_values_round_trip_through_payloads() {
        for value in [
            Value::Keyword("a \"b\" ü".into()),
            Value::Text("x y".into()),
            Value::KeywordList(vec!["a".into(), "b".into()]),
            Value::Int(-7),
            Value::Double(3.0),
            Value::Double(0.1),
            Value::Double(1e300),
            Value::Bool(true),
            Value::Datetime(1_700_000_000_123_456_789),
        ] {
            assert_eq!(Value::from_payload("x", &value.to_payload()), Some(value));
        }
        assert_eq!(Value::Double(3.0).to_payload().data.as_ref(), b"3");
    }

    /// Whatever type a payload keeps, filters find its value.
    #[test]
    fn search_attribute_payload_keeps_unregistered_type_only_if_filters_read_same_value() {
        use AttributeType as T;
        let kinds = [T::Keyword, T::Text, T::KeywordList, T::Int, T::Double, T::Bool, T::Datetime];
        let values = ["\"a\"", "[\"a\"]", "1", "1.5", "true", "\"2026-01-02T03:04:05Z\""];
        let mut kept = std::collections::BTreeSet::new();
        for (registered, given) in kinds.into_iter().flat_map(|a| kinds.map(|b| (a, b))) {
            for data in
                values.into_iter().filter(|data| is_valid(&payload(registered.name(), data)))
            {
                let keeps = keeps_type("x", &payload(given.name(), data), registered);
                assert!(keeps || given != registered);
                kept.extend(
                    (keeps && given != registered).then_some((registered.name(), given.name())),
                );
            }
        }
        let expected = [("Double", "Int"), ("KeywordList", "Keyword"), ("Text", "Keyword")];
        assert_eq!(kept, expected.into());
        assert!(!keeps_type("x", &payload("Nonsense", "1"), T::Int));
    }

    #[test]
    fn payloads_are_decoded_and_validated_by_attribute_type() {
        let read = |name, kind, data| Value::from_payload(name, &payload(kind, data));
        assert_eq!(read("x", "Keyword", "[\"a\"]"), Some(Value::Keyword("a".into())));
        assert_eq!(read("x", "KeywordList", "\"a\""), Some(Value::KeywordList(vec!["a".into()])));
        assert_eq!(read("BuildIds", "", "\"a\""), Some(Value::KeywordList(vec!["a".into()])));
        assert_eq!(read("x", "", "1"), Some(Value::Int(1)));
        assert_eq!(read("x", "Double", "1"), Some(Value::Double(1.0)));
        assert_eq!(read("x", "Int", "1.5"), None);
        assert_eq!(read("x", "Int", "null"), None);
        assert_eq!(read("x", "KeywordList", "[]"), None);
        assert_eq!(read("x", "KeywordList", "[1]"), None);
        assert_eq!(read("x", "Int", ""), None);
        assert!(!is_valid(&payload("", "1")));
        assert!(is_valid(&payload("Int", "1")));
        assert!(is_valid(&payload("KeywordList", "[\"a\"]")));
        assert!(!is_valid(&payload("KeywordList", "\"a\"")));
    }
}
