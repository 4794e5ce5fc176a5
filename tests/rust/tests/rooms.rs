//! Checks the layers of each crate: no top-level module uses another that uses it, directly or through others.

#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs,
    path::{Path, PathBuf},
};

use proc_macro2::{TokenStream, TokenTree};

/// Top-level modules, the others that each of them uses, and the files that do so.
type Graph = BTreeMap<String, BTreeMap<String, BTreeSet<String>>>;

/// What a source file tells about modules. Comments, texts and items for tests do not count.
#[derive(Debug, Default, PartialEq)]
struct Source {
    /// First names of the paths that begin at the root of the crate.
    uses: BTreeSet<String>,
    /// Modules with a file of their own.
    modules: Vec<String>,
    /// Names that the file imports or exports, and the first name of their paths.
    imports: BTreeMap<String, String>,
}

impl Source {
    /// Reads a file. `depth` is the number of modules around its items: 0 for `lib.rs`.
    fn of(text: &str, depth: usize) -> Self {
        let mut source = Self::default();
        source.read(text.parse().unwrap(), depth);
        source
    }

    fn read(&mut self, tokens: TokenStream, depth: usize) {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let mut rest = &tokens[..];
        while let Some((first, after)) = rest.split_first() {
            rest = after;
            if is_for_tests(first, after) {
                let end = after.iter().skip(1).position(|t| is(t, ";") || braces(t).is_some());
                rest = end.map_or(&[], |end| &after[end + 2..]);
            } else if is(first, "mod") {
                match after {
                    [name, end, ..] if is(end, ";") => self.modules.push(name.to_string()),
                    [_, body, ..] => {
                        self.read(braces(body).unwrap_or_default(), depth + 1);
                        rest = &after[2..];
                    }
                    _ => {}
                }
            } else if is(first, "use") {
                let end = after.iter().position(|t| is(t, ";")).unwrap_or(after.len());
                import(&after[..end], None, &mut self.imports);
            } else if is(first, "crate") || is(first, "super") {
                let mut above = 1;
                while let [one, two, next, ..] = rest
                    && is(one, ":")
                    && is(two, ":")
                {
                    rest = &rest[2..];
                    if !is(next, "super") {
                        if is(first, "crate") || above == depth {
                            self.uses.extend(first_names(next));
                        }
                        break;
                    }
                    above += 1;
                    rest = &rest[1..];
                }
            } else if let TokenTree::Group(group) = first {
                self.read(group.stream(), depth);
            }
        }
    }
}

fn is(token: &TokenTree, text: &str) -> bool {
    !matches!(token, TokenTree::Group(_)) && token.to_string() == text
}

fn braces(token: &TokenTree) -> Option<TokenStream> {
    match token {
        TokenTree::Group(group) if group.delimiter() == proc_macro2::Delimiter::Brace => {
            Some(group.stream())
        }
        _ => None,
    }
}

/// True for the attribute `#[cfg(test)]`.
fn is_for_tests(first: &TokenTree, after: &[TokenTree]) -> bool {
    let attribute = after.first().filter(|_| is(first, "#")).map(ToString::to_string);
    attribute.is_some_and(|text| text.replace(' ', "") == "[cfg(test)]")
}

/// The first name of a path, or those of a group of paths.
fn first_names(token: &TokenTree) -> Vec<String> {
    match braces(token) {
        Some(group) => {
            let paths: Vec<TokenTree> = group.into_iter().collect();
            let firsts = paths.split(|t| is(t, ",")).filter_map(|path| path.first());
            firsts.map(ToString::to_string).collect()
        }
        None => vec![token.to_string()],
    }
}

/// Adds the names of a `use` statement. `first` is the first name of the path so far.
fn import(tree: &[TokenTree], first: Option<&str>, names: &mut BTreeMap<String, String>) {
    for path in tree.split(|t| is(t, ",")) {
        let (mut first, mut last) = (first.map(str::to_owned), None);
        for token in path.iter().filter(|t| !["crate", "self", ":"].iter().any(|w| is(t, w))) {
            if let Some(group) = braces(token) {
                let group: Vec<TokenTree> = group.into_iter().collect();
                import(&group, first.as_deref(), names);
                last = None;
            } else {
                first.get_or_insert_with(|| token.to_string());
                last = Some(token.to_string());
            }
        }
        if let (Some(first), Some(last)) = (first, last) {
            names.insert(last, first);
        }
    }
}

/// Reads a module's file, and those of the modules in it. `folder` is where these are.
fn read(file: &Path, folder: &Path, depth: usize, found: &mut Vec<(PathBuf, Source)>) {
    let text = fs::read_to_string(file).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
    let source = Source::of(&text, depth);
    for name in &source.modules {
        read(&folder.join(format!("{name}.rs")), &folder.join(name), depth + 1, found);
    }
    found.push((file.to_owned(), source));
}

/// Which top-level modules use which. `files` are paths in `src/`, with `lib.rs` at the end.
fn graph(files: &[(PathBuf, Source)]) -> Graph {
    let Some(((_, root), files)) = files.split_last() else {
        return Graph::new();
    };
    let mut graph: Graph =
        root.modules.iter().map(|name| (name.clone(), BTreeMap::new())).collect();
    for (path, source) in files {
        let top = path.components().next().unwrap().as_os_str().to_string_lossy().into_owned();
        let top = top.strip_suffix(".rs").unwrap_or(&top);
        // `crate::Name` may be an item that the root exports from one of the modules.
        let module = |name: &String| {
            let name = if root.modules.contains(name) { name } else { root.imports.get(name)? };
            (name != top && root.modules.contains(name)).then(|| name.clone())
        };
        for used in source.uses.iter().filter_map(module) {
            let users = graph.get_mut(top).unwrap().entry(used).or_default();
            users.insert(path.display().to_string());
        }
    }
    graph
}

/// The shortest circle: each module uses the next one, and the last uses the first.
fn circle(graph: &Graph) -> Option<Vec<&str>> {
    let round_trip = |start| {
        let (mut seen, mut ways) = (BTreeSet::new(), VecDeque::from([vec![start]]));
        while let Some(way) = ways.pop_front() {
            for used in graph[*way.last()?].keys().map(String::as_str) {
                if used == start {
                    return Some(way);
                }
                if seen.insert(used) {
                    ways.push_back([&way[..], &[used]].concat());
                }
            }
        }
        None
    };
    graph.keys().map(String::as_str).filter_map(round_trip).min_by_key(Vec::len)
}

/// The imports that close a circle, a line for each.
fn imports(graph: &Graph, circle: &[&str]) -> String {
    let next = circle.iter().cycle().skip(1);
    let lines = circle.iter().zip(next).map(|(user, used)| {
        let files: Vec<&str> = graph[*user][*used].iter().map(String::as_str).collect();
        format!("  `{user}` uses `{used}`: {}", files.join(", "))
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn top_level_modules_form_layers() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates");
    let mut wrong = Vec::new();
    for entry in fs::read_dir(crates).unwrap() {
        let entry = entry.unwrap();
        let (name, folder) = (entry.file_name(), entry.path().join("src"));
        let mut files = Vec::new();
        let root = if name == "server" { "main.rs" } else { "lib.rs" };
        read(&folder.join(root), &folder, 0, &mut files);
        for (path, _) in &mut files {
            *path = path.strip_prefix(&folder).unwrap().to_owned();
        }
        let (name, graph) = (name.to_string_lossy(), graph(&files));
        if let Some(circle) = circle(&graph) {
            wrong.push(format!(
                "crates/{name}: these modules use each other in a circle. Move what they share into one \
                 below them.\n{}",
                imports(&graph, &circle)
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[test]
fn the_paths_of_a_file_are_found() {
    let text = r#"
        //! See [`crate::comment`].
        use std::fmt;
        use crate::{one::{Deep, deeper::Item}, two};
        pub(crate) use crate::three::Thing;
        /// crate::doc
        fn run(x: crate::four::Type) -> &'static str {
            debug_assert!(crate::five::holds(), "not crate::text");
            super::six::run();
            super::super::above::run()
        }
        mod inner {
            use super::super::seven;
            use super::sibling;
        }
        #[cfg(test)]
        mod tests {
            use crate::only_for_tests;
        }
        #[cfg(test)]
        use crate::only_for_them;
        mod child;
        #[cfg(test)]
        mod golden;
    "#;
    let source = Source::of(text, 1);
    let expected = ["one", "two", "three", "four", "five", "six", "seven"];
    assert_eq!(source.uses, names(&expected));
    assert_eq!(source.modules, ["child"]);
    assert_eq!(
        Source::of("use super::super::{one, two::Item}; use super::near;", 2).uses,
        names(&["one", "two"])
    );
}

#[test]
fn circles_are_told_with_their_imports() {
    let root = "mod a; mod b; mod c; mod d; pub use self::{a::{Item, run as start}, b};";
    let graph_of = |c: &str| {
        let file =
            |path: &str, text: &str| (path.into(), Source::of(text, path.split('/').count()));
        let files = [
            file("a.rs", "use crate::b::Thing;"),
            file("b.rs", "use super::d;"),
            file("b/part.rs", "use crate::{b::Thing, c};"),
            file("c.rs", c),
            file("d.rs", ""),
            ("lib.rs".into(), Source::of(root, 0)),
        ];
        graph(&files)
    };
    assert_eq!(circle(&graph_of("use crate::d;")), None);
    for closing in ["use crate::a;", "use crate::Item;", "fn f() { crate::start() }"] {
        let graph = graph_of(closing);
        let circle = circle(&graph).unwrap();
        assert_eq!(circle, ["a", "b", "c"], "{closing}");
        assert_eq!(
            imports(&graph, &circle),
            "  `a` uses `b`: a.rs\n  `b` uses `c`: b/part.rs\n  `c` uses `a`: c.rs"
        );
    }
}
