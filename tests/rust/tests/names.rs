//! Checks the names and comments of types: each name has one meaning, and each public item has a comment.

#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// Names that more than two types have. The test fails for new ones: put the thing in front, as in
/// `PagePosition`.
const SHARED: &[&str] = &["Error", "Input"];

/// The source files of all crates.
fn sources() -> Vec<(PathBuf, String)> {
    fn walk(dir: &Path, found: &mut Vec<(PathBuf, String)>) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                walk(&path, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                found.push((path, text));
            }
        }
    }
    let mut found = Vec::new();
    for folder in everspan_tests::layout::crates().values() {
        walk(&folder.join("src"), &mut found);
    }
    found
}

/// Kind and name of the item that a line defines, and whether it is public.
fn item(line: &str) -> Option<(&str, &str, bool)> {
    let line = line.trim_start();
    let (is_public, mut rest) = match line.strip_prefix("pub ") {
        Some(rest) => (true, rest),
        None => (false, line),
    };
    if let Some((_, after)) = rest.strip_prefix("pub(").and_then(|rest| rest.split_once(") ")) {
        rest = after;
    }
    for word in ["async ", "const fn"] {
        rest = if word == "const fn" && rest.starts_with(word) { &rest[6..] } else { rest };
        rest = rest.strip_prefix(word).unwrap_or(rest);
    }
    let (kind, rest) = rest.split_once(' ')?;
    let is_item = ["fn", "struct", "enum", "trait", "union", "type", "const", "static"];
    let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next()?;
    (is_item.contains(&kind) && !name.is_empty()).then_some((kind, name, is_public))
}

#[test]
fn every_public_item_has_a_comment() {
    let mut bare = Vec::new();
    for (path, text) in sources() {
        let lines: Vec<&str> = text.lines().collect();
        for (at, line) in lines.iter().enumerate() {
            let Some((_, name, true)) = item(line) else { continue };
            // Attributes stand between an item and its comment. Some span several lines.
            let mut above = lines[..at].iter().rev().map(|line| line.trim_start());
            let is_attribute = |line: &&str| !line.is_empty() && !line.starts_with("//");
            let first = above.find(|line| !is_attribute(line) || line.ends_with(['{', '}', ';']));
            if !first.is_some_and(|line| line.starts_with("///")) {
                bare.push(format!("{}:{}: {name}", path.display(), at + 1));
            }
        }
    }
    assert!(bare.is_empty(), "public items without a comment:\n{}", bare.join("\n"));
}

#[test]
fn no_type_name_is_used_more_than_twice() {
    let mut locations: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (path, text) in sources() {
        for (at, line) in text.lines().enumerate() {
            if let Some(("struct" | "enum" | "trait" | "union", name, _)) = item(line) {
                let location = format!("{}:{}", path.display(), at + 1);
                locations.entry(name.to_owned()).or_default().push(location);
            }
        }
    }
    locations.retain(|_, locations| locations.len() > 2);
    let known: BTreeSet<&str> = SHARED.iter().copied().collect();
    for (name, locations) in &locations {
        assert!(known.contains(name.as_str()), "{name} is the name of {locations:#?}");
    }
    let gone = known.iter().filter(|name| !locations.contains_key(**name));
    let gone: Vec<_> = gone.collect();
    assert!(gone.is_empty(), "take these out of SHARED, so that they stay rare: {gone:?}");
}

/// The modules that a shard is made of.
const SHARD_PARTS: [&str; 10] = [
    "alarm",
    "cluster_view",
    "gates",
    "messages",
    "mode",
    "scans",
    "store",
    "summaries",
    "wait_checks",
    "wakes",
];
/// Most files with methods of `Shard`.
const SHARD_FILES_MAX: usize = 8;

/// A method belongs to the part whose state it changes. `Shard` has only those that span parts.
#[test]
fn shard_submodules_do_not_depend_on_shard_type() {
    let (mut with_methods, mut parts) = (Vec::new(), BTreeSet::new());
    for (path, text) in sources() {
        let Some((_, file)) = path.to_str().unwrap().rsplit_once("/shard/src/") else { continue };
        if text.lines().any(|line| line == "impl Shard {") {
            with_methods.push(file.to_owned());
        }
        let part = SHARD_PARTS.into_iter().find(|part| file.split(['/', '.']).next() == Some(part));
        if part.is_none() || file.ends_with("/tests.rs") {
            continue;
        }
        parts.extend(part);
        let code = text
            .lines()
            .take_while(|line| *line != "mod tests {")
            .filter(|line| !line.trim_start().starts_with("//"));
        let mut words = code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric()));
        assert!(
            words.all(|word| word != "Shard"),
            "{file} names Shard: pass it the parts that it needs"
        );
    }
    assert_eq!(parts, BTreeSet::from(SHARD_PARTS));
    assert!(with_methods.len() <= SHARD_FILES_MAX, "`impl Shard` stands in {with_methods:#?}");
}
