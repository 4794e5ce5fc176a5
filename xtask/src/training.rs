//! `cargo xtask train`: builds the server with profile-guided optimisation.
//!
//! A first build counts which of its code runs in some benchmarks. The compiler arranges the second build by
//! these counts.

use std::{env, fs, path::PathBuf, process::Command};

use crate::{
    Result, binaries, cargo, run, target_dir,
    tools::{llvm, rustc},
};

/// The benchmarks that the first build serves. The compiler makes code small instead of fast if they never run
/// it.
const WORKLOADS: &str = include_str!("../../benches/training.txt");

/// Free memory for a link that optimises all crates as one unit. The compiler takes nearly 8 GB.
const FAT_LTO_GB: u64 = 10;

/// Builds the fastest server that this machine can build, for this machine.
pub(crate) fn fastest() -> Result<PathBuf> {
    match Toolchain::find() {
        Ok(toolchain) => toolchain.train(),
        Err(reason) => {
            eprintln!("── this build is not trained, so the server is slower: {reason}");
            let server = ["--package", "everspan-server"];
            run(cargo().args(["build", "--profile", "dist", "--locked"]).args(server))?;
            Ok(target_dir()?.join("dist/everspan"))
        }
    }
}

/// The programs for a trained build on this machine.
pub(crate) struct Toolchain {
    host: String,
    profdata: PathBuf,
}

impl Toolchain {
    /// Finds the programs, or tells why this machine cannot train a build.
    pub(crate) fn find() -> Result<Self> {
        if !cfg!(target_os = "linux") {
            return Err("the benchmarks that train a build run only on Linux".into());
        }
        // Only the compiler's own version of the program writes a format that it reads.
        let profdata = llvm("llvm-profdata")?;
        if !profdata.exists() {
            return Err("llvm-profdata is missing: rustup component add llvm-tools".into());
        }
        Ok(Self { host: rustc("host-tuple")?, profdata })
    }

    /// Builds the trained server, and returns its path.
    pub(crate) fn train(&self) -> Result<PathBuf> {
        let binaries = binaries()?;
        let target = target_dir()?;
        let built = target.join(&self.host).join("dist/everspan");
        let (work, counts) = (target.join("trained"), target.join("trained/counts"));
        let failed = |e: std::io::Error| format!("{}: {e}", work.display());
        if work.exists() {
            fs::remove_dir_all(&work).map_err(failed)?;
        }
        fs::create_dir_all(&counts).map_err(failed)?;

        // The counters are in place before the link, so a slow optimisation of the link would gain nothing. The
        // flag also applies to `main.rs`, whose few counts the second build discards with a warning.
        run(self.build("-Cprofile-generate").args(["--", "-Copt-level=0"]))?;
        run(cargo().args(["build", "--locked", "--workspace", "--bin", "everspan-benches"]))?;
        for workload in WORKLOADS.lines() {
            run(Command::new(binaries.join("everspan-benches"))
                .args(workload.split(' '))
                .arg("--stop-gently")
                .env("EVERSPAN_BIN", &built)
                .env("LLVM_PROFILE_FILE", counts.join("%p.profraw")))?;
        }
        let profile = work.join("everspan.profdata");
        run(Command::new(&self.profdata).arg("merge").arg("-o").arg(&profile).arg(&counts))?;
        fs::remove_dir_all(&counts).map_err(failed)?;

        let mut second = self.build(&format!("-Cprofile-use={}", profile.display()));
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        if fits_fat_lto(&read("/proc/meminfo"), &read("/sys/fs/cgroup/memory.max")) {
            second.args(["--", "-Clto=fat"]);
        } else {
            eprintln!("less than {FAT_LTO_GB} GB of memory are free, so the link uses thin LTO");
        }
        run(&mut second)?;
        let trained = work.join("everspan");
        fs::copy(&built, &trained).map_err(failed)?;
        eprintln!("built {}", trained.display());
        Ok(trained)
    }

    /// The command that builds the server with one more flag for all of its crates.
    fn build(&self, flag: &str) -> Command {
        let given = env::var("RUSTFLAGS").unwrap_or_default();
        let flags: Vec<&str> = given.split_whitespace().chain([flag]).collect();
        let mut build = cargo();
        // With a target, build scripts and macros do not get the flags.
        build
            .args(["rustc", "--profile", "dist", "--locked", "--target", &self.host])
            .args(["--package", "everspan-server", "--bin", "everspan"])
            .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
        build
    }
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
    fn fat_lto_needs_memory_in_the_machine_and_in_the_container() {
        let free = |kb: u64| format!("MemTotal:       32000000 kB\nMemAvailable:   {kb} kB\n");
        assert!(fits_fat_lto(&free(15_000_000), ""));
        assert!(fits_fat_lto(&free(15_000_000), "max\n"));
        assert!(!fits_fat_lto(&free(15_000_000), "8589934592\n"));
        assert!(!fits_fat_lto(&free(7_500_000), "max\n"));
        assert!(!fits_fat_lto("", "max\n"));
    }
}
