//! Development commands: `cargo xtask COMMAND`. They only use the standard library, so that they build
//! quickly.
//!
//! What lives here: what people and CI do with the checkout as a whole. What may not: knowledge of the
//! server. A command that needs it calls the binary.

mod documents;
mod package;
mod training;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    thread,
    time::Instant,
};

const HELP: &str = "\
cargo xtask COMMAND

  test [--no-rust] [--no-sdk] [-- PYTEST…]
            run all tests: first the whole server's with the Python SDK, then the crates';
            with arguments after --, build only the server, and run what pytest selects
  ci        check formatting, lints and dependencies, then run `test`; every change must pass
  config    write config/everspan.toml
  golden    write the golden files of stored bytes, except those of released versions
  train     build the fastest server, target/trained/everspan: a first build runs benchmarks, and
            the second is optimised for what they did; needs `rustup component add llvm-tools`
  package [wheel] [deb] [tarball] [--binary PATH]
            make what people install: a Python wheel, a Debian package and an archive, or only
            those named; without --binary, run `train` first
";

type Result<T = ()> = std::result::Result<T, String>;

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match words.as_slice() {
        ["test", flags @ ..] => test(flags),
        ["ci"] => ci(),
        ["config"] => config(),
        ["golden"] => golden(),
        ["train"] => training::Toolchain::find().and_then(|tools| tools.train()).map(drop),
        ["package", words @ ..] => package::package(words),
        ["help" | "--help" | "-h"] => {
            print!("{HELP}");
            Ok(())
        }
        _ => Err(format!("unknown command\n\n{HELP}")),
    };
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
    let own = env::current_exe().map_err(|e| format!("where am I? {e}"))?;
    own.parent().map(Path::to_owned).ok_or_else(|| "where am I?".into())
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

/// Runs a command, and prints its name and duration. Returns an error if it fails.
fn run(command: &mut Command) -> Result {
    let mut shown = command.get_program().to_string_lossy().into_owned();
    if let Some(name) = Path::new(&shown).file_name() {
        shown = name.to_string_lossy().into_owned();
    }
    for argument in command.get_args() {
        shown.push(' ');
        shown.push_str(&argument.to_string_lossy());
    }
    eprintln!("── {shown}");
    let began = Instant::now();
    let status = command.status().map_err(|e| format!("{shown}: {e}"))?;
    eprintln!("── {:.0} s: {shown}", began.elapsed().as_secs_f64());
    if status.success() { Ok(()) } else { Err(format!("{shown}: {status}")) }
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

fn test(flags: &[&str]) -> Result {
    let (mut rust, mut sdk, mut pytest) = (true, true, &[][..]);
    for (at, flag) in flags.iter().enumerate() {
        match *flag {
            "--no-rust" => rust = false,
            "--no-sdk" => sdk = false,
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
    if sdk {
        let python = python()?;
        thread::scope(|scope| {
            let build = rust.then(|| scope.spawn(build_tests_when_idle));
            run_pytest(&python, pytest)?;
            build.map_or(Ok(()), |build| build.join().map_err(|_| "the build has panicked")?)
        })?;
    }
    if rust {
        run(cargo().args(["test", "--workspace"]))?;
    }
    Ok(())
}

/// Builds the crates' tests with the lowest priority. The Python tests leave a fifth of the processor's time unused.
fn build_tests_when_idle() -> Result {
    let mut nice = without_package_variables(Command::new("nice"));
    nice.args(["-n", "19"]).arg(cargo().get_program()).current_dir(root());
    run(nice.args(["test", "--workspace", "--no-run", "--quiet"]))
}

/// Runs the tests of the whole server, or those that `selection` names.
fn run_pytest(python: &Path, selection: &[&str]) -> Result {
    // Most tests spend their time waiting. Tests in one file share a server.
    let at_once = thread::available_parallelism().map_or(1, usize::from) * 3 / 2;
    // A selected test builds the other programs that it needs.
    let builder = selection.first().map(|_| ("EVERSPAN_CARGO", cargo().get_program().to_owned()));
    run(without_package_variables(Command::new(python))
        .envs(builder)
        .args(["-m", "pytest", "--dist", "loadfile", "--no-loadscope-reorder"])
        .args(["-n", &at_once.to_string()])
        .args(selection)
        .current_dir(root().join("tests"))
        .env("EVERSPAN_BIN", binaries()?.join("everspan")))
}

/// Path of a Python interpreter with the packages that the tests need. The virtual environment is in the
/// build directory, and is rebuilt when the requirements change.
fn python() -> Result<PathBuf> {
    let binaries = binaries()?;
    let venv = binaries.parent().unwrap_or(&binaries).join("venv");
    let python = venv.join("bin").join("python");
    let requirements = root().join("tests/sdk/requirements.txt");
    let wanted = fs::read(&requirements).map_err(|e| format!("{}: {e}", requirements.display()))?;
    let marker = venv.join("requirements.txt");
    if python.exists() && fs::read(&marker).is_ok_and(|found| found == wanted) {
        return Ok(python);
    }
    run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&venv))?;
    run(Command::new(&python)
        .args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r"])
        .arg(&requirements))?;
    fs::write(&marker, wanted).map_err(|e| format!("{}: {e}", marker.display()))?;
    Ok(python)
}

fn ci() -> Result {
    run(cargo().args(["fmt", "--all", "--check"]))?;
    run(cargo().args(["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))?;
    deny()?;
    ruff()?;
    test(&[])?;
    run(Command::new(binaries()?.join("everspan-benches"))
        .arg("instructions")
        .env("EVERSPAN_BIN", binaries()?.join("everspan")))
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

/// Writes the golden files of the current format versions; see CONTRIBUTING.md.
fn golden() -> Result {
    // The same build as in `test`, so that nothing is built twice.
    run(cargo().args(["test", "--workspace", "golden_"]).env("EVERSPAN_GOLDEN", "write"))?;
    run(Command::new("git")
        .args(["status", "--short", "--", "crates/*/tests/golden"])
        .current_dir(root()))
}

/// Writes the configuration reference.
fn config() -> Result {
    run(cargo().args(["build", "--workspace", "--bin", "everspan"]))?;
    let output = Command::new(binaries()?.join("everspan"))
        .arg("config")
        .output()
        .map_err(|e| format!("everspan config: {e}"))?;
    if !output.status.success() {
        return Err(format!("everspan config: {}", output.status));
    }
    let file = root().join("config/everspan.toml");
    fs::write(&file, output.stdout).map_err(|e| format!("{}: {e}", file.display()))?;
    eprintln!("wrote {}", file.display());
    // The Helm chart checks settings before the server does.
    run(Command::new("python3").arg(root().join("tests/deploy/settings_schema.py")))
}
