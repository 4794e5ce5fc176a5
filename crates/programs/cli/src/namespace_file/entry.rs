//! Writes keys and values as TOML, one key on each line.

use std::{fmt::Write as _, time::Duration};

use everspan_client::terminal::is_unsafe;
use everspan_types::duration;
use serde_json::Value;

/// The lines of one table. Values that are empty, false or null are omitted.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct TomlEntry(Vec<String>);

impl TomlEntry {
    pub(super) fn put(&mut self, name: &str, value: impl Into<Value>) -> &mut Self {
        match value.into() {
            Value::Null | Value::Bool(false) => self,
            Value::String(text) if text.is_empty() => self,
            Value::Array(items) if items.is_empty() => self,
            value => self.put_at(&[name], &value),
        }
    }

    /// Adds a dotted key, whatever its value.
    pub(super) fn put_at(&mut self, path: &[&str], value: &Value) -> &mut Self {
        let path: Vec<String> = path.iter().map(|name| key(name)).collect();
        self.0.push(format!("{} = {}", path.join("."), write(value)));
        self
    }

    /// Adds a list, without brackets if it has one item.
    pub(super) fn put_list(&mut self, name: &str, items: Vec<String>) -> &mut Self {
        match <[String; 1]>::try_from(items) {
            Ok([only]) => self.put(name, only),
            Err(items) => self.put(name, items),
        }
    }

    pub(super) fn put_duration(&mut self, name: &str, value: Option<Duration>) -> &mut Self {
        self.put(name, value.map(duration::compact))
    }

    pub(super) fn lines(&self) -> &[String] {
        &self.0
    }

    /// The lines that only one of the two has, marked with `-` and `+`.
    pub(super) fn differences(old: &Self, new: &Self) -> Vec<String> {
        let only = |mark: char, one: &Self, other: &Self| -> Vec<String> {
            let own = one.0.iter().filter(|line| !other.0.contains(line));
            own.map(|line| format!("{mark} {line}")).collect()
        };
        [only('-', old, new), only('+', new, old)].concat()
    }
}

pub(super) fn key(name: &str) -> String {
    let is_bare = name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    if is_bare && !name.is_empty() { name.to_owned() } else { string(name) }
}

fn string(text: &str) -> String {
    if text.contains(['"', '\\']) && !text.contains('\'') && !text.contains(is_unsafe) {
        return format!("'{text}'");
    }
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            c if is_unsafe(c) => _ = write!(quoted, "\\u{:04X}", u32::from(c)),
            c => quoted.push(c),
        }
    }
    quoted + "\""
}

/// The value must not contain null.
fn write(value: &Value) -> String {
    match value {
        Value::String(text) => string(text),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(write).collect::<Vec<_>>().join(", "))
        }
        Value::Object(fields) if !fields.is_empty() => {
            let mut fields: Vec<String> = fields
                .iter()
                .map(|(name, value)| format!("{} = {}", key(name), write(value)))
                .collect();
            fields.sort();
            format!("{{ {} }}", fields.join(", "))
        }
        other => other.to_string(),
    }
}
