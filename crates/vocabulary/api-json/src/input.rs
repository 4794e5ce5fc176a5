//! Parses JSON into encoded messages: proto3's canonical form, with the API's shorthand for payloads and its short enum
//! names. Errors give line and column.

use std::{borrow::Cow, collections::HashSet, fmt};

use prost::{Message, Name};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor,
    value::MapAccessDeserializer,
};
use serde_json::value::RawValue;

use crate::descriptors;
use crate::{
    JsonError,
    payload::{self, PAYLOAD, PAYLOADS},
    scalar::{JsonNumber, enum_value, name, number},
    wire::{KEY, VALUE, put_nested, put_scalar},
};

/// Parses a message, and encodes it as it goes.
///
/// # Errors
/// The position and the problem: `(line 1:2): unknown field "a"`.
pub fn read(kind: &MessageDescriptor, text: &[u8], shorthand: bool) -> Result<Vec<u8>, JsonError> {
    let mut out = Vec::with_capacity(text.len());
    all(text, MessageSeed { kind, shorthand, out: &mut out })?;
    Ok(out)
}

/// Parses a message of the API from proto3's JSON.
///
/// # Errors
/// As for an HTTP request: the position and the problem.
pub fn message_from_json<M: Message + Name + Default>(text: &[u8]) -> Result<M, JsonError> {
    let encoded = read(&descriptors::of::<M>()?, text, false)?;
    Ok(M::decode(&encoded[..])?)
}

/// Parses the value of one field, and appends it to an encoded message.
///
/// # Errors
/// As [`read`].
pub fn read_field(
    field: &FieldDescriptor,
    text: &[u8],
    shorthand: bool,
    out: &mut Vec<u8>,
) -> Result<(), JsonError> {
    all(text, FieldSeed { field, shorthand, out }).map(drop)
}

fn all<'de, S: DeserializeSeed<'de>>(text: &'de [u8], seed: S) -> Result<S::Value, JsonError> {
    let mut json = serde_json::Deserializer::from_slice(text);
    let value = seed.deserialize(&mut json).and_then(|value| json.end().map(|()| value));
    value.map_err(|e| {
        let (text, end) = (e.to_string(), format!(" at line {} column {}", e.line(), e.column()));
        let what = text.strip_suffix(&end).unwrap_or(&text);
        JsonError::Input { line: e.line(), column: e.column(), what: what.to_owned() }
    })
}

/// Parses a message, without its length.
struct MessageSeed<'k> {
    kind: &'k MessageDescriptor,
    shorthand: bool,
    out: &'k mut Vec<u8>,
}

impl<'de> DeserializeSeed<'de> for MessageSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        match self.kind.full_name() {
            PAYLOAD if self.shorthand => {
                let value = Box::<RawValue>::deserialize(json)?;
                let payload = payload::expand(value.get()).map_err(D::Error::custom)?;
                payload.encode(self.out).map_err(D::Error::custom)
            }
            PAYLOADS if self.shorthand => json.deserialize_any(self),
            // Well-known types have their own JSON forms.
            name if name.starts_with("google.protobuf.") => {
                let message = DynamicMessage::deserialize(self.kind.clone(), json)?;
                message.encode(self.out).map_err(D::Error::custom)
            }
            _ => json.deserialize_map(self),
        }
    }
}

impl<'de> Visitor<'de> for MessageSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object ({})", self.kind.name())
    }

    /// Parses payloads in shorthand.
    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<(), A::Error> {
        let Some(field) = self.kind.get_field_by_name("payloads") else {
            return Err(A::Error::custom("an array where an object belongs"));
        };
        let kind = &field.kind();
        let (field, shorthand, out) = (&field, self.shorthand, self.out);
        ListVisitor(ValueSeed { number: field.number(), field, kind, shorthand, out })
            .visit_seq(items)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let (mut seen, mut chosen) = (Vec::new(), Vec::new());
        while let Some(name) = entries.next_key::<Cow<'de, str>>()? {
            let field = self
                .kind
                .get_field_by_json_name(&name)
                .or_else(|| self.kind.get_field_by_name(&name))
                .ok_or_else(|| A::Error::custom(format!("unknown field {name:?}")))?;
            if seen.contains(&field.number()) {
                return Err(A::Error::custom(format!("duplicate field {name:?}")));
            }
            seen.push(field.number());
            let seed = FieldSeed { field: &field, shorthand: self.shorthand, out: self.out };
            let is_set = entries.next_value_seed(seed)?;
            if let Some(oneof) = field.containing_oneof().filter(|_| is_set) {
                if chosen.contains(&oneof) {
                    return Err(A::Error::custom(format!(
                        "error parsing {name:?}, oneof {} is already set",
                        oneof.full_name()
                    )));
                }
                chosen.push(oneof);
            }
        }
        Ok(())
    }
}

/// Parses the value of a field. Returns false for a null, which means that the field is unset.
struct FieldSeed<'k> {
    field: &'k FieldDescriptor,
    shorthand: bool,
    out: &'k mut Vec<u8>,
}

impl<'de> DeserializeSeed<'de> for FieldSeed<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<bool, D::Error> {
        match self.field.kind() {
            Kind::Message(kind) if kind.full_name() == "google.protobuf.Value" => {
                self.present(json)
            }
            _ => json.deserialize_option(self),
        }
    }
}

impl<'de> Visitor<'de> for FieldSeed<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value of {}", self.field.json_name())
    }

    fn visit_none<E>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_unit<E>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_some<D: Deserializer<'de>>(self, json: D) -> Result<bool, D::Error> {
        self.present(json)
    }
}

impl FieldSeed<'_> {
    fn present<'de, D: Deserializer<'de>>(self, json: D) -> Result<bool, D::Error> {
        let FieldSeed { field, shorthand, out } = self;
        let (number, kind) = (field.number(), field.kind());
        match &kind {
            Kind::Message(entry) if field.is_map() => {
                let (key, kind) =
                    (entry.map_entry_key_field().kind(), &entry.map_entry_value_field().kind());
                let element = ValueSeed { number: VALUE, field, kind, shorthand, out };
                json.deserialize_map(MapVisitor { number, key, element })
            }
            kind if field.is_list() => {
                json.deserialize_seq(ListVisitor(ValueSeed { number, field, kind, shorthand, out }))
            }
            kind => ValueSeed { number, field, kind, shorthand, out }.deserialize(json),
        }?;
        Ok(true)
    }
}

struct ListVisitor<'k>(ValueSeed<'k>);

impl<'de> Visitor<'de> for ListVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an array ({})", self.0.field.json_name())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self.0.next())?.is_some() {}
        Ok(())
    }
}

struct MapVisitor<'k> {
    /// Number of the map's field.
    number: u32,
    key: Kind,
    element: ValueSeed<'k>,
}

impl<'de> Visitor<'de> for MapVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object ({})", self.element.field.json_name())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let ValueSeed { field, kind, shorthand, out, .. } = self.element;
        let mut seen = HashSet::new();
        while let Some(text) = entries.next_key::<Cow<'de, str>>()? {
            let key = map_key(&self.key, &text).ok_or_else(|| {
                A::Error::custom(format!("invalid value for {} key: {text:?}", name(&self.key)))
            })?;
            put_nested(self.number, out, |out| {
                put_scalar(KEY, &self.key, &key.clone().into(), out);
                entries.next_value_seed(ValueSeed { number: VALUE, field, kind, shorthand, out })
            })?;
            if !seen.insert(key) {
                return Err(A::Error::custom(format!("duplicate map key {text:?}")));
            }
        }
        Ok(())
    }
}

fn map_key(kind: &Kind, text: &str) -> Option<MapKey> {
    match kind {
        Kind::String => Some(MapKey::String(text.to_owned())),
        Kind::Bool => text.parse().ok().map(MapKey::Bool),
        kind => number(kind, JsonNumber::of(text)?)?.into_map_key(),
    }
}

/// Parses a single value: a plain field's, a list's or a map's.
struct ValueSeed<'k> {
    /// Number of the field that the value gets.
    number: u32,
    /// The field that errors name.
    field: &'k FieldDescriptor,
    kind: &'k Kind,
    shorthand: bool,
    out: &'k mut Vec<u8>,
}

impl<'de> DeserializeSeed<'de> for ValueSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        let Kind::Message(kind) = self.kind else { return json.deserialize_any(self) };
        let shorthand = self.shorthand;
        put_nested(self.number, self.out, |out| {
            MessageSeed { kind, shorthand, out }.deserialize(json)
        })
    }
}

impl ValueSeed<'_> {
    /// The seed of a list's next element.
    fn next(&mut self) -> ValueSeed<'_> {
        let Self { number, field, kind, shorthand, .. } = *self;
        ValueSeed { number, field, kind, shorthand, out: self.out }
    }

    fn wrong<E: Error>(&self, value: impl fmt::Debug) -> E {
        E::custom(format!(
            "invalid value for {} of type {}: {value:?}",
            self.field.json_name(),
            name(self.kind)
        ))
    }

    /// Encodes a value, unless it does not fit.
    fn put<E: Error>(self, value: Option<Value>, given: impl fmt::Debug) -> Result<(), E> {
        let value = value.ok_or_else(|| self.wrong(given))?;
        put_scalar(self.number, self.kind, &value, self.out);
        Ok(())
    }
}

impl<'de> Visitor<'de> for ValueSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value of type {} ({})", name(self.kind), self.field.json_name())
    }

    fn visit_bool<E: Error>(self, b: bool) -> Result<(), E> {
        let value = matches!(self.kind, Kind::Bool).then_some(Value::Bool(b));
        self.put(value, b)
    }

    fn visit_i64<E: Error>(self, n: i64) -> Result<(), E> {
        let value = number(self.kind, JsonNumber::Integer(n.into()));
        self.put(value, n)
    }

    fn visit_u64<E: Error>(self, n: u64) -> Result<(), E> {
        let value = number(self.kind, JsonNumber::Integer(n.into()));
        self.put(value, n)
    }

    fn visit_f64<E: Error>(self, x: f64) -> Result<(), E> {
        let value = number(self.kind, JsonNumber::Float(x));
        self.put(value, x)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        let value = match self.kind {
            Kind::String => Some(Value::String(text.to_owned())),
            Kind::Bytes => payload::bytes(text).map(Value::Bytes),
            Kind::Enum(kind) => enum_value(kind, text).map(Value::EnumNumber),
            kind => JsonNumber::of(text).and_then(|n| number(kind, n)),
        };
        self.put(value, text)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Err(E::custom(format!("null in {}", self.field.json_name())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, _: A) -> Result<(), A::Error> {
        Err(self.wrong("an array"))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        // Read to the end, so that a syntax error is reported first.
        serde::de::IgnoredAny::deserialize(MapAccessDeserializer::new(map))?;
        Err(self.wrong("an object"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{form::Form, output};

    fn kind(name: &str) -> MessageDescriptor {
        let pool = crate::descriptors::pool().unwrap();
        pool.get_message_by_name(&format!("temporal.api.{name}")).unwrap()
    }

    /// Parses a message and writes it again.
    fn round_trip(name: &str, text: &str) -> Result<String, String> {
        let kind = kind(name);
        let message = read(&kind, text.as_bytes(), true).map_err(|e| e.to_string())?;
        Ok(String::from_utf8(output::write(&kind, &message, Form::DEFAULT).unwrap()).unwrap())
    }

    const START: &str = "workflowservice.v1.StartWorkflowExecutionRequest";
    const SIGNAL: &str = "workflowservice.v1.SignalWorkflowExecutionRequest";
    const HISTORY: &str = "workflowservice.v1.GetWorkflowExecutionHistoryRequest";
    const EVENT: &str = "history.v1.HistoryEvent";

    #[test]
    fn every_field_kind_round_trips_through_json() {
        for (name, text) in [
            (
                START,
                r#"{"workflowId":"w","input":[1,{"a":[]}],"workflowRunTimeout":"1.500s","retryPolicy":{"backoffCoefficient":1.5,"maximumAttempts":3,"nonRetryableErrorTypes":["a","b"]},"memo":{"fields":{"a":"x","b":2}},"requestEagerExecution":true}"#,
            ),
            (
                EVENT,
                r#"{"eventId":"9007199254740993","eventTime":"2026-01-02T03:04:05.678Z","eventType":"EVENT_TYPE_TIMER_FIRED","timerFiredEventAttributes":{"timerId":"t","startedEventId":"5"}}"#,
            ),
            (
                HISTORY,
                r#"{"nextPageToken":"AQID/w==","historyEventFilterType":"HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT"}"#,
            ),
            ("taskqueue.v1.PollerInfo", r#"{"ratePerSecond":100000.0}"#),
            ("taskqueue.v1.PollerInfo", r#"{"ratePerSecond":"Infinity"}"#),
        ] {
            assert_eq!(round_trip(name, text).unwrap(), text);
        }
    }

    #[test]
    fn alternative_json_spellings_normalise_to_canonical_form() {
        for (name, text, canonical) in [
            (START, r#"{"workflow_id":"w","input":null}"#, r#"{"workflowId":"w"}"#),
            (
                START,
                r#"{"workflowIdReusePolicy":"AllowDuplicate"}"#,
                r#"{"workflowIdReusePolicy":"WORKFLOW_ID_REUSE_POLICY_ALLOW_DUPLICATE"}"#,
            ),
            (
                START,
                r#"{"workflowIdReusePolicy":2}"#,
                r#"{"workflowIdReusePolicy":"WORKFLOW_ID_REUSE_POLICY_ALLOW_DUPLICATE_FAILED_ONLY"}"#,
            ),
            (EVENT, r#"{"eventId":5,"version":"7"}"#, r#"{"eventId":"5","version":"7"}"#),
            (EVENT, r#"{"eventId":5.0,"version":7e0}"#, r#"{"eventId":"5","version":"7"}"#),
            (HISTORY, r#"{"maximumPageSize":"5"}"#, r#"{"maximumPageSize":5}"#),
            (HISTORY, "{\"nextPageToken\":\"AQID_w\"}", r#"{"nextPageToken":"AQID/w=="}"#),
            (START, r#"{"input":{"payloads":[5]}}"#, r#"{"input":[5]}"#),
        ] {
            assert_eq!(round_trip(name, text).unwrap(), canonical);
        }
    }

    #[test]
    fn json_errors_give_line_and_column() {
        for (text, expected) in [
            ("{\"input\": ", "(line 1:10): EOF while parsing a value"),
            ("{\n  \"nobodyKnowsThis\": 1}", "(line 2:19): unknown field \"nobodyKnowsThis\""),
            (r#"{"signalName": 5}"#, "(line 1:16): invalid value for signalName of type string: 5"),
            (r#"{"links": {}}"#, "(line 1:10): invalid type: map, expected an array (links)"),
            (
                r#"["not", "an", "object"]"#,
                "(line 1:0): invalid type: sequence, expected an object (SignalWorkflowExecutionRequest)",
            ),
            ("no json", "(line 1:2): expected ident"),
            (r#"{"identity":"a","identity":"b"}"#, "(line 1:26): duplicate field \"identity\""),
            (r#"{"header":{"fields":{"a":1,"a":2}}}"#, "(line 1:33): duplicate map key \"a\""),
            (r#"{"identity":"a"} {}"#, "(line 1:18): trailing characters"),
            (
                r#"{"workflowExecution":"w"}"#,
                "(line 1:24): invalid type: string \"w\", expected an object (WorkflowExecution)",
            ),
        ] {
            assert_eq!(round_trip(SIGNAL, text).unwrap_err(), expected, "{text}");
        }
    }

    #[test]
    fn out_of_range_or_mistyped_json_values_are_rejected() {
        for (name, text) in [
            (HISTORY, r#"{"maximumPageSize":2147483648}"#),
            (HISTORY, r#"{"maximumPageSize":1.5}"#),
            (HISTORY, r#"{"maximumPageSize":"+5"}"#),
            (HISTORY, r#"{"maximumPageSize":[1]}"#),
            (HISTORY, r#"{"maximumPageSize":{"a":1}}"#),
            (HISTORY, r#"{"waitNewEvent":"true"}"#),
            (HISTORY, r#"{"nextPageToken":"!"}"#),
            (HISTORY, r#"{"historyEventFilterType":"Nothing"}"#),
            (EVENT, r#"{"eventId":9223372036854775808}"#),
            (EVENT, r#"{"eventTime":"yesterday"}"#),
            (START, r#"{"workflowRunTimeout":5}"#),
            (START, r#"{"links":[null]}"#),
            (EVENT, r#"{"timerFiredEventAttributes":{},"timerCanceledEventAttributes":{}}"#),
        ] {
            assert!(round_trip(name, text).is_err(), "{text}");
        }
    }

    #[test]
    fn payloads_use_full_form_when_shorthand_is_off() {
        let long = r#"{"input":{"payloads":[{"metadata":{"encoding":"anNvbi9wbGFpbg=="},"data":"MQ=="}]}}"#;
        let form = Form { pretty: false, shorthand: false };
        let kind = kind(START);
        let message = read(&kind, long.as_bytes(), false).unwrap();
        assert_eq!(output::write(&kind, &message, form).unwrap(), long.as_bytes());
        assert_eq!(output::write(&kind, &message, Form::DEFAULT).unwrap(), br#"{"input":[1]}"#);
        assert!(read(&kind, br#"{"input":[1]}"#, false).is_err());
    }

    #[test]
    fn deeply_nested_json_is_rejected() {
        let deep = format!(r#"{{"input":{}1{}}}"#, "[".repeat(500), "]".repeat(500));
        assert!(round_trip(START, &deep).unwrap_err().contains("recursion limit"));
    }
}
