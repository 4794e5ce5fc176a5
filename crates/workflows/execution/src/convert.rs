//! Conversions between the API's types and this crate's.

use std::time::Duration;

use bytes::Bytes;
use everspan_proto::{
    common::{Memo, Payload, SearchAttributes},
    enums::{TaskQueueKind, TimeoutType, VersioningBehavior},
    failure::{
        ApplicationFailureInfo, Failure, ServerFailureInfo, TimeoutFailureInfo,
        failure::FailureInfo,
    },
    taskqueue::TaskQueue,
    workflow::{
        VersioningOverride,
        versioning_override::{Override, PinnedOverride, PinnedOverrideBehavior},
    },
};
use everspan_types::Version;
use prost::Message as _;

/// Upper bound for durations from the API; longer ones are clamped. 10,000 years would overflow arithmetic on
/// nanoseconds, 100 do not.
const DURATION_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// True for a task queue of the server itself. Only runs on such a queue may use one.
#[must_use]
pub fn is_internal_queue(name: &str) -> bool {
    name.starts_with("temporal-sys-per-ns-") || name == "temporal-sys-worker-controller-per-ns-tq"
}

/// Encodes a keyword for a search attribute.
#[must_use]
pub fn keyword(word: &str) -> Payload {
    attribute(b"Keyword", json_string(word))
}

/// Encodes a list of keywords for a search attribute.
#[must_use]
pub fn keyword_list(words: &[String]) -> Payload {
    let quoted: Vec<String> = words.iter().map(|word| json_string(word)).collect();
    json_list(&quoted)
}

/// Like [`keyword_list`], for keywords that are already encoded as JSON strings.
pub(crate) fn json_list(quoted: &[String]) -> Payload {
    attribute(b"KeywordList", format!("[{}]", quoted.join(",")))
}

/// True if a search attribute value is a list of several strings but has the type Keyword, as can happen in a history
/// from another server. The visibility index accepts such a list only with the type KeywordList.
pub(crate) fn is_mistyped_list(value: &Payload) -> bool {
    if value.data.first() != Some(&b'[') {
        return false;
    }
    let (mut quotes, mut is_escaped) = (0, false);
    for byte in &value.data {
        quotes += usize::from(*byte == b'"' && !is_escaped);
        is_escaped = *byte == b'\\' && !is_escaped;
    }
    quotes > 2 && value.metadata.get("type").is_some_and(|kind| kind == "Keyword")
}

pub(crate) fn retype_keyword_list(value: &mut Payload) {
    if is_mistyped_list(value) {
        value.metadata.insert("type".into(), "KeywordList".into());
    }
}

/// Encodes a time for a search attribute.
#[must_use]
pub fn datetime(at: &prost_types::Timestamp) -> Payload {
    attribute(b"Datetime", format!("\"{at}\""))
}

fn attribute(kind: &'static [u8], json: String) -> Payload {
    Payload {
        metadata: [
            ("encoding".to_owned(), Bytes::from_static(b"json/plain")),
            ("type".to_owned(), Bytes::from_static(kind)),
        ]
        .into(),
        data: json.into(),
        ..Payload::default()
    }
}

/// Encodes a JSON string.
pub(crate) fn json_string(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            c if c.is_control() => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// True if the value of a memo field or search attribute is empty, which deletes it: no data, or JSON for
/// null or an empty list.
#[must_use]
pub fn is_nil(payload: &Payload) -> bool {
    matches!(payload.data.as_ref(), b"" | b"null" | b"[]")
}

/// Removes empty fields from a memo. None if no field is left.
#[must_use]
pub fn memo_without_nil(memo: Option<&Memo>) -> Option<Memo> {
    let mut memo = memo?.clone();
    memo.fields.retain(|_, value| !is_nil(value));
    (!memo.fields.is_empty()).then_some(memo)
}

/// Removes empty search attributes. None if none is left.
#[must_use]
pub fn attributes_without_nil(attributes: Option<&SearchAttributes>) -> Option<SearchAttributes> {
    let mut attributes = attributes?.clone();
    attributes.indexed_fields.retain(|_, value| !is_nil(value));
    (!attributes.indexed_fields.is_empty()).then_some(attributes)
}

/// Converts a valid duration. A missing one is zero.
#[must_use]
pub fn duration(d: Option<&prost_types::Duration>) -> Duration {
    checked_duration(d).unwrap_or_default()
}

/// Error for a negative duration in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("negative duration")]
pub struct NegativeDuration;

/// Validates and converts a duration from a request. A missing one is zero.
///
/// # Errors
/// The error message of the Temporal server.
pub fn checked_duration(d: Option<&prost_types::Duration>) -> Result<Duration, NegativeDuration> {
    let Some(d) = d else { return Ok(Duration::ZERO) };
    let (Ok(seconds), Ok(nanos)) = (u64::try_from(d.seconds), u32::try_from(d.nanos)) else {
        return Err(NegativeDuration);
    };
    Ok((Duration::from_secs(seconds) + Duration::from_nanos(nanos.into())).min(DURATION_MAX))
}

/// Converts a duration to its protobuf form.
#[must_use]
pub fn proto_duration(d: Duration) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::try_from(d.as_secs()).unwrap_or(i64::MAX),
        // The value is below 10^9.
        nanos: d.subsec_nanos() as i32,
    }
}

/// Builds the protobuf form of a normal (not sticky) task queue.
#[must_use]
pub fn normal_queue(name: &str) -> TaskQueue {
    TaskQueue {
        name: name.to_owned(),
        kind: TaskQueueKind::Normal as i32,
        normal_name: String::new(),
    }
}

/// A worker's sticky queue, with its normal queue.
#[must_use]
pub fn sticky_queue(name: &str, normal: &str) -> TaskQueue {
    TaskQueue {
        name: name.to_owned(),
        kind: TaskQueueKind::Sticky as i32,
        normal_name: normal.to_owned(),
    }
}

/// Longest chain of causes in a failure. Protobuf messages decode only to a depth of 100, and the messages that enclose
/// the failure count too.
pub const CAUSES_MAX: usize = 50;

/// Drops causes that are too deeply nested to be decoded later.
pub fn cut_causes(failure: Option<&mut Failure>) {
    let Some(mut last) = failure else { return };
    for _ in 0..CAUSES_MAX {
        match last.cause.as_deref_mut() {
            Some(cause) => last = cause,
            None => return,
        }
    }
    last.cause = None;
}

/// A failure made by the server.
#[must_use]
pub fn server_failure(message: impl Into<String>, non_retryable: bool) -> Failure {
    Failure {
        message: message.into(),
        source: "Server".into(),
        failure_info: Some(FailureInfo::ServerFailureInfo(ServerFailureInfo { non_retryable })),
        ..Failure::default()
    }
}

/// A timeout detected by the server.
#[must_use]
pub fn timeout_failure(message: impl Into<String>, kind: TimeoutType) -> Failure {
    Failure {
        message: message.into(),
        source: "Server".into(),
        failure_info: Some(FailureInfo::TimeoutFailureInfo(TimeoutFailureInfo {
            timeout_type: kind as i32,
            last_heartbeat_details: None,
        })),
        ..Failure::default()
    }
}

/// Converts `SOME_PREFIX_BAD_START_TIMER` to `BadStartTimer`.
#[must_use]
pub fn camel(name: &str, prefix: &str) -> String {
    name.strip_prefix(prefix)
        .unwrap_or(name)
        .split('_')
        .flat_map(|word| {
            let (first, rest) = word.split_at(word.len().min(1));
            [first.to_owned(), rest.to_lowercase()]
        })
        .collect()
}

/// Converts a versioning override to the current API fields, the form that is stored and shown. Some SDKs set both the
/// deprecated and the current fields, but the current ones only in part. If both forms pin the run, the deprecated
/// fields supply the missing value.
#[allow(deprecated)]
pub(crate) fn normal_override(given: &VersioningOverride) -> VersioningOverride {
    let old = match given.behavior() {
        VersioningBehavior::AutoUpgrade => Some(Override::AutoUpgrade(true)),
        VersioningBehavior::Pinned => {
            let of_deployment = given.deployment.as_ref().map(|d| Version {
                deployment: d.series_name.clone(),
                build_id: d.build_id.clone(),
            });
            let version = of_deployment.or_else(|| Version::from_text(&given.pinned_version));
            Some(Override::Pinned(PinnedOverride {
                behavior: PinnedOverrideBehavior::Pinned as i32,
                version: version.map(|version| version.to_proto()),
            }))
        }
        VersioningBehavior::Unspecified => None,
    };
    let normal = match (given.r#override.clone(), old) {
        (Some(Override::Pinned(new)), Some(Override::Pinned(old))) => {
            Some(Override::Pinned(PinnedOverride {
                behavior: if new.behavior == 0 { old.behavior } else { new.behavior },
                version: new.version.or(old.version),
            }))
        }
        (None, Some(Override::Pinned(PinnedOverride { version: None, .. }))) => None,
        (new, old) => new.or(old),
    };
    VersioningOverride { r#override: normal, ..VersioningOverride::default() }
}

/// Truncates a failure that is stored between attempts to `limit` bytes. It keeps the type and the message first, then
/// the stack trace, then the causes.
#[must_use]
pub fn truncate_failure(failure: &Failure, limit: usize) -> Failure {
    if failure.encoded_len() <= limit {
        return failure.clone();
    }
    let mut left = limit;
    let mut wrapped = server_failure("Failure exceeds size limit.", false);
    wrapped.cause = Some(Box::new(cut(failure, &mut left, 20)));
    wrapped
}

fn cut(failure: &Failure, left: &mut usize, depth: usize) -> Failure {
    fn text(s: &str, left: &mut usize) -> String {
        let mut end = s.len().min(*left);
        while !s.is_char_boundary(end) {
            end -= 1;
        }
        *left = left.saturating_sub(end + 4);
        s[..end].to_owned()
    }
    let failure_info = match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(i)) => {
            Some(FailureInfo::ApplicationFailureInfo(ApplicationFailureInfo {
                r#type: text(&i.r#type, left),
                non_retryable: i.non_retryable,
                ..ApplicationFailureInfo::default()
            }))
        }
        Some(FailureInfo::ServerFailureInfo(i)) => {
            Some(FailureInfo::ServerFailureInfo(ServerFailureInfo {
                non_retryable: i.non_retryable,
            }))
        }
        _ => None,
    };
    Failure {
        failure_info,
        source: text(&failure.source, left),
        message: text(&failure.message, left),
        stack_trace: text(&failure.stack_trace, left),
        cause: match &failure.cause {
            Some(cause) if *left > 4 && depth > 0 => Some(Box::new(cut(cause, left, depth - 1))),
            _ => None,
        },
        ..Failure::default()
    }
}

pub(crate) fn some_duration(d: std::time::Duration) -> Option<prost_types::Duration> {
    (!d.is_zero()).then(|| proto_duration(d))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use everspan_proto::history::{
        History, HistoryEvent, NexusOperationFailedEventAttributes, history_event::Attributes,
    };
    use prost::Message;

    use super::*;

    #[test]
    fn history_with_deeply_nested_failure_decodes_after_deep_causes_are_dropped() {
        let mut failure = server_failure("first", false);
        for n in 0..98 {
            failure =
                Failure { cause: Some(Box::new(failure)), ..server_failure(n.to_string(), false) };
        }
        let history = |failure: Failure| {
            let failure = Some(Failure { cause: Some(Box::new(failure)), ..Failure::default() });
            let attributes = NexusOperationFailedEventAttributes { failure, ..Default::default() };
            let attributes = Some(Attributes::NexusOperationFailedEventAttributes(attributes));
            History { events: vec![HistoryEvent { attributes, ..HistoryEvent::default() }] }
        };
        assert!(History::decode(&*history(failure.clone()).encode_to_vec()).is_err());
        cut_causes(Some(&mut failure));
        assert_eq!(failure.message, "97");
        assert!(History::decode(&*history(failure).encode_to_vec()).is_ok());
    }
}
