//! Payloads that only a codec can read. The user's browser decodes them, so the server never has their content.
//!
//! [`embed`] puts such a payload into an ordinary string, which may go wherever a text goes: into a sentence, a step,
//! an attribute or a field. Every response passes through [`resolve`], which leaves a fallback text in that place, and
//! gives its element a template for `assets/codec.js`.
//!
//! ```text
//! in a string   Failed: ␟fallback␟{"format":…,"payload":…}␟
//! in the page   <span data-encoded="Failed: ~1{…}~1">Failed: fallback</span>
//! ```

use std::sync::LazyLock;

use base64::{Engine, prelude::BASE64_STANDARD};
use everspan_proto::common::Payload;
use serde_json::{Map, Value, json};
use uuid::Uuid;

/// Delimits an embedded payload. It never leaves the process, so no user's text has it.
static DELIMITER: LazyLock<String> = LazyLock::new(|| format!("\u{1f}{}", Uuid::new_v4().simple()));
/// Elements that cannot contain a `span`.
const TEXT_ONLY: [&str; 4] = ["option", "textarea", "title", "text"];

/// How the browser shows a decoded payload. `formats` in `assets/payloads.js` has a function for each.
#[derive(Clone, Copy, Debug, serde::Serialize)]
#[serde(tag = "name", content = "argument", rename_all = "camelCase")]
pub(crate) enum PayloadFormat<'f> {
    Whole,
    Brief,
    /// Shows the payload on one line like `Brief`, but without the quotes around a string.
    Value,
    Plain,
    Markdown,
    Summary,
    /// Shows the activity type that a local activity's marker records.
    ActivityType,
    /// Shows a heartbeat's details, with a progress bar.
    Progress,
    /// Shows the first line of a failure that has this error type.
    Headline(&'f str),
    /// Shows a failure's message and stack trace.
    Failure,
    /// Shows the current details in a `WorkflowMetadata`.
    Details,
    /// The handler names in one list of a `WorkflowMetadata`, as options of a `datalist`.
    Handlers(&'f str),
    /// Shows this name if the payload, a `WorkflowMetadata`, has a handler with the name, and otherwise nothing.
    Handler(&'f str),
}

/// Converts a payload to the JSON that codec servers accept.
pub(crate) fn to_json(payload: &Payload) -> Value {
    let mut metadata: Vec<_> = payload.metadata.iter().collect();
    metadata.sort();
    let metadata: Map<_, _> =
        metadata.into_iter().map(|(k, v)| (k.clone(), BASE64_STANDARD.encode(v).into())).collect();
    json!({ "metadata": metadata, "data": BASE64_STANDARD.encode(&payload.data) })
}

/// Embeds a payload in a string. Users see `fallback` until a codec has decoded it.
pub(crate) fn embed(payload: &Payload, format: PayloadFormat<'_>, fallback: &str) -> String {
    let reference =
        json!({ "format": format, "fallback": fallback, "payload": to_json(payload) }).to_string();
    ["", fallback, &reference, ""].join(DELIMITER.as_str())
}

/// True if a text has a payload embedded for the browser's codec to decode. Such a text must not be truncated.
pub(crate) fn is_in(text: &str) -> bool {
    text.contains(DELIMITER.as_str())
}

/// Splits a text into repeating triples of plain text (0), fallback (1) and payload (2), and skips the `omitted` member
/// of each.
fn parts_without(text: &str, omitted: usize) -> impl Iterator<Item = &str> {
    let parts = text.split(DELIMITER.as_str()).enumerate();
    parts.filter(move |(n, _)| n % 3 != omitted).map(|(_, part)| part)
}

/// Replaces each codec-encoded payload that is embedded in a text with the fallback text shown until it is decoded.
pub(crate) fn fallback(text: &str) -> String {
    parts_without(text, 2).collect()
}

/// Builds the browser's template: plain texts and payloads alternate, separated by `~1`. A literal tilde becomes `~0`.
fn template(text: &str) -> String {
    let parts = parts_without(text, 1).map(|part| part.replace('~', "~0"));
    parts.collect::<Vec<_>>().join("~1")
}

/// Replaces the embedded payloads in HTML with their fallbacks, and adds templates if there is a codec. It relies on
/// `<`, `>` and `"` being escaped in all texts.
pub(crate) fn resolve(html: String, has_codec: bool) -> String {
    if !is_in(&html) {
        return html;
    }
    if !has_codec {
        return fallback(&html);
    }
    let element = |piece: &str| {
        let Some((tag, text)) = piece.split_once('>') else { return fallback(piece) };
        let name = tag.split(' ').next().unwrap_or_default();
        let tag = resolve_attributes(tag);
        if !is_in(text) {
            return format!("{tag}>{text}");
        }
        let (template, text) = (template(text), fallback(text));
        if TEXT_ONLY.contains(&name) {
            format!("{tag} data-encoded=\"{template}\">{text}")
        } else {
            format!("{tag}><span data-encoded=\"{template}\">{text}</span>")
        }
    };
    html.split('<').map(element).collect::<Vec<_>>().join("<")
}

fn resolve_attributes(tag: &str) -> String {
    let mut resolved = fallback(tag);
    let mut parts = tag.split('"');
    while let (Some(before), Some(value)) = (parts.next(), parts.next()) {
        let name = before.rsplit(' ').next().unwrap_or_default();
        if matches!(name, "title=" | "data-copy=") && is_in(value) {
            resolved += &format!(" data-encoded-{name}\"{}\"", template(value));
        }
    }
    resolved
}
