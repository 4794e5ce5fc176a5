//! The commands `release` and `package`: which binaries and packages they make, and what they report.

use std::{
    path::{self, PathBuf},
    process::Command,
};

use crate::{
    Result,
    binary::{Binary, promised},
    files,
    options::Options,
    package::{Kind, Packer, sha256},
    platform::Platform,
    root, run, target_dir, tools,
    training::Trainer,
};

pub(crate) fn release(words: &[&str]) -> Result {
    let mut options = Options::parse(words)?;
    let mut gaps = Vec::new();
    if options.targets.is_empty() && options.binaries.is_empty() {
        for platform in Platform::ALL {
            match linkable(platform) {
                Ok(()) => options.targets.push(platform),
                Err(reason) => gaps.push(format!("NOT made: {reason}")),
            }
        }
    }
    let outcome = make(&options, &Kind::ALL, &mut gaps).and_then(|made| try_packages(&made));
    report(&gaps);
    outcome
}

pub(crate) fn package(words: &[&str]) -> Result {
    let mut options = Options::parse(words)?;
    if options.targets.is_empty() && options.binaries.is_empty() {
        options.targets.push(Platform::host());
    }
    let mut gaps = Vec::new();
    let made = make(&options, &[Kind::Tarball, Kind::Wheel, Kind::Deb], &mut gaps);
    report(&gaps);
    made.map(drop)
}

fn report(gaps: &[String]) {
    for gap in gaps {
        eprintln!("── {gap}");
    }
}

fn linkable(platform: Platform) -> Result {
    if platform.is_mac && !Platform::host().is_mac {
        return Err(format!("{platform}: only a Mac has the frameworks to link it"));
    }
    Ok(())
}

/// Makes the packages and their checksums. A kind that this machine cannot make is an error if the options name
/// it, and a gap if it is one of the `defaults`.
fn make(options: &Options, defaults: &[Kind], gaps: &mut Vec<String>) -> Result<Vec<PathBuf>> {
    // The builds take long, so all checks come first.
    let (mut binaries, mut platforms, mut to_build) = (Vec::new(), Vec::new(), Vec::new());
    for path in &options.binaries {
        let binary = Binary::read(path)?;
        if platforms.contains(&binary.platform) {
            return Err(format!("{} is a second binary for {}", path.display(), binary.platform));
        }
        platforms.push(binary.platform);
        binaries.push(binary);
    }
    for &platform in &options.targets {
        if !platforms.contains(&platform) {
            linkable(platform)?;
            platforms.push(platform);
            to_build.push(platform);
        }
    }
    let kinds = possible_kinds(options, defaults, &platforms, gaps)?;

    if kinds != [Kind::Chart] {
        for platform in to_build {
            binaries.push(build(platform, options, gaps)?);
        }
    }
    for binary in binaries.iter().filter(|binary| binary.needs > promised(binary.platform)) {
        let (platform, (major, minor)) = (binary.platform, binary.needs);
        let system = if platform.is_mac { "macOS" } else { "glibc" };
        gaps.push(format!("NOT for older systems: {platform} needs {system} {major}.{minor}"));
    }

    let out = options.out.clone().unwrap_or(target_dir()?.join("package"));
    let out = path::absolute(&out).map_err(files::failed(&out))?;
    let packer = Packer::new(&out, binaries)?;
    let (url, base) = (options.url.as_deref().unwrap_or_default(), options.base.as_deref());
    let (mut made, mut sums) = (Vec::new(), String::new());
    for kind in kinds {
        made.extend(packer.make(kind, url, base)?);
    }
    for file in &made {
        sums += &format!("{}  {}\n", sha256(file)?, files::name(file));
        eprintln!("made {}", file.display());
    }
    if !made.is_empty() {
        files::write(&out.join("SHA256SUMS"), sums, 0o644)?;
    }
    Ok(made)
}

/// Builds the fastest server that this machine can build for a platform.
fn build(platform: Platform, options: &Options, gaps: &mut Vec<String>) -> Result<Binary> {
    let trainer = if options.skips_pgo { Err("--no-pgo".into()) } else { Trainer::find(platform) };
    match trainer {
        Ok(trainer) => {
            eprintln!("── profile-guided optimization builds twice; --no-pgo skips it");
            trainer.build()
        }
        Err(reason) => {
            let gap = format!("NOT profile-guided, and so slower: {platform}: {reason}");
            // Also now, while there is time to install the tool.
            eprintln!("── {gap}");
            gaps.push(gap);
            Binary::build(platform)
        }
    }
}

fn possible_kinds(
    options: &Options,
    defaults: &[Kind],
    platforms: &[Platform],
    gaps: &mut Vec<String>,
) -> Result<Vec<Kind>> {
    let is_named = !options.kinds.is_empty();
    let wanted = if is_named { &options.kinds } else { defaults };
    let mut kinds = Vec::new();
    for kind in Kind::ALL.into_iter().filter(|kind| wanted.contains(kind)) {
        match kind.obstacle(platforms, options.url.is_some()) {
            None => kinds.push(kind),
            Some(reason) if is_named => return Err(format!("{}: {reason}", kind.name())),
            Some(reason) => gaps.push(format!("NOT made: {}: {reason}", kind.name())),
        }
    }
    Ok(kinds)
}

/// Installs each package, and runs the README's workflow with it.
fn try_packages(made: &[PathBuf]) -> Result {
    if made.is_empty() {
        return Ok(());
    }
    let requirements = files::read("tests/sdk/requirements.txt")?;
    let sdk = requirements.lines().find(|line| line.starts_with("temporalio=="));
    let python = tools::python_with("sdk", sdk.ok_or("the tests name no version of the SDK")?)?;
    run(Command::new(python)
        .arg(root().join("tests/deploy/try_packages.py"))
        .arg(made[0].with_file_name("SHA256SUMS"))
        .env("PYTHONPATH", root().join("tests")))
}
