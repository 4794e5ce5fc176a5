//! Formats API values as human-readable text. The printer escapes them.

use std::{collections::HashMap, time::SystemTime};

use base64::{Engine, prelude::BASE64_STANDARD};
use everspan_proto::{
    common::{Payload, Payloads},
    enums::WorkflowExecutionStatus,
    failure::{Failure, failure::FailureInfo},
};
use everspan_types::json_text::{self, JsonLayout, JsonStyle};
use prost_types::Timestamp;

use super::flags::TimeFormat;

/// `EVENT_TYPE_TIMER_FIRED` without the prefix, as `TimerFired`.
pub(crate) fn enum_name(name: &str, prefix: &str) -> String {
    let words = name.strip_prefix(prefix).unwrap_or(name).split('_');
    let words = words.filter_map(|word| word.split_at_checked(1));
    words.map(|(first, rest)| format!("{first}{}", rest.to_ascii_lowercase())).collect()
}

pub(crate) fn status(status: WorkflowExecutionStatus) -> String {
    enum_name(status.as_str_name(), "WORKFLOW_EXECUTION_STATUS_")
}

/// Empty if there is no time.
pub(crate) fn time(time: Option<Timestamp>, format: TimeFormat) -> String {
    let Some(time) = time.filter(|time| time.seconds > 0) else { return String::new() };
    match format {
        TimeFormat::Raw => time.to_string(),
        TimeFormat::Iso => Timestamp { nanos: 0, ..time }.to_string(),
        TimeFormat::Relative => {
            let ago = Timestamp::from(SystemTime::now()).seconds - time.seconds;
            match ago {
                0 => "now".into(),
                1.. => format!("{} ago", span(ago.unsigned_abs())),
                _ => format!("in {}", span(ago.unsigned_abs())),
            }
        }
    }
}

/// A number of seconds, for reading.
pub(crate) fn span(seconds: u64) -> String {
    everspan_types::duration::rough(std::time::Duration::from_secs(seconds))
}

/// JSON as it is. Other payloads appear with their encoding and size, and their data in base64.
pub(crate) fn payload(payload: &Payload) -> String {
    let encoding = payload.metadata.get("encoding").map(|raw| String::from_utf8_lossy(raw));
    let encoding = encoding.unwrap_or("no encoding".into());
    match std::str::from_utf8(&payload.data) {
        _ if encoding == "binary/null" => "null".into(),
        Ok(text) if encoding.starts_with("json/") && json_text::is_valid(text) => {
            JsonLayout::new(JsonStyle::Compact).format(text)
        }
        _ => {
            let (size, data) = (payload.data.len(), BASE64_STANDARD.encode(&payload.data));
            format!("({encoding}, {size} bytes, base64) {data}")
        }
    }
}

pub(crate) fn payloads(all: Option<&Payloads>) -> String {
    let each: Vec<String> = all.iter().flat_map(|all| &all.payloads).map(payload).collect();
    each.join(", ")
}

/// A summary or details, which SDKs send as a JSON string.
pub(crate) fn prose(text: Option<&Payload>) -> String {
    let read =
        |text: &Payload| serde_json::from_slice(&text.data).unwrap_or_else(|_| payload(text));
    text.map(read).unwrap_or_default()
}

/// A line of `KEY=VALUE` for each entry.
pub(crate) fn entries(map: Option<&HashMap<String, Payload>>) -> String {
    let line = |(key, value): (&String, &Payload)| format!("{key}={}", payload(value));
    let mut lines: Vec<String> = map.into_iter().flatten().map(line).collect();
    lines.sort();
    lines.join("\n")
}

fn causes(failure: Option<&Failure>) -> impl Iterator<Item = &Failure> {
    std::iter::successors(failure, |failure| failure.cause.as_deref())
}

/// A field that an SDK may have moved into a payload, for a codec.
fn failure_field(failure: &Failure, name: &str, plain: &str) -> String {
    let moved = failure.encoded_attributes.as_ref().and_then(|payload| {
        let fields: serde_json::Value = serde_json::from_slice(&payload.data).ok()?;
        fields[name].as_str().map(str::to_owned)
    });
    moved.unwrap_or_else(|| plain.to_owned())
}

fn headline(failure: &Failure) -> String {
    let message = failure_field(failure, "message", &failure.message);
    match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(info)) if !info.r#type.is_empty() => {
            format!("{}: {message}", info.r#type)
        }
        _ => message,
    }
}

/// The messages of a failure and its causes.
pub(crate) fn failure_line(failure: Option<&Failure>) -> String {
    causes(failure).map(headline).collect::<Vec<_>>().join(": ")
}

/// A failure and its causes, with their stack traces.
pub(crate) fn failure(failure: Option<&Failure>) -> String {
    let one = |failure: &Failure| {
        let trace = failure_field(failure, "stack_trace", &failure.stack_trace);
        format!("{}\n{trace}", headline(failure)).trim_end().to_owned()
    };
    causes(failure).map(one).collect::<Vec<_>>().join("\nCaused by: ")
}
