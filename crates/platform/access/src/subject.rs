//! Subjects of certificates as people write them.
//!
//! `openssl x509 -subject` prints `O = Acme, CN = worker`, or `CN=worker,O=Acme` in the order of RFC 2253. Older
//! versions of OpenSSL print `/O=Acme/CN=worker`, and so do the logs of this server.

/// Bytes that a printed subject has a backslash before.
const ESCAPED: &[u8] = b",+\"\\<>;=# ";

/// Splits a subject into names and values of attributes, in any of the forms above. Checks no names.
///
/// # Errors
/// If a part is not `NAME=VALUE`; returns that part.
pub(crate) fn attributes(text: &str) -> Result<Vec<(String, String)>, String> {
    let text = text.trim();
    let text = text.strip_prefix("subject=").unwrap_or(text).trim();
    let is_path = text.starts_with('/');
    let mut parts = if is_path { Vec::new() } else { printed_parts(text) };
    let is_printed = parts.len() > 1;
    if !is_printed {
        parts = text.strip_prefix('/').unwrap_or(text).split('/').collect();
    }
    let attribute = |part: &str| {
        let (name, value) = part.split_once('=').ok_or_else(|| part.to_owned())?;
        let (name, value) = (name.trim(), value.trim());
        let value = if is_path { value.to_owned() } else { unescape(value) };
        if value.is_empty() { Err(part.to_owned()) } else { Ok((name.to_owned(), value)) }
    };
    parts.into_iter().map(attribute).collect()
}

/// Splits at each comma or plus that an attribute follows. Others belong to a value, as in `O=Acme, Inc.`.
fn printed_parts(text: &str) -> Vec<&str> {
    let (mut parts, mut start) = (Vec::new(), 0);
    let (mut is_quoted, mut is_escaped) = (false, false);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_quoted = !is_quoted,
            b',' | b'+' if !is_quoted && begins_attribute(&text[at + 1..]) => {
                parts.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    parts
}

fn begins_attribute(text: &str) -> bool {
    let Some((name, _)) = text.split_once('=') else { return false };
    let name = name.trim();
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'.')
}

/// The value without quotes and backslashes. `\C3\BC` stands for a character that is not ASCII. A backslash before
/// anything else is one, as in `DOMAIN\user`.
fn unescape(text: &str) -> String {
    let in_quotes = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let raw = in_quotes.unwrap_or(text).as_bytes();
    let (mut value, mut at) = (Vec::new(), 0);
    while let Some(byte) = raw.get(at) {
        let after = raw.get(at + 1);
        let code = raw.get(at + 1..at + 3).and_then(|code| std::str::from_utf8(code).ok());
        let code = code.and_then(|code| u8::from_str_radix(code, 16).ok());
        let (byte, length) = match (byte, after, code) {
            (b'\\', Some(after), _) if ESCAPED.contains(after) => (*after, 2),
            (b'\\', _, Some(code)) if !code.is_ascii() => (code, 3),
            _ => (*byte, 1),
        };
        value.push(byte);
        at += length;
    }
    String::from_utf8(value).unwrap_or_else(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn certificate_subject_parses_in_all_common_notations() {
        for (text, expected) in [
            ("/O=Acme/CN=worker", "O=Acme|CN=worker"),
            ("O=Acme/CN=worker", "O=Acme|CN=worker"),
            ("O = Acme, CN = worker", "O=Acme|CN=worker"),
            ("subject=O = Acme, CN = worker", "O=Acme|CN=worker"),
            ("subject= /O=Acme/CN=worker", "O=Acme|CN=worker"),
            ("CN=worker,O=Acme", "CN=worker|O=Acme"),
            ("OU = a + CN = b", "OU=a|CN=b"),
            ("O = \"Acme, Inc.\", CN = worker", "O=Acme, Inc.|CN=worker"),
            ("CN=worker,O=Acme\\, Inc.", "CN=worker|O=Acme, Inc."),
            ("O=Acme, Inc.", "O=Acme, Inc."),
            ("/O=Acme, Inc./CN=worker", "O=Acme, Inc.|CN=worker"),
            ("O = M\\C3\\BCller, CN = a", "O=Müller|CN=a"),
            ("CN=DOMAIN\\admin", "CN=DOMAIN\\admin"),
        ] {
            let found = attributes(text).unwrap();
            let found: Vec<String> = found.iter().map(|(n, v)| format!("{n}={v}")).collect();
            assert_eq!(found.join("|"), expected, "{text}");
        }
        for text in ["", "a", "CN=", "/CN=a/b", "O = a, CN ="] {
            assert!(attributes(text).is_err(), "{text}");
        }
    }
}
