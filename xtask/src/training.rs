//! Profile-guided optimisation of the server.
//!
//! A first build counts which of its code runs in some benchmarks. The compiler arranges the second build by
//! these counts.

use std::{env, fs, path::PathBuf, process::Command};

use crate::{
    Result, binaries,
    binary::{Binary, build_command, built_path},
    cargo, files,
    platform::Platform,
    run, target_dir,
    tools::llvm,
};

/// The benchmarks that the first build serves. The compiler makes code small instead of fast if they never run
/// it.
const WORKLOADS: &str = include_str!("../../benches/training.txt");

/// Free memory for a link that optimises all crates as one unit. The compiler takes nearly 8 GB.
const FAT_LTO_GB: u64 = 10;

/// `cargo xtask train`.
pub(crate) fn train() -> Result {
    let built = Trainer::find(Platform::host())?.build()?;
    let trained = target_dir()?.join("trained/everspan");
    files::copy(&built.path, &trained, 0o755)?;
    eprintln!("built {}", trained.display());
    Ok(())
}

/// Builds a server with profile-guided optimisation, for the same systems as [`Binary::build`].
pub(crate) struct Trainer {
    platform: Platform,
    profdata: PathBuf,
}

impl Trainer {
    /// Finds the programs, or tells why this machine cannot train a build for the platform.
    pub(crate) fn find(platform: Platform) -> Result<Self> {
        if let Some(reason) = blocker(platform, Platform::host()) {
            return Err(reason.into());
        }
        // Only the compiler's own version of the program writes a format that it reads.
        let profdata = llvm("llvm-profdata")?;
        if !profdata.exists() {
            return Err("llvm-profdata is missing: rustup component add llvm-tools".into());
        }
        Ok(Self { platform, profdata })
    }

    pub(crate) fn build(&self) -> Result<Binary> {
        let built = built_path(self.platform)?;
        let work = target_dir()?.join("trained");
        let counts = work.join("counts");
        if work.exists() {
            fs::remove_dir_all(&work).map_err(files::failed(&work))?;
        }
        fs::create_dir_all(&counts).map_err(files::failed(&counts))?;

        // Zig cannot link the library that writes the counters.
        let mut first = self.command(&["-Cprofile-generate", "-Clinker=cc"])?;
        // The counters are in place before the link, so a slow optimisation of the link would gain nothing. The
        // flag also applies to `main.rs`, whose few counts the second build discards with a warning.
        run(first.args(["--", "-Copt-level=0"]))?;
        run(cargo().args(["build", "--locked", "--workspace", "--bin", "everspan-benches"]))?;
        for workload in WORKLOADS.lines() {
            run(Command::new(binaries()?.join("everspan-benches"))
                .args(workload.split(' '))
                .arg("--stop-gently")
                .env("EVERSPAN_BIN", &built)
                .env("LLVM_PROFILE_FILE", counts.join("%p.profraw")))?;
        }
        let profile = work.join("everspan.profdata");
        run(Command::new(&self.profdata).arg("merge").arg("-o").arg(&profile).arg(&counts))?;
        fs::remove_dir_all(&counts).map_err(files::failed(&counts))?;

        let mut second = self.command(&[&format!("-Cprofile-use={}", profile.display())])?;
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        if fits_fat_lto(&read("/proc/meminfo"), &read("/sys/fs/cgroup/memory.max")) {
            second.args(["--", "-Clto=fat"]);
        } else {
            eprintln!("less than {FAT_LTO_GB} GB of memory are free, so the link uses thin LTO");
        }
        run(&mut second)?;
        Binary::read(&built)
    }

    /// Builds with more flags for all crates. Any other difference between the two builds would change the
    /// names of functions, and the compiler would silently ignore their counts.
    fn command(&self, flags: &[&str]) -> Result<Command> {
        let given = env::var("RUSTFLAGS").unwrap_or_default();
        let flags: Vec<&str> = given.split_whitespace().chain(flags.iter().copied()).collect();
        let mut build = build_command(self.platform)?;
        // The command names a target, so build scripts and macros do not get the flags.
        build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
        Ok(build)
    }
}

fn blocker(platform: Platform, host: Platform) -> Option<&'static str> {
    if platform.is_mac {
        return Some("the benchmarks that train a build run only on Linux");
    }
    (platform != host).then_some("a build is trained on its own platform")
}

/// True if the machine has [`FAT_LTO_GB`] free, and its container, if any, may use them.
fn fits_fat_lto(meminfo: &str, container_limit: &str) -> bool {
    let free = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let free_kb = free.and_then(|free| free.trim_end_matches("kB").trim().parse::<u64>().ok());
    let limit = container_limit.trim().parse().unwrap_or(u64::MAX);
    free_kb.is_some_and(|free_kb| limit.min(free_kb * 1024) >= FAT_LTO_GB * 1_000_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pgo_training_requires_linux_host_of_the_target_platform() {
        for (platform, host) in
            Platform::ALL.into_iter().flat_map(|p| Platform::ALL.map(|h| (p, h)))
        {
            let is_possible = blocker(platform, host).is_none();
            assert_eq!(is_possible, platform == host && !host.is_mac, "{platform} on {host}");
        }
    }

    #[test]
    fn fat_lto_needs_memory_in_the_machine_and_in_the_container() {
        let free = |kb: u64| format!("MemTotal:       32000000 kB\nMemAvailable:   {kb} kB\n");
        assert!(fits_fat_lto(&free(15_000_000), ""));
        assert!(fits_fat_lto(&free(15_000_000), "max\n"));
        assert!(!fits_fat_lto(&free(15_000_000), "8589934592\n"));
        assert!(!fits_fat_lto(&free(7_500_000), "max\n"));
        assert!(!fits_fat_lto("", "max\n"));
    }
}
