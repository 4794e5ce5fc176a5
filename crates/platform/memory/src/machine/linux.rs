//! Reads `/proc` and the cgroups. A system without them reports nothing.

use std::{fs, path::Path};

/// The memory of the machine, or the lowest limit of the process's cgroups if that is less. In bytes.
#[must_use]
pub fn limit() -> Option<usize> {
    limit_below(Path::new("/"))
}

/// Resident bytes of this process.
#[must_use]
pub fn resident() -> Option<usize> {
    kilobytes(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

fn limit_below(root: &Path) -> Option<usize> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let machine = kilobytes(&read("proc/meminfo"), "MemTotal:");
    let cgroups = read("proc/self/cgroup");
    cgroups.lines().filter_map(|line| cgroup_limit(root, line)).chain(machine).min()
}

/// The lowest limit of the cgroup in a line of `/proc/self/cgroup`, and of those above it. In a container, the
/// cgroup's own folder is often the top one, whatever the line says.
fn cgroup_limit(root: &Path, line: &str) -> Option<usize> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (controllers, cgroup) = (fields.next()?, fields.next()?);
    let (top, files): (_, &[&str]) = match controllers {
        "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
        _ if controllers.split(',').any(|name| name == "memory") => {
            ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        }
        _ => return None,
    };
    let folders = Path::new(cgroup.trim_start_matches('/')).ancestors();
    let files = folders.flat_map(|folder| files.iter().map(move |file| folder.join(file)));
    // "max" is no number, and means no limit.
    files
        .filter_map(|file| fs::read_to_string(root.join(top).join(file)).ok()?.trim().parse().ok())
        .min()
}

/// The bytes in a line such as "MemTotal: 16384 kB".
fn kilobytes(text: &str, name: &str) -> Option<usize> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next()?.parse::<usize>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with(cgroups: &str, files: &[(&str, &str)]) -> Option<usize> {
        let root = tempfile::tempdir().unwrap();
        let files = files.iter().map(|(path, text)| (format!("sys/fs/cgroup/{path}"), *text));
        let known = [("proc/meminfo", "MemTotal:   1000 kB\n"), ("proc/self/cgroup", cgroups)];
        for (path, text) in files.chain(known.map(|(path, text)| (path.to_owned(), text))) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        limit_below(root.path())
    }

    #[test]
    fn memory_limit_is_lowest_of_machine_and_cgroups() {
        let machine = Some(1_024_000);
        assert_eq!(limit_with("0::/\n", &[("memory.max", "max\n")]), machine);
        assert_eq!(limit_with("0::/\n", &[("memory.max", "5000\n")]), Some(5_000));
        let unit = [("a/b/memory.max", "max"), ("a/memory.max", "700"), ("c/memory.max", "1")];
        assert_eq!(limit_with("0::/a/b\n", &unit), Some(700));
        assert_eq!(
            limit_with("0::/a\n", &[("a/memory.max", "9"), ("a/memory.high", "8")]),
            Some(8)
        );
    }

    #[test]
    fn cgroup_v1_memory_limit_is_read() {
        let cgroups = "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n0::/\n";
        let with = |limit| limit_with(cgroups, &[("memory/memory.limit_in_bytes", limit)]);
        assert_eq!((with("4096\n"), with("9223372036854771712\n")), (Some(4_096), Some(1_024_000)));
    }
}
