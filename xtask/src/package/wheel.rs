//! A Python package with the binary. `pip install` adds it to the commands.

use std::{path::PathBuf, process::Command};

use super::{Packer, SUMMARY, THIRD_PARTY, VERSION, description, write_documents, write_licences};
use crate::{
    Result,
    binary::{Binary, SystemVersion},
    files::{copy, write},
    platform::Platform,
    run, tools,
};

pub(super) fn make(packer: &Packer, binary: &Binary) -> Result<PathBuf> {
    let stage = packer.stage()?;
    let data = stage.join(format!("everspan-{VERSION}.data"));
    let about = stage.join(format!("everspan-{VERSION}.dist-info"));
    copy(&binary.path, &data.join("scripts/everspan"), 0o755)?;
    write_documents(&data.join("data/share/doc/everspan"))?;
    let tag = format!("py3-none-{}", platform_tag(binary.platform, binary.needs));
    let metadata = format!(
        "Metadata-Version: 2.4\nName: everspan\nVersion: {VERSION}\nSummary: {SUMMARY}\n\
         License-Expression: Apache-2.0\nLicense-File: LICENSE\nLicense-File: {THIRD_PARTY}\n\
         Requires-Python: >=3.8\nDescription-Content-Type: text/markdown\n\n{}",
        description()?
    );
    write(&about.join("METADATA"), metadata, 0o644)?;
    let format = "Wheel-Version: 1.0\nGenerator: cargo xtask package\nRoot-Is-Purelib: false\n";
    write(&about.join("WHEEL"), format!("{format}Tag: {tag}\n"), 0o644)?;
    write_licences(binary, &about.join("licenses"))?;

    // The `wheel` tool writes RECORD, and keeps the binary's permissions.
    let python = tools::python_with("wheel", "wheel==0.48.0\n")?;
    run(Command::new(&python)
        .args(["-m", "wheel", "pack"])
        .arg(&stage)
        .arg("-d")
        .arg(&packer.out))?;
    Ok(packer.out.join(format!("everspan-{VERSION}-{tag}.whl")))
}

fn platform_tag(platform: Platform, (major, minor): SystemVersion) -> String {
    if !platform.is_mac {
        return format!("manylinux_{major}_{minor}_{}", platform.machine());
    }
    // From macOS 11 on, pip accepts only major versions.
    let (major, minor) = if major >= 11 && minor > 0 { (major + 1, 0) } else { (major, minor) };
    format!("macosx_{major}_{minor}_{}", if platform.is_arm { "arm64" } else { "x86_64" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wheel_platform_tags_are_those_that_pip_accepts() {
        let tag = |name, version| platform_tag(Platform::parse(name).unwrap(), version);
        assert_eq!(tag("linux-aarch64", (2, 17)), "manylinux_2_17_aarch64");
        assert_eq!(tag("macos-aarch64", (11, 0)), "macosx_11_0_arm64");
        assert_eq!(tag("macos-aarch64", (11, 3)), "macosx_12_0_arm64");
        assert_eq!(tag("macos-x86_64", (10, 12)), "macosx_10_12_x86_64");
    }
}
