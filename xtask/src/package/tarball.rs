//! An archive with the binary and its files, which can be unpacked anywhere.

use std::path::PathBuf;

use super::{Packer, SHELLS, VERSION, tar, write_documents, write_licences};
use crate::{
    Result,
    binary::Binary,
    files::{copy, write},
    platform::Platform,
    root,
};

pub(super) fn file_name(platform: Platform) -> String {
    format!("everspan-{VERSION}-{platform}.tar.gz")
}

pub(super) fn make(packer: &Packer, binary: &Binary) -> Result<PathBuf> {
    let name = file_name(binary.platform);
    let (stage, top) = (packer.stage()?, name.replace(".tar.gz", ""));
    let files = stage.join(&top);
    copy(&binary.path, &files.join("everspan"), 0o755)?;
    packer.write_manuals(&files.join("man/man1"))?;
    for (shell, file, _) in SHELLS {
        let script = packer.server_output(&["completions", shell])?;
        write(&files.join("completions").join(file), script, 0o644)?;
    }
    write(&files.join("everspan.toml"), packer.server_output(&["config"])?, 0o644)?;
    if !binary.platform.is_mac {
        copy(&root().join("deploy/everspan.service"), &files.join("everspan.service"), 0o644)?;
    }
    write_licences(binary, &files)?;
    write_documents(&files)?;
    let file = packer.out.join(name);
    tar(&stage, &[top], &file)?;
    Ok(file)
}
