//! The commands `release` and `package`: which binaries and packages they make, and what they report.

use std::{
    path::{self, PathBuf},
    process::Command,
};

use crate::{
    Result,
    binary::{Binary, oldest_supported},
    files,
    options::Options,
    package::{Kind, Packer, sha256},
    platform::Platform,
    root, run, target_dir, tools,
    training::Trainer,
};

pub(crate) fn release(arguments: &[&str]) -> Result {
    let mut options = Options::parse(arguments)?;
    let mut warnings = Vec::new();
    if options.targets.is_empty() && options.binaries.is_empty() {
        for platform in Platform::ALL {
            match check_linkable(platform) {
                Ok(()) => options.targets.push(platform),
                Err(reason) => warnings.push(format!("NOT made: {reason}")),
            }
        }
    }
    let outcome = make(&options, &Kind::ALL, &mut warnings).and_then(|made| try_packages(&made));
    print_warnings(&warnings);
    outcome
}

pub(crate) fn package(arguments: &[&str]) -> Result {
    let mut options = Options::parse(arguments)?;
    if options.targets.is_empty() && options.binaries.is_empty() {
        options.targets.push(Platform::host());
    }
    let mut warnings = Vec::new();
    let made = make(&options, &[Kind::Tarball, Kind::Wheel, Kind::Deb], &mut warnings);
    print_warnings(&warnings);
    made.map(drop)
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        eprintln!("── {warning}");
    }
}

fn check_linkable(platform: Platform) -> Result {
    if platform.is_mac && !Platform::host().is_mac {
        return Err(format!("{platform}: only a Mac has the frameworks to link it"));
    }
    Ok(())
}

/// Makes the packages and their checksums. A kind that this machine cannot make is an error if the options name
/// it, and a warning if it is one of the `defaults`.
fn make(options: &Options, defaults: &[Kind], warnings: &mut Vec<String>) -> Result<Vec<PathBuf>> {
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
            check_linkable(platform)?;
            platforms.push(platform);
            to_build.push(platform);
        }
    }
    let kinds = possible_kinds(options, defaults, &platforms, warnings)?;

    if kinds != [Kind::Chart] {
        for platform in to_build {
            binaries.push(build(platform, options, warnings)?);
        }
    }
    for binary in binaries.iter().filter(|binary| binary.needs > oldest_supported(binary.platform))
    {
        let (platform, (major, minor)) = (binary.platform, binary.needs);
        let system = if platform.is_mac { "macOS" } else { "glibc" };
        warnings.push(format!("NOT for older systems: {platform} needs {system} {major}.{minor}"));
    }

    let out = options.out.clone().unwrap_or(target_dir()?.join("package"));
    let out = path::absolute(&out).map_err(files::failed(&out))?;
    let packer = Packer::new(&out, binaries)?;
    let (url, base) = (options.url.as_deref().unwrap_or_default(), options.base.as_deref());
    let (mut made, mut checksums) = (Vec::new(), String::new());
    for kind in kinds {
        made.extend(packer.make(kind, url, base)?);
    }
    for file in &made {
        checksums += &format!("{}  {}\n", sha256(file)?, files::name(file));
        eprintln!("made {}", file.display());
    }
    if !made.is_empty() {
        files::write(&out.join("SHA256SUMS"), checksums, 0o644)?;
    }
    Ok(made)
}

/// Builds the fastest server that this machine can build for a platform.
fn build(platform: Platform, options: &Options, warnings: &mut Vec<String>) -> Result<Binary> {
    let trainer = if options.skips_pgo { Err("--no-pgo".into()) } else { Trainer::find(platform) };
    match trainer {
        Ok(trainer) => {
            eprintln!("── profile-guided optimization builds twice; --no-pgo skips it");
            trainer.build()
        }
        Err(reason) => {
            let warning = format!("NOT profile-guided, and so slower: {platform}: {reason}");
            // Also now, while there is time to install the tool.
            eprintln!("── {warning}");
            warnings.push(warning);
            Binary::build(platform)
        }
    }
}

fn possible_kinds(
    options: &Options,
    defaults: &[Kind],
    platforms: &[Platform],
    warnings: &mut Vec<String>,
) -> Result<Vec<Kind>> {
    let is_named = !options.kinds.is_empty();
    let requested = if is_named { &options.kinds } else { defaults };
    let mut kinds = Vec::new();
    for kind in Kind::ALL.into_iter().filter(|kind| requested.contains(kind)) {
        match kind.blocker(platforms, options.url.is_some()) {
            None => kinds.push(kind),
            Some(reason) if is_named => return Err(format!("{}: {reason}", kind.name())),
            Some(reason) => warnings.push(format!("NOT made: {}: {reason}", kind.name())),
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
