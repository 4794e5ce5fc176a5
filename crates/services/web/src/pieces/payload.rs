//! Payloads: inputs, results, memos and failures' details.
//!
//! Texts for users embed the payloads that only a codec can read; see [`super::encoded`].

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use everspan_proto::common::{Payload, Payloads};
use everspan_types::json_text::{self, JsonStyle};
use maud::{Html, html};

use super::{
    encoded::{PayloadFormat, embed},
    markdown, text,
};

/// Most bytes of a payload that a page shows. Callers can add a link to the full text.
pub(super) const SHOWN_MAX: usize = 16 << 10;
/// Largest encoded payload in a row of a list, in bytes. A page has a hundred rows.
pub(crate) const ENCODED_BRIEF_MAX: usize = 16 << 10;
/// Most characters of a payload that a list row shows.
const BRIEF_MAX: usize = 160;

/// A payload's content, as far as the server can decode it.
#[derive(Clone, Debug, PartialEq)]
enum Content {
    Text(String),
    /// A description of bytes that only a codec or a program can read.
    Opaque(String),
}

fn encoding(payload: &Payload) -> String {
    let raw = payload.metadata.get("encoding");
    raw.map(|raw| String::from_utf8_lossy(raw).into_owned()).unwrap_or_default()
}

fn content(payload: &Payload) -> Content {
    let size = text::size(payload.data.len());
    let text = std::str::from_utf8(&payload.data);
    match (encoding(payload).as_str(), text) {
        ("binary/null", _) => Content::Text("null".into()),
        (kind, Ok(text)) if kind.starts_with("json/") => Content::Text(text.to_owned()),
        ("binary/plain" | "", Ok(text)) if !text.chars().any(is_unprintable) => {
            Content::Text(text.to_owned())
        }
        ("binary/plain" | "", _) => Content::Opaque(format!("{size} of binary data")),
        ("binary/protobuf", _) => {
            let name = payload.metadata.get("messageType").map(|raw| String::from_utf8_lossy(raw));
            Content::Opaque(format!("Protobuf message {}, {size}", name.unwrap_or_default()))
        }
        (kind, _) => Content::Opaque(format!("Encoded as {}, {size}", text::short(kind, 60))),
    }
}

fn is_unprintable(c: char) -> bool {
    c.is_control() && !c.is_whitespace()
}

/// True if the server cannot decode a payload, but a codec might.
pub(crate) fn needs_codec(payload: &Payload) -> bool {
    match encoding(payload).as_str() {
        "" | "binary/plain" | "binary/null" => false,
        kind => !kind.starts_with("json/") || std::str::from_utf8(&payload.data).is_err(),
    }
}

/// Returns `text`, the server's rendering of a payload. If only a codec can read the payload, it is embedded in the
/// result, so that the browser can decode it and replace the text.
pub(crate) fn decoded_or(payload: &Payload, format: PayloadFormat<'_>, text: String) -> String {
    if needs_codec(payload) { embed(payload, format, &text) } else { text }
}

/// A payload's full text, pretty-printed if it is JSON.
fn full(payload: &Payload) -> String {
    match content(payload) {
        Content::Text(text) => json_text::format(&text, JsonStyle::Folded).unwrap_or(text),
        Content::Opaque(what) => decoded_or(payload, PayloadFormat::Whole, what),
    }
}

/// The whole text of several payloads.
pub(crate) fn whole(payloads: &[Payload]) -> String {
    payloads.iter().map(full).collect::<Vec<_>>().join("\n")
}

fn line(payload: &Payload) -> String {
    match content(payload) {
        Content::Text(text) => {
            text::short(&json_text::format(&text, JsonStyle::Line).unwrap_or(text), BRIEF_MAX)
        }
        Content::Opaque(what) => what,
    }
}

/// Formats payloads on one line, truncated to fit in a list row.
pub(crate) fn brief(payloads: &[Payload]) -> String {
    let one = |payload: &Payload| match payload.data.len() {
        ..=ENCODED_BRIEF_MAX => decoded_or(payload, PayloadFormat::Brief, line(payload)),
        _ => line(payload),
    };
    text::short(&payloads.iter().map(one).collect::<Vec<_>>().join(", "), BRIEF_MAX)
}

/// The value of a memo's field or of a search attribute, on one line.
pub(crate) fn value(payload: &Payload) -> String {
    decoded_or(payload, PayloadFormat::Value, line(payload).trim_matches('"').to_owned())
}

/// Like [`plain`], but lets the browser's codec decode the payload. Use the result only for display.
pub(crate) fn display_text(payload: &Payload, format: PayloadFormat<'_>) -> String {
    decoded_or(payload, format, plain(payload))
}

/// A payload as plain text, as far as the server can read it. Quotes around a string are left out.
pub(crate) fn plain(payload: &Payload) -> String {
    match content(payload) {
        Content::Text(text) => serde_json::from_str::<String>(&text).unwrap_or(text),
        Content::Opaque(what) => what,
    }
}

/// Sorts the fields of a memo, a header or search attributes by name.
pub(crate) fn fields<'p>(
    all: impl IntoIterator<Item = (&'p String, &'p Payload)>,
) -> BTreeMap<&'p str, &'p Payload> {
    all.into_iter().map(|(name, payload)| (name.as_str(), payload)).collect()
}

/// Draws payloads in a block, each shortened to [`SHOWN_MAX`]. `rest` is the URL of the full text.
pub(crate) fn block(payloads: &[Payload], rest: Option<&str>) -> Html {
    html! {
        pre.data {
            @for (n, payload) in payloads.iter().enumerate() {
                @if n > 0 { "\n" }
                @let text = full(payload);
                (text::without_middle(&text, SHOWN_MAX))
                @if let Some(rest) = rest.filter(|_| text::head(&text, SHOWN_MAX).len() < text.len()) {
                    "\n" a.link href=(rest) { "All " (text::size(text.len())) }
                }
            }
        }
    }
}

/// Draws payloads on one line.
pub(crate) fn inline(payloads: &[Payload]) -> Html {
    html! {
        @for (n, payload) in payloads.iter().enumerate() {
            @if n > 0 { ", " }
            code { (brief(std::slice::from_ref(payload))) }
        }
    }
}

/// Renders the payload of a summary or details text, which SDKs write in Markdown. `None` if there is no text.
pub(crate) fn prose(payload: Option<&Payload>) -> Option<Html> {
    let text = display_text(payload?, PayloadFormat::Markdown);
    (!text.trim().is_empty()).then(|| markdown::draw(&text))
}

/// The payloads of an optional message field as a slice; empty if the field is missing.
pub(crate) fn list(payloads: Option<&Payloads>) -> &[Payload] {
    payloads.map_or(&[], |payloads| &payloads.payloads)
}

/// Encodes a text as a JSON string payload.
pub(crate) fn of_text(text: &str) -> Payload {
    let metadata = [("encoding".to_owned(), "json/plain".into())].into_iter().collect();
    let data = serde_json::Value::from(text).to_string().into();
    Payload { metadata, data, ..Payload::default() }
}

/// Parses consecutive JSON values into one payload each. `None` if there are none.
///
/// # Errors
/// If the text is not valid JSON. The message gives the position.
pub(crate) fn parse_json_values(text: &str) -> Result<Option<Payloads>, String> {
    let values =
        serde_json::Deserializer::from_str(text).into_iter::<Box<serde_json::value::RawValue>>();
    let payload = |value: Result<Box<serde_json::value::RawValue>, serde_json::Error>| {
        let value = value.map_err(|e| format!("Invalid JSON: {e}"))?;
        let metadata = [("encoding".to_owned(), "json/plain".into())].into_iter().collect();
        Ok(Payload { metadata, data: value.get().to_owned().into(), ..Payload::default() })
    };
    let payloads = values.map(payload).collect::<Result<Vec<_>, String>>()?;
    Ok((!payloads.is_empty()).then_some(Payloads { payloads }))
}

/// Parses a codec server's response: `{"payloads":[{"metadata":…,"data":…}]}`, with bytes in Base64.
///
/// # Errors
/// If the text has another format.
pub(crate) fn parse_codec_json(text: &str) -> Result<Payloads, String> {
    const BAD: &str = "The codec server's response is invalid";
    let value: serde_json::Value = serde_json::from_str(text).map_err(|e| format!("{BAD}: {e}"))?;
    let bytes = |value: &serde_json::Value| BASE64_STANDARD.decode(value.as_str()?).ok();
    let payload = |value: &serde_json::Value| {
        let metadata = value["metadata"].as_object()?.iter();
        let metadata = metadata.map(|(name, value)| Some((name.clone(), bytes(value)?.into())));
        let data = value.get("data").map_or(Some(Vec::new()), bytes)?;
        Some(Payload {
            metadata: metadata.collect::<Option<_>>()?,
            data: data.into(),
            ..Payload::default()
        })
    };
    let payloads = value["payloads"].as_array().ok_or(BAD)?.iter().map(payload);
    Ok(Payloads { payloads: payloads.collect::<Option<_>>().ok_or(BAD)? })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::pieces::encoded::{fallback, resolve, to_json};

    fn of(kind: &str, data: &'static [u8]) -> Payload {
        let metadata = [("encoding".to_owned(), kind.to_owned().into())].into_iter().collect();
        Payload { metadata, data: data.into(), ..Payload::default() }
    }

    #[test]
    fn payload_is_shown_as_text_or_described_by_encoding() {
        for (payload, text) in [
            (of("json/plain", b"{\"a\":1}"), "{ \"a\": 1 }"),
            (of("binary/null", b""), "null"),
            (of("binary/plain", b"a b"), "a b"),
            (of("binary/plain", b"\x00\xff"), "2 bytes of binary data"),
            (of("binary/encrypted", b"xyz"), "Encoded as binary/encrypted, 3 bytes"),
        ] {
            assert_eq!(fallback(&whole(&[payload])), text);
        }
        assert_eq!(plain(&of("json/plain", b"\"cooling-off\"")), "cooling-off");
    }

    #[test]
    fn encrypted_payload_is_embedded_for_browser_codec() {
        let secret = of("binary/encrypted", b"xyz");
        let encoded = to_json(&secret);
        assert_eq!(encoded["data"], "eHl6");
        assert_eq!(encoded["metadata"]["encoding"], "YmluYXJ5L2VuY3J5cHRlZA==");
        assert!(!needs_codec(&of("json/plain", b"1")));
        assert!(resolve(block(&[secret], None).into_string(), true).contains("data-encoded="));
    }

    #[test]
    fn codec_response_is_parsed_and_invalid_one_rejected() {
        let secret = of("binary/encrypted", b"xyz");
        let text = format!("{{\"payloads\":[{}]}}", to_json(&secret));
        assert_eq!(parse_codec_json(&text).unwrap().payloads, [secret]);
        for bad in ["", "{}", r#"{"payloads":[{"data":"x"}]}"#] {
            assert!(parse_codec_json(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn long_payload_is_truncated_with_link_to_full_text() {
        let text: &'static [u8] = format!("\"{}\"", "ä".repeat(SHOWN_MAX)).into_bytes().leak();
        let shown = block(&[of("json/plain", text)], Some("/ui/whole")).into_string();
        assert!(shown.contains(r#"<a class="link" href="/ui/whole">All 32 kB</a>"#));
        assert!(shown.len() < SHOWN_MAX + 200);
        assert!(brief(&[of("json/plain", text)]).chars().count() <= BRIEF_MAX + 1);
    }

    #[test]
    fn entered_json_values_become_separate_payloads() {
        let payloads = parse_json_values("{\"a\": 1.10}\n 2").unwrap().unwrap().payloads;
        assert_eq!(payloads.len(), 2);
        assert_eq!(payloads[0].data, "{\"a\": 1.10}");
        assert_eq!(parse_json_values("  ").unwrap(), None);
        assert!(
            parse_json_values("hello").unwrap_err().starts_with("Invalid JSON: expected value")
        );
    }
}
