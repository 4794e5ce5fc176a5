//! Headers and status codes of the Nexus protocol.

use std::time::Duration;

use actix_web::http::header::HttpDate;
use everspan_execution::nexus::link;
use everspan_proto::{common::Link, nexus_api};
use everspan_types::Time;
use http::{HeaderMap, HeaderName, HeaderValue};
use tonic::Code;

/// State of an operation: `succeeded`, `failed` or `canceled`.
pub const STATE: &str = "nexus-operation-state";
/// The handler's token for an operation that it started.
pub const TOKEN: &str = "nexus-operation-token";
/// Start time of an operation, as an HTTP date.
pub const START_TIME: &str = "nexus-operation-start-time";
/// Close time of an operation, as in RFC 3339.
pub const CLOSE_TIME: &str = "nexus-operation-close-time";
/// Links to related resources.
pub const LINK: &str = "nexus-link";
/// Makes a start idempotent.
pub const REQUEST_ID: &str = "nexus-request-id";
/// Whether to retry after a handler error, whatever its type.
pub const RETRYABLE: &str = "nexus-request-retryable";
/// Prefix of headers that the completion must return.
pub const CALLBACK_PREFIX: &str = "nexus-callback-";
/// Timeout for the response.
pub const REQUEST_TIMEOUT: &str = "request-timeout";
/// Source of a failure. It is [`OF_WORKER`], or missing if the server itself failed.
pub const FAILURE_SOURCE: &str = "temporal-nexus-failure-source";
/// Set by callers that read a handler error as a failure of its own. Others take the type from the status, and
/// expect the cause in the body.
pub const FAILURE_SUPPORT: &str = "temporal-nexus-failure-support";
/// [`FAILURE_SOURCE`] of the called worker's failures.
pub const OF_WORKER: &str = "worker";
/// Status of a response if the operation failed.
pub const UNSUCCESSFUL: u16 = 424;

/// Longest operation token that a handler may return; the Temporal server's default.
pub const OPERATION_TOKEN_MAX: usize = 4_096;

/// Types of handler errors, with HTTP status and gRPC code.
const KINDS: [(&str, u16, Code); 11] = [
    ("BAD_REQUEST", 400, Code::InvalidArgument),
    ("UNAUTHENTICATED", 401, Code::Unauthenticated),
    ("UNAUTHORIZED", 403, Code::PermissionDenied),
    ("NOT_FOUND", 404, Code::NotFound),
    ("REQUEST_TIMEOUT", 408, Code::DeadlineExceeded),
    ("CONFLICT", 409, Code::AlreadyExists),
    ("RESOURCE_EXHAUSTED", 429, Code::ResourceExhausted),
    ("INTERNAL", 500, Code::Internal),
    ("NOT_IMPLEMENTED", 501, Code::Unimplemented),
    ("UNAVAILABLE", 503, Code::Unavailable),
    ("UPSTREAM_TIMEOUT", 520, Code::DeadlineExceeded),
];

/// The type of a handler error, by its HTTP status.
pub fn kind_of(status: u16) -> Option<&'static str> {
    KINDS.iter().find(|(_, known, _)| *known == status).map(|(kind, ..)| *kind)
}

/// HTTP status of a handler error.
pub fn status_of(kind: &str) -> u16 {
    KINDS.iter().find(|(known, ..)| *known == kind).map_or(500, |(_, status, _)| *status)
}

/// The gRPC code for an HTTP status.
pub fn code_of(status: u16) -> Code {
    match KINDS.iter().find(|(_, known, _)| *known == status) {
        Some((.., code)) => *code,
        // For example, a body that is too large.
        None if status < 500 => Code::InvalidArgument,
        None => Code::Internal,
    }
}

/// Adds a field to a header, unless its value is invalid.
pub fn set(header: &mut HeaderMap, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
        header.insert(name, value);
    }
}

/// Reads a field of a header. Returns an empty text if it is missing.
pub fn get<'h>(header: &'h HeaderMap, name: &str) -> &'h str {
    header.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Adds links in the form `<URL>; type="TYPE"`.
pub fn add_links<'l>(header: &mut HeaderMap, links: impl IntoIterator<Item = &'l nexus_api::Link>) {
    for nexus_api::Link { url, r#type } in links {
        if let Ok(value) = HeaderValue::try_from(format!("<{url}>; type=\"{type}\"")) {
            header.append(LINK, value);
        }
    }
}

/// Reads the links of a header. Skips malformed ones, because links are only informational.
pub fn links(header: &HeaderMap) -> Vec<nexus_api::Link> {
    let values = header.get_all(LINK).iter().filter_map(|value| value.to_str().ok());
    // A comma within a URL is not followed by a bracket.
    let one = |text: &str| {
        let (url, parameters) = text.trim().strip_prefix('<')?.split_once('>')?;
        let mut parameters = parameters.split(';').filter_map(|pair| pair.split_once('='));
        let (_, kind) = parameters.find(|(name, _)| name.trim() == "type")?;
        let kind = kind.trim().trim_matches('"').to_owned();
        Some(nexus_api::Link { url: url.trim().to_owned(), r#type: kind })
    };
    values.flat_map(|value| split_links(value).into_iter().filter_map(one)).collect()
}

/// Splits `<A>; type="a", <B>; type="b"` at the commas between links.
fn split_links(value: &str) -> Vec<&str> {
    let (mut parts, mut start, mut is_url) = (Vec::new(), 0, false);
    for (at, letter) in value.char_indices() {
        match letter {
            '<' => is_url = true,
            '>' => is_url = false,
            ',' if !is_url => {
                parts.push(&value[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&value[start..]);
    parts
}

/// Reads the links to events from a header.
pub fn event_links(header: &HeaderMap) -> Vec<Link> {
    links(header).iter().filter_map(link::from_nexus).collect()
}

/// Parses a duration: a number with `ms`, `s` or `m`.
pub fn duration(text: &str) -> Option<Duration> {
    let unit = text.find(|c: char| !c.is_ascii_digit() && c != '.')?;
    let (number, unit) = text.split_at(unit);
    let seconds = match unit {
        "ms" => 0.001,
        "s" => 1.0,
        "m" => 60.0,
        _ => return None,
    };
    Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()
}

/// Formats a duration in milliseconds.
pub fn millis(time: Duration) -> String {
    format!("{}ms", time.as_millis())
}

/// Formats a time as an HTTP date.
pub fn http_date(time: Time) -> String {
    let since_epoch = Duration::from_nanos(time.as_nanos());
    HttpDate::from(std::time::UNIX_EPOCH + since_epoch).to_string()
}

/// Parses an HTTP date.
pub fn parse_http_date(text: &str) -> Option<Time> {
    let date: std::time::SystemTime = text.parse::<HttpDate>().ok()?.into();
    let since_epoch = date.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(Time::ZERO + since_epoch)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn nexus_links_round_trip_through_headers() {
        let link = |url: &str, kind: &str| nexus_api::Link { url: url.into(), r#type: kind.into() };
        let given = vec![link("temporal:///a?b=c,d", "one.Kind"), link("https://e", "two")];
        let mut header = HeaderMap::new();
        add_links(&mut header, &given);
        assert_eq!(links(&header), given);
        let mut joined = HeaderMap::new();
        let text = "<temporal:///a?b=c,d>; type=\"one.Kind\", <https://e>; x=y; type=two, nonsense";
        joined.insert(LINK, text.parse().unwrap());
        assert_eq!(links(&joined), given);
    }

    #[test]
    fn nexus_header_durations_and_dates_are_parsed() {
        for (text, millis) in [("10ms", 10), ("1.5s", 1_500), ("2m", 120_000)] {
            assert_eq!(duration(text), Some(Duration::from_millis(millis)));
        }
        for text in ["", "1", "s", "1h", "-1s", "1 s"] {
            assert_eq!(duration(text), None, "{text}");
        }
        let time = Time::from_millis(784_111_777_000);
        assert_eq!(http_date(time), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(parse_http_date(&http_date(time)), Some(time));
    }
}
