//! Checks the project's rules: dependencies between crates, the form of files, and documents that match the
//! code.

#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use everspan_types::rpc::{RPCS, RpcState};
use prost::Message;
use prost_types::FileDescriptorSet;
use toml_edit::DocumentMut;

/// Highest number of lines in a file.
const LINES_MAX: usize = 900;
/// The manual stays below this number of words, as `wc -w` counts them.
const WORDS_LIMIT: usize = 55_000;
/// These pages do not count, because they grow with the product and nobody reads them whole.
const REFERENCE_LISTS: [&str; 4] = [
    "docs/reference/commands.md",
    "docs/reference/log-messages.md",
    "docs/reference/metrics.md",
    "docs/reference/tables.md",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

fn read(path: &str) -> String {
    let path = root().join(path);
    fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

fn manifest(path: &str) -> DocumentMut {
    read(path).parse().unwrap_or_else(|e| panic!("{path}: {e}"))
}

/// The folder of each crate below `crates/`, by its name.
fn crates() -> BTreeMap<String, String> {
    let found = everspan_tests::layout::crates().into_iter();
    found.map(|(name, folder)| (name, folder.display().to_string())).collect()
}

/// Paths of the manifests of all workspace members.
fn manifests() -> Vec<String> {
    let others = ["tests/rust", "benches", "xtask"].map(str::to_owned);
    let members = crates().into_values().chain(others);
    members.map(|member| format!("{member}/Cargo.toml")).collect()
}

/// Names of all dependencies in a manifest, of any kind.
fn dependencies(manifest: &DocumentMut) -> BTreeSet<String> {
    const KINDS: [&str; 3] = ["dependencies", "dev-dependencies", "build-dependencies"];
    let targets = manifest.get("target").and_then(|targets| targets.as_table_like());
    let targets = targets.into_iter().flat_map(|targets| targets.iter().map(|(_, one)| one));
    targets
        .chain([manifest.as_item()])
        .flat_map(|scope| {
            KINDS.into_iter().filter_map(move |kind| scope.get(kind)?.as_table_like())
        })
        .flat_map(|table| table.iter().map(|(name, _)| name.to_owned()))
        .collect()
}

/// Handwritten files of the checkout, with their text.
fn sources() -> Vec<(String, String)> {
    fn walk(dir: &Path, found: &mut Vec<PathBuf>) {
        const SKIPPED: [&str; 8] = [
            "target",
            ".git",
            ".venv",
            "node_modules",
            "__pycache__",
            "everspan-data",
            ".pytest_cache",
            "expected",
        ];
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if SKIPPED.contains(&name.as_str()) {
                continue;
            }
            if path.is_dir() {
                walk(&path, found);
            } else {
                found.push(path);
            }
        }
    }
    const WRITTEN: [&str; 9] = ["rs", "py", "md", "toml", "sh", "go", "ts", "java", "service"];
    let mut found = Vec::new();
    walk(&root(), &mut found);
    found
        .into_iter()
        .filter(|path| path.extension().is_some_and(|e| WRITTEN.iter().any(|w| e == *w)))
        .map(|path| {
            let name = path.strip_prefix(root()).unwrap().to_string_lossy().into_owned();
            (name, fs::read_to_string(&path).unwrap())
        })
        .collect()
}

/// Rows of all tables in a Markdown file, as trimmed cells.
fn rows(text: &str) -> Vec<Vec<String>> {
    text.lines()
        .filter(|line| !line.starts_with("|---"))
        .filter_map(|line| line.strip_prefix('|')?.strip_suffix('|'))
        .map(|line| line.split('|').map(|cell| cell.trim().to_owned()).collect())
        .collect()
}

/// The texts between backticks.
fn code(cell: &str) -> Vec<String> {
    cell.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// The table of crates in `docs/internals/architecture.md` is the rule.
#[test]
fn crate_dependencies_follow_architecture_table() {
    let page = read("docs/internals/architecture.md");
    let (_, table) = page.split_once("\n## Crates\n").unwrap();
    let table = rows(table.split("\n#").next().unwrap_or_default());
    let mut above = BTreeSet::new();
    for row in table.iter().skip(1) {
        let (name, allowed) = (code(&row[0]).remove(0), code(&row[1]));
        for other in &allowed {
            assert!(above.contains(other), "{name} names {other}, which is not above it");
        }
        for dependency in dependencies(&manifest(&format!("{}/Cargo.toml", crates()[&name]))) {
            if let Some(other) = dependency.strip_prefix("everspan-") {
                assert!(allowed.iter().any(|one| one == other), "{name} may not depend on {other}");
            }
        }
        above.insert(name);
    }
    assert_eq!(
        BTreeSet::from_iter(crates().into_keys()),
        above,
        "crates/, and the table in docs/internals/architecture.md"
    );
}

#[test]
fn crate_folders_match_diagram_in_crates_readme() {
    let (picture, mut left) = (read("crates/README.md"), crates());
    for row in picture.lines().rev().filter(|line| line.starts_with('│')) {
        let cells: Vec<&str> = row.split('│').map(str::trim).collect();
        let (area, names) = (cells[1], Vec::from_iter(cells[3].split(' ')));
        left.retain(|name, _| !names.contains(&name.as_str()));
        for name in names {
            let used = dependencies(&manifest(&format!("crates/{area}/{name}/Cargo.toml")));
            let above = left.keys().find(|other| used.contains(&format!("everspan-{other}")));
            assert_eq!(above, None, "{name} uses an area above {area}");
        }
    }
    assert_eq!(Vec::from_iter(left.keys()), ["server"], "missing in crates/README.md");
}

#[test]
fn every_dependency_is_used_and_explained() {
    let workspace = manifest("Cargo.toml");
    let declared: BTreeSet<String> = workspace["workspace"]["dependencies"]
        .as_table_like()
        .unwrap()
        .iter()
        .map(|(name, _)| name.to_owned())
        .filter(|name| !name.starts_with("everspan-"))
        .collect();
    let used: BTreeSet<String> = manifests()
        .iter()
        .flat_map(|path| dependencies(&manifest(path)))
        .filter(|name| !name.starts_with("everspan-"))
        .collect();
    assert_eq!(declared, used, "workspace dependencies, and what members use");
    let explained: BTreeSet<String> = rows(&read("docs/internals/dependencies.md"))
        .iter()
        .flat_map(|row| code(&row[0]))
        .collect();
    assert_eq!(explained, used, "docs/internals/dependencies.md, and what members use");
}

/// Only a build on a Mac or on Alpine would show that a workspace lacks the patch.
#[test]
fn no_workspace_needs_protoc() {
    for folder in [".", "deploy/cargo", "fuzz"] {
        let manifest = manifest(&format!("{folder}/Cargo.toml"));
        let path = manifest["patch"]["crates-io"]["protobuf-build"]["path"].as_str().unwrap();
        assert!(root().join(folder).join(path).join("Cargo.toml").exists(), "{folder}");
    }
    assert!(!read("Cargo.lock").contains("[[patch.unused]]"));
}

#[test]
fn every_crate_has_overview_comment_and_workspace_lints() {
    for (name, folder) in crates() {
        let file = if name == "server" { "main.rs" } else { "lib.rs" };
        let text = read(&format!("{folder}/src/{file}"));
        assert!(text.starts_with("//! "), "{name}: {file} opens with what the crate is");
        let page: Vec<&str> = text.lines().map_while(|line| line.strip_prefix("//!")).collect();
        let page = page.join("");
        for words in ["What lives here", "What may not"] {
            assert!(page.contains(words), "{name}: its page does not say {words:?}");
        }
        let toml = read(&format!("{folder}/Cargo.toml"));
        assert!(toml.contains("[lints]\nworkspace = true"), "{name}: workspace lints");
    }
}

/// Cargo does not find the tests of a crate that has them in one program.
#[test]
fn every_test_file_is_declared_in_tests_main() {
    for (name, folder) in crates() {
        let folder = Path::new(&folder).join("tests");
        let Ok(main) = fs::read_to_string(folder.join("main.rs")) else { continue };
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            let is_module =
                path.extension().is_some_and(|e| e == "rs") || path.join("main.rs").exists();
            let stem = path.file_stem().unwrap().to_string_lossy();
            let line = format!("\nmod {stem};");
            assert!(
                !is_module || stem == "main" || main.contains(&line),
                "{name}: tests/main.rs lacks {line}"
            );
        }
    }
}

#[test]
fn files_respect_line_limit_and_have_no_todo_markers() {
    // The words are assembled here, so that this file does not contain them.
    let left =
        ["TO", "FIX"].map(|head| format!("{head}{}", if head == "TO" { "DO" } else { "ME" }));
    for (name, text) in sources() {
        let lines = text.lines().count();
        let is_generated = name == "docs/reference/commands.md" || name == "config/everspan.toml";
        assert!(
            lines <= LINES_MAX || is_generated,
            "{name} has {lines} lines: split it by what happens"
        );
        for word in &left {
            assert!(!text.contains(word.as_str()), "{name} has a {word}");
        }
        if name.ends_with(".rs") {
            assert!(text.ends_with('\n'), "{name} does not end with a line break");
        }
    }
}

#[test]
fn the_configuration_reference_is_current() {
    assert!(
        read("config/everspan.toml") == everspan_config::reference(),
        "config/everspan.toml is out of date: cargo xtask config"
    );
}

/// `cargo xtask golden` writes this table.
#[test]
fn golden_access_reference_matches_role_table() {
    const MARKS: [&str; 2] = ["<!-- roles -->\n", "<!-- end of roles -->\n"];
    let page = read("docs/reference/access.md");
    let (before, rest) = page.split_once(MARKS[0]).unwrap();
    let (_, after) = rest.split_once(MARKS[1]).unwrap();
    let table = everspan_admin::roles::table();
    let expected = format!("{before}{}{table}{}{after}", MARKS[0], MARKS[1]);
    if std::env::var("EVERSPAN_GOLDEN").is_ok_and(|what| what == "write") {
        std::fs::write(root().join("docs/reference/access.md"), &expected).unwrap();
    } else {
        assert!(
            page == expected,
            "docs/reference/access.md has other roles than the code: cargo xtask golden"
        );
    }
}

/// Names of all RPCs of both services.
fn rpcs() -> Vec<String> {
    let set = FileDescriptorSet::decode(everspan_proto::DESCRIPTORS).unwrap();
    set.file
        .iter()
        .flat_map(|file| file.service.iter())
        .filter(|service| ["WorkflowService", "OperatorService"].contains(&service.name()))
        .flat_map(|service| service.method.iter().map(|method| method.name().to_owned()))
        .collect()
}

#[test]
fn compatibility_page_lists_every_rpc_once_with_correct_status() {
    let page = read("docs/reference/compatibility.md");
    let part = |heading: &str| {
        let (_, rest) = page.split_once(heading).unwrap_or_else(|| panic!("no {heading:?}"));
        rows(rest.split("\n#").next().unwrap_or_default())
    };
    let (works, partly, not_yet) =
        (part("### Works\n"), part("### Partly\n"), part("### Not yet\n"));
    let answered = works.iter().map(|row| &row[1]).chain(partly.iter().map(|row| &row[0]));
    let listed = answered.map(|cell| (cell, true));
    let listed = listed.chain(not_yet.iter().map(|row| (&row[0], false)));
    let mut said = BTreeMap::new();
    for (cell, is_answered) in listed {
        for name in code(cell) {
            assert_eq!(said.insert(name.clone(), is_answered), None, "{name} is there twice");
        }
    }
    let there: BTreeSet<String> = rpcs().into_iter().collect();
    assert_eq!(said.keys().cloned().collect::<BTreeSet<_>>(), there);
    assert_eq!(RPCS.len(), there.len());
    for rpc in RPCS {
        assert_eq!(
            said[rpc.name],
            rpc.state != RpcState::NotYet,
            "{}: the page is wrong",
            rpc.name
        );
    }
}

#[test]
fn test_files_listed_for_each_feature_in_coverage_file_exist() {
    let coverage = manifest("tests/coverage.toml");
    for (what, files) in coverage["features"].as_table_like().unwrap().iter() {
        let files = files.as_array().unwrap();
        assert!(!files.is_empty(), "{what}: no test named");
        for file in files.iter().map(|file| file.as_str().unwrap()) {
            let there = root().join("tests").join(file).exists() || root().join(file).exists();
            assert!(there, "{what} names {file}, which is not there");
        }
    }
}

#[test]
fn the_metrics_page_has_every_metric() {
    let mut there = BTreeSet::new();
    for (name, text) in sources() {
        if !name.starts_with("crates/") || !name.ends_with(".rs") || !name.contains("/src/") {
            continue;
        }
        for piece in text.split('"').skip(1).step_by(2) {
            let is_name = piece.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
            if piece.starts_with("everspan_") && is_name && text.contains("prometheus") {
                there.insert(piece.to_owned());
            }
        }
    }
    let said: BTreeSet<String> =
        rows(&read("docs/reference/metrics.md")).iter().flat_map(|row| code(&row[0])).collect();
    assert_eq!(said, there);
}

/// Reads the rest of a string literal, after its opening quote.
fn literal(chars: &mut std::str::Chars<'_>) -> String {
    let mut text = String::new();
    while let Some(c) = chars.next() {
        match c {
            '"' => break,
            '\\' => match chars.next() {
                // The literal continues on the next line.
                Some('\n') => *chars = chars.as_str().trim_start().chars(),
                escaped => text.extend(escaped),
            },
            c => text.push(c),
        }
    }
    text
}

/// The message of a log macro: the longest literal among its arguments. `text` starts with these.
fn message(text: &str) -> String {
    let (mut longest, mut depth, mut chars) = (String::new(), 1, text.chars());
    while depth > 0 {
        match chars.next() {
            Some('(') => depth += 1,
            Some(')') => depth -= 1,
            Some('"') => {
                let next = literal(&mut chars);
                if next.len() > longest.len() {
                    longest = next;
                }
            }
            Some(_) => {}
            None => break,
        }
    }
    longest
}

#[test]
fn every_logged_warning_and_error_is_documented_in_the_manual() {
    let mut there = BTreeSet::new();
    for (name, text) in sources() {
        let is_product = name.starts_with("crates/") && !name.starts_with("crates/programs/sim/");
        if !is_product || !name.contains("/src/") || !name.ends_with(".rs") {
            continue;
        }
        for called in ["warn!(", "error!("] {
            for (at, _) in text.match_indices(called) {
                if text[..at].ends_with('_') {
                    continue;
                }
                let said = message(&text[at + called.len()..]);
                let constant = said.strip_prefix('{').and_then(|said| said.strip_suffix('}'));
                let value = constant.map(|constant| {
                    let declared = format!("const {constant}: &str =");
                    let (_, value) = text.split_once(&declared).unwrap();
                    literal(&mut value.split_once('"').unwrap().1.chars())
                });
                there.insert(value.unwrap_or(said));
            }
        }
    }
    let page = read("docs/reference/log-messages.md");
    let said: BTreeSet<String> = rows(&page).iter().flat_map(|row| code(&row[0])).collect();
    let missing: Vec<_> = there.difference(&said).collect();
    assert!(missing.is_empty(), "docs/reference/log-messages.md lacks: {missing:#?}");
}

#[test]
fn manual_stays_within_word_limit() {
    let words: usize = sources()
        .iter()
        .filter(|(name, _)| name.starts_with("docs/") && !REFERENCE_LISTS.contains(&name.as_str()))
        .map(|(_, text)| text.split_whitespace().count())
        .sum();
    assert!(words < WORDS_LIMIT, "{words} words: move details into doc comments");
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(page: &str) -> Vec<String> {
    let is_dropped = |c: char| !c.is_alphanumeric() && !"-_ ".contains(c);
    page.lines()
        .filter(|line| line.starts_with('#'))
        .map(|line| line.replace(is_dropped, "").trim().to_lowercase().replace(' ', "-"))
        .collect()
}

#[test]
fn markdown_links_and_anchors_resolve() {
    for (name, text) in sources().into_iter().filter(|(name, _)| name.ends_with(".md")) {
        let folder = root().join(&name).parent().unwrap().to_owned();
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            if file.contains("://") {
                continue;
            }
            let path = if file.is_empty() { root().join(&name) } else { folder.join(file) };
            assert!(path.exists(), "{name} links to {link}");
            if !anchor.is_empty() {
                let anchors = anchors(&fs::read_to_string(path).unwrap());
                assert!(anchors.iter().any(|one| one == anchor), "{name} links to {link}");
            }
        }
    }
}

/// The length of `text` up to the first of `ends` outside brackets. The `>` of an arrow is no bracket.
fn until(text: &str, ends: &[char]) -> usize {
    let mut depth = 0;
    for (at, c) in text.char_indices() {
        match c {
            '>' if text[..at].ends_with('-') => {}
            _ if depth == 0 && ends.contains(&c) => return at,
            '(' | '[' | '<' => depth += 1,
            ')' | ']' | '>' => depth -= 1,
            _ => {}
        }
    }
    text.len()
}

/// True if a type has a `Result` in it whose error is `String`.
fn has_string_error(kind: &str) -> bool {
    kind.match_indices("Result<").any(|(at, name)| {
        let arguments = &kind[at + name.len()..];
        let error = arguments[until(arguments, &[',', '>'])..].strip_prefix(',');
        error.is_some_and(|error| error[..until(error, &[',', '>'])].trim() == "String")
    })
}

/// Names of the public functions in a source file that return `String` as their error.
fn with_string_errors(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    for head in ["pub fn ", "pub async fn ", "pub const fn "] {
        for (at, _) in text.match_indices(head) {
            let rest = &text[at + head.len()..];
            let signature = &rest[..until(rest, &['{', ';'])];
            let parameters = signature.get(until(signature, &['(']) + 1..).unwrap_or_default();
            let result = &parameters[until(parameters, &[')'])..];
            if has_string_error(result.split("where").next().unwrap_or_default()) {
                found.extend(signature.split(['<', '(']).next());
            }
        }
    }
    found
}

#[test]
fn no_public_function_has_a_string_as_its_error() {
    let mut found = Vec::new();
    for (name, text) in sources() {
        let is_source =
            name.starts_with("crates/") && name.split('/').take(4).any(|part| part == "src");
        if is_source && name.ends_with(".rs") {
            found.extend(with_string_errors(&text).iter().map(|one| format!("{name}: {one}")));
        }
    }
    assert!(found.is_empty(), "give these an error type, or make them pub(crate): {found:#?}");
}

#[test]
fn string_error_lint_flags_only_public_functions_with_string_errors() {
    for bad in [
        "pub fn f() -> Result<(), String> {",
        "pub async fn f(&self) -> std::result::Result<[u8; 32], String> {",
        "pub fn f<F: Fn(u8) -> u8>(\n    a: F,\n) -> Result<\n    Map<A, B>,\n    String,\n> {",
        "pub fn f() -> impl Future<Output = Result<(A, B), String>> {",
    ] {
        assert_eq!(with_string_errors(bad), ["f"], "{bad}");
    }
    for good in [
        "pub(crate) fn f() -> Result<(), String> {",
        "pub fn f() -> Result<String, Error> {",
        "pub fn f() -> Result<Map<String, String>> {",
        "pub fn f(done: Result<(), String>) {} fn g() -> Result<(), String> {",
    ] {
        assert!(with_string_errors(good).is_empty(), "{good}");
    }
}

/// True for a field's initializer that takes a lock.
fn locks_in_a_field(line: &str) -> bool {
    let Some((name, value)) = line.trim().split_once(": ") else { return false };
    name.chars().all(|c| c.is_ascii_lowercase() || c == '_')
        && value.contains(".lock()")
        && value.ends_with(',')
}

/// The guard lives until the end of the whole literal, so the other fields' locks nest inside it.
#[test]
fn no_mutex_is_locked_inside_a_struct_literal() {
    assert!(locks_in_a_field("    usage: *self.usage.lock(),"));
    assert!(!locks_in_a_field("    let usage: Usage = *self.usage.lock();"));
    for (name, text) in sources().iter().filter(|(name, _)| name.contains("/src/")) {
        let found = text.lines().find(|line| locks_in_a_field(line));
        assert_eq!(found, None, "{name}: read the value into a variable first");
    }
}
