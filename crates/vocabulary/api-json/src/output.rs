//! Writes encoded messages as JSON: proto3's canonical form, with the API's shorthand for payloads.

use std::ops::RangeInclusive;

use base64::{Engine, prelude::BASE64_STANDARD};
use everspan_proto::common::{Payload, Payloads};
use everspan_types::duration::PROTOBUF_SECONDS_MAX;
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use prost_types::{Any, Timestamp};
use serde::ser::{Error as _, Serialize, SerializeMap, SerializeSeq, Serializer};

use crate::{
    JsonError,
    form::Form,
    payload::{self, PAYLOAD, PAYLOADS},
    wire::{KEY, VALUE, WireValue, elements, next_field},
};

const TIMESTAMP: &str = "google.protobuf.Timestamp";
/// The times that JSON can express, from year 1 to 9999, in seconds since 1970.
const YEARS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;

const DAMAGED: &str = "the encoded message is damaged";

/// Writes an encoded message as JSON, without building it in memory.
///
/// # Errors
/// If a timestamp or duration is out of JSON's range, or the message is damaged.
pub fn write(kind: &MessageDescriptor, raw: &[u8], form: Form) -> Result<Vec<u8>, JsonError> {
    let message = MessageJson { kind, raw, shorthand: form.shorthand, type_url: None };
    let text = if form.pretty {
        serde_json::to_vec_pretty(&message)
    } else {
        serde_json::to_vec(&message)
    };
    text.map_err(JsonError::Output)
}

/// Writes a message of the API as compact JSON. With `shorthand`, a payload with a JSON value appears as that value.
///
/// # Errors
/// If a timestamp or duration is out of JSON's range.
pub fn message_to_json<M: Message + prost::Name>(
    message: &M,
    shorthand: bool,
) -> serde_json::Result<String> {
    let kind = crate::descriptors::of::<M>().map_err(serde_json::Error::custom)?;
    encoded_to_json(&kind, &message.encode_to_vec(), shorthand)
}

/// Not generic, so that the writer is compiled only here.
fn encoded_to_json(
    kind: &MessageDescriptor,
    raw: &[u8],
    shorthand: bool,
) -> serde_json::Result<String> {
    serde_json::to_string(&MessageJson { kind, raw, shorthand, type_url: None })
}

struct MessageJson<'m> {
    kind: &'m MessageDescriptor,
    raw: &'m [u8],
    shorthand: bool,
    /// Written as `@type`, for a message in a `google.protobuf.Any`.
    type_url: Option<&'m str>,
}

/// A value of a field. A list's or a map's field has one for each element.
struct FieldValue<'m> {
    field: FieldDescriptor,
    value: WireValue<'m>,
}

impl Serialize for MessageJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.kind.full_name() {
            "google.protobuf.Any" => return self.any(serializer),
            TIMESTAMP => {
                let time = Timestamp::decode(self.raw).map_err(S::Error::custom)?;
                // gRPC accepts values that JSON cannot express. The nearest one keeps the response readable.
                let seconds = time.seconds.clamp(*YEARS.start(), *YEARS.end());
                let nanos = time.nanos.clamp(0, 999_999_999);
                return serializer.collect_str(&Timestamp { seconds, nanos });
            }
            "google.protobuf.Duration" => {
                let given = prost_types::Duration::decode(self.raw).map_err(S::Error::custom)?;
                let mut shown = given.normalized();
                shown.seconds = shown.seconds.clamp(-PROTOBUF_SECONDS_MAX, PROTOBUF_SECONDS_MAX);
                return serializer.collect_str(&shown);
            }
            // Well-known types have their own JSON forms.
            name if name.starts_with("google.protobuf.") => {
                let message = DynamicMessage::decode(self.kind.clone(), self.raw);
                return message.map_err(S::Error::custom)?.serialize(serializer);
            }
            PAYLOAD if self.shorthand => {
                let payload = Payload::decode(self.raw).map_err(S::Error::custom)?;
                if let Some(value) = payload::shorten(&payload) {
                    return value.serialize(serializer);
                }
            }
            PAYLOADS if self.shorthand => {
                let all = Payloads::decode(self.raw).map_err(S::Error::custom)?.payloads;
                if let Some(values) = all.iter().map(payload::shorten).collect::<Option<Vec<_>>>() {
                    return values.serialize(serializer);
                }
            }
            _ => {}
        }
        let fields = self.fields().ok_or_else(|| S::Error::custom(DAMAGED))?;
        let mut map = serializer.serialize_map(None)?;
        if let Some(url) = self.type_url {
            map.serialize_entry("@type", url)?;
        }
        for values in fields.chunk_by(|a, b| a.field.number() == b.field.number()) {
            let name = values[0].field.json_name();
            map.serialize_entry(name, &FieldJson { values, shorthand: self.shorthand })?;
        }
        map.end()
    }
}

impl<'m> MessageJson<'m> {
    /// The fields that are set, in the order of their numbers. Fields of later releases are left out.
    fn fields(&self) -> Option<Vec<FieldValue<'m>>> {
        let mut fields: Vec<FieldValue<'m>> = Vec::new();
        let mut rest = self.raw;
        while !rest.is_empty() {
            let (number, value) = next_field(&mut rest)?;
            let last = fields.last().map(|last| &last.field).filter(|last| last.number() == number);
            let field = last.cloned().or_else(|| self.kind.get_field(number));
            let field = field.filter(|field| is_set(field, value));
            fields.extend(field.map(|field| FieldValue { field, value }));
        }
        // Always write `data`, even if it is empty. Without it, a full payload would be read as a plain value.
        if self.shorthand && self.kind.full_name() == PAYLOAD {
            let has = |name: &str| fields.iter().any(|set| set.field.name() == name);
            let data = self.kind.get_field_by_name("data");
            let missing = data.filter(|_| has("metadata") && !has("data"));
            let value = WireValue::Bytes(&[]);
            fields.extend(missing.map(|field| FieldValue { field, value }));
        }
        fields.sort_by_key(|set| set.field.number());
        Some(fields)
    }

    fn any<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Any { type_url, value } = Any::decode(self.raw).map_err(S::Error::custom)?;
        let name = type_url.rsplit('/').next().unwrap_or_default();
        let kind = self.kind.parent_pool().get_message_by_name(name);
        let Some(kind) = kind.filter(|k| !k.full_name().starts_with("google.protobuf.")) else {
            let mut map = serializer.serialize_map(Some(2))?;
            map.serialize_entry("@type", &type_url)?;
            map.serialize_entry("value", &BASE64_STANDARD.encode(value))?;
            return map.end();
        };
        let (shorthand, type_url) = (self.shorthand, Some(type_url.as_str()));
        MessageJson { kind: &kind, raw: &value, shorthand, type_url }.serialize(serializer)
    }
}

/// True if a field with this value differs from a missing one.
fn is_set(field: &FieldDescriptor, value: WireValue<'_>) -> bool {
    if field.is_list() && field.is_packed() {
        return value != WireValue::Bytes(&[]);
    }
    field.is_list() || field.is_map() || field.supports_presence() || !value.is_default()
}

struct FieldJson<'m> {
    /// At least one.
    values: &'m [FieldValue<'m>],
    shorthand: bool,
}

impl Serialize for FieldJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (values, shorthand) = (self.values, self.shorthand);
        let damaged = || S::Error::custom(DAMAGED);
        // The encoder writes a field once. If there are more, the last one counts.
        let FieldValue { field, value } = values.last().ok_or_else(damaged)?;
        match &field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let (key, kind) =
                    (entry.map_entry_key_field().kind(), entry.map_entry_value_field().kind());
                let entries = values.iter().map(|set| map_entry(&key, &kind, set.value));
                let entries = entries.collect::<Option<Vec<_>>>();
                let mut entries = entries.ok_or_else(damaged)?;
                entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
                let mut map = serializer.serialize_map(Some(entries.len()))?;
                for (name, value) in entries {
                    let value = ValueJson { kind: &kind, value, shorthand };
                    map.serialize_entry(&name, &value)?;
                }
                map.end()
            }
            kind if field.is_list() => {
                let mut list = serializer.serialize_seq(None)?;
                for set in values {
                    let mut written = Ok(());
                    let each = |value| {
                        if written.is_ok() {
                            written = list.serialize_element(&ValueJson { kind, value, shorthand });
                        }
                    };
                    elements(kind, set.value, each).ok_or_else(damaged)?;
                    written?;
                }
                list.end()
            }
            kind => ValueJson { kind, value: *value, shorthand }.serialize(serializer),
        }
    }
}

/// The key and the value of a map's entry. `None` if it is damaged.
fn map_entry<'m>(key: &Kind, kind: &Kind, entry: WireValue<'m>) -> Option<(String, WireValue<'m>)> {
    let WireValue::Bytes(mut rest) = entry else { return None };
    let (mut name, mut value) = (WireValue::default_of(key), WireValue::default_of(kind));
    while !rest.is_empty() {
        match next_field(&mut rest)? {
            (KEY, set) => name = set,
            (VALUE, set) => value = set,
            _ => {}
        }
    }
    let name = match name {
        WireValue::Bytes(text) => std::str::from_utf8(text).ok()?.to_owned(),
        WireValue::Varint(n) | WireValue::Fixed(n) => match key {
            Kind::Bool => (n != 0).to_string(),
            kind => signed_value(kind, n).map_or_else(|| n.to_string(), |n| n.to_string()),
        },
    };
    Some((name, value))
}

/// The number of a field with a signed type, as it is encoded. `None` for other types.
#[allow(clippy::cast_possible_wrap, clippy::cast_possible_truncation)]
fn signed_value(kind: &Kind, n: u64) -> Option<i64> {
    match kind {
        Kind::Int32 | Kind::Sfixed32 | Kind::Enum(_) => Some(i64::from(n as i32)),
        Kind::Int64 | Kind::Sfixed64 => Some(n as i64),
        // Zigzag: 0, -1, 1, -2, …
        Kind::Sint32 | Kind::Sint64 => Some((n >> 1) as i64 ^ -((n & 1) as i64)),
        _ => None,
    }
}

struct ValueJson<'m> {
    kind: &'m Kind,
    value: WireValue<'m>,
    shorthand: bool,
}

impl Serialize for ValueJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (self.kind, self.value) {
            (Kind::Message(kind), WireValue::Bytes(raw)) => {
                MessageJson { kind, raw, shorthand: self.shorthand, type_url: None }
                    .serialize(serializer)
            }
            (Kind::String, WireValue::Bytes(text)) => {
                serializer.serialize_str(std::str::from_utf8(text).map_err(S::Error::custom)?)
            }
            (Kind::Bytes, WireValue::Bytes(raw)) => {
                serializer.serialize_str(&BASE64_STANDARD.encode(raw))
            }
            (kind, WireValue::Varint(n) | WireValue::Fixed(n)) => number(kind, n, serializer),
            _ => Err(S::Error::custom(DAMAGED)),
        }
    }
}

#[allow(clippy::cast_possible_truncation)]
fn number<S: Serializer>(kind: &Kind, n: u64, serializer: S) -> Result<S::Ok, S::Error> {
    match kind {
        Kind::Bool => serializer.serialize_bool(n != 0),
        Kind::Uint32 | Kind::Fixed32 => serializer.serialize_u32(n as u32),
        // JavaScript's numbers cannot hold 64 bits.
        Kind::Uint64 | Kind::Fixed64 => serializer.collect_str(&n),
        Kind::Float => {
            let x = f32::from_bits(n as u32);
            match special(f64::from(x)) {
                Some(name) => serializer.serialize_str(name),
                None => serializer.serialize_f32(x),
            }
        }
        Kind::Double => {
            let x = f64::from_bits(n);
            match special(x) {
                Some(name) => serializer.serialize_str(name),
                None => serializer.serialize_f64(x),
            }
        }
        kind => {
            let n = signed_value(kind, n).ok_or_else(|| S::Error::custom(DAMAGED))?;
            match kind {
                Kind::Enum(kind) => match kind.get_value(n as i32) {
                    Some(value) => serializer.serialize_str(value.name()),
                    None => serializer.serialize_i64(n),
                },
                Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => serializer.collect_str(&n),
                _ => serializer.serialize_i64(n),
            }
        }
    }
}

/// The text for a float that JSON cannot express.
fn special(x: f64) -> Option<&'static str> {
    if x.is_nan() {
        Some("NaN")
    } else if x == f64::INFINITY {
        Some("Infinity")
    } else if x == f64::NEG_INFINITY {
        Some("-Infinity")
    } else {
        None
    }
}
