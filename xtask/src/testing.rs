//! The command `test`: which tests run, on which build, and in which order.

mod affected;
mod changes;
mod inventory;
mod prerequisites;
mod python;
mod report;
mod rust;
mod stress;
mod suite;

use std::{thread, time::Instant};

use crate::{HELP, Result, steps};
use affected::{Affected, Selection};
use changes::Changes;
use inventory::Inventory;
use python::Pytest;
use report::Report;
pub(crate) use suite::Suite;

const ALONE_TESTS: &str = "Python tests of rates, latency and memory";

#[derive(Debug, PartialEq)]
struct TestOptions<'a> {
    suite: Suite,
    has_rust: bool,
    has_python: bool,
    is_long: bool,
    is_stress: bool,
    is_changed: bool,
    /// The argument of `--changed`.
    revision: Option<&'a str>,
    /// Arguments for pytest.
    selection: &'a [&'a str],
}

impl<'a> TestOptions<'a> {
    fn parse(arguments: &'a [&'a str]) -> Result<Self> {
        const FLAGS: [&str; 7] =
            ["--all", "--rest", "--long", "--stress", "--changed", "--no-rust", "--no-sdk"];
        let mut parts = arguments.splitn(2, |argument| *argument == "--");
        let (mut flags, selection) =
            (parts.next().unwrap_or(&[]).to_vec(), parts.next().unwrap_or(&[]));
        let revision = flags
            .windows(2)
            .position(|pair| pair[0] == "--changed" && !pair[1].starts_with('-'))
            .map(|at| flags.remove(at + 1));
        if let Some(other) = flags.iter().find(|flag| !FLAGS.contains(flag)) {
            return Err(format!("test: {other:?} is not known\n\n{HELP}"));
        }
        let [all, rest, is_long, is_stress, is_changed, no_rust, no_sdk] =
            FLAGS.map(|f| flags.contains(&f));
        if is_changed && (all || rest || is_stress || !selection.is_empty()) {
            return Err(
                "test: --changed only takes a revision, --long, --no-rust or --no-sdk".into()
            );
        }
        let suite = match (all || is_long || is_stress || is_changed || !selection.is_empty(), rest)
        {
            (false, false) => Suite::Quick,
            (false, true) => Suite::Rest,
            (true, false) => Suite::All,
            (true, true) => return Err("test: --rest only takes --no-rust or --no-sdk".into()),
        };
        let (has_rust, has_python) = (!no_rust && selection.is_empty(), !no_sdk);
        Ok(Self {
            suite,
            has_rust,
            has_python,
            is_long,
            is_stress,
            is_changed,
            revision,
            selection,
        })
    }

    /// What a run with these options does not test.
    fn left_out(&self) -> Vec<&'static str> {
        if self.is_stress || !self.selection.is_empty() {
            return vec!["Only the selected tests ran."];
        }
        let lines = [
            (!self.has_rust, "--no-rust left out the Rust tests and the simulator."),
            (!self.has_python, "--no-sdk left out the Python tests."),
            (!self.is_long, self.suite.left_out()),
        ];
        lines.into_iter().filter_map(|(applies, line)| applies.then_some(line)).collect()
    }
}

pub(crate) fn test(arguments: &[&str]) -> Result {
    let (options, started) = (TestOptions::parse(arguments)?, Instant::now());
    let mut affected = None;
    if options.is_changed {
        let Changes { since, paths } = Changes::since(options.revision)?;
        if paths.is_empty() {
            println!("No file has changed since {since}, so no test ran.");
            println!("To test the last commit: cargo xtask test --changed HEAD~1");
            return Ok(());
        }
        eprintln!("── Files changed since {since}: {}", paths.len());
        let inventory = Inventory::read()?;
        match affected::select(paths.iter().map(String::as_str), &inventory) {
            Affected::Everything { cause } => {
                eprintln!("── {cause} can affect any test, so --changed omits none")
            }
            Affected::Only(selection) => {
                eprintln!("── --changed selected:{}", selection.describe(&inventory));
                affected = Some((selection, inventory));
            }
        }
    }
    prerequisites::check(options.suite, options.has_python)?;
    let (mut report, mut omitted) = (Report::default(), None);
    if let Some((selection, inventory)) = &affected {
        run_affected(&options, selection, inventory, &mut report)?;
        omitted = Some(format!("--changed omitted:{}", selection.describe_omitted(inventory)));
    } else if options.is_stress {
        stress::run(&options, &mut report)?;
    } else {
        run(&options, &mut report)?;
    }
    steps::print_times_so_far();
    let left_out: Vec<_> = omitted.as_deref().into_iter().chain(options.left_out()).collect();
    println!("\n{}", report.summary(started.elapsed(), &left_out));
    if report.has_passed() { Ok(()) } else { Err("tests failed".into()) }
}

fn run(options: &TestOptions<'_>, report: &mut Report) -> Result {
    let TestOptions { suite, has_rust, is_long, selection, .. } = *options;
    let pytest = options.has_python.then(|| Pytest::install(suite, is_long)).transpose()?;
    rust::build_server(suite, selection.is_empty())?;
    let mut results = Vec::new();
    if let Some(pytest) = &pytest {
        if !selection.is_empty() {
            report.add("Python tests", pytest.run_selection(selection));
            return Ok(());
        }
        thread::scope(|scope| {
            // If this build fails, the Rust tests below fail too.
            has_rust.then(|| scope.spawn(|| rust::build_tests_when_idle(suite)));
            results.push((suite.python_tests(), pytest.run_parallel()));
        });
        if suite != Suite::Quick {
            results.push((ALONE_TESTS, pytest.run_alone()));
        }
        for (name, mut outcomes) in results {
            outcomes.label_failures(|failed| pytest.repeat(failed));
            report.add(name, outcomes);
        }
    }
    if has_rust {
        let packages = suite.packages();
        let mut outcomes = rust::run_tests(suite, &packages, is_long, &[]);
        outcomes.label_failures(|failed| rust::run_tests(suite, &packages, is_long, failed));
        report.add("Rust tests", outcomes);
        if suite == Suite::Quick {
            report.add("simulated clusters with faults", rust::run_seeds());
        }
    }
    Ok(())
}

/// Runs the tests that `--changed` has selected, on the debug build.
fn run_affected(
    options: &TestOptions<'_>,
    selection: &Selection,
    inventory: &Inventory,
    report: &mut Report,
) -> Result {
    let TestOptions { suite, has_rust, has_python, is_long, .. } = *options;
    let paths = selection.python_paths(inventory);
    // Without paths, pytest would run every test.
    if has_python && !paths.is_empty() {
        let pytest = Pytest::install(suite, is_long)?;
        rust::build_server(suite, false)?;
        for (name, is_alone) in [(suite.python_tests(), false), (ALONE_TESTS, true)] {
            let mut outcomes = pytest.run_paths(&paths, is_alone);
            outcomes.label_failures(|failed| pytest.repeat(failed));
            report.add(name, outcomes);
        }
    }
    if has_rust {
        for arguments in selection.cargo_commands() {
            let mut outcomes = rust::run_tests(suite, &arguments, is_long, &[]);
            outcomes.label_failures(|failed| rust::run_tests(suite, &arguments, is_long, failed));
            report.add(&format!("Rust tests: {}", arguments.join(" ")), outcomes);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argument_after_changed_is_the_revision_unless_it_is_a_flag() {
        let revision = |arguments| TestOptions::parse(arguments).unwrap().revision;
        assert_eq!(revision(&["--long", "--changed", "HEAD~2"]), Some("HEAD~2"));
        assert_eq!(revision(&["--changed", "--long"]), None);
    }

    #[test]
    fn flags_select_suite_and_languages_or_are_rejected() {
        for (arguments, expected) in [
            ("", Some((Suite::Quick, true, true))),
            ("--no-sdk", Some((Suite::Quick, true, false))),
            ("--all --no-rust", Some((Suite::All, false, true))),
            ("--long", Some((Suite::All, true, true))),
            ("--rest", Some((Suite::Rest, true, true))),
            ("-- -k released --rest", Some((Suite::All, false, true))),
            ("--rest --all", None),
            ("--al", None),
            ("--changed", Some((Suite::All, true, true))),
            ("--changed main --long --no-sdk", Some((Suite::All, true, false))),
            ("--changed main other", None),
            ("--changed --no-sdk main", None),
            ("--changed --all", None),
            ("--changed --stress", None),
            ("--changed -- sdk", None),
        ] {
            let arguments: Vec<_> = arguments.split_whitespace().collect();
            let found = TestOptions::parse(&arguments).ok();
            assert_eq!(
                found.map(|o| (o.suite, o.has_rust, o.has_python)),
                expected,
                "{arguments:?}"
            );
        }
    }
}
