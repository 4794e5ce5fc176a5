//! Decodes text files, and finds characters that are unsafe to show.
//!
//! Windows tools put a byte-order mark before a text, and some save it as UTF-16.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Bytes that are no text in the encoding with this name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the text is not valid {0}")]
pub struct InvalidText(&'static str);

/// Decodes the text of a file: UTF-8 with or without a byte-order mark, or UTF-16 with one.
///
/// # Errors
/// If the text is invalid; names the encoding that was assumed.
pub fn read(raw: &[u8]) -> Result<String, InvalidText> {
    let (encoding, mark) = Encoding::for_bom(raw).unwrap_or((UTF_8, 0));
    encoding
        .decode_without_bom_handling_and_without_replacement(&raw[mark..])
        .map(Cow::into_owned)
        .ok_or_else(|| InvalidText(encoding.name()))
}

/// Returns UTF-8 text without its byte-order mark. The first character must be ASCII, as in JSON.
///
/// # Errors
/// If the text has another encoding; returns its name.
pub fn utf8(raw: &[u8]) -> Result<&[u8], &'static str> {
    match Encoding::for_bom(raw) {
        Some((encoding, mark)) if encoding == UTF_8 => Ok(&raw[mark..]),
        Some((other, _)) => Err(other.name()),
        None => match raw {
            [0, _, ..] => Err(UTF_16BE.name()),
            [_, 0, ..] => Err(UTF_16LE.name()),
            _ => Ok(raw),
        },
    }
}

/// Replaces the user and password of each URL in a message with `***`.
#[must_use]
pub fn without_credentials(message: &str) -> String {
    let mut parts = message.split("://");
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|c: char| c.is_whitespace() || "/\"".contains(c));
        match part[..end.unwrap_or(part.len())].rfind('@') {
            Some(at) => shown.extend(["://***", &part[at..]]),
            None => shown.extend(["://", part]),
        }
    }
    shown
}

/// True for characters that move the cursor, begin a command to the terminal, or reorder the text around them.
#[must_use]
pub fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A text in the encodings of different programs.
    fn in_each_encoding(text: &str, mark: bool) -> [Vec<u8>; 3] {
        let marked = format!("{}{text}", if mark { "\u{feff}" } else { "" });
        let units = || marked.encode_utf16();
        [
            marked.clone().into_bytes(),
            units().flat_map(u16::to_le_bytes).collect(),
            units().flat_map(u16::to_be_bytes).collect(),
        ]
    }

    #[test]
    fn only_the_credentials_of_urls_are_hidden() {
        let shown = without_credentials("http://me@corp:pw@a:1/x, then s3://k:s@b");
        assert_eq!(shown, "http://***@a:1/x, then s3://***@b");
        for text in ["me@corp", "http://a/@b", "http://a me@corp", r#""http://a","7@host""#] {
            assert_eq!(without_credentials(text), text);
        }
    }

    #[test]
    fn text_decodes_from_utf8_and_utf16_with_byte_order_mark() {
        for text in ["", "a", "[grpc]\r\naddress = \"ü😀\"\r\n"] {
            for raw in in_each_encoding(text, true) {
                assert_eq!(read(&raw).as_deref(), Ok(text));
            }
            assert_eq!(read(text.as_bytes()).as_deref(), Ok(text));
        }
        assert_eq!(read(b"caf\xe9"), Err(InvalidText("UTF-8")));
        assert_eq!(read(b"\xff\xfea"), Err(InvalidText("UTF-16LE")));
        assert_eq!(InvalidText("UTF-8").to_string(), "the text is not valid UTF-8");
    }

    #[test]
    fn utf8_check_names_detected_utf16_encoding() {
        for mark in [true, false] {
            let [utf8_, little, big] = in_each_encoding("{}", mark);
            assert_eq!(utf8(&utf8_), Ok(&b"{}"[..]));
            assert_eq!(utf8(&little), Err("UTF-16LE"));
            assert_eq!(utf8(&big), Err("UTF-16BE"));
        }
        assert_eq!(utf8(b""), Ok(&b""[..]));
    }
}
