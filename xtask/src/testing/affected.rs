//! Selects the tests that changed files can affect, for `test --changed`. It does no I/O.
//!
//! A path without a rule selects every test, so a missing rule only costs time.

use std::collections::BTreeSet;

use super::inventory::{Inventory, python_test_file};

/// The package in `tests/rust`. Its tests read the sources and golden files of all crates.
const CHECKOUT_TESTS: &str = "everspan-tests";

/// Rust packages whose tests read a document, besides `tidy` and `xtask`.
const RUST_READERS: [(&str, &str); 3] = [
    ("docs/guides/apply.md", "everspan-cli"),
    ("docs/reference/commands.md", "everspan-cli"),
    ("docs/reference/tables.md", "everspan-archive-format"),
];

/// Python tests that read a document without spelling out its path. A search of the sources finds the others.
const INDIRECT_READERS: [(&str, &str); 4] = [
    ("README.md", "deploy/test_image.py"),
    ("README.md", "deploy/test_release.py"),
    ("README.md", "examples/test_tutorial.py"),
    ("examples/README.md", "examples/test_examples.py"),
];

/// The tests that a change can affect.
#[derive(Debug, PartialEq)]
pub(super) enum Affected {
    /// The change can affect any test, for example through the file `cause`.
    Everything {
        cause: String,
    },
    Only(Selection),
}

/// A part of the tests. `tidy` checks the form of all files, so it belongs to every selection.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Selection {
    /// Python test files that exist, by their paths from `tests/`.
    python: BTreeSet<String>,
    /// Rust packages, all of whose tests run.
    packages: BTreeSet<String>,
}

/// Selects the tests for these changed paths, which may include deleted files.
pub(super) fn select<'a>(
    paths: impl IntoIterator<Item = &'a str>,
    inventory: &Inventory,
) -> Affected {
    let mut selection = Selection::default();
    for path in paths {
        let Some(Rule { prefixes, texts, packages }) = rule(path) else {
            return Affected::Everything { cause: path.to_owned() };
        };
        let files = inventory.python.iter().filter(|(file, source)| {
            prefixes.iter().any(|prefix| file.starts_with(prefix))
                || texts.iter().any(|text| source.contains(text))
        });
        selection.python.extend(files.map(|(file, _)| file.clone()));
        selection.packages.extend(packages);
    }
    if !selection.packages.is_empty() {
        // Without the server, cargo would choose other features, and build the dependencies again.
        selection.packages.insert("everspan-server".into());
    }
    Affected::Only(selection)
}

/// The tests that one changed file affects.
#[derive(Default)]
struct Rule<'a> {
    /// Selects the Python test files whose paths from `tests/` start with one of these.
    prefixes: Vec<&'a str>,
    /// Selects the Python test files whose sources contain one of these.
    texts: Vec<String>,
    packages: Vec<String>,
}

impl<'a> Rule<'a> {
    /// Selects Python tests, and `ci/`, which checks the test sources of both languages.
    fn python(prefixes: &[&'a str]) -> Self {
        Self { prefixes: [prefixes, &["ci/"]].concat(), ..Self::default() }
    }

    /// Like [`Self::python`], but adds the Rust tests of a crate, and those that read its files.
    fn rust(name: &str, prefixes: &[&'a str]) -> Self {
        let packages = vec![format!("everspan-{name}"), CHECKOUT_TESTS.into()];
        Self { packages, ..Self::python(prefixes) }
    }

    fn document(path: &str) -> Self {
        let readers = |table: &'static [(&str, &'static str)]| {
            table.iter().filter(|(document, _)| *document == path).map(|(_, reader)| *reader)
        };
        Self {
            prefixes: readers(&INDIRECT_READERS).chain(["ci/test_wording.py"]).collect(),
            texts: Vec::from_iter(path.starts_with("docs/").then(|| format!("\"{path}\""))),
            // xtask checks the links in the documents that packages carry.
            packages: readers(&RUST_READERS).chain(["xtask"]).map(str::to_owned).collect(),
        }
    }

    fn with_texts(self, texts: &[&str]) -> Self {
        Self { texts: texts.iter().map(|&text| text.to_owned()).collect(), ..self }
    }
}

/// Returns `None` if the file can affect any test.
fn rule(path: &str) -> Option<Rule<'_>> {
    if let Some(file) = python_test_file(path) {
        return Some(Rule::python(&[file]));
    }
    let parts: Vec<_> = path.split('/').collect();
    // A crate may compile the Markdown files in its own folder into the server.
    let is_in_crate = matches!(parts[..], ["crates", _, _, ..]);
    if path.starts_with("docs/") || (path.ends_with(".md") && !is_in_crate) {
        return Some(Rule::document(path));
    }
    Some(match parts[..] {
        // Cargo unifies features, so any manifest can change the server's build.
        [.., "Cargo.toml"] => return None,
        ["tests", "coverage.toml"] => Rule::default(),
        ["tests", "differential", "expected" | "own", _] => Rule::python(&["differential/"]),
        ["tests", "rust", "tests", ..] => Rule::rust("tests", &[]),
        ["crates", "server", "tests", ..] => Rule::rust("server", &[]),
        ["crates", "server", ..] => return None,
        ["crates", _, name, "tests", _, ..] => Rule::rust(name, &[]),
        ["crates", _, name, "src", ref module @ ..] if is_test_module(module) => {
            Rule::rust(name, &[])
        }
        ["crates", "programs", "sim", ..] => Rule::rust("sim", &[]),
        // Tests in many other folders also request pages of the web UI.
        ["crates", "services", "web", ..] => Rule::rust("web", &["page/", "security/", "tenants/"])
            .with_texts(&["/ui", "support.page"]),
        // The chaos tests generate their load with `everspan-benches steady`.
        ["benches", "src", ..] => {
            Rule::rust("benches", &["benches/", "chaos/"]).with_texts(&["everspan-benches"])
        }
        ["benches", "training.txt"] => Rule::rust("benches", &[]),
        ["benches", "go" | "restate" | "sdk", ..] => Rule::python(&["benches/"]),
        _ => return None,
    })
}

/// True if a path below `src/` names a module that only tests compile.
fn is_test_module(path: &[&str]) -> bool {
    path.iter().any(|part| matches!(*part, "tests" | "tests.rs") || part.ends_with("_tests.rs"))
}

impl Selection {
    /// Pytest's arguments: the selected files, or their folder if it has no other tests.
    pub(super) fn python_paths<'a>(&'a self, inventory: &'a Inventory) -> Vec<&'a str> {
        let incomplete: BTreeSet<_> = self.omitted_files(inventory).map(folder).collect();
        let shorten = |file: &'a String| {
            if incomplete.contains(folder(file)) { file.as_str() } else { folder(file) }
        };
        let mut paths: Vec<_> = self.python.iter().map(shorten).collect();
        paths.dedup();
        paths
    }

    /// The arguments of each `cargo test` command.
    pub(super) fn cargo_commands(&self) -> Vec<Vec<String>> {
        let tidy = ["--workspace", "--test=tidy"].map(str::to_owned).to_vec();
        let packages = self.packages.iter().map(|name| format!("--package={name}"));
        let commands = [
            (!self.packages.contains(CHECKOUT_TESTS)).then_some(tidy),
            (!self.packages.is_empty()).then(|| packages.collect()),
        ];
        commands.into_iter().flatten().collect()
    }

    /// Lists the tests that are selected.
    pub(super) fn describe(&self, inventory: &Inventory) -> String {
        let tidy = (!self.packages.contains(CHECKOUT_TESTS)).then_some("tidy");
        let packages = self.packages.iter().map(|name| short_name(name));
        list("Python tests", self.python_paths(inventory))
            + &list("Rust tests", tidy.into_iter().chain(packages))
    }

    /// Lists the tests that are not selected.
    pub(super) fn describe_omitted(&self, inventory: &Inventory) -> String {
        let selected: BTreeSet<_> = self.python.iter().map(|file| folder(file)).collect();
        let omitted: BTreeSet<_> = self.omitted_files(inventory).map(folder).collect();
        let packages = inventory.packages.difference(&self.packages).map(|name| {
            if name == CHECKOUT_TESTS { "tests/rust (except tidy)" } else { short_name(name) }
        });
        list("all Python tests in", omitted.difference(&selected).copied())
            + &list("the other Python tests in", omitted.intersection(&selected).copied())
            + &list("the Rust tests of", packages)
    }

    fn omitted_files<'a>(&self, inventory: &'a Inventory) -> impl Iterator<Item = &'a str> {
        inventory.python.keys().filter(|file| !self.python.contains(*file)).map(String::as_str)
    }
}

/// The first part of a path, with its slash.
fn folder(file: &str) -> &str {
    file.split_inclusive('/').next().unwrap_or(file)
}

fn short_name(package: &str) -> &str {
    if package == CHECKOUT_TESTS { "tests/rust" } else { package.trim_start_matches("everspan-") }
}

/// An indented line that starts with a line break, or nothing if there are no items.
fn list<'a>(title: &str, items: impl IntoIterator<Item = &'a str>) -> String {
    let items = Vec::from_iter(items).join(", ");
    if items.is_empty() { items } else { format!("\n  {title}: {items}") }
}

#[cfg(test)]
mod tests;
