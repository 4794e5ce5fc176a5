//! Files of the audit log.

use std::{
    fs::{self, File, Metadata, Permissions},
    io::{self, BufWriter, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use super::LineSink;

/// A log file that rotates when it is full: `audit.log` becomes `audit.log.1`, and that becomes `audit.log.2`. Tools
/// such as logrotate may move it, too: the next line then begins a new file.
pub(super) struct RotatingFile {
    path: PathBuf,
    file: BufWriter<File>,
    /// Device and number of the file, by which a path can be compared with it.
    id: (u64, u64),
    length: u64,
    bytes_max: u64,
    files_max: u32,
}

/// Permissions of a new file. Its lines name callers and workflows.
const PRIVATE: u32 = 0o600;
const OTHERS: u32 = 0o007;

fn id_of(found: &Metadata) -> (u64, u64) {
    (found.dev(), found.ino())
}

/// Opens a file for appending, or creates it, with these permissions.
fn append(path: &Path, mode: u32) -> io::Result<(BufWriter<File>, Metadata)> {
    let file = File::options().create(true).append(true).mode(PRIVATE).open(path);
    let file = file.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))?;
    let found = file.metadata()?;
    if found.is_file() && found.permissions().mode() & 0o777 != mode {
        // This fails if another user owns the file. Then the owner decides.
        let _ = file.set_permissions(Permissions::from_mode(mode));
    }
    Ok((BufWriter::new(file), found))
}

/// Permissions for an existing or a new file. Earlier releases made files that all users could read; this corrects
/// them. If only the group can read a file, an operator chose that, and it stays.
fn mode(path: &Path) -> u32 {
    let found = fs::metadata(path).map_or(PRIVATE, |found| found.permissions().mode() & 0o777);
    if found & OTHERS == 0 { found } else { PRIVATE }
}

impl RotatingFile {
    /// Opens the newest file for appending.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub(super) fn open(path: PathBuf, bytes_max: u64, files_max: u32) -> io::Result<Self> {
        let (file, found) = append(&path, mode(&path))?;
        Ok(Self { path, file, id: id_of(&found), length: found.len(), bytes_max, files_max })
    }

    fn rotated_path(&self, number: u32) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(format!(".{number}"));
        name.into()
    }

    /// Starts a new file. If this fails, the next line tries again.
    fn rotate(&mut self) -> io::Result<()> {
        // An earlier attempt may have renamed the full file, then failed to create the new one.
        if self.path.try_exists()? {
            self.file.flush()?;
            self.put_aside()?;
        }
        self.open_again()
    }

    /// Opens the file at the path, with the permissions of the one before.
    fn open_again(&mut self) -> io::Result<()> {
        self.file.flush()?;
        let mode = self.file.get_ref().metadata()?.permissions().mode() & 0o777;
        let (file, found) = append(&self.path, mode)?;
        (self.file, self.id, self.length) = (file, id_of(&found), found.len());
        Ok(())
    }

    /// True if somebody moved or deleted the file.
    fn is_gone(&self) -> bool {
        match fs::metadata(&self.path) {
            Ok(found) => id_of(&found) != self.id,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Renames the full file to number 1. Only files whose numbers are taken move up.
    fn put_aside(&self) -> io::Result<()> {
        if self.files_max == 0 {
            return fs::remove_file(&self.path);
        }
        let is_taken = |number: &u32| self.rotated_path(*number).exists();
        let in_the_way: Vec<u32> = (1..self.files_max).take_while(is_taken).collect();
        for number in in_the_way.into_iter().rev() {
            fs::rename(self.rotated_path(number), self.rotated_path(number + 1))?;
        }
        fs::rename(&self.path, self.rotated_path(1))
    }
}

impl LineSink for RotatingFile {
    fn write(&mut self, line: &str) -> io::Result<()> {
        if self.is_gone() {
            self.open_again()?;
        }
        let more = u64::try_from(line.len() + 1).unwrap_or(u64::MAX);
        if self.length > 0 && self.length.saturating_add(more) > self.bytes_max {
            self.rotate()?;
        }
        self.length = self.length.saturating_add(more);
        writeln!(self.file, "{line}")
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn audit_file_rotates_when_full() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap_or_default();
        let mut log = RotatingFile::open(path.clone(), 8, 2).unwrap();
        for line in ["one", "two", "three", "four", "five", "longer than that", "six"] {
            log.write(line).unwrap();
        }
        drop(log);
        assert_eq!(read("audit.log"), "six\n");
        assert_eq!(read("audit.log.1"), "longer than that\n");
        assert_eq!(read("audit.log.2"), "five\n");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
        // The next process appends where this one stopped.
        let mut log = RotatingFile::open(path, 8, 2).unwrap();
        log.write("7").unwrap();
        log.flush().unwrap();
        assert_eq!(read("audit.log"), "six\n7\n");
    }

    #[test]
    fn audit_file_is_reopened_after_being_moved() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        let mut log = RotatingFile::open(file("audit.log"), 1_000, 2).unwrap();
        log.write("one").unwrap();
        fs::set_permissions(file("audit.log"), Permissions::from_mode(0o640)).unwrap();
        fs::rename(file("audit.log"), file("moved")).unwrap();
        log.write("two").unwrap();
        fs::remove_file(file("audit.log")).unwrap();
        // A tool may make the new file itself.
        fs::write(file("audit.log"), "new\n").unwrap();
        log.write("three").unwrap();
        log.flush().unwrap();
        let read = |name| fs::read_to_string(file(name)).unwrap();
        assert_eq!([read("moved"), read("audit.log")], ["one\n", "new\nthree\n"]);
        assert_eq!(fs::metadata(file("audit.log")).unwrap().permissions().mode() & 0o777, 0o640);
    }

    #[test]
    fn audit_files_are_owner_only_unless_group_access_was_set() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let mode =
            |name: &str| fs::metadata(dir.path().join(name)).unwrap().permissions().mode() & 0o777;
        let set = |mode| fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        let open = || RotatingFile::open(path.clone(), 8, 2).unwrap();
        drop(open());
        assert_eq!(mode("audit.log"), 0o600);
        set(0o644);
        drop(open());
        assert_eq!(mode("audit.log"), 0o600, "an earlier release created it");
        set(0o640);
        let mut log = open();
        ["one", "two", "three"].iter().for_each(|line| log.write(line).unwrap());
        assert_eq!([mode("audit.log"), mode("audit.log.1")], [0o640; 2]);
    }

    #[test]
    fn interrupted_audit_rotation_loses_no_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        let mut log = RotatingFile::open(file("audit.log"), 8, 3).unwrap();
        ["one", "two", "three", "four"].iter().for_each(|line| log.write(line).unwrap());
        // The process is out of file descriptors, so it cannot create another file.
        log.flush().unwrap();
        log.put_aside().unwrap();
        ["five", "six"].iter().for_each(|line| log.write(line).unwrap());
        log.flush().unwrap();
        let found = ["audit.log", "audit.log.1", "audit.log.2", "audit.log.3"]
            .map(|name| fs::read_to_string(file(name)).unwrap());
        assert_eq!(found, ["six\n", "five\n", "four\n", "three\n"]);
    }
}
