//! `cargo xtask package`: builds installable packages from one binary.
//!
//! Each kind of package has a directory that is filled here, and a standard tool of its format that turns
//! it into a file. Manuals, completions and the configuration come from the binary.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    HELP, Result, binaries, cargo,
    documents::{Document, PACKED, unlink_missing, without_dead_links},
    root, run, succeeds,
    training::Toolchain,
};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const SUMMARY: &str = "Durable-execution server that speaks the Temporal API";
const MAINTAINER: &str = "The Everspan developers <everspan@localhost>";
/// Shells with completions in a package: name, file, and Debian's directory for them.
const SHELLS: [(&str, &str, &str); 3] = [
    ("bash", "everspan", "usr/share/bash-completion/completions"),
    ("zsh", "_everspan", "usr/share/zsh/vendor-completions"),
    ("fish", "everspan.fish", "usr/share/fish/vendor_completions.d"),
];

/// A binary, and the system that it needs.
struct Binary {
    path: PathBuf,
    /// The architecture, as Python and `uname` name it.
    machine: &'static str,
    /// The architecture, as Debian names it.
    architecture: &'static str,
    /// Minor version of the oldest glibc 2 that it runs with.
    glibc: u32,
}

impl Binary {
    fn read(path: &Path) -> Result<Self> {
        let shown = path.display();
        let raw = fs::read(path).map_err(|e| format!("{shown}: {e}"))?;
        // Bytes 18 and 19 of an ELF header name the architecture.
        let (machine, architecture) = match (raw.get(..4), raw.get(18..20)) {
            (Some(b"\x7fELF"), Some(b"\x3e\0")) => ("x86_64", "amd64"),
            (Some(b"\x7fELF"), Some(b"\xb7\0")) => ("aarch64", "arm64"),
            _ => return Err(format!("{shown} is no program for Linux on x86-64 or ARM64")),
        };
        let symbol = b"GLIBC_2.";
        let minor = |rest: &[u8]| {
            let digits = rest.iter().take_while(|b| b.is_ascii_digit()).take(3);
            digits.fold(0, |number, digit| number * 10 + u32::from(digit - b'0'))
        };
        let found = raw.windows(symbol.len()).enumerate().filter(|(_, word)| word == symbol);
        let glibc = found.map(|(at, _)| minor(&raw[at + symbol.len()..])).max();
        let glibc = glibc.ok_or_else(|| format!("{shown} is not linked with glibc"))?;
        Ok(Self { path: path.to_owned(), machine, architecture, glibc })
    }

    /// Copies the binary without its debug information.
    fn install(&self, to: &Path) -> Result {
        copy(&self.path, to, 0o755)?;
        if succeeds(Command::new("strip").arg("--version")) {
            run(Command::new("strip").arg("--strip-debug").arg(to))?;
        }
        Ok(())
    }

    fn says(&self, arguments: &[&str]) -> Result<Vec<u8>> {
        let done = Command::new(&self.path)
            .args(arguments)
            .output()
            .map_err(|e| format!("{}: {e}", self.path.display()))?;
        if !done.status.success() {
            let said = String::from_utf8_lossy(&done.stderr);
            return Err(format!("everspan {}: {said}", arguments.join(" ")));
        }
        Ok(done.stdout)
    }

    fn write_manuals(&self, to: &Path) -> Result {
        fs::create_dir_all(to).map_err(|e| format!("{}: {e}", to.display()))?;
        self.says(&["man", &to.to_string_lossy()]).map(drop)
    }
}

/// `package [wheel] [deb] [tarball] [--binary PATH]`.
pub(crate) fn package(words: &[&str]) -> Result {
    let (mut kinds, mut binary, mut words) = (Vec::new(), None, words.iter());
    while let Some(word) = words.next() {
        match *word {
            "wheel" => kinds.push(wheel as fn(&Binary, &Path) -> Result<PathBuf>),
            "deb" => kinds.push(deb),
            "tarball" => kinds.push(tarball),
            "--binary" => {
                let path = words.next().ok_or("package: --binary needs a path")?;
                binary = Some(PathBuf::from(path));
            }
            other => return Err(format!("package: {other:?} is not known\n\n{HELP}")),
        }
    }
    if kinds.is_empty() {
        kinds = vec![wheel, deb, tarball];
    }
    let binaries = binaries()?;
    let target = binaries.parent().unwrap_or(&binaries);
    let binary = match binary {
        Some(given) => given,
        None => build(target)?,
    };
    let binary = Binary::read(&binary)?;
    let to = target.join("package");
    for kind in kinds {
        let made = kind(&binary, &to)?;
        let install = match made.extension().and_then(|extension| extension.to_str()) {
            Some("whl") => "pip install",
            Some("deb") => "apt install",
            _ => "tar -xzf",
        };
        eprintln!("made a package; to install it: {install} {}", made.display());
    }
    Ok(())
}

/// Builds the fastest server that this machine can build.
fn build(target: &Path) -> Result<PathBuf> {
    match Toolchain::find() {
        Ok(toolchain) => toolchain.train(),
        Err(reason) => {
            eprintln!("── this build is not trained, so the server is slower: {reason}");
            let server = ["--package", "everspan-server"];
            run(cargo().args(["build", "--profile", "dist", "--locked"]).args(server))?;
            Ok(target.join("dist/everspan"))
        }
    }
}

/// Creates an empty directory for a package's files.
fn stage(to: &Path, kind: &str) -> Result<PathBuf> {
    let stage = to.join(kind);
    if stage.exists() {
        fs::remove_dir_all(&stage).map_err(|e| format!("{}: {e}", stage.display()))?;
    }
    fs::create_dir_all(&stage).map_err(|e| format!("{}: {e}", stage.display()))?;
    Ok(stage)
}

fn write(to: &Path, content: impl AsRef<[u8]>, mode: u32) -> Result {
    let failed = |e: std::io::Error| format!("{}: {e}", to.display());
    fs::create_dir_all(to.parent().unwrap_or(to)).map_err(failed)?;
    fs::write(to, content).map_err(failed)?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode)).map_err(failed)
}

fn copy(from: &Path, to: &Path, mode: u32) -> Result {
    let content = fs::read(from).map_err(|e| format!("{}: {e}", from.display()))?;
    write(to, content, mode)
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(root().join(path)).map_err(|e| format!("{path}: {e}"))
}

/// Reads the files of the checkout that packages carry.
pub(crate) fn documents() -> Result<Vec<Document>> {
    // What examples leave behind when they run, besides hidden files.
    const BUILT: [&str; 4] = ["node_modules", "lib", "target", "__pycache__"];
    let (mut open, mut documents) = (PACKED.map(PathBuf::from).to_vec(), Vec::new());
    while let Some(path) = open.pop() {
        let (shown, from) = (path.display(), root().join(&path));
        let failed = |e| format!("{shown}: {e}");
        if from.is_dir() {
            for entry in fs::read_dir(&from).map_err(failed)? {
                let name = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
                if !name.starts_with('.') && !BUILT.contains(&name.as_str()) {
                    open.push(path.join(name));
                }
            }
        } else {
            let content = fs::read(&from).map_err(failed)?;
            documents.push(Document { path: shown.to_string(), content });
        }
    }
    Ok(documents)
}

fn write_documents(to: &Path) -> Result {
    for document in without_dead_links(documents()?) {
        write(&to.join(document.path), document.content, 0o644)?;
    }
    Ok(())
}

/// Builds a Python package with the binary. `pip install` adds it to the commands.
fn wheel(binary: &Binary, to: &Path) -> Result<PathBuf> {
    let stage = stage(to, "wheel")?;
    let data = stage.join(format!("everspan-{VERSION}.data"));
    let about = stage.join(format!("everspan-{VERSION}.dist-info"));
    binary.install(&data.join("scripts/everspan"))?;
    write_documents(&data.join("data/share/doc/everspan"))?;
    let tag = format!("py3-none-manylinux_2_{}_{}", binary.glibc, binary.machine);
    let metadata = format!(
        "Metadata-Version: 2.4\nName: everspan\nVersion: {VERSION}\nSummary: {SUMMARY}\n\
         License-Expression: Apache-2.0\nLicense-File: LICENSE\nRequires-Python: >=3.8\n\
         Description-Content-Type: text/markdown\n\n{}",
        // Pages about a package show no other file of it.
        unlink_missing("README.md", &read("README.md")?, &[])
    );
    write(&about.join("METADATA"), metadata, 0o644)?;
    let format = "Wheel-Version: 1.0\nGenerator: cargo xtask package\nRoot-Is-Purelib: false\n";
    write(&about.join("WHEEL"), format!("{format}Tag: {tag}\n"), 0o644)?;
    copy(&root().join("LICENSE"), &about.join("licenses/LICENSE"), 0o644)?;

    // The `wheel` tool writes RECORD, and keeps the binary's permissions.
    let python = to.join("venv/bin/python");
    if !succeeds(Command::new(&python).args(["-m", "wheel", "version"])) {
        run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(to.join("venv")))?;
        let install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
        run(Command::new(&python).args(install).arg("wheel==0.45.1"))?;
    }
    run(Command::new(&python).args(["-m", "wheel", "pack"]).arg(&stage).arg("-d").arg(to))?;
    Ok(to.join(format!("everspan-{VERSION}-{tag}.whl")))
}

/// Builds a Debian package with the binary, its systemd unit, configuration, manuals and completions.
fn deb(binary: &Binary, to: &Path) -> Result<PathBuf> {
    let stage = stage(to, "deb")?;
    let deploy = root().join("deploy");
    binary.install(&stage.join("usr/bin/everspan"))?;
    let unit = read("deploy/everspan.service")?.replace("/usr/local/bin/", "/usr/bin/");
    write(&stage.join("usr/lib/systemd/system/everspan.service"), unit, 0o644)?;
    let users = "u everspan - \"Everspan\" /var/lib/everspan\n";
    write(&stage.join("usr/lib/sysusers.d/everspan.conf"), users, 0o644)?;
    let config = String::from_utf8_lossy(&binary.says(&["config"])?)
        .replace(" docs/", " /usr/share/doc/everspan/docs/");
    write(&stage.join("etc/everspan/everspan.toml"), config, 0o644)?;
    for (shell, file, folder) in SHELLS {
        let script = binary.says(&["completions", shell])?;
        write(&stage.join(folder).join(file), script, 0o644)?;
    }
    let manuals = stage.join("usr/share/man/man1");
    binary.write_manuals(&manuals)?;
    let documents = stage.join("usr/share/doc/everspan");
    write_documents(&documents)?;
    copy(&deploy.join("debian/copyright"), &documents.join("copyright"), 0o644)?;
    // Debian requires a changelog in its own format.
    let date =
        Command::new("date").arg("--rfc-email").output().map_err(|e| format!("date: {e}"))?;
    let date = String::from_utf8_lossy(&date.stdout);
    let entry = format!(
        "everspan ({VERSION}) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n \
         -- {MAINTAINER}  {date}"
    );
    let changes = documents.join("changelog");
    write(&changes, entry, 0o644)?;
    // Function names stay, because backtraces of panics show them.
    let kept = "everspan: unstripped-binary-or-object [usr/bin/everspan]\n";
    write(&stage.join("usr/share/lintian/overrides/everspan"), kept, 0o644)?;
    let gzip = ["-9", "--no-name", "--recursive"];
    run(Command::new("gzip").args(gzip).arg(&manuals).arg(&changes))?;

    let size = fs::metadata(stage.join("usr/bin/everspan")).map_or(0, |file| file.len() / 1024);
    let control = format!(
        "Package: everspan\nVersion: {VERSION}\nArchitecture: {}\nSection: net\nPriority: optional\n\
         Maintainer: {MAINTAINER}\nInstalled-Size: {size}\n\
         Depends: libc6 (>= 2.{}), libgcc-s1\nRecommends: systemd\n\
         Description: {SUMMARY}\n \
         Workflows are ordinary code. Everspan records each of their steps, so that they\n \
         go on after a crash of a worker, of the server or of the machine.\n",
        binary.architecture, binary.glibc
    );
    write(&stage.join("DEBIAN/control"), control, 0o644)?;
    write(&stage.join("DEBIAN/conffiles"), "/etc/everspan/everspan.toml\n", 0o644)?;
    for script in ["postinst", "prerm", "postrm"] {
        copy(&deploy.join("debian").join(script), &stage.join("DEBIAN").join(script), 0o755)?;
    }
    let file = to.join(format!("everspan_{VERSION}_{}.deb", binary.architecture));
    run(Command::new("dpkg-deb").args(["--root-owner-group", "--build"]).arg(&stage).arg(&file))?;
    Ok(file)
}

/// Builds a tarball with the binary and its files, which can be unpacked anywhere.
fn tarball(binary: &Binary, to: &Path) -> Result<PathBuf> {
    let name = format!("everspan-{VERSION}-linux-{}", binary.machine);
    let stage = stage(to, "tarball")?;
    let files = stage.join(&name);
    binary.install(&files.join("everspan"))?;
    binary.write_manuals(&files.join("man/man1"))?;
    for (shell, file, _) in SHELLS {
        write(&files.join("completions").join(file), binary.says(&["completions", shell])?, 0o644)?;
    }
    write(&files.join("everspan.toml"), binary.says(&["config"])?, 0o644)?;
    copy(&root().join("deploy/everspan.service"), &files.join("everspan.service"), 0o644)?;
    copy(&root().join("LICENSE"), &files.join("LICENSE"), 0o644)?;
    write_documents(&files)?;
    let file = to.join(format!("{name}.tar.gz"));
    let owner = ["--owner=0", "--group=0", "--sort=name"];
    run(Command::new("tar").args(owner).arg("-C").arg(&stage).arg("-czf").arg(&file).arg(&name))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_package_that_cargo_installs_is_the_server() {
        let [package, workspace, server] =
            ["deploy/cargo/Cargo.toml", "Cargo.toml", "crates/server/Cargo.toml"]
                .map(|path| super::read(path).unwrap());
        for line in package.lines().filter(|line| {
            ["version", "edition", "rust-version", "license", "mimalloc"]
                .iter()
                .any(|key| line.starts_with(&format!("{key} = ")))
        }) {
            assert!(workspace.contains(line), "Cargo.toml has another {line:?}");
        }
        // What the shared main.rs uses.
        for dependency in ["everspan-cli", "mimalloc"] {
            assert!(package.contains(&format!("\n{dependency} = ")), "{dependency}");
        }
        assert!(server.contains("path = \"src/main.rs\""));
    }
}
