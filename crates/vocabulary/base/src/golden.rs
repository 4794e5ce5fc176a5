//! Golden files: stored bytes of every released version, kept in the repository.
//!
//! What lives here: the file format, and the check that the tests of each storing crate call. A file holds
//! the rows of one kind of record, one on each line: the key in hexadecimal digits (`-` if there is none), a
//! space, the value.
//!
//! ```text
//! crates/CRATE/tests/golden/KIND.vVERSION.hex
//! ```
//!
//! The check has three parts: the file of the current version exists, it equals the encoded sample, and every
//! file of the kind still reads, older versions included.

use std::{
    fmt::{self, Write as _},
    fs,
    path::{Path, PathBuf},
};

use serde::{Serialize, de::DeserializeOwned};

use crate::{EnvelopeError, wire};

/// Keys and values as stored. A row without a key has an empty one.
pub type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// If this variable is `write`, the check rewrites the files of current versions.
pub const VARIABLE: &str = "EVERSPAN_GOLDEN";

/// One kind of record.
#[derive(Clone, Copy, Debug)]
pub struct RecordKind<'a> {
    /// The crate's directory: `env!("CARGO_MANIFEST_DIR")`.
    pub manifest_dir: &'a str,
    /// The name in the file's name.
    pub name: &'a str,
    /// The current version.
    pub version: u8,
}

impl RecordKind<'_> {
    /// Checks the files of this kind. `rows` is the encoded sample, from which `read` must return the sample.
    /// Files of older versions only have to be readable.
    ///
    /// # Panics
    /// If a check fails; the message says what to do.
    pub fn check<T: PartialEq + fmt::Debug, E: fmt::Display>(
        &self,
        sample: &T,
        rows: &Rows,
        read: impl Fn(&Rows) -> Result<T, E>,
    ) {
        let dir = Path::new(self.manifest_dir).join("tests/golden");
        let current = dir.join(format!("{}.v{}.hex", self.name, self.version));
        let text = to_text(rows);
        if std::env::var(VARIABLE).is_ok_and(|v| v == "write") {
            let written = fs::create_dir_all(&dir).and_then(|()| fs::write(&current, &text));
            assert!(written.is_ok(), "{}: {written:?}", current.display());
        }
        let Ok(found) = fs::read_to_string(&current) else {
            panic!(
                "{} is missing. Run `cargo xtask golden` and commit the file: later releases must read \
                 it.",
                current.display()
            );
        };
        assert!(
            found == text,
            "{}: the stored bytes of `{}` have changed.\n\
             - If version {} was never released, run `cargo xtask golden` to update the file.\n\
             - If it was released, data directories contain it. Keep the file, give the record version \
             {}, and let the new code read both versions. A new version ends in a `Tagged` member, so that \
             later fields need only a tag. See docs/internals/formats.md.\n\
             was: {}\n\
             now: {}",
            current.display(),
            self.name,
            self.version,
            self.version + 1,
            found.trim_end(),
            text.trim_end(),
        );
        let again = match read(rows) {
            Ok(again) => again,
            Err(error) => panic!("{}: not readable: {error}", current.display()),
        };
        assert_eq!(&again, sample, "{}: reads as a different value", current.display());
        for (version, path) in self.files(&dir) {
            let rows = fs::read_to_string(&path).ok().and_then(|text| from_text(&text));
            let Some(rows) = rows else { panic!("{}: not a golden file", path.display()) };
            if let Err(error) = read(&rows) {
                panic!(
                    "{}: version {version} was released, so data directories contain it, but the new \
                     code cannot read it: {error}",
                    path.display()
                );
            }
        }
    }

    /// All files of this kind, with their versions.
    fn files(&self, dir: &Path) -> Vec<(u8, PathBuf)> {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let mut files: Vec<_> = entries
            .filter_map(|entry| {
                let name = entry.file_name().into_string().ok()?;
                let rest = name.strip_prefix(self.name)?.strip_prefix(".v")?;
                Some((rest.strip_suffix(".hex")?.parse().ok()?, entry.path()))
            })
            .collect();
        files.sort();
        files
    }
}

/// Samples of messages between nodes. [`wire`] explains why their encoding never changes.
#[derive(Debug, Default)]
pub struct MessageSamples {
    rows: Rows,
    /// Decodes each sample, and encodes it again.
    again: Vec<fn(&[u8]) -> Result<Vec<u8>, EnvelopeError>>,
}

impl MessageSamples {
    /// Adds samples.
    #[must_use]
    pub fn and<T: Serialize + DeserializeOwned>(
        mut self,
        samples: impl IntoIterator<Item = T>,
    ) -> Self {
        for sample in samples {
            self.rows.push((Vec::new(), wire::to_bytes(&sample).to_vec()));
            self.again.push(|raw| Ok(wire::to_bytes(&wire::from_bytes::<T>(raw)?).to_vec()));
        }
        self
    }

    /// Checks the golden file of these samples.
    ///
    /// # Panics
    /// As [`RecordKind::check`]. Unlike stored bytes, a message has no next version: lines are only added.
    pub fn check(&self, manifest_dir: &str, name: &str) {
        let all: Vec<Vec<u8>> = self.rows.iter().map(|(_, raw)| raw.clone()).collect();
        let version = all.first().map_or(0, |raw| raw[0]);
        RecordKind { manifest_dir, name, version }.check(&all, &self.rows, |rows| {
            rows.iter()
                .zip(&self.again)
                .map(|((_, raw), again)| again(raw))
                .collect::<Result<_, _>>()
        });
    }
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        // Writing to a string does not fail.
        let _ = write!(text, "{byte:02x}");
    }
    if text.is_empty() { "-".into() } else { text }
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    if text == "-" {
        return Some(Vec::new());
    }
    let digits = text.as_bytes();
    let pairs = digits.chunks(2).map(|pair| {
        let pair = std::str::from_utf8(pair).ok().filter(|p| p.len() == 2)?;
        u8::from_str_radix(pair, 16).ok()
    });
    pairs.collect()
}

fn to_text(rows: &Rows) -> String {
    rows.iter().map(|(key, value)| format!("{} {}\n", hex(key), hex(value))).collect()
}

/// Parses a golden file; `None` if it is malformed.
#[must_use]
pub fn from_text(text: &str) -> Option<Rows> {
    let line = |line: &str| {
        let (key, value) = line.split_once(' ')?;
        Some((unhex(key)?, unhex(value)?))
    };
    text.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn rows_round_trip_through_golden_file_text() {
        let rows = vec![(vec![], vec![0, 255]), (vec![1], vec![])];
        assert_eq!(to_text(&rows), "- 00ff\n01 -\n");
        assert_eq!(from_text(&to_text(&rows)).unwrap(), rows);
        for bad in ["0", "- 0", "0 00", "- zz", "- 00 00"] {
            assert_eq!(from_text(bad), None, "{bad}");
        }
    }

    fn message(dir: &Path, version: u8, value: u8, read: impl Fn(&Rows) -> Option<u8>) -> String {
        let manifest_dir = dir.to_str().unwrap().to_owned();
        let failed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            RecordKind { manifest_dir: &manifest_dir, name: "thing", version }.check(
                &value,
                &vec![(vec![], vec![version, value])],
                |rows| read(rows).ok_or("unread"),
            );
        }));
        failed.err().map_or_else(String::new, |e| e.downcast_ref::<String>().unwrap().clone())
    }

    #[test]
    fn mismatch_with_golden_file_explains_how_to_fix_it() {
        let dir = tempfile::tempdir().unwrap();
        let golden = dir.path().join("tests/golden");
        let value = |rows: &Rows| rows[0].1.get(1).copied();
        assert!(message(dir.path(), 1, 7, value).contains("is missing"));
        fs::create_dir_all(&golden).unwrap();
        fs::write(golden.join("thing.v1.hex"), "- 0107\n").unwrap();
        assert_eq!(message(dir.path(), 1, 7, value), "");
        let changed = message(dir.path(), 1, 8, value);
        assert!(changed.contains("cargo xtask golden") && changed.contains("version 2"));
        // A new version must read the old one.
        fs::write(golden.join("thing.v2.hex"), "- 0207\n").unwrap();
        assert_eq!(message(dir.path(), 2, 7, value), "");
        let new_only = |rows: &Rows| (rows[0].1[0] == 2).then(|| rows[0].1[1]);
        let lost = message(dir.path(), 2, 7, new_only);
        assert!(lost.contains("version 1 was released"), "{lost}");
    }
}
