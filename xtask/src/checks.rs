//! The commands `test` and `ci`.

use std::{
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use crate::{
    HELP, Result, binaries, cargo, files, root,
    steps::{run, run_cargo_test},
    succeeds,
    tools::python_with,
    without_package_variables,
};

pub(crate) fn test(flags: &[&str]) -> Result {
    let (mut rust, mut sdk, mut is_long, mut pytest) = (true, true, false, &[][..]);
    for (at, flag) in flags.iter().enumerate() {
        match *flag {
            "--no-rust" => rust = false,
            "--no-sdk" => sdk = false,
            "--long" => is_long = true,
            "--" => {
                pytest = &flags[at + 1..];
                break;
            }
            other => return Err(format!("test: {other:?} is not known\n\n{HELP}")),
        }
    }
    // Builds the same targets as the tests, so that nothing is built twice.
    let is_selection = !pytest.is_empty();
    let tools = ["--bin", "everspan-benches", "--bin", "damage"];
    let tools = if is_selection { &[][..] } else { &tools };
    run(cargo().args(["build", "--workspace", "--bin", "everspan"]).args(tools))?;
    let rust = rust && !is_selection;
    let mut outcome = Ok(());
    if sdk {
        let python = python()?;
        outcome = thread::scope(|scope| {
            // If this build fails, `cargo test` below fails too.
            rust.then(|| scope.spawn(build_tests_when_idle));
            run_pytest(&python, is_long, pytest)
        });
    }
    if rust {
        let mut command = cargo();
        command.args(["test", "--workspace", "--no-fail-fast"]);
        // No comment has a test, and rustdoc takes seconds for each crate to find that out.
        if is_long {
            command.env("EVERSPAN_LONG", "1")
        } else {
            command.arg("--tests")
        };
        outcome = outcome.and(run_cargo_test(&mut command));
    }
    outcome
}

/// Builds the crates' tests in the processor time that the Python tests leave.
fn build_tests_when_idle() -> Result {
    let mut nice = without_package_variables(Command::new("nice"));
    nice.args(["-n", "19"]).arg(cargo().get_program()).current_dir(root());
    run(nice.args(["test", "--workspace", "--no-run", "--quiet"]))
}

/// Runs the tests of the whole server, or those that `selection` names.
fn run_pytest(python: &Path, is_long: bool, selection: &[&str]) -> Result {
    // Most tests spend their time waiting. Tests in one file share a server.
    let at_once = thread::available_parallelism().map_or(1, usize::from) * 2;
    // A selected test builds the other programs that it needs.
    let builder = selection.first().map(|_| ("EVERSPAN_CARGO", cargo().get_program().to_owned()));
    run(without_package_variables(Command::new(python))
        .envs(builder)
        .args(["-m", "pytest", "--dist", "loadfile", "--no-loadscope-reorder"])
        .args(["-n", &at_once.to_string()])
        .args(is_long.then_some("--long"))
        .args(selection)
        .current_dir(root().join("tests"))
        .env("EVERSPAN_BIN", binaries()?.join("everspan")))
}

/// Path of a Python interpreter with the packages that the tests need.
fn python() -> Result<PathBuf> {
    python_with("venv", &files::read("tests/sdk/requirements.txt")?)
}

pub(crate) fn ci() -> Result {
    run(cargo().args(["fmt", "--all", "--check"]))?;
    run(cargo().args(["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))?;
    macos()?;
    deny()?;
    ruff()?;
    actionlint()?;
    run(Command::new(python()?).args(["-m", "mypy"]).current_dir(root()))?;
    test(&[])?;
    run(Command::new(binaries()?.join("everspan-benches"))
        .arg("instructions")
        .env("EVERSPAN_BIN", binaries()?.join("everspan")))
}

/// Type-checks the server for macOS, on any machine.
fn macos() -> Result {
    const TARGET: &str = "aarch64-apple-darwin";
    // A toolchain without rustup may have the target too. If not, cargo says what is missing.
    if succeeds(Command::new("rustup").arg("--version")) {
        run(Command::new("rustup").args(["target", "add", TARGET]))?;
    }
    run(cargo()
        .args(["clippy", "--config", "xtask/macos.toml", "--workspace", "--bin", "everspan"])
        .args(["--target", TARGET, "--", "-D", "warnings"]))
}

/// Checks the Python code of the tests, the examples and the benchmarks with ruff, as `tests/ruff.toml` says.
fn ruff() -> Result {
    let python = python()?;
    let files = ["--config", "ruff.toml", ".", "../examples", "../benches"];
    for check in [&["check"][..], &["format", "--check"]] {
        run(Command::new(&python)
            .args(["-m", "ruff"])
            .args(check)
            .args(files)
            .current_dir(root().join("tests")))?;
    }
    Ok(())
}

/// Checks the workflow for hosted CI.
fn actionlint() -> Result {
    if !succeeds(Command::new("actionlint").arg("-version")) {
        return Err("actionlint is missing: conda-forge and Homebrew have it".into());
    }
    run(Command::new("actionlint").arg(".github/workflows/release.yml").current_dir(root()))
}

/// Checks licences, sources and bans of dependencies. Also checks for known vulnerabilities, if their
/// database can be fetched.
fn deny() -> Result {
    if !succeeds(cargo().args(["deny", "--version"])) {
        return Err("cargo-deny is missing: cargo install cargo-deny --locked".into());
    }
    run(cargo().args(["deny", "--all-features", "check", "bans", "licenses", "sources"]))?;
    if succeeds(cargo().args(["deny", "fetch", "db"])) {
        run(cargo().args(["deny", "--all-features", "check", "advisories"]))
    } else {
        eprintln!("── advisories: NOT checked, the RustSec database cannot be fetched from here");
        Ok(())
    }
}
