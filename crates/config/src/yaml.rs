//! Reads the part of YAML that files of dynamic configuration use: maps and lists in both styles, scalars and comments.
//! Anchors, tags and blocks of text are errors.

use serde_json::{Map, Value};

/// Most maps and lists within each other.
const DEPTH_MAX: usize = 32;

/// Text that this module does not understand. It quotes nothing, since values may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not plain YAML of maps, lists and scalars")]
pub(crate) struct YamlError {
    line: usize,
}

type Parsed<T = Value> = Result<T, YamlError>;

/// A line that is not empty, without its comment.
#[derive(Clone, Copy)]
struct YamlLine<'a> {
    number: usize,
    indent: usize,
    text: &'a str,
}

impl YamlLine<'_> {
    fn error(self) -> YamlError {
        YamlError { line: self.number }
    }

    fn is_item(self) -> bool {
        self.text == "-" || self.text.starts_with("- ")
    }
}

/// The entries of a document that is a map. An error within one value leaves the others readable.
pub(crate) fn entries(text: &str) -> Parsed<Vec<(String, Parsed)>> {
    let lines = text.lines().zip(1..).filter_map(|(line, number)| {
        let text = without_comment(line).trim();
        let indent = line.len() - line.trim_start().len();
        (!matches!(text, "" | "---" | "...")).then_some(YamlLine { number, indent, text })
    });
    let lines: Vec<_> = lines.collect();
    match lines.first() {
        Some(first) if first.text.starts_with('{') => match inline(&lines)? {
            Value::Object(all) => Ok(all.into_iter().map(|(key, one)| (key, Ok(one))).collect()),
            _ => Err(first.error()),
        },
        _ => map_entries(&lines, 0),
    }
}

fn without_comment(line: &str) -> &str {
    let (mut quote, mut before) = (None, ' ');
    for (at, c) in line.char_indices() {
        match (quote, c) {
            (None, '#') if before.is_whitespace() => return &line[..at],
            (None, '"' | '\'') if " \t[{,:'".contains(before) => quote = Some(c),
            (Some(open), _) if c == open && (c, before) != ('"', '\\') => quote = None,
            _ => {}
        }
        before = c;
    }
    line
}

fn block(lines: &[YamlLine<'_>], depth: usize) -> Parsed {
    let Some(&first) = lines.first() else { return Ok(Value::Null) };
    if depth > DEPTH_MAX {
        Err(first.error())
    } else if first.is_item() {
        let item = |lines: &[YamlLine<'_>]| {
            let is_aligned = lines[0].is_item() && lines[0].indent == first.indent;
            let rest = lines[0].text.get(1..).filter(|_| is_aligned).ok_or(lines[0].error())?;
            block(&continued(lines, rest), depth + 1)
        };
        lines.chunk_by(|_, next| next.indent > first.indent).map(item).collect()
    } else if split_key(first.text).is_some() {
        map_entries(lines, depth)?.into_iter().map(|(key, value)| Ok((key, value?))).collect()
    } else {
        inline(lines)
    }
}

fn map_entries(lines: &[YamlLine<'_>], depth: usize) -> Parsed<Vec<(String, Parsed)>> {
    let indent = lines.first().map_or(0, |first| first.indent);
    let entry = |lines: &[YamlLine<'_>]| {
        let is_aligned = lines[0].indent == indent && !lines[0].is_item();
        let (key, rest) =
            split_key(lines[0].text).filter(|_| is_aligned).ok_or(lines[0].error())?;
        let value = match rest.trim() {
            "" => block(&lines[1..], depth + 1),
            _ => inline(&continued(lines, rest)),
        };
        Ok((key.to_owned(), value))
    };
    // A list, and the end of one in brackets, may be as far left as its key.
    let is_within = |line: &YamlLine<'_>| {
        let is_tail = line.is_item() || line.text.starts_with([']', '}']);
        line.indent > indent || line.indent == indent && is_tail
    };
    lines.chunk_by(|_, next| is_within(next)).map(entry).collect()
}

/// The lines, with only the end `rest` of the first.
fn continued<'a>(lines: &[YamlLine<'a>], rest: &'a str) -> Vec<YamlLine<'a>> {
    let (first, text) = (lines[0], rest.trim_start());
    let first = YamlLine { indent: first.indent + first.text.len() - text.len(), text, ..first };
    [first].iter().filter(|line| !line.text.is_empty()).chain(&lines[1..]).copied().collect()
}

/// Splits `key: rest`.
fn split_key(text: &str) -> Option<(&str, &str)> {
    match text.chars().next()? {
        '[' | '{' => None,
        quote @ ('"' | '\'') => {
            let (key, rest) = text[1..].split_once(quote)?;
            Some((key, rest.trim_start().strip_prefix(':')?))
        }
        _ => {
            let split = text.split_once(": ").or_else(|| text.split_once(":\t"));
            let (key, rest) = split.or_else(|| Some((text.strip_suffix(':')?, "")))?;
            Some((key.trim_end(), rest))
        }
    }
}

/// Reads a scalar, or a value in brackets. It may have several lines, but has at least one.
fn inline(lines: &[YamlLine<'_>]) -> Parsed {
    let text = lines.iter().map(|line| line.text).collect::<Vec<_>>().join(" ");
    let mut reader = InlineReader(&text);
    let value = reader.value(0).filter(|_| reader.0.trim().is_empty());
    value.ok_or(lines[0].error())
}

/// The text that is still to be read.
struct InlineReader<'a>(&'a str);

impl InlineReader<'_> {
    fn take(&mut self, c: char) -> bool {
        self.0 = self.0.trim_start();
        self.0.strip_prefix(c).map(|rest| self.0 = rest).is_some()
    }

    fn value(&mut self, depth: usize) -> Option<Value> {
        if depth > DEPTH_MAX {
            None
        } else if self.take('[') {
            let mut all = Vec::new();
            while !self.take(']') {
                all.push(self.value(depth + 1)?);
                (self.take(',') || self.0.starts_with(']')).then_some(())?;
            }
            Some(all.into())
        } else if self.take('{') {
            let mut all = Map::new();
            while !self.take('}') {
                let key = self.scalar(&[':'])?;
                self.take(':').then_some(())?;
                all.insert(key.as_str()?.to_owned(), self.value(depth + 1)?);
                (self.take(',') || self.0.starts_with('}')).then_some(())?;
            }
            Some(all.into())
        } else {
            self.scalar(if depth == 0 { &[] } else { &[',', ']', '}'] })
        }
    }

    /// Reads a quoted text, or a plain scalar up to one of `ends`.
    fn scalar(&mut self, ends: &[char]) -> Option<Value> {
        if self.take('\'') {
            let mut parts = Vec::new();
            loop {
                let (part, rest) = self.0.split_once('\'')?;
                parts.push(part);
                self.0 = rest.strip_prefix('\'').unwrap_or(rest);
                if !rest.starts_with('\'') {
                    return Some(parts.join("'").into());
                }
            }
        }
        if self.0.starts_with('"') {
            let mut texts = serde_json::Deserializer::from_str(self.0).into_iter::<Value>();
            let text = texts.next()?.ok()?;
            self.0 = &self.0[texts.byte_offset()..];
            return Some(text);
        }
        let (text, rest) = self.0.split_at(self.0.find(ends).unwrap_or(self.0.len()));
        self.0 = rest;
        let text = text.trim_end();
        let is_plain = !text.starts_with(['&', '*', '!', '|', '>']) && !text.contains(": ");
        is_plain.then(|| match text {
            "" | "~" | "null" => Value::Null,
            "true" | "True" | "TRUE" => true.into(),
            "false" | "False" | "FALSE" => false.into(),
            _ => text.replace('_', "").parse().map_or_else(|_| text.into(), Value::Number),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(text: &str) -> Parsed {
        entries(text)?.into_iter().map(|(key, value)| Ok((key, value?))).collect()
    }

    #[test]
    fn all_styles_mean_the_same() {
        let wanted = json!({"a.b": [{"value": 1000, "constraints": {}}, {"value": "it's # 2"}]});
        for text in [
            "---\na.b:\n  - value: 1000 # kB\n    constraints: {}\n\n  - value: \"it's # 2\"\n",
            "'a.b':\r\n- value: 1_000\r\n  constraints: {}\r\n-\r\n  value: 'it''s # 2'\r\n",
            "a.b: [{value: 1000, constraints: {}},\n  {value: \"it's # 2\"},\n]",
            &wanted.to_string(),
        ] {
            assert_eq!(read(text), Ok(wanted.clone()), "{text}");
        }
        assert_eq!(read("# nothing\n"), Ok(json!({})));
        assert_eq!(read("a: http://b:1/{{.C}}/d"), Ok(json!({"a": "http://b:1/{{.C}}/d"})));
    }

    #[test]
    fn other_yaml_is_refused_with_its_line() {
        let deep = ["a:\n".to_owned() + &"- ".repeat(9_000), format!("\na: {}", "[".repeat(9_000))];
        let texts = ["a:\n  - *b", "a:\n  b: |\n    c", "a:\n  b: 1\n    c: 2", "a: 1\nb", "\n- a"];
        for text in texts.into_iter().chain(deep.iter().map(String::as_str)) {
            assert_eq!(read(text), Err(YamlError { line: 2 }), "{text}");
        }
    }
}
