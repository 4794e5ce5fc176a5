//! The API's shorthand for payloads: a payload with a JSON value appears as that value.

use std::collections::HashMap;

use base64::{Engine, alphabet, engine::DecodePaddingMode, engine::general_purpose as engines};
use bytes::Bytes;
use everspan_proto::common::Payload;
use serde::{Serialize, de::IgnoredAny};
use serde_json::{Map, Value as Json, json, value::RawValue};

/// A message with a shorthand.
pub(crate) const PAYLOAD: &str = "temporal.api.common.v1.Payload";
/// A message whose shorthand is an array of payloads.
pub(crate) const PAYLOADS: &str = "temporal.api.common.v1.Payloads";

/// Digits of a number that surely survive parsing and writing.
const DIGITS_KEPT: usize = 15;
/// Length from which a value stays text. As a tree, it may take a hundred times as much memory.
const TREE_BYTES_MAX: usize = 64 << 10;

/// Field with the message type of a value encoded as `json/protobuf`.
const MESSAGE_TYPE: &str = "_protoMessageType";
/// `binary/null` in base64.
const BINARY_NULL: &str = "YmluYXJ5L251bGw=";

const LENIENT: engines::GeneralPurposeConfig =
    engines::GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
const STANDARD: engines::GeneralPurpose =
    engines::GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const URL_SAFE: engines::GeneralPurpose =
    engines::GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

/// Decodes base64 in either alphabet, padded or not.
pub(crate) fn bytes(text: &str) -> Option<Bytes> {
    let engine = if text.contains(['-', '_']) { &URL_SAFE } else { &STANDARD };
    engine.decode(text).ok().map(Bytes::from)
}

/// A payload in shorthand.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum ShortPayload {
    Value(Json),
    /// The payload's own text.
    Text(Box<RawValue>),
}

/// True if a JSON text may contain numbers that parsing would change.
fn has_long_numbers(text: &str) -> bool {
    text.split(|c: char| !c.is_ascii_digit() && c != '.').any(|run| run.len() > DIGITS_KEPT)
}

/// True if an object in shorthand would be read as a different payload.
fn is_misleading(fields: &Map<String, Json>) -> bool {
    fields.contains_key(MESSAGE_TYPE) || full(fields).is_some()
}

/// True if a text is too long for a tree, and is a plain value in any case.
fn is_long_plain_value(text: &str) -> bool {
    let is_plain = |fields: HashMap<String, IgnoredAny>| {
        !fields.contains_key(MESSAGE_TYPE) && (fields.len() > 2 || !fields.contains_key("metadata"))
    };
    text.len() > TREE_BYTES_MAX
        && match text.trim_start().bytes().next() {
            Some(b'{') => serde_json::from_str(text).is_ok_and(is_plain),
            first => first == Some(b'['),
        }
}

/// The shorthand of a payload. `None` if it must be written in full.
pub(crate) fn shorten(payload: &Payload) -> Option<ShortPayload> {
    let Payload { metadata, data, external_payloads } = payload;
    if !external_payloads.is_empty() {
        return None;
    }
    match metadata.get("encoding")?.as_ref() {
        b"binary/null" if metadata.len() == 1 && data.is_empty() => Some(null()),
        b"json/plain" if metadata.len() == 1 => {
            let text = std::str::from_utf8(data).ok()?;
            if is_long_plain_value(text) {
                return serde_json::from_str(text).ok().map(ShortPayload::Text);
            }
            match serde_json::from_str(text).ok()? {
                // A bare null would be read as an absent payload.
                Json::Null => Some(null()),
                Json::Object(fields) if is_misleading(&fields) => None,
                _ if has_long_numbers(text) => {
                    serde_json::from_str(text).ok().map(ShortPayload::Text)
                }
                value => Some(ShortPayload::Value(value)),
            }
        }
        b"json/protobuf" if metadata.len() == 2 => {
            let kind = std::str::from_utf8(metadata.get("messageType")?).ok()?;
            let mut value: Map<String, Json> = serde_json::from_slice(data).ok()?;
            let is_other = value.insert(MESSAGE_TYPE.to_owned(), kind.into()).is_some();
            (!is_other).then_some(ShortPayload::Value(Json::Object(value)))
        }
        _ => None,
    }
}

fn null() -> ShortPayload {
    ShortPayload::Value(json!({ "metadata": { "encoding": BINARY_NULL } }))
}

/// Parses a payload in shorthand or in full. `text` must be valid JSON.
///
/// # Errors
/// If the message type is not a string, or the value is nested too deeply.
pub(crate) fn expand(text: &str) -> Result<Payload, String> {
    if is_long_plain_value(text) {
        let metadata = [("encoding".to_owned(), Bytes::from("json/plain"))].into();
        return Ok(Payload { metadata, data: text.to_owned().into(), ..Payload::default() });
    }
    let value: Json = serde_json::from_str(text).map_err(|e| e.to_string())?;
    let plain = |value: &Json| {
        let text = if has_long_numbers(text) { text.to_owned() } else { value.to_string() };
        (text, vec![("encoding", "json/plain".to_owned())])
    };
    let (data, metadata) = match value {
        Json::Null => (String::new(), vec![("encoding", "binary/null".to_owned())]),
        Json::Object(mut fields) => {
            if let Some((metadata, data)) = full(&fields) {
                return Ok(Payload { metadata, data, ..Payload::default() });
            }
            match fields.remove(MESSAGE_TYPE) {
                Some(Json::String(name)) => {
                    let metadata =
                        vec![("encoding", "json/protobuf".to_owned()), ("messageType", name)];
                    (Json::Object(fields).to_string(), metadata)
                }
                Some(_) => return Err(format!("{MESSAGE_TYPE} of a payload is not a string")),
                None => plain(&Json::Object(fields)),
            }
        }
        other => plain(&other),
    };
    let metadata = metadata.into_iter().map(|(n, v)| (n.to_owned(), Bytes::from(v))).collect();
    Ok(Payload { metadata, data: data.into(), ..Payload::default() })
}

type Metadata = HashMap<String, Bytes>;

/// Metadata and data of a payload in full. `None` if the object lacks one of them, has other fields, or does not
/// parse.
fn full(fields: &Map<String, Json>) -> Option<(Metadata, Bytes)> {
    let metadata = fields.get("metadata")?.as_object()?;
    let encoding = metadata.get("encoding")?;
    let data = match fields.get("data") {
        Some(data) if fields.len() == 2 => bytes(data.as_str()?)?,
        None if fields.len() == 1 && encoding == BINARY_NULL => Bytes::new(),
        _ => return None,
    };
    let metadata = metadata
        .iter()
        .map(|(name, value)| Some((name.clone(), bytes(value.as_str()?)?)))
        .collect::<Option<_>>()?;
    Some((metadata, data))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn of(encoding: &str, data: &str) -> Payload {
        let metadata = [("encoding".to_owned(), encoding.to_owned().into())].into();
        Payload { metadata, data: data.to_owned().into(), ..Payload::default() }
    }

    fn short(payload: &Payload) -> Option<Json> {
        shorten(payload).map(|short| serde_json::to_value(short).unwrap())
    }

    fn expand_json(value: &Json) -> Result<Payload, String> {
        expand(&value.to_string())
    }

    fn back(value: &Json) -> Json {
        short(&expand_json(value).unwrap()).unwrap()
    }

    #[test]
    fn long_json_values_keep_their_text_unless_they_are_full_payloads() {
        let list = format!("[{}0]", "{\"b\": 1, \"a\": 2}, ".repeat(5_000));
        for text in [list.clone(), format!("{{\"z\": {list}}}")] {
            let payload = of("json/plain", &text);
            assert_eq!(expand(&text).unwrap(), payload);
            assert_eq!(serde_json::to_string(&shorten(&payload).unwrap()).unwrap(), text);
        }
        let data = STANDARD.encode(&list);
        let in_full =
            json!({"metadata": {"encoding": STANDARD.encode("json/plain")}, "data": data});
        assert_eq!(expand_json(&in_full).unwrap(), of("json/plain", &list));
    }

    #[test]
    fn json_numbers_in_payloads_keep_their_exact_digits() {
        for text in ["12345678901234567890123", "[0.12345678901234567891]", "{\"a\":1e400}"] {
            let payload = of("json/plain", text);
            if text.contains("400") {
                // Our JSON parser rejects it, so it is written in full.
                assert!(shorten(&payload).is_none());
                continue;
            }
            assert_eq!(expand(text).unwrap(), payload);
            assert_eq!(serde_json::to_string(&shorten(&payload).unwrap()).unwrap(), text);
        }
    }

    #[test]
    fn json_values_that_resemble_a_payload_are_not_written_in_shorthand() {
        for text in [
            r#"{"metadata":{"encoding":"anNvbi9wbGFpbg=="},"data":"MQ=="}"#,
            r#"{"_protoMessageType":"a.B"}"#,
            r#"{"_protoMessageType":1}"#,
        ] {
            assert!(shorten(&of("json/plain", text)).is_none(), "{text}");
        }
    }

    #[test]
    fn plain_json_values_round_trip_as_payloads() {
        for value in [json!(1), json!("a"), json!([]), json!({"a": [null, 1.5]}), json!(false)] {
            assert_eq!(back(&value), value);
            let payload = expand_json(&value).unwrap();
            assert_eq!(payload, of("json/plain", &value.to_string()));
        }
    }

    #[test]
    fn json_null_maps_to_binary_null_payload() {
        let null = json!({"metadata": {"encoding": "YmluYXJ5L251bGw="}});
        assert_eq!(expand_json(&Json::Null).unwrap(), of("binary/null", ""));
        assert_eq!(back(&Json::Null), null);
        assert_eq!(back(&null), null);
        assert_eq!(short(&of("json/plain", "null")).unwrap(), null);
    }

    #[test]
    fn protobuf_payload_shorthand_includes_message_type() {
        let value = json!({"_protoMessageType": "a.B", "x": 1});
        let payload = expand_json(&value).unwrap();
        assert_eq!(payload.data, r#"{"x":1}"#);
        assert_eq!(short(&payload).unwrap(), value);
        assert!(expand_json(&json!({"_protoMessageType": 1})).is_err());
    }

    #[test]
    fn full_payload_is_not_wrapped_again() {
        // "encoding": "json/plain", unpadded and in the other alphabet too.
        for metadata in ["anNvbi9wbGFpbg==", "anNvbi9wbGFpbg"] {
            let value = json!({"metadata": {"encoding": metadata}, "data": "Im9uZSI="});
            assert_eq!(expand_json(&value).unwrap(), of("json/plain", "\"one\""));
        }
    }

    #[test]
    fn object_resembling_payload_is_treated_as_plain_value() {
        for value in [
            json!({"metadata": {"encoding": "anNvbi9wbGFpbg=="}}),
            json!({"metadata": {"encoding": 5}, "data": "Im9uZSI="}),
            json!({"metadata": {"encoding": "anNvbi9wbGFpbg=="}, "data": "Im9uZSI=", "x": 1}),
            json!({"metadata": {"encoding": "anNvbi9wbGFpbg=="}, "data": "no base64!"}),
            json!({"metadata": {}, "data": "Im9uZSI="}),
        ] {
            assert_eq!(back(&value), value);
        }
    }

    #[test]
    fn payloads_with_binary_data_invalid_json_or_extra_metadata_have_no_shorthand() {
        assert!(shorten(&of("binary/plain", "x")).is_none());
        assert!(shorten(&of("json/plain", "{no json")).is_none());
        assert!(shorten(&Payload::default()).is_none());
        let mut two = of("json/plain", "1");
        two.metadata.insert("type".into(), "Keyword".into());
        assert!(shorten(&two).is_none());
    }
}
