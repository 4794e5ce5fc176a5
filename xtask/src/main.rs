//! Development commands: `cargo xtask COMMAND`. They only use the standard library, so that they build
//! quickly.
//!
//! What lives here: what people and CI do with the checkout as a whole. What may not: knowledge of the
//! server. A command that needs it calls the binary.

mod binary;
mod checks;
mod documents;
mod files;
mod licences;
mod options;
mod package;
mod platform;
mod release;
mod steps;
mod testing;
mod tools;
mod training;

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    thread,
};

use steps::run;

const HELP: &str = "\
cargo xtask COMMAND

  test [FLAG…] [-- PYTEST…]
            run the quick tests on the build of `cargo run --profile quick`;
            needs only Rust, a C compiler and Python 3.15 or newer
      --all      run every test, on a debug build; a missing tool skips its tests
      --rest     run only what --all adds to the quick tests
      --changed [REV]
                 run the tests that changes since REV can affect, committed or not, and list the
                 omitted ones; a change of server code, shared test code or an unknown file runs
                 --all [default: the upstream branch, or else main]
      --long     like --all, with soak tests, long generated runs and more simulator seeds
      --stress   run changed or selected tests ten times beside busy loops
      --no-rust  leave out the Rust tests
      --no-sdk   leave out the Python tests
      PYTEST     run what these arguments select from all Python tests, on a debug build
  lint
            The checks of `ci` without its tests.
  ci [--rest]
            check formatting, lints, types and dependencies, then run `test --all` or
            `test --rest`; every change must pass
  config    write config/everspan.toml
  golden    write the golden files of stored bytes, except those of released versions
  train     build the fastest server, target/trained/everspan: a first build runs benchmarks, and
            the second is optimised for what they did; needs `rustup component add llvm-tools`
  release [KIND…] [--target PLATFORM]… [--binary PATH]… [--no-pgo] [--url URL] [--base IMAGE]
          [--out DIR]
            build the binaries, make the packages, install each, and run a workflow with it;
            publishes nothing
      KIND      binary, tarball, wheel, npm, deb, formula, image or chart [default: all]
      --target  build for linux-x86_64, linux-aarch64, macos-x86_64 or macos-aarch64; `host` is
                this machine, and `linux` its containers [default: all; with --binary, none]
      --binary  take this finished binary for its platform
      --no-pgo  do not `train` the build for this machine: much less time, and a slower server
      --url     where people will download the archives; the Homebrew formula needs it
      --base    the image's base; `host` makes one from this machine's libraries
      --out     where the packages go [default: target/package]
  package [KIND…] [the options of release]
            only make packages: by default a wheel, a Debian package and an archive, for
            this machine
";

type Result<T = ()> = std::result::Result<T, String>;

fn main() -> ExitCode {
    let owned: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = owned.iter().map(String::as_str).collect();
    let outcome = match arguments.as_slice() {
        ["help" | "--help" | "-h"] | ["test", "--help" | "-h"] => {
            print!("{HELP}");
            Ok(())
        }
        ["test", flags @ ..] => testing::test(flags),
        ["lint"] => checks::lint(),
        ["ci"] => checks::ci("--all"),
        ["ci", "--rest"] => checks::ci("--rest"),
        ["config"] => config(),
        ["golden"] => golden(),
        ["train"] => training::train(),
        ["package", arguments @ ..] => release::package(arguments),
        ["release", arguments @ ..] => release::release(arguments),
        _ => Err(format!("unknown command\n\n{HELP}")),
    };
    steps::print_times_so_far();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("xtask: {message}");
            ExitCode::FAILURE
        }
    }
}

/// Root directory of the checkout.
fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here).to_owned()
}

/// Directory of this binary, which is also where cargo puts the server's.
fn binaries() -> Result<PathBuf> {
    let executable = env::current_exe().map_err(|e| format!("where am I? {e}"))?;
    executable.parent().map(Path::to_owned).ok_or_else(|| "where am I?".into())
}

/// Cargo's build directory.
fn target_dir() -> Result<PathBuf> {
    let mut directory = binaries()?;
    directory.pop();
    Ok(directory)
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    without_package_variables(command)
}

/// Cargo sets variables about this package, and some build scripts read them (ring's does). Their crates would be
/// rebuilt whenever xtask runs from another checkout, or cargo runs without it.
fn without_package_variables(mut command: Command) -> Command {
    for (name, _) in env::vars_os() {
        let is_ours =
            |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
        if name.to_str().is_some_and(is_ours) {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command without showing its output. Returns true if it succeeds.
fn succeeds(command: &mut Command) -> bool {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

/// Runs a command, and returns its output. Returns an error if it fails.
fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let result = command.output().map_err(|e| format!("{program}: {e}"))?;
    if !result.status.success() {
        let message = String::from_utf8_lossy(&result.stderr);
        return Err(format!("{program}: {}: {}", result.status, message.trim()));
    }
    Ok(String::from_utf8_lossy(&result.stdout).into_owned())
}

/// Writes the golden files of the current format versions; see docs/internals/formats.md.
fn golden() -> Result {
    // The same build as in `test --all`, so that nothing is built twice.
    run(cargo()
        .args(["test", "--workspace", "--tests", "golden_"])
        // The tests of the comparison itself expect that nothing is written.
        .args(["--", "--skip", "golden::tests::"])
        .env("EVERSPAN_GOLDEN", "write"))?;
    run(Command::new("git")
        .args(["status", "--short", "--", "crates/*/*/tests/golden/*"])
        .current_dir(root()))
}

/// Writes the configuration reference.
fn config() -> Result {
    run(cargo().args(["build", "--workspace", "--bin", "everspan"]))?;
    let text = output(Command::new(binaries()?.join("everspan")).arg("config"))?;
    let file = root().join("config/everspan.toml");
    files::write(&file, text, 0o644)?;
    eprintln!("wrote {}", file.display());
    // The Helm chart checks settings before the server does.
    run(Command::new("python3").arg(root().join("tests/deploy/settings_schema.py")))
}
