//! The server binary: how a release builds it, and its system requirements.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Result, cargo, files, output, platform::Platform, run, target_dir, tools};

/// Major and minor version of glibc or macOS.
pub(crate) type SystemVersion = (u32, u32);

const GLIBC_OLDEST: SystemVersion = (2, 17);
const MACOS_OLDEST: SystemVersion = (11, 0);

/// The oldest system that a release's binary runs on.
pub(crate) fn oldest_supported(platform: Platform) -> SystemVersion {
    if platform.is_mac { MACOS_OLDEST } else { GLIBC_OLDEST }
}

/// The `cargo rustc` command that builds the server of a release. For macOS, that needs a Mac.
pub(crate) fn build_command(platform: Platform) -> Result<Command> {
    let (triple, (major, minor)) = (platform.triple(), oldest_supported(platform));
    tools::add_target(&triple)?;
    let mut build = if platform.is_mac { cargo() } else { tools::cargo_with_zig()? };
    if platform.is_mac {
        build.args(["rustc", "--target", &triple]);
        build.env("MACOSX_DEPLOYMENT_TARGET", format!("{major}.{minor}"));
    } else {
        build.args(["rustc", "--target", &format!("{triple}.{major}.{minor}")]);
    }
    build
        .args([
            "--profile",
            "dist",
            "--locked",
            "--package",
            "everspan-server",
            "--bin",
            "everspan",
        ])
        .env("CARGO_INCREMENTAL", "0")
        // Packages have no debug information. Zig makes it for C unless it is told not to.
        .env("CFLAGS", "-g0")
        // Zig would also strip the names of functions, which backtraces show.
        .env("CARGO_PROFILE_DIST_STRIP", "none");
    Ok(build)
}

/// Where [`build_command`] puts the server.
pub(crate) fn built_path(platform: Platform) -> Result<PathBuf> {
    Ok(target_dir()?.join(platform.triple()).join("dist/everspan"))
}

pub(crate) struct Binary {
    pub(crate) path: PathBuf,
    pub(crate) platform: Platform,
    /// The oldest system that it runs on.
    pub(crate) needs: SystemVersion,
    /// Zig links an unwinder into the binary, and other linkers do not.
    pub(crate) needs_libgcc: bool,
}

impl Binary {
    /// Builds the server without profile-guided optimisation.
    pub(crate) fn build(platform: Platform) -> Result<Self> {
        run(&mut build_command(platform)?)?;
        Self::read(&built_path(platform)?)
    }

    pub(crate) fn read(path: &Path) -> Result<Self> {
        let raw = fs::read(path).map_err(files::failed(path))?;
        let (platform, needs) = elf(&raw).or_else(|| mach_o(&raw)).ok_or_else(|| {
            let name = path.display();
            format!("{name} is no program for macOS or for Linux with glibc, on x86-64 or ARM64")
        })?;
        let needs_libgcc = after(&raw, b"\0libgcc_s.so.1\0").next().is_some();
        Ok(Self { path: path.to_owned(), platform, needs, needs_libgcc })
    }

    /// Its path below the directory of packages. `deploy/Dockerfile` relies on it.
    pub(crate) fn relative_path(&self) -> String {
        format!("bin/{}-{}/everspan", self.platform.system(), self.platform.architecture())
    }

    /// Copies the binary to its relative path in `out`, without debug information.
    pub(crate) fn install(self, out: &Path) -> Result<Self> {
        let path = out.join(self.relative_path());
        files::copy(&self.path, &path, 0o755)?;
        // A binary for macOS has no debug information in it, and is signed.
        if !self.platform.is_mac {
            // The system's `strip` knows only its own processor.
            let objcopy = tools::llvm("rust-objcopy")?;
            let program = if objcopy.exists() { objcopy } else { "strip".into() };
            run(Command::new(program).arg("--strip-debug").arg(&path))?;
        }
        Ok(Self { path, ..self })
    }

    /// Runs the binary, under qemu if it is for another processor, and returns its output.
    pub(crate) fn output(&self, arguments: &[&str]) -> Result<String> {
        let (host, machine) = (Platform::host(), self.platform.machine());
        if self.platform.is_mac != host.is_mac {
            return Err(format!("{host} does not run programs for {}", self.platform));
        }
        if self.platform == host || host.is_mac {
            return output(Command::new(&self.path).args(arguments));
        }
        let mut qemu = Command::new(format!("qemu-{machine}"));
        let libraries = format!("/usr/{machine}-linux-gnu");
        output(qemu.args(["-L", &libraries]).arg(&self.path).args(arguments))
    }
}

/// What follows each occurrence of `word`.
fn after<'a>(raw: &'a [u8], word: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    // The test of one byte spares most comparisons.
    let starts = (1..raw.len()).filter(move |&at| raw[at] == word[1]);
    starts.filter_map(move |at| raw[at - 1..].strip_prefix(word))
}

fn elf(raw: &[u8]) -> Option<(Platform, SystemVersion)> {
    let is_arm = match (raw.get(..4)?, raw.get(18..20)?) {
        (b"\x7fELF", b"\x3e\0") => false,
        (b"\x7fELF", b"\xb7\0") => true,
        _ => return None,
    };
    let number = |rest: &[u8]| {
        let digits = rest.iter().take_while(|b| b.is_ascii_digit()).take(3);
        digits.fold(0, |number, digit| number * 10 + u32::from(digit - b'0'))
    };
    let minor = after(raw, b"\0GLIBC_2.").map(number).max()?;
    // Rust supports no older glibc, whatever symbols the binary uses.
    Some((Platform { is_mac: false, is_arm }, GLIBC_OLDEST.max((2, minor))))
}

fn mach_o(raw: &[u8]) -> Option<(Platform, SystemVersion)> {
    const LC_VERSION_MIN_MACOSX: u32 = 0x24;
    const LC_BUILD_VERSION: u32 = 0x32;
    let word = |at: usize| Some(u32::from_le_bytes(raw.get(at..at + 4)?.try_into().ok()?));
    let is_arm = match (word(0)?, word(4)?) {
        (0xfeed_facf, 0x0100_0007) => false,
        (0xfeed_facf, 0x0100_000c) => true,
        _ => return None,
    };
    // Load commands follow the header. Each begins with its type and its size.
    let mut at = 32;
    let version = loop {
        match word(at)? {
            LC_VERSION_MIN_MACOSX => break word(at + 8)?,
            LC_BUILD_VERSION => break word(at + 12)?,
            _ => at += word(at + 4).filter(|size| *size > 0)? as usize,
        }
    };
    Some((Platform { is_mac: true, is_arm }, (version >> 16, (version >> 8) & 0xff)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linux_binary_requires_newest_glibc_version_in_its_symbols() {
        let read = |names: &[u8]| elf(&[b"\x7fELF", &[0; 14][..], b"\xb7\0", names].concat());
        let arm = Platform::parse("linux-aarch64").unwrap();
        assert_eq!(read(b"\0GLIBC_2.9\0GLIBC_2.34\0GLIBC_2.3.4\0"), Some((arm, (2, 34))));
        assert_eq!(read(b"\0GLIBC_2.2.5\0"), Some((arm, (2, 17))));
        assert_eq!(read(b"\0musl\0"), None);
        let own = Binary::read(&std::env::current_exe().unwrap()).unwrap();
        assert_eq!(own.platform, Platform::host());
    }

    #[test]
    fn minimum_macos_version_is_read_from_mach_o_load_commands() {
        let header = [0xfeed_facf_u32, 0x0100_0007, 0, 2, 2, 0, 0, 0, 0x19, 8];
        let intel = Platform::parse("macos-x86_64").unwrap();
        for (command, version) in
            [(&[0x32, 24, 1, 0x000b_0300][..], (11, 3)), (&[0x24, 16, 0x000a_0c00], (10, 12))]
        {
            let raw: Vec<u8> = header.iter().chain(command).flat_map(|w| w.to_le_bytes()).collect();
            assert_eq!(mach_o(&raw), Some((intel, version)));
            assert!((0..raw.len()).all(|end| mach_o(&raw[..end]).is_none()));
        }
    }
}
