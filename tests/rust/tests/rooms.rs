//! Checks the layers of each crate: no module uses a sibling that uses it, directly or through others. That holds at
//! every level. A module may use what its parent defines, as the files of one type's `impl` must.

#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs,
    path::{Path, PathBuf},
};

use proc_macro2::{TokenStream, TokenTree};

/// Folders that may have circles, because their actors and clients hold addresses of each other.
const EXEMPT: [(&str, &str); 3] = [("shard", "actors"), ("shard", "node"), ("sim", "node")];

/// Sibling modules, the others that each of them uses, and the files that do so.
type Graph = BTreeMap<String, BTreeMap<String, BTreeSet<String>>>;
/// The files of a crate by their modules. Paths of modules and items begin at the crate's root, as in `a/b/Item`.
type Sources = BTreeMap<PathBuf, Source>;

/// What a source file tells about modules. Comments, texts and items for tests do not count.
#[derive(Debug, Default, PartialEq)]
struct Source {
    /// The paths that begin with `crate` or `super`.
    uses: BTreeSet<PathBuf>,
    /// Modules with a file of their own.
    modules: Vec<String>,
    /// Names that the file imports or exports, and their paths.
    imports: BTreeMap<String, PathBuf>,
}

impl Source {
    /// Reads the file of a module. The path of `lib.rs` is empty.
    fn of(text: &str, module: &Path) -> Self {
        let mut source = Self::default();
        source.read(text.parse().unwrap(), module);
        source
    }

    fn read(&mut self, tokens: TokenStream, module: &Path) {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let mut rest = &tokens[..];
        while let Some((first, after)) = rest.split_first() {
            let from_first = std::mem::replace(&mut rest, after);
            if is_for_tests(first, after) {
                let end = after.iter().skip(1).position(|t| is(t, ";") || braces(t).is_some());
                rest = end.map_or(&[], |end| &after[end + 2..]);
            } else if is(first, "mod") {
                match after {
                    [name, end, ..] if is(end, ";") => self.modules.push(name.to_string()),
                    [name, body, ..] => {
                        self.read(braces(body).unwrap_or_default(), &module.join(name.to_string()));
                        rest = &after[2..];
                    }
                    _ => {}
                }
            } else if is(first, "use") {
                let mut found = Vec::new();
                resolve(after, module.to_owned(), &mut found);
                self.imports.extend(found);
            } else if (is(first, "crate") || is(first, "super"))
                && after.first().is_some_and(|t| is(t, ":"))
            {
                let mut found = Vec::new();
                rest = resolve(from_first, module.to_owned(), &mut found);
                self.uses.extend(found.into_iter().map(|(_, path)| path));
            } else if let TokenTree::Group(group) = first {
                self.read(group.stream(), module);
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

/// Adds the names and paths of a `use` tree, or of a plain path, at the start of `tokens`. Returns the tokens after it.
fn resolve<'t>(
    mut tokens: &'t [TokenTree],
    mut path: PathBuf,
    found: &mut Vec<(String, PathBuf)>,
) -> &'t [TokenTree] {
    while let Some((first, after)) = tokens.split_first() {
        tokens = after;
        if let Some(group) = braces(first) {
            let group: Vec<TokenTree> = group.into_iter().collect();
            for tree in group.split(|t| is(t, ",")).filter(|tree| !tree.is_empty()) {
                resolve(tree, path.clone(), found);
            }
            return tokens;
        }
        match first.to_string().as_str() {
            "crate" => path.clear(),
            "super" => _ = path.pop(),
            "self" => {}
            name => path.push(name),
        }
        match tokens {
            [one, two, rest @ ..] if is(one, ":") && is(two, ":") => tokens = rest,
            _ => break,
        }
    }
    let name = match tokens {
        [word, alias, ..] if is(word, "as") => alias.to_string(),
        _ => path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
    };
    found.push((name, path));
    tokens
}

/// Reads a module's file, and those of the modules in it.
fn read(src: &Path, file: &Path, module: &Path, found: &mut Sources) {
    let file = src.join(file);
    let text = fs::read_to_string(&file).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
    let source = Source::of(&text, module);
    for child in source.modules.iter().map(|name| module.join(name)) {
        read(src, &child.with_extension("rs"), &child, found);
    }
    found.insert(module.to_owned(), source);
}

/// Which children of `parent` use which.
fn graph(files: &Sources, parent: &Path) -> Graph {
    let Source { modules, imports, .. } = &files[parent];
    let name =
        |path: &Path| Some(path.strip_prefix(parent).ok()?.iter().next()?.to_str()?.to_owned());
    let child = |path: &Path| name(path).filter(|name| modules.contains(name));
    let mut graph: Graph = modules.iter().map(|name| (name.clone(), BTreeMap::new())).collect();
    for (module, source) in files {
        let Some(user) = child(module) else { continue };
        // `super::Name` may be an item that the parent imports from one of its children.
        let used = source
            .uses
            .iter()
            .filter_map(|path| child(path).or_else(|| child(imports.get(&name(path)?)?)));
        for used in used.filter(|used| *used != user) {
            let users = graph.get_mut(&user).unwrap().entry(used).or_default();
            users.insert(format!("{}.rs", module.display()));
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
fn modules_have_no_import_cycles() {
    let mut wrong = Vec::new();
    for (name, folder) in everspan_tests::layout::crates() {
        let folder = folder.join("src");
        let mut files = Sources::new();
        let root = if name == "server" { "main.rs" } else { "lib.rs" };
        read(&folder, Path::new(root), Path::new(""), &mut files);
        for parent in files.keys() {
            let is_exempt =
                EXEMPT.iter().any(|(of, folder)| name == *of && parent == Path::new(folder));
            let graph = graph(&files, parent);
            if let Some(circle) = circle(&graph).filter(|_| !is_exempt) {
                wrong.push(format!(
                    "{name}: these modules use each other in a circle. Move what they share into one \
                     below them.\n{}", imports(&graph, &circle)));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn paths(paths: &str) -> BTreeSet<PathBuf> {
    paths.split(' ').map(PathBuf::from).collect()
}

#[test]
fn import_scanner_finds_crate_and_super_paths() {
    let text = r#"
        //! See [`crate::comment`].
        use std::fmt;
        use crate::{one::{Deep, deeper::Item}, two};
        pub(crate) use crate::three::Thing;
        /// crate::doc
        fn run(x: crate::four::Type) -> &'static str {
            debug_assert!(crate::five::holds(), "not crate::text");
            super::six::run();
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
    let source = Source::of(text, Path::new("own"));
    let expected =
        "one/Deep one/deeper/Item two three/Thing four/Type five/holds six/run seven own/sibling";
    assert_eq!(source.uses, paths(expected));
    assert_eq!(source.modules, ["child"]);
    assert_eq!(
        Source::of("use super::super::{one, two::Item}; use super::near;", Path::new("a/b")).uses,
        paths("one two/Item a/near")
    );
}

fn file(module: &str, text: &str) -> (PathBuf, Source) {
    (module.into(), Source::of(text, Path::new(module)))
}

#[test]
fn import_cycle_is_reported_with_its_imports() {
    let root = "mod a; mod b; mod c; mod d; pub use self::{a::{Item, run as start}, b};";
    let graph_of = |c: &str| {
        let files = [
            file("a", "use crate::b::Thing;"),
            file("b", "use super::d;"),
            file("b/part", "use crate::{b::Thing, c};"),
            file("c", c),
            file("d", ""),
            file("", root),
        ];
        graph(&files.into(), Path::new(""))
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

#[test]
fn import_cycles_among_nested_modules_are_found() {
    let has_circle = |b: &str| {
        let files = [
            file("top", "mod a; mod b; use a::Item; struct Shared;"),
            file("top/a", "use super::{Shared, b};"),
            file("top/b", b),
        ];
        circle(&graph(&files.into(), Path::new("top"))).is_some()
    };
    assert!(!has_circle("use super::Shared; use crate::a;"));
    for closing in ["use super::a;", "use super::Item;", "use crate::{other, top::{a::Item}};"] {
        assert!(has_circle(closing), "{closing}");
    }
}
