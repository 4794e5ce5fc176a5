//! JSON as text. Payloads are never parsed into numbers, so each digit survives.

use std::{collections::BTreeMap, fmt::Write as _};

use everspan_client::terminal::is_unsafe;
use serde_json::value::RawValue;

/// Values that are nested deeper stay on one line, so that the output is proportional to the input.
const DEPTH_MAX: usize = 32;
/// Longest path that [`flatten`] extends, in bytes, for the same reason.
const PATH_BYTES_MAX: usize = 128;

/// The fields of an object, with their JSON texts.
#[derive(Debug, Default)]
pub(crate) struct JsonObject(Vec<String>);

impl JsonObject {
    /// Begins with the fields of an object.
    pub(crate) fn from_object(object: &str) -> Self {
        let fields = object.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        Self(fields.filter(|fields| !fields.is_empty()).map(str::to_owned).into_iter().collect())
    }

    pub(crate) fn json(mut self, name: &str, json: &str) -> Self {
        self.0.push(format!("\"{name}\":{json}"));
        self
    }

    pub(crate) fn text(self, name: &str, text: &str) -> Self {
        self.json(name, &serde_json::Value::from(text).to_string())
    }

    pub(crate) fn finish(self) -> String {
        format!("{{{}}}", self.0.join(","))
    }
}

/// Lays out valid JSON, whole or in pieces that end between two values. Escapes what terminals would obey.
#[derive(Debug)]
pub(crate) struct JsonLayout {
    is_pretty: bool,
    depth: usize,
    /// True between an opening bracket and what follows it.
    is_opening: bool,
}

impl JsonLayout {
    pub(crate) fn new(is_pretty: bool) -> Self {
        Self { is_pretty, depth: 0, is_opening: false }
    }

    pub(crate) fn format(&mut self, json: &str) -> String {
        let mut out = String::with_capacity(json.len());
        let mut chars = json.chars();
        while let Some(c) = chars.next() {
            if c.is_ascii_whitespace() {
                continue;
            }
            let is_closing = matches!(c, '}' | ']');
            self.depth = self.depth.saturating_sub(usize::from(is_closing));
            // An empty object or list stays on its line.
            if self.is_opening != is_closing {
                self.break_line(&mut out);
            }
            out.push(c);
            self.is_opening = matches!(c, '{' | '[');
            self.depth += usize::from(self.is_opening);
            match c {
                ',' => self.break_line(&mut out),
                ':' if self.is_pretty => out.push(' '),
                '"' => copy_string(&mut chars, &mut out),
                _ => {}
            }
        }
        out
    }

    fn break_line(&self, out: &mut String) {
        if self.is_pretty && self.depth <= DEPTH_MAX {
            out.push('\n');
            out.push_str(&"  ".repeat(self.depth));
        }
    }
}

/// Copies a string from behind its opening quote.
fn copy_string(chars: &mut std::str::Chars<'_>, out: &mut String) {
    while let Some(c) = chars.next() {
        if is_unsafe(c) {
            let _ = write!(out, "\\u{:04x}", u32::from(c));
            continue;
        }
        out.push(c);
        match c {
            '\\' => out.extend(chars.next()),
            '"' => return,
            _ => {}
        }
    }
}

pub(crate) fn is_valid(text: &str) -> bool {
    serde_json::from_str::<&RawValue>(text).is_ok()
}

/// Each value in valid JSON with its path, such as `input[0].name`. Strings lose their quotes.
pub(crate) fn flatten(json: &str) -> Vec<(String, String)> {
    fn walk(path: String, json: &str, found: &mut Vec<(String, String)>) {
        // Each level lengthens the path, so this bounds the recursion too.
        let nested = if path.len() <= PATH_BYTES_MAX { json } else { "" };
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(nested).unwrap_or_default();
        let items: Vec<&RawValue> = serde_json::from_str(nested).unwrap_or_default();
        for (name, value) in &fields {
            let dot = if path.is_empty() && !name.is_empty() { "" } else { "." };
            walk(format!("{path}{dot}{name}"), value.get(), found);
        }
        for (at, item) in items.iter().enumerate() {
            walk(format!("{path}[{at}]"), item.get(), found);
        }
        if fields.is_empty() && items.is_empty() {
            found.push((path, serde_json::from_str(json).unwrap_or_else(|_| json.to_owned())));
        }
    }
    let mut found = Vec::new();
    walk(String::new(), json, &mut found);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_for_deep_or_wide_json_is_proportional_to_it() {
        let nested = |open: &str, close: &str| open.repeat(100_000) + "1" + &close.repeat(100_000);
        let wide = format!("{{\"{}\":[{}1]}}", "k".repeat(100_000), "1,".repeat(50_000));
        for json in [nested("[", "]"), nested("{\"\":", "}"), wide] {
            let pretty = JsonLayout::new(true).format(&json);
            assert!(pretty.len() < 3 * json.len());
            assert_eq!(JsonLayout::new(false).format(&pretty), json);
            let flat: usize =
                flatten(&json).iter().map(|(path, value)| path.len() + value.len()).sum();
            assert!((json.len() / 2..2 * json.len()).contains(&flat));
        }
    }

    #[test]
    fn compact_and_pretty_json_layouts_preserve_values() {
        let json =
            "{ \"a\" :[ ],\n\"b\\\\\":[{},\"x\\\", \u{9b}\",123456789012345678901234567890]}";
        let compact = r#"{"a":[],"b\\":[{},"x\", \u009b",123456789012345678901234567890]}"#;
        assert_eq!(JsonLayout::new(false).format(json), compact);
        let pretty = JsonLayout::new(true).format(r#"{"a":[],"b":[1,{}]}"#);
        assert_eq!(pretty, "{\n  \"a\": [],\n  \"b\": [\n    1,\n    {}\n  ]\n}");
    }
}
