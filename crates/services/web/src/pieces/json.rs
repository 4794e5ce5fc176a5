//! Pretty-prints JSON without changing its content.
//!
//! Numbers stay as they are written, and keys stay in their order: a parser that makes values of them would lose
//! both. Strings show their characters in place of `\u` escapes.

/// Longest container that stays on one line, in characters.
const LINE: usize = 64;
/// Deepest nesting that is laid out. Deeper texts stay as they are.
const DEPTH_MAX: usize = 100;

/// A parsed JSON value that keeps the original key order and number spelling.
enum Node {
    Leaf(String),
    /// An array or object: its opening bracket, its entries with their keys, and its closing bracket.
    Group(char, Vec<(Option<String>, Node)>, char),
}

/// Pretty-prints a JSON text. `None` if it is not valid JSON.
pub(crate) fn pretty(text: &str) -> Option<String> {
    let mut out = String::with_capacity(text.len() * 2);
    write(&parse(text)?, 0, &mut out);
    Some(out)
}

/// Formats a JSON text on one line. `None` if it is not valid JSON.
pub(crate) fn compact(text: &str) -> Option<String> {
    let mut out = String::with_capacity(text.len());
    write_line(&parse(text)?, false, &mut out);
    Some(out)
}

fn parse(text: &str) -> Option<Node> {
    // The parser below relies on valid JSON.
    serde_json::from_str::<&serde_json::value::RawValue>(text).ok()?;
    let mut rest = text;
    node(&mut rest, 0)
}

fn node(rest: &mut &str, depth: usize) -> Option<Node> {
    *rest = rest.trim_start();
    let close = match rest.chars().next()? {
        '{' => '}',
        '[' => ']',
        _ => return Some(Node::Leaf(leaf(rest)?)),
    };
    if depth > DEPTH_MAX {
        return None;
    }
    let open = rest.chars().next()?;
    *rest = rest[1..].trim_start();
    let mut entries = Vec::new();
    while !rest.starts_with(close) {
        let key = if open == '{' {
            let key = leaf(rest)?;
            *rest = rest.trim_start().strip_prefix(':')?;
            Some(key)
        } else {
            None
        };
        entries.push((key, node(rest, depth + 1)?));
        *rest = rest.trim_start();
        *rest = rest.strip_prefix(',').unwrap_or(rest).trim_start();
    }
    *rest = &rest[1..];
    Some(Node::Group(open, entries, close))
}

/// Consumes a string, a number or a literal such as `true` from the start of `rest`.
fn leaf(rest: &mut &str) -> Option<String> {
    let bytes = rest.as_bytes();
    if bytes.first() != Some(&b'"') {
        let end = rest.find([',', '}', ']', ' ', '\t', '\r', '\n']).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        *rest = after;
        return Some(word.to_owned());
    }
    let mut end = 1;
    while *bytes.get(end)? != b'"' {
        end += if bytes[end] == b'\\' { 2 } else { 1 };
    }
    let (raw, after) = rest.split_at(end + 1);
    *rest = after;
    let readable =
        serde_json::from_str::<String>(raw).and_then(|text| serde_json::to_string(&text));
    Some(readable.unwrap_or_else(|_| raw.to_owned()))
}

fn write(node: &Node, indent: usize, out: &mut String) {
    let Node::Group(open, entries, close) = node else { return write_line(node, true, out) };
    let mut line = String::new();
    write_line(node, true, &mut line);
    // The outermost object shows each of its fields on a line, as forms do.
    let is_short = indent + line.chars().count() <= LINE;
    if entries.is_empty() || is_short && (indent > 0 || entries.len() == 1 || *open == '[') {
        out.push_str(&line);
        return;
    }
    out.push(*open);
    for (n, (key, value)) in entries.iter().enumerate() {
        out.push_str(if n == 0 { "\n" } else { ",\n" });
        out.push_str(&" ".repeat(indent + 2));
        if let Some(key) = key {
            out.push_str(key);
            out.push_str(": ");
        }
        write(value, indent + 2, out);
    }
    out.push('\n');
    out.push_str(&" ".repeat(indent));
    out.push(*close);
}

/// Writes a value on one line. `is_airy` adds spaces inside braces.
fn write_line(node: &Node, is_airy: bool, out: &mut String) {
    let (open, entries, close) = match node {
        Node::Leaf(text) => return out.push_str(text),
        Node::Group(open, entries, close) => (open, entries, close),
    };
    let space = if is_airy && *open == '{' && !entries.is_empty() { " " } else { "" };
    out.push(*open);
    out.push_str(space);
    for (n, (key, value)) in entries.iter().enumerate() {
        if n > 0 {
            out.push_str(", ");
        }
        if let Some(key) = key {
            out.push_str(key);
            out.push_str(": ");
        }
        write_line(value, is_airy, out);
    }
    out.push_str(space);
    out.push(*close);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pretty_json_keeps_short_containers_on_one_line() {
        let text =
            r#"{"order":84213,"items":[{"sku":"LAMP-0419","count":2}],"total":{"amount":182.4}}"#;
        let expected = "{\n  \"order\": 84213,\n  \"items\": [{ \"sku\": \"LAMP-0419\", \"count\": 2 }],\n  \
                      \"total\": { \"amount\": 182.4 }\n}";
        assert_eq!(pretty(text).as_deref(), Some(expected));
        assert_eq!(compact(r#"{"a":[1,{}]}"#).as_deref(), Some(r#"{"a": [1, {}]}"#));
    }

    #[test]
    fn json_formatting_preserves_numbers_key_order_and_duplicates() {
        let exact = r#"{"z":1.10,"a":123456789012345678901234567890,"z":"\u00dc \"\\ \n"}"#;
        assert_eq!(
            compact(exact).as_deref(),
            Some(r#"{"z": 1.10, "a": 123456789012345678901234567890, "z": "Ü \"\\ \n"}"#)
        );
        assert_eq!(pretty(r#""hi""#).as_deref(), Some(r#""hi""#));
    }

    #[test]
    fn pretty_json_returns_none_for_invalid_or_too_deep_input() {
        for bad in ["", "{", "{\"a\":1,}", "hello", "1 2"] {
            assert_eq!(pretty(bad), None, "{bad}");
        }
        let deep = "[".repeat(120) + &"]".repeat(120);
        assert_eq!(pretty(&deep), None);
    }
}
