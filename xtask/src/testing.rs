//! The command `test`: which tests run, on which build, and in which order.

mod prerequisites;
mod python;
mod report;
mod rust;
mod stress;
mod suite;

use std::{thread, time::Instant};

use crate::{HELP, Result, steps};
use python::Pytest;
use report::Report;
pub(crate) use suite::Suite;

#[derive(Debug, PartialEq)]
struct TestOptions<'a> {
    suite: Suite,
    has_rust: bool,
    has_python: bool,
    is_long: bool,
    is_stress: bool,
    /// Arguments for pytest.
    selection: &'a [&'a str],
}

impl<'a> TestOptions<'a> {
    fn parse(arguments: &'a [&'a str]) -> Result<Self> {
        const FLAGS: [&str; 6] = ["--all", "--rest", "--long", "--stress", "--no-rust", "--no-sdk"];
        let mut parts = arguments.splitn(2, |word| *word == "--");
        let (flags, selection) = (parts.next().unwrap_or(&[]), parts.next().unwrap_or(&[]));
        if let Some(other) = flags.iter().find(|flag| !FLAGS.contains(flag)) {
            return Err(format!("test: {other:?} is not known\n\n{HELP}"));
        }
        let [all, rest, is_long, is_stress, no_rust, no_sdk] = FLAGS.map(|f| flags.contains(&f));
        let suite = match (all || is_long || is_stress || !selection.is_empty(), rest) {
            (false, false) => Suite::Quick,
            (false, true) => Suite::Rest,
            (true, false) => Suite::All,
            (true, true) => return Err("test: --rest only takes --no-rust or --no-sdk".into()),
        };
        let (has_rust, has_python) = (!no_rust && selection.is_empty(), !no_sdk);
        Ok(Self { suite, has_rust, has_python, is_long, is_stress, selection })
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
    prerequisites::check(options.suite, options.has_python)?;
    let mut report = Report::default();
    if options.is_stress {
        stress::run(&options, &mut report)?;
    } else {
        run(&options, &mut report)?;
    }
    steps::print_times_so_far();
    println!("\n{}", report.summary(started.elapsed(), &options.left_out()));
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
            results.push(("Python tests of rates, latency and memory", pytest.run_alone()));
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

#[cfg(test)]
mod tests {
    use super::*;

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
