//! Runs the tests of the whole server with pytest.

use std::{
    fs,
    path::PathBuf,
    process::{self, Command},
};

use super::{Suite, report::Outcomes};
use crate::{
    Result, cargo, cores, root, steps::run_allowing, target_dir, without_package_variables,
};

/// Pytest's exit code if its arguments select no test.
const NO_TESTS: i32 = 5;

pub(super) struct Pytest {
    suite: Suite,
    is_long: bool,
    python: PathBuf,
    server: PathBuf,
    /// The file that `tests/support/outcomes.py` writes.
    outcomes: PathBuf,
}

impl Pytest {
    pub(super) fn install(suite: Suite, is_long: bool) -> Result<Self> {
        let outcomes = target_dir()?.join(format!("outcomes-{}", process::id()));
        let (python, server) = (suite.python()?, suite.program("everspan")?);
        Ok(Self { suite, is_long, python, server, outcomes })
    }

    /// Runs the suite's tests that can share the machine.
    pub(super) fn run_parallel(&self) -> Outcomes {
        let mut command = self.parallel();
        command.args(["--suite", self.suite.name(), "-m", "not alone"]);
        // The quick suite calls every RPC. Calls to a server that the user started are not counted.
        if self.suite != Suite::Rest && std::env::var_os("EVERSPAN_ADDRESS").is_none() {
            command.arg("--every-rpc");
        }
        if self.suite == Suite::Quick {
            command.args(["--quiet", "--durations=3"]);
        }
        self.run(&mut command)
    }

    /// Runs the tests that assert a rate, a latency or peak memory, one at a time.
    pub(super) fn run_alone(&self) -> Outcomes {
        self.run(self.serial().args(["-m", "alone"]))
    }

    /// Runs what these arguments select. A test builds the other programs that it needs.
    pub(super) fn run_selection(&self, arguments: &[&str]) -> Outcomes {
        self.run(self.parallel().args(arguments).env("EVERSPAN_CARGO", cargo().get_program()))
    }

    /// Runs the tests in these paths that have the mark `alone`, or those that lack it. There may be none.
    pub(super) fn run_paths(&self, paths: &[&str], is_alone: bool) -> Outcomes {
        let mut command = if is_alone { self.serial() } else { self.parallel() };
        command.args(["-m", if is_alone { "alone" } else { "not alone" }]).args(paths);
        self.run_allowing(command.env("EVERSPAN_CARGO", cargo().get_program()), Some(NO_TESTS))
    }

    /// Like [`Self::run_selection`], but skips the tests that need an idle machine.
    pub(super) fn run_under_load(&self, arguments: &[&str]) -> Outcomes {
        self.run_selection(&[&["--quiet", "--busy"], arguments].concat())
    }

    /// Repeats failed tests, one at a time.
    pub(super) fn repeat(&self, failed: &[&str]) -> Outcomes {
        let tests: Vec<_> = failed.iter().filter(|name| name.contains("::")).collect();
        if tests.is_empty() {
            return Outcomes::default();
        }
        self.run(self.serial().args(["--quiet", "--tb=line"]).args(tests))
    }

    fn serial(&self) -> Command {
        let mut command = without_package_variables(Command::new(&self.python));
        command.args(["-m", "pytest"]).args(self.is_long.then_some("--long"));
        command.current_dir(root().join("tests")).env("EVERSPAN_BIN", &self.server);
        command
    }

    fn parallel(&self) -> Command {
        // Most tests spend their time waiting. Tests in one file share a server.
        let mut command = self.serial();
        command.args(["--dist", "loadfile", "--no-loadscope-reorder"]);
        command.args(["-n", &(cores() * 2).to_string()]);
        command
    }

    fn run(&self, command: &mut Command) -> Outcomes {
        self.run_allowing(command, None)
    }

    fn run_allowing(&self, command: &mut Command, exit_code: Option<i32>) -> Outcomes {
        command.arg(format!("--outcomes={}", self.outcomes.display()));
        let error = run_allowing(command, exit_code).err();
        let mut outcomes = Outcomes { error, ..Outcomes::default() };
        // If pytest could not start, there is no file, and `error` says so.
        for line in fs::read_to_string(&self.outcomes).unwrap_or_default().lines() {
            match line.split_once(' ').unwrap_or(("failed", line)) {
                ("passed", test) => outcomes.passed.push(test.into()),
                ("skipped", reason) => outcomes.skipped.push(reason.into()),
                (_, test) => outcomes.failed.push(test.into()),
            }
        }
        let _ = fs::remove_file(&self.outcomes);
        outcomes
    }
}
