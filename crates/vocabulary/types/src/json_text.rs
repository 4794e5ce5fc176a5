//! Lays out JSON without parsing it into values, so that numbers keep their digits and keys their order.

use std::fmt::Write as _;

use serde_json::value::RawValue;

use crate::text::is_unsafe;

/// Values that are nested deeper stay on one line, so that the output is proportional to the input.
const DEPTH_MAX: usize = 32;
/// [`JsonStyle::Folded`] keeps an object or list on one line up to this column.
const FOLDED_WIDTH: usize = 64;

/// How JSON is laid out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonStyle {
    /// For programs: no spaces.
    Compact,
    /// For programs: a line for each value.
    Indented,
    /// For reading: one line, with characters in place of `\u` escapes.
    Line,
    /// For reading: like `Line` for short objects and lists, and like `Indented` for long ones.
    Folded,
}

/// True if the text is one JSON value.
#[must_use]
pub fn is_valid(text: &str) -> bool {
    serde_json::from_str::<&RawValue>(text).is_ok()
}

/// A text in a style. `None` if it is not JSON.
#[must_use]
pub fn format(text: &str, style: JsonStyle) -> Option<String> {
    is_valid(text).then(|| JsonLayout::new(style).format(text))
}

/// Lays out valid JSON, whole or in pieces that end between two values. Escapes what terminals would obey.
#[derive(Debug)]
pub struct JsonLayout {
    style: JsonStyle,
    depth: usize,
    /// True between an opening bracket and what follows it.
    is_opening: bool,
}

impl JsonLayout {
    /// A layout at the start of a text.
    #[must_use]
    pub fn new(style: JsonStyle) -> Self {
        Self { style, depth: 0, is_opening: false }
    }

    /// Lays out the next piece.
    pub fn format(&mut self, mut json: &str) -> String {
        let mut out = String::with_capacity(json.len());
        while let Some((token, rest)) = split_token(json) {
            let may_fold = self.style == JsonStyle::Folded && matches!(token, "{" | "[");
            json = match may_fold.then(|| self.fold(json)).flatten() {
                Some((line, rest)) => {
                    self.push(&line, &mut out);
                    rest
                }
                None => {
                    self.push(token, &mut out);
                    rest
                }
            };
        }
        out
    }

    /// The object or list that `json` begins with, as one line, and the text after it. `None` if it needs more lines.
    fn fold<'a>(&self, mut json: &'a str) -> Option<(String, &'a str)> {
        let (mut layout, mut line) = (Self::new(JsonStyle::Line), String::new());
        loop {
            let (token, rest) = split_token(json)?;
            if line.ends_with('{') != (token == "}") {
                line.push(' ');
            }
            layout.push(token, &mut line);
            // The outermost object shows each of its fields on a line, as forms do.
            let is_form =
                self.depth == 0 && layout.depth == 1 && token == "," && line.starts_with('{');
            if is_form || 2 * self.depth + line.chars().count() > FOLDED_WIDTH {
                return None;
            }
            if layout.depth == 0 {
                return Some((line, rest));
            }
            json = rest;
        }
    }

    fn push(&mut self, token: &str, out: &mut String) {
        let is_closing = matches!(token, "}" | "]");
        self.depth = self.depth.saturating_sub(usize::from(is_closing));
        // An empty object or list stays on its line.
        if self.is_opening != is_closing {
            self.break_line(out);
        }
        let is_for_reading = matches!(self.style, JsonStyle::Line | JsonStyle::Folded);
        let readable = (is_for_reading && token.contains("\\u"))
            .then(|| serde_json::to_string(&serde_json::from_str::<String>(token).ok()?).ok());
        for c in readable.flatten().as_deref().unwrap_or(token).chars() {
            match is_unsafe(c) {
                true => _ = write!(out, "\\u{:04x}", u32::from(c)),
                false => out.push(c),
            }
        }
        self.is_opening = matches!(token, "{" | "[");
        self.depth += usize::from(self.is_opening);
        match (token, self.style) {
            (_, JsonStyle::Compact) => {}
            (":", _) | (",", JsonStyle::Line) => out.push(' '),
            (",", _) => self.break_line(out),
            _ => {}
        }
    }

    fn break_line(&self, out: &mut String) {
        if matches!(self.style, JsonStyle::Indented | JsonStyle::Folded) && self.depth <= DEPTH_MAX
        {
            out.push('\n');
            out.push_str(&"  ".repeat(self.depth));
        }
    }
}

/// The first punctuation mark, string, number or literal, and the text after it.
fn split_token(json: &str) -> Option<(&str, &str)> {
    const MARKS: [char; 6] = ['{', '}', '[', ']', ',', ':'];
    let json = json.trim_ascii_start();
    let length = match json.chars().next()? {
        '"' => {
            let mut end = 1;
            while *json.as_bytes().get(end)? != b'"' {
                end += if json.as_bytes()[end] == b'\\' { 2 } else { 1 };
            }
            end + 1
        }
        mark if MARKS.contains(&mark) => 1,
        _ => {
            json.find(|c: char| MARKS.contains(&c) || c.is_ascii_whitespace()).unwrap_or(json.len())
        }
    };
    Some(json.split_at(length))
}

#[cfg(test)]
mod tests {
    use super::{JsonStyle::*, *};

    #[test]
    fn layout_of_deep_json_is_proportional_to_it() {
        let nested = |open: &str, close: &str| open.repeat(10_000) + "1" + &close.repeat(10_000);
        for json in [nested("[", "]"), nested("{\"\":", "}")] {
            for style in [Indented, Line, Folded] {
                let text = JsonLayout::new(style).format(&json);
                assert!(text.len() < 3 * json.len());
                assert_eq!(JsonLayout::new(Compact).format(&text), json);
            }
        }
    }

    #[test]
    fn styles_for_programs_preserve_values() {
        let json =
            "{ \"a\" :[ ],\n\"b\\\\\":[{},\"x\\\", \u{9b}\",123456789012345678901234567890]}";
        let compact = r#"{"a":[],"b\\":[{},"x\", \u009b",123456789012345678901234567890]}"#;
        assert_eq!(format(json, Compact).as_deref(), Some(compact));
        let indented = "{\n  \"a\": [],\n  \"b\": [\n    1,\n    {}\n  ]\n}";
        assert_eq!(format(r#"{"a":[],"b":[1,{}]}"#, Indented).as_deref(), Some(indented));
    }

    #[test]
    fn folded_style_keeps_short_containers_on_one_line() {
        let json = r#"{"order":84213,"items":[{"sku":"LAMP-0419","count":2}],"total":{"sum":1.4}}"#;
        let folded = "{\n  \"order\": 84213,\n  \"items\": [{ \"sku\": \"LAMP-0419\", \"count\": 2 }],\n  \
                      \"total\": { \"sum\": 1.4 }\n}";
        assert_eq!(format(json, Folded).as_deref(), Some(folded));
        assert_eq!(format(r#" {"a":[1,2]}"#, Folded).as_deref(), Some(r#"{ "a": [1, 2] }"#));
    }

    #[test]
    fn styles_for_reading_preserve_numbers_key_order_and_duplicates() {
        let json = r#"{"z":1.10,"a":123456789012345678901234567890,"z":"\u00dc \"\\ \n\u202e"}"#;
        let line = r#"{"z": 1.10, "a": 123456789012345678901234567890, "z": "Ü \"\\ \n\u202e"}"#;
        assert_eq!(format(json, Line).as_deref(), Some(line));
        assert_eq!(format(r#""hi""#, Folded).as_deref(), Some(r#""hi""#));
    }

    #[test]
    fn invalid_json_is_not_formatted() {
        for bad in ["", "{", "{\"a\":1,}", "hello", "1 2"] {
            assert_eq!(format(bad, Folded), None, "{bad}");
        }
    }
}
