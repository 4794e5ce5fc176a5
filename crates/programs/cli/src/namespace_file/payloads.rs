//! Payloads as TOML values.
//!
//! JSON that TOML cannot hold exactly, such as null, is `{ "$json" = TEXT }`. Any other payload is
//! `{ "$payload" = TEXT }`, with the API's JSON of the payload.

use std::collections::{BTreeMap, HashMap};

use everspan_api_json::{input::message_from_json, output::message_to_json};
use everspan_proto::common::Payload;
use everspan_types::json_text::is_valid;
use prost::{Message, Name};
use serde_json::{Value, json};

use super::entry::TomlEntry;
use crate::api_client::input::{json_payload, json_value};

const JSON: &str = "$json";
const PAYLOAD: &str = "$payload";
/// Deeper values stay JSON, since TOML parsers limit nesting.
const DEPTH_MAX: usize = 16;
/// Digits of a number that surely survive parsing and writing.
const DIGITS_MAX: usize = 15;

fn fits(value: &Value, depth: usize) -> bool {
    match value {
        Value::Null => false,
        Value::Array(items) => depth < DEPTH_MAX && items.iter().all(|item| fits(item, depth + 1)),
        Value::Object(fields) => {
            let is_marker = fields.contains_key(JSON) || fields.contains_key(PAYLOAD);
            depth < DEPTH_MAX && !is_marker && fields.values().all(|field| fits(field, depth + 1))
        }
        _ => true,
    }
}

/// The API's JSON of a message. Its maps are sorted, so that it is always the same.
pub(super) fn api_json<M: Message + Name>(message: &M) -> String {
    let text = message_to_json(message, false).unwrap_or_default();
    let mut value: Value = serde_json::from_str(&text).unwrap_or_default();
    value.sort_all_objects();
    value.to_string()
}

pub(super) fn write(payload: &Payload) -> Value {
    let is_plain = payload.metadata.len() == 1 && payload.external_payloads.is_empty();
    let encoding = payload.metadata.get("encoding").filter(|_| is_plain).map(|name| &name[..]);
    let text = match (encoding, std::str::from_utf8(&payload.data)) {
        (Some(b"binary/null"), Ok("")) => "null",
        (Some(b"json/plain"), Ok(text)) if is_valid(text) => text.trim(),
        _ => return json!({ PAYLOAD: api_json(payload) }),
    };
    let is_exact =
        text.split(|c: char| !c.is_ascii_digit() && c != '.').all(|run| run.len() <= DIGITS_MAX);
    let value = serde_json::from_str::<Value>(text).ok();
    value
        .filter(|value| (is_exact || value.is_string()) && fits(value, 0))
        .unwrap_or_else(|| json!({ JSON: text }))
}

pub(super) fn read(value: Value) -> Result<Payload, String> {
    let marked = value
        .as_object()
        .filter(|fields| fields.len() == 1)
        .and_then(|fields| fields.iter().next());
    match marked.and_then(|(name, text)| Some((name.as_str(), text.as_str()?))) {
        Some((JSON, text)) => json_value(text),
        Some((PAYLOAD, text)) => {
            message_from_json(text.as_bytes()).map_err(|error| error.to_string())
        }
        _ => Ok(json_payload(&value.to_string())),
    }
}

/// Adds a memo or headers, with one line for each field.
pub(super) fn put_fields(entry: &mut TomlEntry, name: &str, fields: &HashMap<String, Payload>) {
    for (key, payload) in fields.iter().collect::<BTreeMap<_, _>>() {
        entry.put_at(&[name, key], &write(payload));
    }
}

/// The same for search attributes, whose types the server adds by itself.
pub(super) fn put_attributes(
    entry: &mut TomlEntry,
    name: &str,
    mut fields: HashMap<String, Payload>,
) {
    for payload in fields.values_mut() {
        payload.metadata.remove("type");
    }
    put_fields(entry, name, &fields);
}
