//! A Homebrew formula that installs the archives.

use std::path::PathBuf;

use super::{Packer, SUMMARY, VERSION, sha256, tarball};
use crate::{
    Result,
    files::{read, write},
};

/// The archives must be there already. People will download them from below `url`.
pub(super) fn make(packer: &Packer, url: &str) -> Result<PathBuf> {
    let mut archives = String::new();
    for system in ["macos", "linux"] {
        let mut blocks = String::new();
        for binary in packer.binaries.iter().filter(|one| one.platform.system() == system) {
            let name = tarball::file_name(binary.platform);
            let sum = sha256(&packer.out.join(&name))?;
            let processor = if binary.platform.is_arm { "arm" } else { "intel" };
            blocks += &format!("    on_{processor} do\n      url \"{url}/{name}\"\n");
            blocks += &format!("      sha256 \"{sum}\"\n    end\n");
        }
        if !blocks.is_empty() {
            archives += &format!("  on_{system} do\n{blocks}  end\n\n");
        }
    }
    let formula = read("deploy/homebrew/everspan.rb.in")?
        .replace("@SUMMARY@", SUMMARY)
        .replace("@VERSION@", VERSION)
        .replace("@ARCHIVES@", archives.trim());
    let file = packer.out.join("everspan.rb");
    write(&file, formula, 0o644)?;
    Ok(file)
}
