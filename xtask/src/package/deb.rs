//! A Debian package with the binary, its systemd unit, configuration, manuals and completions.

use std::{fs, path::PathBuf, process::Command};

use super::{Packer, SHELLS, SUMMARY, VERSION, write_documents, write_licences};
use crate::{
    Result,
    binary::Binary,
    files::{copy, read, write},
    output, root, run,
};

const MAINTAINER: &str = "The Everspan developers <everspan@localhost>";

pub(super) fn make(packer: &Packer, binary: &Binary) -> Result<PathBuf> {
    let stage = packer.stage()?;
    let deploy = root().join("deploy");
    copy(&binary.path, &stage.join("usr/bin/everspan"), 0o755)?;
    let unit = read("deploy/everspan.service")?.replace("/usr/local/bin/", "/usr/bin/");
    write(&stage.join("usr/lib/systemd/system/everspan.service"), unit, 0o644)?;
    let users = "u everspan - \"Everspan\" /var/lib/everspan\n";
    write(&stage.join("usr/lib/sysusers.d/everspan.conf"), users, 0o644)?;
    let config =
        packer.server_output(&["config"])?.replace(" docs/", " /usr/share/doc/everspan/docs/");
    write(&stage.join("etc/everspan/everspan.toml"), config, 0o644)?;
    for (shell, file, folder) in SHELLS {
        let script = packer.server_output(&["completions", shell])?;
        write(&stage.join(folder).join(file), script, 0o644)?;
    }
    let manuals = stage.join("usr/share/man/man1");
    packer.write_manuals(&manuals)?;
    let documents = stage.join("usr/share/doc/everspan");
    write_documents(&documents)?;
    write_licences(binary, &documents)?;
    copy(&deploy.join("debian/copyright"), &documents.join("copyright"), 0o644)?;
    // Debian requires a changelog in its own format.
    let date = output(Command::new("date").arg("-R"))?;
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
    let libgcc = if binary.needs_libgcc { ", libgcc-s1" } else { "" };
    let control = format!(
        "Package: everspan\nVersion: {VERSION}\nArchitecture: {}\nSection: net\nPriority: optional\n\
         Maintainer: {MAINTAINER}\nInstalled-Size: {size}\n\
         Depends: libc6 (>= 2.{}){libgcc}\nRecommends: systemd\n\
         Description: {SUMMARY}\n \
         Workflows are ordinary code. Everspan records each of their steps, so that they\n \
         go on after a crash of a worker, of the server or of the machine.\n",
        binary.platform.architecture(),
        binary.needs.1
    );
    write(&stage.join("DEBIAN/control"), control, 0o644)?;
    write(&stage.join("DEBIAN/conffiles"), "/etc/everspan/everspan.toml\n", 0o644)?;
    for script in ["postinst", "prerm", "postrm"] {
        copy(&deploy.join("debian").join(script), &stage.join("DEBIAN").join(script), 0o755)?;
    }
    let file =
        packer.out.join(format!("everspan_{VERSION}_{}.deb", binary.platform.architecture()));
    // Ubuntu would compress with zstd, which Debian reads only from version 12 on.
    let flags = ["--root-owner-group", "-Zxz", "--build"];
    run(Command::new("dpkg-deb").args(flags).arg(&stage).arg(&file))?;
    Ok(file)
}
