//! Converts payloads to HTTP bodies with `Content-…` headers, and back. SDKs outside the cluster read JSON, text
//! and bytes, but not the API's payloads.

use bytes::Bytes;
use everspan_proto::common::Payload;
use http::HeaderMap;
use prost::Message;

use crate::protocol::set;

const PREFIX: &str = "content-";
/// Media type of a payload that has no other form.
const PAYLOAD: &str = "application/x-temporal-payload";
/// Encoding of a payload from a body of unknown type.
const UNKNOWN: &str = "unknown/nexus-content";

/// Writes a payload as a body, and adds the content headers.
pub fn write(payload: Option<&Payload>, header: &mut HeaderMap) -> Bytes {
    let Some(payload) = payload else { return Bytes::new() };
    let text = |name: &str| {
        let value = payload.metadata.get(name)?;
        std::str::from_utf8(value).ok()
    };
    let (encoding, message) = (text("encoding").unwrap_or_default(), text("messageType"));
    let kind = match (encoding, message, payload.metadata.len()) {
        (UNKNOWN, ..) => {
            for name in payload.metadata.keys().filter(|name| *name != "encoding") {
                set(header, &format!("{PREFIX}{name}"), text(name).unwrap_or_default());
            }
            return payload.data.clone();
        }
        ("binary/null", None, 1) => return payload.data.clone(),
        ("json/plain", None, 1) => "application/json".to_owned(),
        ("binary/plain", None, 1) => "application/octet-stream".to_owned(),
        ("json/protobuf", Some(message), 2) => {
            format!("application/json; format=protobuf; message-type=\"{message}\"")
        }
        ("binary/protobuf", Some(message), 2) => {
            format!("application/x-protobuf; message-type=\"{message}\"")
        }
        _ => {
            set(header, "content-type", PAYLOAD);
            return payload.encode_to_vec().into();
        }
    };
    set(header, "content-type", &kind);
    payload.data.clone()
}

/// Reads a payload from a body.
///
/// # Errors
/// If the body claims to be an API payload, but is not.
pub fn read(header: &HeaderMap, body: Bytes) -> Result<Payload, prost::DecodeError> {
    let fields: Vec<(&str, &[u8])> = header
        .iter()
        .filter_map(|(name, value)| Some((name.as_str().strip_prefix(PREFIX)?, value.as_bytes())))
        // Skip headers that only concern the transport.
        .filter(|(name, _)| !["encoding", "length"].contains(name))
        .collect();
    let payload = |encoding: &str, message: Option<&str>| {
        let message = message.map(|m| ("messageType".to_owned(), Bytes::from(m.to_owned())));
        let encoding = ("encoding".to_owned(), Bytes::from(encoding.to_owned()));
        let metadata = [encoding].into_iter().chain(message).collect();
        Ok(Payload { metadata, data: body.clone(), ..Payload::default() })
    };
    let unknown = || {
        let own =
            |(name, value): &(&str, &[u8])| ((*name).to_owned(), Bytes::copy_from_slice(value));
        let encoding = ("encoding".to_owned(), Bytes::from_static(UNKNOWN.as_bytes()));
        let metadata = fields.iter().map(own).chain([encoding]).collect();
        Ok(Payload { metadata, data: body.clone(), ..Payload::default() })
    };
    let kind = match fields[..] {
        [] if body.is_empty() => return payload("binary/null", None),
        [("type", kind)] => std::str::from_utf8(kind).unwrap_or_default(),
        _ => return unknown(),
    };
    let mut parts = kind.split(';').map(str::trim);
    let name = parts.next().unwrap_or_default().to_ascii_lowercase();
    let parameters: Vec<(String, &str)> = parts
        .filter_map(|part| part.split_once('='))
        .map(|(name, value)| (name.trim().to_ascii_lowercase(), value.trim().trim_matches('"')))
        .collect();
    let parameters: Vec<(&str, &str)> = parameters.iter().map(|(n, v)| (n.as_str(), *v)).collect();
    match (name.as_str(), &parameters[..]) {
        (PAYLOAD, _) => Payload::decode(body.clone()),
        ("application/json", [] | [("charset", _)]) => payload("json/plain", None),
        ("application/json", [("format", "protobuf"), ("message-type", message)]) => {
            payload("json/protobuf", Some(*message))
        }
        ("application/x-protobuf", [("message-type", message)]) => {
            payload("binary/protobuf", Some(*message))
        }
        ("application/octet-stream", []) => payload("binary/plain", None),
        _ => unknown(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn payload(metadata: &[(&str, &'static str)], data: &'static str) -> Payload {
        let own = |(name, value): &(&str, &'static str)| ((*name).to_owned(), Bytes::from(*value));
        Payload {
            metadata: metadata.iter().map(own).collect(),
            data: data.into(),
            ..Payload::default()
        }
    }

    #[test]
    fn payloads_round_trip_through_nexus_http_content() {
        for (given, kind) in [
            (payload(&[("encoding", "json/plain")], "1"), "application/json"),
            (payload(&[("encoding", "binary/plain")], "1"), "application/octet-stream"),
            (payload(&[("encoding", "binary/null")], ""), ""),
            (
                payload(&[("encoding", "json/protobuf"), ("messageType", "a.B")], "{}"),
                "application/json; format=protobuf; message-type=\"a.B\"",
            ),
            (
                payload(&[("encoding", "binary/protobuf"), ("messageType", "a.B")], "x"),
                "application/x-protobuf; message-type=\"a.B\"",
            ),
            (payload(&[("encoding", "json/plain"), ("key", "of a codec")], "1"), PAYLOAD),
            (payload(&[], "1"), PAYLOAD),
            (
                payload(&[("encoding", UNKNOWN), ("type", "text/plain"), ("language", "de")], "1"),
                "text/plain",
            ),
        ] {
            let mut header = HeaderMap::new();
            let body = write(Some(&given), &mut header);
            let found = header.get("content-type").map_or("", |kind| kind.to_str().unwrap());
            assert_eq!(found, kind);
            assert_eq!(read(&header, body).unwrap(), given);
        }
    }

    #[test]
    fn malformed_payload_body_is_refused() {
        let mut header = HeaderMap::new();
        header.insert("content-type", PAYLOAD.parse().unwrap());
        assert!(read(&header, Bytes::from_static(b"\xff")).is_err());
    }
}
