//! Finds and installs the programs that the commands need.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Result, files, output, root, run, succeeds, target_dir, without_package_variables};

const ZIG: &str = "cargo-zigbuild==0.25.1\nziglang==0.17.1\n";

/// The name of an installed Python that is new enough, and can create a virtual environment.
pub(crate) fn find_python() -> Result<&'static str> {
    const NAMES: [&str; 2] = ["python3", "python3.15"];
    let runs = |name, code| succeeds(Command::new(name).args(["-c", code]));
    let mut problem = None;
    for name in NAMES {
        if runs(name, "import sys; sys.exit(sys.version_info < (3, 15))") {
            if runs(name, "import venv, ensurepip") {
                return Ok(name);
            }
            problem.get_or_insert(format!("{name} lacks venv: apt-get install {name}-venv"));
        }
    }
    Err(problem.unwrap_or_else(|| {
        let version = output(Command::new("python3").arg("--version"));
        let found = version.as_deref().map_or("not in the PATH", str::trim);
        format!(
            "Python 3.15 or newer is missing (python3 is {found}): install it with your package \
             manager, or with `uv python install 3.15`"
        )
    }))
}

/// Path of a Python interpreter with these packages. Its virtual environment is `name` in the build directory,
/// and is rebuilt when the requirements change.
pub(crate) fn python_with(name: &str, requirements: &str) -> Result<PathBuf> {
    let venv = target_dir()?.join(name);
    let (python, marker) = (venv.join("bin/python"), venv.join("requirements.txt"));
    if python.exists() && fs::read_to_string(&marker).is_ok_and(|found| found == requirements) {
        return Ok(python);
    }
    run(Command::new(find_python()?).args(["-m", "venv", "--clear"]).arg(&venv))?;
    run(Command::new(&python)
        .args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"])
        .args(requirements.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))))?;
    files::write(&marker, requirements, 0o644)?;
    Ok(python)
}

/// Like `cargo`, but zig compiles the C code and links. It has every version of glibc for every processor.
pub(crate) fn cargo_with_zig() -> Result<Command> {
    let mut programs = python_with("zig", ZIG)?;
    programs.pop();
    let mut command = without_package_variables(Command::new(programs.join("cargo-zigbuild")));
    let others = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths([programs].into_iter().chain(env::split_paths(&others)));
    command.env("PATH", path.map_err(|e| e.to_string())?).current_dir(root());
    Ok(command)
}

/// Installs the standard library of a target, if it is missing.
pub(crate) fn add_target(triple: &str) -> Result {
    if Path::new(&rustc("sysroot")?).join("lib/rustlib").join(triple).join("lib").exists() {
        return Ok(());
    }
    run(Command::new("rustup").args(["target", "add", triple]))
}

/// Path of one of the LLVM programs that come with the compiler. It may not exist.
pub(crate) fn llvm(program: &str) -> Result<PathBuf> {
    Ok(Path::new(&rustc("target-libdir")?).with_file_name("bin").join(program))
}

/// What `rustc --print` says.
fn rustc(what: &str) -> Result<String> {
    let program = env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    Ok(output(Command::new(program).args(["--print", what]))?.trim().to_owned())
}
