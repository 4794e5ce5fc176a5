//! Makes installable packages from finished binaries.
//!
//! Each kind of package has a directory that is filled here, and a standard tool of its format that turns
//! it into a file. Manuals, completions and the configuration come from a binary.

mod chart;
mod deb;
mod formula;
mod image;
mod npm;
mod tarball;
mod wheel;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    Result,
    binary::Binary,
    documents::{Document, PACKED, unlink_missing, without_dead_links},
    files::{self, copy, read, write},
    licences, output,
    platform::Platform,
    root, run, succeeds,
};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const SUMMARY: &str = "Durable-execution server that speaks the Temporal API";
/// The file with the dependencies' licences.
const THIRD_PARTY: &str = "LICENSE-THIRD-PARTY";
/// Shells with completions in a package: name, file, and Debian's directory for them.
const SHELLS: [(&str, &str, &str); 3] = [
    ("bash", "everspan", "usr/share/bash-completion/completions"),
    ("zsh", "_everspan", "usr/share/zsh/vendor-completions"),
    ("fish", "everspan.fish", "usr/share/fish/vendor_completions.d"),
];

/// In the order in which they are made.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Binary,
    Tarball,
    Wheel,
    Npm,
    Deb,
    Formula,
    Image,
    Chart,
}

impl Kind {
    pub(crate) const ALL: [Self; 8] = [
        Self::Binary,
        Self::Tarball,
        Self::Wheel,
        Self::Npm,
        Self::Deb,
        Self::Formula,
        Self::Image,
        Self::Chart,
    ];

    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Why this machine cannot make the kind for these platforms.
    pub(crate) fn blocker(self, platforms: &[Platform], has_url: bool) -> Option<&'static str> {
        let lacks = |program: &str| !succeeds(Command::new(program).arg("--version"));
        let lacks_system = |is_mac| platforms.iter().all(|platform| platform.is_mac != is_mac);
        Some(match self {
            Self::Deb | Self::Image if lacks_system(false) => "it needs a binary for Linux",
            Self::Tarball | Self::Deb | Self::Formula if lacks_system(Platform::host().is_mac) => {
                "its manuals need a binary that runs on this machine"
            }
            Self::Formula if !has_url => "it needs --url",
            Self::Wheel if lacks("python3") => "python3 is not installed",
            Self::Deb if lacks("dpkg-deb") => "dpkg-deb is not installed",
            Self::Image if lacks("buildah") => "buildah is not installed",
            Self::Chart if !succeeds(chart::helm().arg("version")) => "helm is not installed",
            _ => return None,
        })
    }
}

/// What all packages are made from.
pub(crate) struct Packer {
    out: PathBuf,
    /// Stripped, and each with its licences beside it. This machine's own comes first.
    binaries: Vec<Binary>,
}

impl Packer {
    /// Puts the binaries and their licences into `out`.
    pub(crate) fn new(out: &Path, built: Vec<Binary>) -> Result<Self> {
        let mut binaries = Vec::new();
        for binary in built {
            let display_path = binary.path.display().to_string();
            let binary = binary.install(out)?;
            if let Ok(version) = binary.output(&["--version"])
                && version.trim() != format!("everspan {VERSION}")
            {
                return Err(format!(
                    "{display_path} is {:?}, not everspan {VERSION}",
                    version.trim()
                ));
            }
            copy(&root().join("LICENSE"), &binary.path.with_file_name("LICENSE"), 0o644)?;
            let licences = licences::collect(binary.platform)?;
            write(&binary.path.with_file_name(THIRD_PARTY), licences, 0o644)?;
            eprintln!("made {}", binary.path.display());
            binaries.push(binary);
        }
        let host = Platform::host();
        binaries.sort_by_key(|one| (one.platform != host, one.platform.is_mac != host.is_mac));
        Ok(Self { out: out.to_owned(), binaries })
    }

    /// Makes all packages of a kind. `url` is for the formula, and `base` for the image.
    pub(crate) fn make(&self, kind: Kind, url: &str, base: Option<&str>) -> Result<Vec<PathBuf>> {
        let all = self.binaries.iter();
        let linux = all.clone().filter(|binary| !binary.platform.is_mac);
        let made = match kind {
            Kind::Binary => Ok(Vec::new()),
            Kind::Tarball => all.map(|binary| tarball::make(self, binary)).collect(),
            Kind::Wheel => all.map(|binary| wheel::make(self, binary)).collect(),
            Kind::Npm => npm::make(self),
            Kind::Deb => linux.map(|binary| deb::make(self, binary)).collect(),
            Kind::Formula => formula::make(self, url).map(|file| vec![file]),
            Kind::Image => linux.map(|binary| image::make(self, binary, base)).collect(),
            Kind::Chart => chart::make(self).map(|file| vec![file]),
        };
        let stage = self.stage()?;
        fs::remove_dir(&stage).map_err(files::failed(&stage))?;
        made
    }

    /// An empty directory for a package's files.
    fn stage(&self) -> Result<PathBuf> {
        let stage = self.out.join("everspan-stage");
        files::clear(&stage)?;
        Ok(stage)
    }

    /// The output of a command that prints the same on every platform.
    fn server_output(&self, arguments: &[&str]) -> Result<String> {
        self.binaries.first().ok_or("there is no binary")?.output(arguments)
    }

    fn write_manuals(&self, to: &Path) -> Result {
        files::clear(to)?;
        self.server_output(&["man", &to.to_string_lossy()]).map(drop)
    }
}

/// Reads the files of the checkout that packages carry.
pub(crate) fn documents() -> Result<Vec<Document>> {
    // What examples leave behind when they run, besides hidden files.
    const BUILT: [&str; 4] = ["node_modules", "lib", "target", "__pycache__"];
    let (mut open, mut documents) = (PACKED.map(PathBuf::from).to_vec(), Vec::new());
    while let Some(path) = open.pop() {
        let (display_path, from) = (path.display(), root().join(&path));
        let failed = |e| format!("{display_path}: {e}");
        if from.is_dir() {
            for entry in fs::read_dir(&from).map_err(failed)? {
                let name = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
                if !name.starts_with('.') && !BUILT.contains(&name.as_str()) {
                    open.push(path.join(name));
                }
            }
        } else {
            let content = fs::read(&from).map_err(failed)?;
            documents.push(Document { path: display_path.to_string(), content });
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

fn write_licences(binary: &Binary, to: &Path) -> Result {
    ["LICENSE", THIRD_PARTY]
        .into_iter()
        .try_for_each(|name| copy(&binary.path.with_file_name(name), &to.join(name), 0o644))
}

/// The README for a package index, which shows no other file of the package.
fn description() -> Result<String> {
    Ok(unlink_missing("README.md", &read("README.md")?, &[]))
}

/// Packs members of a directory into a compressed tar file.
fn tar(directory: &Path, members: &[String], file: &Path) -> Result {
    let flags: &[&str] = if output(Command::new("tar").arg("--version"))?.contains("GNU tar") {
        &["--owner=0", "--group=0", "--sort=name"]
    } else {
        &["--uid", "0", "--gid", "0", "--no-xattrs"]
    };
    run(Command::new("tar")
        .args(["-czf".as_ref(), file.as_os_str()])
        .args(flags)
        .args(members)
        .current_dir(directory)
        // Otherwise macOS adds files with its own attributes.
        .env("COPYFILE_DISABLE", "1"))
}

/// A file's SHA-256, in hexadecimal.
pub(crate) fn sha256(file: &Path) -> Result<String> {
    let line = output(Command::new("sha256sum").arg(file))
        .or_else(|_| output(Command::new("shasum").args(["-a", "256"]).arg(file)))?;
    Ok(line.chars().take(64).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn cargo_install_manifest_matches_workspace_and_server_manifests() {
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
