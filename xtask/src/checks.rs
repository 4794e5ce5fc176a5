//! The commands `ci` and `lint`.

use std::process::Command;

use crate::{
    Result, binaries, cargo, root,
    steps::run,
    succeeds,
    testing::{Suite, test},
};

/// Runs all checks, and the tests that this flag of `test` selects.
pub(crate) fn ci(suite: &str) -> Result {
    lint()?;
    test(&[suite])?;
    run(Command::new(binaries()?.join("everspan-benches"))
        .arg("instructions")
        .env("EVERSPAN_BIN", binaries()?.join("everspan")))
}

/// Runs the formatters, linters and type checkers.
pub(crate) fn lint() -> Result {
    run(cargo().args(["fmt", "--all", "--check"]))?;
    run(cargo().args(["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))?;
    macos()?;
    deny()?;
    ruff()?;
    actionlint()?;
    run(Command::new(Suite::All.python()?).args(["-m", "mypy"]).current_dir(root()))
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
    let python = Suite::All.python()?;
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

/// Checks the workflows for hosted CI.
fn actionlint() -> Result {
    if !succeeds(Command::new("actionlint").arg("-version")) {
        return Err("actionlint is missing: conda-forge and Homebrew have it".into());
    }
    run(Command::new("actionlint")
        .args([".github/workflows/release.yml", ".github/workflows/pull-request.yml"])
        .current_dir(root()))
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
