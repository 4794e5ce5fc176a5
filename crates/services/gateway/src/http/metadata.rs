//! Selects the request headers that become the call's gRPC metadata.

use everspan_rpcs::TIMEOUT;

/// Prefix of headers that clients want to pass as metadata.
const PREFIX: &str = "grpc-metadata-";
/// Headers that are passed as metadata under their own names.
const FORWARDED: [&str; 8] = [
    "authorization",
    "authorization-extras",
    "client-name",
    "client-version",
    "supported-features",
    "traceparent",
    "tracestate",
    "x-forwarded-for",
];
/// Names that gRPC itself uses. [`PREFIX`] cannot set them.
const RESERVED: [&str; 5] = ["te", "content-type", "content-length", "host", "connection"];

/// The metadata of a call, with lower-case names.
pub(crate) fn of_request<'h>(
    headers: impl Iterator<Item = (&'h str, &'h [u8])>,
) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for (name, value) in headers {
        let name = name.to_ascii_lowercase();
        let name = match name.strip_prefix(PREFIX) {
            Some(rest) if is_name(rest) => rest.to_owned(),
            None if name == TIMEOUT || FORWARDED.contains(&name.as_str()) => name,
            _ => continue,
        };
        // Skip other values, as the Temporal server does.
        let text = std::str::from_utf8(value).ok().filter(|v| v.bytes().all(is_printable));
        all.extend(text.map(|text| (name, text.to_owned())));
    }
    all
}

fn is_name(name: &str) -> bool {
    let is_part = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
    !name.is_empty()
        && name.bytes().all(is_part)
        && !name.starts_with("grpc-")
        && !RESERVED.contains(&name)
}

fn is_printable(b: u8) -> bool {
    (0x20..=0x7e).contains(&b)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(headers: &[(&str, &str)]) -> Vec<(String, String)> {
        of_request(headers.iter().map(|(n, v)| (*n, v.as_bytes())))
    }

    fn pairs(all: &[(&str, &str)]) -> Vec<(String, String)> {
        all.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect()
    }

    #[test]
    fn allowed_http_headers_are_forwarded_as_grpc_metadata() {
        let headers = [
            ("Authorization", "Bearer x"),
            ("Grpc-Metadata-Tenant", "a"),
            ("Client-Name", "mine"),
            ("Supported-Features", "b,c"),
            ("Grpc-Timeout", "5S"),
        ];
        let expected = [
            ("authorization", "Bearer x"),
            ("tenant", "a"),
            ("client-name", "mine"),
            ("supported-features", "b,c"),
            ("grpc-timeout", "5S"),
        ];
        assert_eq!(of(&headers), pairs(&expected));
    }

    #[test]
    fn other_http_headers_are_not_forwarded_as_grpc_metadata() {
        for header in [
            ("Cookie", "a=b"),
            ("Tenant", "a"),
            ("Grpc-Metadata-", "a"),
            ("Grpc-Metadata-Grpc-Encoding", "gzip"),
            ("Grpc-Metadata-Te", "a"),
            ("Grpc-Metadata-a!b", "a"),
            ("Authorization", "ä"),
        ] {
            assert_eq!(of(&[header]), [], "{header:?}");
        }
    }
}
