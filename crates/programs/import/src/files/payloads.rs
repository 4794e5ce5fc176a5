//! The forms of a payload in a file.
//!
//! | form | written by | the value `"tea"` |
//! |---|---|---|
//! | encoded | SDKs, the CLI | `{"metadata": {"encoding": "anNvbi9wbGFpbg=="}, "data": "InRlYSI="}` |
//! | readable | the Web UI | `{"metadata": {"encoding": "json/plain"}, "data": "tea"}` |
//! | shorthand | the HTTP API, older Web UIs | `"tea"` |

use std::collections::BTreeMap;

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use bytes::Bytes;
use everspan_proto::common::{Payload, Payloads, payload::ExternalPayloadDetails};
use serde::Deserialize;
use serde_json::value::RawValue;

const EXTERNAL: [&str; 2] = ["externalPayloads", "external_payloads"];
/// Member of a shorthand with the encoding `json/protobuf`.
const MESSAGE_TYPE: &str = "_protoMessageType";
/// Metadata that older Web UIs add.
const ENCODING_DECODED: &str = "encodingDecoded";

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// A JSON object whose values are still text. So the values of payloads keep their digits and their order.
pub(super) type Object<'t> = BTreeMap<String, &'t RawValue>;

/// Reads a JSON value. None if it has another type.
pub(super) fn parse<'t, T: Deserialize<'t>>(raw: &'t RawValue) -> Option<T> {
    serde_json::from_str(raw.get()).ok()
}

/// Decodes a string with base64 in either alphabet.
pub(super) fn base64(raw: &RawValue) -> Option<Bytes> {
    let text = parse::<String>(raw)?.replace('-', "+").replace('_', "/").replace(['\r', '\n'], "");
    BASE64.decode(text).ok().map(Bytes::from)
}

/// Reads the payloads of one file.
#[derive(Debug, Default)]
pub(super) struct PayloadReader {
    /// True if each object that could be a shorthand, such as `{"data": "abcd"}`, is read as one.
    prefers_shorthand: bool,
    /// True if a payload could only be a shorthand.
    has_shorthand: bool,
    /// Number of payloads that were not encoded.
    rebuilt: usize,
    /// Members of the last payload that this release does not know.
    unknown: Vec<String>,
}

impl PayloadReader {
    pub(super) fn preferring_shorthand() -> Self {
        Self { prefers_shorthand: true, ..Self::default() }
    }

    pub(super) fn has_shorthand(&self) -> bool {
        self.has_shorthand
    }

    pub(super) fn notice(&self) -> Option<String> {
        (self.rebuilt > 0).then(|| {
            format!(
                "re-encoded its shorthand JSON payloads ({}): their bytes may differ from the original ones",
                self.rebuilt
            )
        })
    }

    pub(super) fn take_unknown(&mut self) -> impl Iterator<Item = String> + use<> {
        std::mem::take(&mut self.unknown).into_iter()
    }

    /// Reads the shorthand of several payloads.
    pub(super) fn list(&mut self, raw: &RawValue) -> Result<Payloads, String> {
        self.has_shorthand = true;
        let items: Vec<&RawValue> = parse(raw).unwrap_or_default();
        let payloads = items.into_iter().map(|raw| self.read(raw, true));
        Ok(Payloads { payloads: payloads.collect::<Result<_, _>>()? })
    }

    /// Reads a payload.
    ///
    /// # Errors
    /// If the file does not determine its bytes.
    pub(super) fn one(&mut self, raw: &RawValue) -> Result<Payload, String> {
        self.read(raw, self.prefers_shorthand)
    }

    fn read(&mut self, raw: &RawValue, prefers_shorthand: bool) -> Result<Payload, String> {
        let Some(members) = parse::<Object<'_>>(raw) else {
            // Any form may have null for a missing payload.
            self.has_shorthand |= raw.get() != "null";
            return Ok(self.shorthand(raw, None));
        };
        let metadata: Object<'_> = member(&members, "metadata").and_then(parse).unwrap_or_default();
        let encoding = member(&metadata, "encoding");
        let is_known = |name: &str| matches!(name, "metadata" | "data") || EXTERNAL.contains(&name);
        let unknown: Vec<String> = members.keys().filter(|name| !is_known(name)).cloned().collect();
        // `json/plain` is valid base64 too, but not that of a text.
        let is_encoded = encoding
            .and_then(base64)
            .is_some_and(|name| !name.is_empty() && name.iter().all(u8::is_ascii_graphic));
        self.has_shorthand |= encoding.is_none() && !unknown.is_empty();
        let payload = if prefers_shorthand {
            parse_encoded(&members, &metadata).filter(|_| is_encoded && unknown.is_empty())
        } else if is_encoded {
            Some(parse_encoded(&members, &metadata).ok_or("a payload is only partly in base64")?)
        } else if let Some(encoding) =
            encoding.and_then(parse::<String>).filter(|e| e.contains('/'))
        {
            self.rebuilt += 1;
            Some(readable(&members, &metadata, &encoding)?)
        } else {
            parse_encoded(&members, &metadata).filter(|_| unknown.is_empty())
        };
        let Some(payload) = payload else { return Ok(self.shorthand(raw, Some(members))) };
        self.unknown = unknown;
        Ok(payload)
    }

    fn shorthand(&mut self, raw: &RawValue, members: Option<Object<'_>>) -> Payload {
        self.rebuilt += 1;
        let mut members = members.unwrap_or_default();
        let (metadata, data) = match members.remove(MESSAGE_TYPE).and_then(parse::<String>) {
            Some(name) => {
                let rest = serde_json::to_string(&members).unwrap_or_default();
                (vec![("encoding", "json/protobuf".into()), ("messageType", name)], compact(&rest))
            }
            None if raw.get() == "null" => (vec![("encoding", "binary/null".into())], Bytes::new()),
            None => (vec![("encoding", "json/plain".into())], compact(raw.get())),
        };
        let metadata =
            metadata.into_iter().map(|(name, text)| (name.into(), text.into())).collect();
        Payload { metadata, data, ..Payload::default() }
    }
}

fn member<'t>(members: &Object<'t>, name: &str) -> Option<&'t RawValue> {
    members.get(name).copied().filter(|raw| raw.get() != "null")
}

/// Reads the encoded form. None if a part is not in base64.
fn parse_encoded(members: &Object<'_>, metadata: &Object<'_>) -> Option<Payload> {
    if member(members, "metadata").is_some_and(|raw| !raw.get().starts_with('{')) {
        return None;
    }
    let own = metadata.iter().filter(|(name, _)| *name != ENCODING_DECODED);
    Some(Payload {
        metadata: own
            .map(|(name, raw)| Some((name.clone(), base64(raw)?)))
            .collect::<Option<_>>()?,
        data: member(members, "data").map_or(Some(Bytes::new()), base64)?,
        external_payloads: external(members)?,
    })
}

/// Reads the readable form.
fn readable(
    members: &Object<'_>,
    metadata: &Object<'_>,
    encoding: &str,
) -> Result<Payload, String> {
    let data = match members.get("data").map(|raw| raw.get()) {
        None => Bytes::new(),
        Some("null" | "\"\"") if encoding == "binary/null" => Bytes::new(),
        // A string may be the bytes, their base64, or JSON.
        Some(text) if text.starts_with('"') && !encoding.starts_with("json/") => {
            return Err(format!(
                "the original bytes of a shorthand JSON payload with the encoding {encoding:?} cannot be \
                 recovered: save the history with encoded payloads"
            ));
        }
        Some(text) => compact(text),
    };
    let texts =
        metadata.iter().map(|(name, raw)| Some((name.clone(), parse::<String>(raw)?.into())));
    let parts = texts.collect::<Option<_>>().zip(external(members));
    let (metadata, external_payloads) =
        parts.ok_or("a shorthand JSON payload has invalid metadata")?;
    Ok(Payload { metadata, data, external_payloads })
}

/// Reads the sizes of what a payload has in external storage.
fn external(members: &Object<'_>) -> Option<Vec<ExternalPayloadDetails>> {
    let listed = EXTERNAL.iter().find_map(|name| member(members, name));
    let details = |entry: &Object<'_>| {
        let size = member(entry, "sizeBytes").or_else(|| member(entry, "size_bytes"));
        let size_bytes = size.map_or(Ok(0), |raw| raw.get().trim_matches('"').parse()).ok()?;
        Some(ExternalPayloadDetails { size_bytes })
    };
    listed.map_or(Some(Vec::new()), parse::<Vec<Object<'_>>>)?.iter().map(details).collect()
}

/// JSON without the spaces between its tokens, as SDKs write it.
fn compact(json: &str) -> Bytes {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let is_kept = |byte: &u8| {
        is_quoted ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_quoted || !byte.is_ascii_whitespace()
    };
    json.bytes().filter(is_kept).collect()
}
