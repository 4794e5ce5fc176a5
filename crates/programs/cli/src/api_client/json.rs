//! JSON as text. Payloads are never parsed into numbers, so each digit survives.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// Longest path that [`flatten`] extends, in bytes, so that the output is proportional to the input.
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
            let flat: usize =
                flatten(&json).iter().map(|(path, value)| path.len() + value.len()).sum();
            assert!((json.len() / 2..2 * json.len()).contains(&flat));
        }
    }
}
