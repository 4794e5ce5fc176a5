//! Tests that cover every message and route of the API, including future ones. Generated values pass through JSON
//! and through a path, and must return unchanged.
#![allow(clippy::unwrap_used)]

use std::collections::HashMap;

use bytes::Bytes;
use everspan_types::splitmix;
use prost::Message;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage, Value,
};

use crate::descriptors::pool;
use crate::{
    form::Form,
    input, output,
    payload::PAYLOAD,
    query,
    route::{RouteMatch, Routes},
};

/// Nesting depth of generated messages.
const DEPTH: usize = 4;
const TEXTS: &[&str] = &[
    "",
    "a",
    "order 1",
    "it's",
    "\"",
    "\\",
    "a/b",
    "..",
    "%",
    "%2F",
    "+",
    "?a=b&c",
    "#",
    ";",
    "\n\t",
    "\0",
    "ü",
    "e\u{301}",
    "日本",
    "😀",
    "\u{feff}x",
    "\u{2028}",
    "null",
    "1",
];

/// Pseudo-random numbers from a seed (splitmix64).
struct SeededRandom(u64);

impl SeededRandom {
    fn roll(&mut self) -> u64 {
        splitmix::next(&mut self.0)
    }

    fn of<T: Copy>(&mut self, all: &[T]) -> T {
        all[usize::try_from(self.roll() % all.len() as u64).unwrap()]
    }
}

#[allow(clippy::cast_possible_truncation, clippy::cast_possible_wrap)]
fn scalar(kind: &Kind, dice: &mut SeededRandom) -> Value {
    let number = dice.roll();
    let number = dice.of(&[0, 1, number, u64::MAX, i64::MAX as u64, 1 << 53]);
    match kind {
        Kind::Double => Value::F64(dice.of(&[0.0, -1.5, 1e300, 0.1, f64::INFINITY, 5e-324])),
        Kind::Float => Value::F32(dice.of(&[0.0, -1.5, 0.1, 3.4e38, f32::NEG_INFINITY])),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(number as i32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(number as i64),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(number as u32),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(number),
        Kind::Bool => Value::Bool(number.is_multiple_of(2)),
        Kind::String => Value::String(dice.of(TEXTS).to_owned()),
        Kind::Bytes => {
            Value::Bytes(Bytes::from(number.to_le_bytes()[..dice.of(&[0, 1, 5, 8])].to_vec()))
        }
        Kind::Enum(kind) => {
            let known: Vec<i32> = kind.values().map(|value| value.number()).collect();
            // Sometimes a value from a later release.
            Value::EnumNumber(if number == 1 { 999 } else { dice.of(&known) })
        }
        Kind::Message(_) => unreachable!("a message is no scalar"),
    }
}

/// A payload as SDKs write it: JSON or arbitrary bytes.
fn payload(kind: &MessageDescriptor, dice: &mut SeededRandom) -> DynamicMessage {
    let json =
        ["1", "\"a\"", "[]", "{\"a\":[null,1.5]}", "12345678901234567890123", "{\"metadata\":{}}"];
    let (encoding, data) = match dice.roll() % 3 {
        0 => ("binary/null", ""),
        1 => ("binary/plain", dice.of(TEXTS)),
        _ => ("json/plain", dice.of(&json)),
    };
    let mut message = DynamicMessage::new(kind.clone());
    let encoding = Value::Bytes(Bytes::from_static(encoding.as_bytes()));
    let mut metadata = HashMap::from([(MapKey::String("encoding".into()), encoding)]);
    if dice.roll().is_multiple_of(4) {
        let kind = Value::Bytes(Bytes::from_static(b"Keyword"));
        metadata.insert(MapKey::String("type".into()), kind);
    }
    message.set_field_by_name("metadata", Value::Map(metadata));
    message.set_field_by_name("data", Value::Bytes(Bytes::from_static(data.as_bytes())));
    message
}

/// Values of well-known types, limited to what their JSON forms can express.
fn well_known(kind: &MessageDescriptor, dice: &mut SeededRandom) -> DynamicMessage {
    let mut message = DynamicMessage::new(kind.clone());
    match kind.name() {
        "Timestamp" | "Duration" => {
            message
                .set_field_by_name("seconds", Value::I64(dice.of(&[0, 1, 86_400, 4_102_444_800])));
            message
                .set_field_by_name("nanos", Value::I32(dice.of(&[0, 1, 500_000_000, 999_999_999])));
        }
        "Any" => {
            let url = "type.googleapis.com/temporal.api.common.v1.WorkflowExecution";
            message.set_field_by_name("type_url", Value::String(url.into()));
        }
        "FieldMask" => {
            let paths = ["a", "a_b.c"].map(|path| Value::String(path.into()));
            message.set_field_by_name("paths", Value::List(paths.into()));
        }
        _ => {}
    }
    message
}

fn message(kind: &MessageDescriptor, dice: &mut SeededRandom, depth: usize) -> DynamicMessage {
    if kind.full_name() == PAYLOAD {
        return payload(kind, dice);
    }
    if kind.full_name().starts_with("google.protobuf.") {
        return well_known(kind, dice);
    }
    let mut message = DynamicMessage::new(kind.clone());
    for field in kind.fields() {
        if !dice.roll().is_multiple_of(3)
            && let Some(value) = value(&field, dice, depth)
        {
            message.set_field(&field, value);
        }
    }
    message
}

fn value(field: &FieldDescriptor, dice: &mut SeededRandom, depth: usize) -> Option<Value> {
    let mut one = |kind: &Kind| match kind {
        Kind::Message(_) if depth == 0 => None,
        Kind::Message(kind) => Some(Value::Message(message(kind, dice, depth - 1))),
        kind => Some(scalar(kind, dice)),
    };
    if field.is_map() {
        let Kind::Message(entry) = field.kind() else { unreachable!("a map has entries") };
        let key = match scalar_key(&entry.map_entry_key_field().kind()) {
            Some(key) => key,
            None => one(&entry.map_entry_key_field().kind())?.into_map_key()?,
        };
        return Some(Value::Map([(key, one(&entry.map_entry_value_field().kind())?)].into()));
    }
    let first = one(&field.kind())?;
    if !field.is_list() {
        return Some(first);
    }
    Some(Value::List(std::iter::once(first).chain(one(&field.kind())).collect()))
}

/// Only string keys are tested. They behave like values.
fn scalar_key(kind: &Kind) -> Option<MapKey> {
    matches!(kind, Kind::String).then(|| MapKey::String("key \"1\"".into()))
}

/// Path of a field in which two messages differ. An empty message equals a missing one.
fn first_difference(a: &DynamicMessage, b: &DynamicMessage) -> Option<String> {
    let fields = a.descriptor().fields().collect::<Vec<_>>();
    let is_set = |field: &&FieldDescriptor| a.has_field(field) || b.has_field(field);
    fields.iter().filter(is_set).find_map(|field| {
        let (one, other) = (a.get_field(field), b.get_field(field));
        let deeper = match (one.as_ref(), other.as_ref()) {
            _ if a.has_field(field) != b.has_field(field) => Some(String::new()),
            (Value::Message(a), Value::Message(b)) => first_difference(a, b),
            (Value::List(a), Value::List(b)) if a.len() == b.len() => {
                a.iter().zip(b).find_map(|(a, b)| match (a, b) {
                    (Value::Message(a), Value::Message(b)) => first_difference(a, b),
                    (a, b) => (a != b).then(|| format!("{a:?} {b:?}")),
                })
            }
            (Value::Map(a), Value::Map(b)) if a.len() == b.len() => {
                a.iter().find_map(|(key, a)| match (a, b.get(key)) {
                    (Value::Message(a), Some(Value::Message(b))) => first_difference(a, b),
                    (a, b) => (Some(a) != b).then(|| format!("{a:?} {b:?}")),
                })
            }
            (a, b) => (a != b).then(|| format!("{a:?} {b:?}")),
        };
        deeper.map(|deeper| format!("{}.{deeper}", field.name()))
    })
}

#[test]
fn every_api_message_round_trips_through_json() {
    let pool = pool().unwrap();
    let services = pool.services().filter(|s| s.full_name().starts_with("temporal."));
    let methods: Vec<_> =
        services.flat_map(|service| service.methods().collect::<Vec<_>>()).collect();
    assert!(methods.len() > 100);
    let mut dice = SeededRandom(1);
    for kind in methods.iter().flat_map(|method| [method.input(), method.output()]) {
        for n in 0..8 {
            let sent = message(&kind, &mut dice, DEPTH);
            let form = Form { pretty: n % 2 == 0, shorthand: n % 4 < 2 };
            let text = output::write(&kind, &sent.encode_to_vec(), form).unwrap();
            let json_text = String::from_utf8_lossy(&text);
            let read = input::read(&kind, &text, form.shorthand);
            let read = read.unwrap_or_else(|e| panic!("{}: {e}: {json_text}", kind.name()));
            let read = DynamicMessage::decode(kind.clone(), &read[..]).unwrap();
            let other = first_difference(&sent, &read);
            assert!(other.is_none(), "{}: {other:?} in {json_text}", kind.name());
        }
    }
}

fn percent_encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

#[test]
fn ids_with_special_characters_survive_every_route() {
    let routes = Routes::new(&pool().unwrap()).unwrap();
    let mut dice = SeededRandom(2);
    let mut seen = 0;
    for route in routes.all() {
        for _ in 0..20 {
            let mut ids = Vec::new();
            let path = route.path_with(|field| {
                let id = dice.of(TEXTS);
                ids.push((field.to_owned(), id));
                percent_encode(id)
            });
            let RouteMatch::Route(found, fields) = routes.find(route.method(), &path) else {
                panic!("{path} leads nowhere");
            };
            // Another route may have a literal where this one has an ID.
            if found.rpc != route.rpc {
                continue;
            }
            let mut message = Vec::new();
            for (field, text) in &fields {
                query::path(&found.input, field, text, &mut message).unwrap();
            }
            let message = DynamicMessage::decode(found.input.clone(), &message[..]).unwrap();
            for (field, id) in ids {
                let held = query_field(&message, &field);
                assert_eq!(held.as_deref().unwrap_or_default(), id, "{path}: {field}");
                seen += 1;
            }
        }
    }
    assert!(seen > 1000, "{seen}");
}

/// Reads a string field by its dotted path.
fn query_field(message: &DynamicMessage, path: &str) -> Option<String> {
    match path.split_once('.') {
        Some((first, rest)) => {
            let inner = message.get_field_by_name(first)?;
            query_field(inner.as_message()?, rest)
        }
        None => message.get_field_by_name(path)?.as_str().map(ToOwned::to_owned),
    }
}
