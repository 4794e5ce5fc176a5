//! Builds the server, and runs the crates' tests and the simulator.

use std::{env, ops::Range, process::Command};

use super::{Suite, report::Outcomes};
use crate::{
    Result, cargo, root,
    steps::{run, run_reading},
    succeeds, without_package_variables,
};

/// The quick suite's seeds. The simulator's own tests run those below.
const QUICK_SEEDS: Range<u64> = 3_000..3_030;

/// Builds the server, and with `has_helpers` the other programs that the suite's Python tests start.
pub(super) fn build_server(suite: Suite, has_helpers: bool) -> Result {
    let mut command = cargo();
    command.args(["build", "--workspace", "--bin", "everspan"]).args(suite.profile());
    if has_helpers && suite != Suite::Quick {
        command.args(["--bin", "everspan-benches", "--bin", "damage"]);
    }
    run(&mut command)
}

/// Builds the crates' tests in the CPU time that the Python tests leave.
pub(super) fn build_tests_when_idle(suite: Suite) -> Result {
    let mut nice = without_package_variables(Command::new("nice"));
    nice.args(["-n", "19"]).arg(cargo().get_program()).current_dir(root());
    nice.args(["test", "--tests", "--no-run", "--quiet"]);
    run(nice.args(suite.profile()).args(suite.packages()))
}

/// Runs the tests that the cargo arguments in `packages` select. If `only` names some, it runs those, one at a time.
pub(super) fn run_tests(
    suite: Suite,
    packages: &[String],
    is_long: bool,
    only: &[&str],
) -> Outcomes {
    let (mut command, mut outcomes) = (cargo(), Outcomes::default());
    command.args(["test", "--no-fail-fast"]).args(suite.profile()).args(packages);
    let has_target = packages.iter().any(|argument| argument.starts_with("--test="));
    let has_azurite = !has_target
        && packages
            .iter()
            .any(|argument| matches!(&**argument, "--workspace" | "--package=everspan-objects"));
    if is_long {
        command.env("EVERSPAN_LONG", "1");
    } else if !has_target {
        // No comment has a test, and rustdoc takes seconds for each crate to find that out.
        command.arg("--tests");
    }
    if !only.is_empty() {
        command.args(["--", "--exact", "--test-threads=1"]).args(only);
    } else if has_azurite && may_skip_node() {
        // Rust's tests cannot report a skip themselves.
        command.args(["--", "--skip", "contract::azurite"]);
        outcomes
            .skipped
            .push("npm is not installed: micromamba install -c conda-forge nodejs".into());
    }
    let result = run_reading(&mut command, |line| {
        match line.strip_prefix("test ").and_then(|rest| rest.rsplit_once(" ... ")) {
            Some((test, "ok")) => return outcomes.passed.push(test.into()),
            Some((test, "FAILED")) => outcomes.failed.push(test.into()),
            _ if line.is_empty() || line.starts_with("running ") => return,
            _ => {}
        }
        println!("{line}");
    });
    Outcomes { error: result.err(), ..outcomes }
}

fn may_skip_node() -> bool {
    env::var_os("CI").is_none() && !succeeds(Command::new("npm").arg("--version"))
}

pub(super) fn run_seeds() -> Outcomes {
    let mut outcomes = Outcomes::default();
    let result = simulator().and_then(|mut command| {
        run_reading(&mut command, |line| {
            println!("{line}");
            outcomes.failed.extend(line.strip_suffix(" fails:").map(str::to_owned));
        })
    });
    if result.is_ok() {
        outcomes.passed = QUICK_SEEDS.map(|seed| format!("seed {seed}")).collect();
    }
    Outcomes { error: result.err(), ..outcomes }
}

fn simulator() -> Result<Command> {
    let build = ["build", "--workspace", "--bin", "everspan-sim"];
    run(cargo().args(build).args(Suite::Quick.profile()))?;
    let mut command = Command::new(Suite::Quick.program("everspan-sim")?);
    command.arg(format!("--first={}", QUICK_SEEDS.start));
    command.arg(format!("--seeds={}", QUICK_SEEDS.count()));
    Ok(command)
}
