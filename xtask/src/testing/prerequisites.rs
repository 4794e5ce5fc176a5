//! Checks the machine before anything is built, and names all that is missing.

use std::{env, path::Path, process::Command};

use super::Suite;
use crate::{Result, output, succeeds, target_dir, tools};

const KIB_PER_GIB: u64 = 1 << 20;

/// Cargo has already checked the version of Rust, by `rust-version` in the manifest.
pub(super) fn check(suite: Suite, needs_python: bool) -> Result {
    let python = if needs_python { tools::find_python().map(drop) } else { Ok(()) };
    // Nodes warn below a tenth of free space, and some tests expect no warning.
    let (gib, percent) = if suite == Suite::Quick { (2, 0) } else { (5, 10) };
    let temporary = disk(&env::temp_dir(), gib, percent).map_err(|e| e + ", or set TMPDIR");
    let checks = [c_compiler(), python, disk(&target_dir()?, gib, 0), temporary];
    let problems: Vec<_> = checks.into_iter().filter_map(Result::err).collect();
    if problems.is_empty() {
        return Ok(());
    }
    Err(format!("the tests cannot run:\n  - {}", problems.join("\n  - ")))
}

fn c_compiler() -> Result {
    if succeeds(Command::new("cc").arg("--version")) {
        return Ok(());
    }
    Err("the C compiler `cc` is missing: apt-get install build-essential".into())
}

/// Checks that `percent` of the disk stays free after the tests have written `gib`.
fn disk(directory: &Path, gib: u64, percent: u64) -> Result {
    let path = directory.display();
    let table = output(Command::new("df").arg("-Pk").arg(directory))?;
    match missing_gib(&table, gib, percent) {
        Some(0) => {}
        Some(gib) => return Err(format!("the disk of {path} is too full: free {gib} GiB")),
        None => eprintln!("── free space of {path}: NOT checked, df's output is not understood"),
    }
    Ok(())
}

/// Reads the output of `df -Pk`.
fn missing_gib(table: &str, gib: u64, percent: u64) -> Option<u64> {
    let mut numbers = table.lines().nth(1)?.split_whitespace().flat_map(str::parse::<u64>);
    let (size, free) = (numbers.next()?, numbers.nth(1)?);
    Some((gib * KIB_PER_GIB + size * percent / 100).saturating_sub(free).div_ceil(KIB_PER_GIB))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_disk_space_is_test_output_plus_reserve() {
        let twelve_of_hundred = "Filesystem\n/dev/a disk 104857600 92274688 12582912 88% /\n";
        assert_eq!(missing_gib(twelve_of_hundred, 5, 0), Some(0));
        assert_eq!(missing_gib(twelve_of_hundred, 5, 10), Some(3));
        assert_eq!(missing_gib("Filesystem\n", 5, 10), None);
    }
}
