//! An npm package for each binary, and the package `everspan`, for which npm selects one of them.

use std::path::{Path, PathBuf};

use super::{Packer, SUMMARY, VERSION, description, tar, write_licences};
use crate::{
    Result,
    files::{copy, failed, write},
    root,
};

pub(super) fn make(packer: &Packer) -> Result<Vec<PathBuf>> {
    let (mut made, mut dependencies) = (Vec::new(), Vec::new());
    for binary in &packer.binaries {
        let os = if binary.platform.is_mac { "darwin" } else { "linux" };
        let cpu = if binary.platform.is_arm { "arm64" } else { "x64" };
        let (name, files) = (format!("everspan-{os}-{cpu}"), packer.stage()?.join("package"));
        copy(&binary.path, &files.join("everspan"), 0o755)?;
        write_licences(binary, &files)?;
        let mut fields = vec![format!(r#""os": ["{os}"]"#), format!(r#""cpu": ["{cpu}"]"#)];
        if !binary.platform.is_mac {
            fields.push(r#""libc": ["glibc"]"#.into());
        }
        // Yarn would keep the binary in a zip file.
        fields.push(r#""preferUnplugged": true"#.into());
        made.push(pack(packer, &name, &files, &fields)?);
        dependencies.push(format!(r#""{name}": "{VERSION}""#));
    }

    let files = packer.stage()?.join("package");
    copy(&root().join("deploy/npm/everspan"), &files.join("everspan"), 0o755)?;
    copy(&root().join("deploy/npm/index.js"), &files.join("index.js"), 0o644)?;
    copy(&root().join("LICENSE"), &files.join("LICENSE"), 0o644)?;
    write(&files.join("README.md"), description()?, 0o644)?;
    let fields = [
        r#""bin": { "everspan": "everspan" }"#.to_owned(),
        format!(r#""optionalDependencies": {{ {} }}"#, dependencies.join(", ")),
    ];
    made.push(pack(packer, "everspan", &files, &fields)?);
    Ok(made)
}

fn pack(packer: &Packer, name: &str, files: &Path, fields: &[String]) -> Result<PathBuf> {
    let common =
        [("name", name), ("version", VERSION), ("description", SUMMARY), ("license", "Apache-2.0")]
            .map(|(key, value)| format!(r#""{key}": "{value}""#));
    let manifest = format!("{{\n  {}\n}}\n", [&common, fields].concat().join(",\n  "));
    write(&files.join("package.json"), manifest, 0o644)?;
    // Without the prefix, one of the files would have the chart's name.
    let file = packer.out.join(format!("npm-{name}-{VERSION}.tgz"));
    // Like `npm pack`, this writes no entry for the directory.
    let mut members = Vec::new();
    for entry in files.read_dir().map_err(failed(files))? {
        members.push(format!("package/{}", entry.map_err(failed(files))?.file_name().display()));
    }
    members.sort();
    tar(&files.join(".."), &members, &file)?;
    Ok(file)
}
