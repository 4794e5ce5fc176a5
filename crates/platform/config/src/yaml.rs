//! Reads files of dynamic configuration: YAML with anchors and merge keys, but without tags.
//!
//! Startup fails if aliases expand the file beyond twice its length plus 128 KiB. Malformed YAML always does. A tag, an
//! unknown alias or nesting deeper than 32 prevents startup only if the key maps to a setting; otherwise it causes a warning.

use std::{
    cell::Cell,
    collections::{HashMap, HashSet},
    slice,
};

use granit_parser::{Event, Parser, ScalarStyle};
use serde_json::Value;

/// Most maps, lists and aliases within each other. It also ends an alias that contains itself.
const DEPTH_MAX: usize = 32;
/// What aliases may expand a file to, beyond twice its length, in bytes.
const EXPANSION_MAX: usize = 128 << 10;

/// A line that cannot be read. It quotes nothing, since values may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum YamlError {
    #[error("line {0} is not plain YAML of maps, lists and scalars")]
    Syntax(usize),
    #[error("line {0} is not plain YAML: its alias has no anchor before it")]
    UnknownAnchor(usize),
    #[error("line {0} is nested more than {DEPTH_MAX} levels deep")]
    TooDeep(usize),
    #[error("aliases repeat line {0} too often")]
    TooLarge(usize),
}

type Parsed<T = Value> = Result<T, YamlError>;

/// The entries of a file that is a map. An error within one value leaves the others readable.
pub(crate) fn entries(text: &str) -> Parsed<Vec<(String, Parsed)>> {
    let (tree, mut all) = (YamlTree::parse(text)?, Vec::new());
    for &document in &tree.documents {
        let is_empty = matches!(tree.nodes[document].event.scalar(), Some(("~", _)));
        if !is_empty {
            all.extend(tree.entries(document, 0)?);
        }
    }
    Ok(all)
}

struct YamlNode<'a> {
    event: Event<'a>,
    line: usize,
    /// In a map, keys and values alternate. An alias has the node of its anchor.
    children: Vec<usize>,
}

/// A file whose aliases are not expanded yet. Nodes are named by their index.
struct YamlTree<'a> {
    nodes: Vec<YamlNode<'a>>,
    documents: Vec<usize>,
    bytes_left: Cell<usize>,
}

impl<'a> YamlTree<'a> {
    fn parse(text: &'a str) -> Parsed<Self> {
        let (mut nodes, mut documents) = (Vec::<YamlNode<'a>>::new(), Vec::new());
        let (mut open, mut anchors) = (Vec::<usize>::new(), HashMap::<usize, usize>::new());
        let options = granit_parser::options! { emit_unresolved_aliases: true };
        for next in Parser::new_from_str_with_options(text, options) {
            let (event, span) = next.map_err(|error| YamlError::Syntax(error.marker().line()))?;
            if matches!(event, Event::SequenceEnd { .. } | Event::MappingEnd { .. }) {
                open.pop();
            } else if event.is_node() {
                let at = nodes.len();
                open.last().map_or(&mut documents, |&parent| &mut nodes[parent].children).push(at);
                if matches!(event, Event::SequenceStart { .. } | Event::MappingStart { .. }) {
                    open.push(at);
                }
                let children =
                    Vec::from_iter(event.alias_id().and_then(|id| anchors.get(&id).copied()));
                anchors.extend(event.anchor_id().map(|id| (id, at)));
                nodes.push(YamlNode { event, line: span.start.line(), children });
            }
        }
        Ok(Self { nodes, documents, bytes_left: Cell::new(2 * text.len() + EXPANSION_MAX) })
    }

    /// Follows an alias, and checks the limits.
    fn visit(&self, at: usize, depth: usize) -> Parsed<&YamlNode<'a>> {
        let node = &self.nodes[at];
        let bytes = 1 + node.event.scalar().map_or(0, |(text, _)| text.len());
        let left = self.bytes_left.get().checked_sub(bytes);
        self.bytes_left.set(left.ok_or(YamlError::TooLarge(node.line))?);
        match (&node.event, &node.children[..]) {
            _ if depth > DEPTH_MAX => Err(YamlError::TooDeep(node.line)),
            (Event::Alias { .. }, &[anchor]) => self.visit(anchor, depth + 1),
            (Event::UnresolvedAlias { .. }, _) => Err(YamlError::UnknownAnchor(node.line)),
            (event, _) if event.tag().is_some() => Err(YamlError::Syntax(node.line)),
            _ => Ok(node),
        }
    }

    fn value(&self, at: usize, depth: usize) -> Parsed {
        let node = self.visit(at, depth)?;
        match &node.event {
            Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } => Ok(plain(value)),
            Event::Scalar { value, .. } => Ok(value.clone().into()),
            Event::SequenceStart { .. } => {
                node.children.iter().map(|&item| self.value(item, depth + 1)).collect()
            }
            _ => self.entries(at, depth)?.into_iter().map(|(key, one)| Ok((key, one?))).collect(),
        }
    }

    fn entries(&self, at: usize, depth: usize) -> Parsed<Vec<(String, Parsed)>> {
        let map = self.visit(at, depth)?;
        if !matches!(map.event, Event::MappingStart { .. }) {
            return Err(YamlError::Syntax(map.line));
        }
        let (mut all, mut merged) = (Vec::new(), Vec::new());
        for &[key, value] in map.children.as_chunks::<2>().0 {
            let key = self.visit(key, depth)?;
            match (key.event.scalar(), self.value(value, depth + 1)) {
                (_, Err(error @ YamlError::TooLarge(_))) => return Err(error),
                (Some(("<<", ScalarStyle::Plain { .. })), maps) => {
                    let maps = maps?;
                    for map in maps.as_array().map_or(slice::from_ref(&maps), Vec::as_slice) {
                        merged.extend(map.as_object().ok_or(YamlError::Syntax(key.line))?.clone());
                    }
                }
                (Some((key, _)), value) => all.push((key.to_owned(), value)),
                (None, _) => return Err(YamlError::Syntax(key.line)),
            }
        }
        // The map's own keys win, and then those that are merged first.
        let mut keys: HashSet<String> = all.iter().map(|(key, _)| key.clone()).collect();
        merged.retain(|(key, _)| keys.insert(key.clone()));
        all.extend(merged.into_iter().map(|(key, value)| (key, Ok(value))));
        Ok(all)
    }
}

fn plain(text: &str) -> Value {
    match text {
        "" | "~" | "null" => Value::Null,
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ => text.replace('_', "").parse().map_or_else(|_| text.into(), Value::Number),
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
    fn block_flow_and_json_styles_parse_to_same_value() {
        let expected = json!({"a.b": [{"value": 1000, "constraints": {}}, {"value": "it's # 2"}]});
        for text in [
            "---\na.b:\n  - value: 1000 # kB\n    constraints: {}\n\n  - value: \"it's # 2\"\n",
            "'a.b':\r\n- value: 1_000\r\n  constraints: {}\r\n-\r\n  value: 'it''s # 2'\r\n",
            "a.b: [{value: 1000, constraints: {}},\n  {value: \"it's # 2\"},\n]",
            &expected.to_string(),
        ] {
            assert_eq!(read(text), Ok(expected.clone()), "{text}");
        }
        assert_eq!(read("# nothing\n"), Ok(json!({})));
        assert_eq!(read("a: http://b:1/{{.C}}/d"), Ok(json!({"a": "http://b:1/{{.C}}/d"})));
    }

    #[test]
    fn unsupported_yaml_is_rejected_with_line_number() {
        let deep = ["a:\n".to_owned() + &"- ".repeat(9_000), format!("\na: {}", "[".repeat(9_000))];
        let texts = ["a:\n  - !b c", "a:\n  <<: 1", "a:\n  b: c: 2", "a: 1\nb", "\n- a"];
        for text in texts.into_iter().chain(deep.iter().map(String::as_str)) {
            assert_eq!(read(text), Err(YamlError::Syntax(2)), "{text}");
        }
        assert_eq!(read("a:\n  - *b"), Err(YamlError::UnknownAnchor(2)));
    }

    #[test]
    fn aliases_are_expanded_within_bounds() {
        let text = "a: &a {x: 1, y: 2}\nb: *a\nc:\n  y: |\n    3\n  <<: [*a, {x: 4}]\n";
        let a = json!({"x": 1, "y": 2});
        assert_eq!(read(text), Ok(json!({"a": a, "b": a, "c": {"x": 1, "y": "3\n"}})));
        assert_eq!(read("\na: &a [*a]"), Err(YamlError::TooDeep(2)));
        let doubling = (1..30).map(|n| format!("k{n}: &a{n} [*a{0}, *a{0}]\n", n - 1));
        let text = doubling.fold("k0: &a0 x\n".to_owned(), |text, line| text + &line);
        assert!(matches!(entries(&text), Err(YamlError::TooLarge(_))));
    }
}
