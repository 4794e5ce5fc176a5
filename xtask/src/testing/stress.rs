//! `test --stress`: repeats changed tests on a busy machine, to find flaky ones before they land.

use std::{
    collections::BTreeSet,
    sync::mpsc::{self, TryRecvError},
    thread,
};

use super::{Suite, TestOptions, changes::Changes, python::Pytest, report::Report, rust};
use crate::{Result, cargo, cores, files, root, steps};

const ROUNDS: usize = 10;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ChangedTests {
    /// A file, relative to `tests/`.
    Python(String),
    /// The name of a package.
    Rust(String),
}

pub(super) fn run(options: &TestOptions<'_>, report: &mut Report) -> Result {
    let changed = if options.selection.is_empty() { changed_tests()? } else { BTreeSet::new() };
    let (mut selection, mut packages) = (options.selection.to_vec(), Vec::new());
    for tests in &changed {
        match tests {
            ChangedTests::Python(file) if options.has_python => selection.push(file),
            ChangedTests::Rust(name) if options.has_rust => {
                packages.push(format!("--package={name}"));
            }
            _ => {}
        }
    }
    if selection.is_empty() && packages.is_empty() {
        return Err("no test has changed; name some: cargo xtask test --stress -- FILE".into());
    }
    let pytest = (!selection.is_empty()).then(|| Pytest::install(Suite::All, options.is_long));
    let pytest = pytest.transpose()?;
    rust::build_server(Suite::All, false)?;
    if !packages.is_empty() {
        // Without the server, cargo would choose other features, and build the dependencies again.
        packages.push("--package=everspan-server".into());
        steps::run(cargo().args(["test", "--tests", "--no-run"]).args(&packages))?;
    }
    let _busy_loops: Vec<_> = (0..cores()).map(|_| busy_loop()).collect();
    for round in 1..=ROUNDS {
        let name = format!("round {round} of {ROUNDS}");
        eprintln!("── {name}, beside {} busy loops", cores());
        if let Some(pytest) = &pytest {
            report.add(&format!("Python tests, {name}"), pytest.run_under_load(&selection));
        }
        if !packages.is_empty() {
            let outcomes = rust::run_tests(Suite::All, &packages, options.is_long, &[]);
            report.add(&format!("Rust tests, {name}"), outcomes);
        }
        if !report.has_passed() {
            break;
        }
    }
    Ok(())
}

/// Keeps a core busy until the result is dropped.
fn busy_loop() -> mpsc::Sender<()> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || while receiver.try_recv() == Err(TryRecvError::Empty) {});
    sender
}

/// The tests that differ from the upstream branch, or else from `main`, committed or not.
fn changed_tests() -> Result<BTreeSet<ChangedTests>> {
    let mut changed = BTreeSet::new();
    for path in Changes::since(None)?.paths.iter().filter(|path| root().join(path).exists()) {
        let tests = tests_in(path, &files::read(path).unwrap_or_default());
        if tests.is_none() && path.starts_with("tests/") && path.ends_with(".py") {
            eprintln!("── {path} has changed, but has no tests: name those that use it after --");
        }
        changed.extend(tests);
    }
    Ok(changed)
}

fn tests_in(path: &str, text: &str) -> Option<ChangedTests> {
    let parts: Vec<_> = path.split('/').collect();
    let is_rust = path.ends_with(".rs") && (parts.contains(&"tests") || text.contains("test]"));
    Some(match parts.as_slice() {
        ["tests", "differential", ..] => ChangedTests::Python("differential".into()),
        ["tests", .., file] if file.starts_with("test_") && file.ends_with(".py") => {
            ChangedTests::Python(parts[1..].join("/"))
        }
        ["xtask", ..] if is_rust => ChangedTests::Rust("xtask".into()),
        ["crates", name @ "server", ..]
        | ["crates", _, name, ..]
        | [name @ ("tests" | "benches"), ..]
            if is_rust =>
        {
            ChangedTests::Rust(format!("everspan-{name}"))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::{ChangedTests::*, tests_in};

    #[test]
    fn changed_files_select_their_tests() {
        for (path, text, expected) in [
            ("tests/sdk/test_a.py", "", Some(Python("sdk/test_a.py".into()))),
            ("tests/differential/programs/a.py", "", Some(Python("differential".into()))),
            ("tests/rust/tests/a.rs", "", Some(Rust("everspan-tests".into()))),
            ("crates/cluster/meta/src/a.rs", "#[tokio::test]", Some(Rust("everspan-meta".into()))),
            ("crates/cluster/meta/src/a.rs", "fn a() {}", None),
            ("tests/support/harness.py", "", None),
        ] {
            assert_eq!(tests_in(path, text), expected, "{path}");
        }
    }
}
