//! A backup on disk.
//!
//! ```text
//! DIR/backup.json  what the backup is, and the length and checksum of each other file
//! DIR/meta         the cluster's own state
//! DIR/shard-1 …    the rows of a shard
//! ```
//!
//! All files but the first consist of [frames](everspan_admin_api::backup_frame), each with an encoded batch of rows.
//! The batches, applied in order, give the rows. The writer uses a directory beside the final path, and renames it once
//! everything is on disk.

mod one_file;

use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, BufReader, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use everspan_admin_api::{BackupInfo, BackupPart, backup_frame::BackupFrame};
use serde::{Deserialize, Serialize};

use self::one_file::OneFile;
use everspan_storage::dirs;

/// The version of the backup directory format that this release writes and reads.
const FORMAT: u32 = 1;
const MANIFEST: &str = "backup.json";
/// Maximum number of shard files that are open and read in rotation.
const OPEN_FILES_MAX: usize = 16;

/// Reasons why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The directory has no backup.
    #[error("{} is not a backup: it has no {MANIFEST}", dir.display())]
    None {
        /// The directory that was expected to hold a backup.
        dir: PathBuf,
    },
    /// The file is not a backup.
    #[error("{} is not a backup", path.display())]
    NoFile { path: PathBuf },
    /// A single-file backup is damaged.
    #[error("the backup {} is damaged: {reason}", dir.display())]
    Damaged { dir: PathBuf, reason: String },
    /// The backup has the format of another release.
    #[error("the backup {} has format {found}, but this release reads only format {FORMAT}", dir.display())]
    Format { dir: PathBuf, found: u32 },
    /// A file in the backup's directory is damaged.
    #[error("the backup {} is damaged: {part}: {reason}", dir.display())]
    Part {
        dir: PathBuf,
        /// Name of the damaged file.
        part: String,
        /// Description of the damage.
        reason: String,
    },
}

/// Content of `backup.json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    format: u32,
    /// Description of the backup.
    pub info: BackupInfo,
    /// Files of the backup, by name.
    pub parts: BTreeMap<String, Part>,
    /// CRC-32 of the manifest's JSON, computed with this field set to 0.
    sum: u32,
}

/// The size and checksum of one file of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Number of the shard whose rows the file holds; 0 for the cluster's metadata.
    shard: u32,
    pub bytes: u64,
    /// CRC-32 of the file.
    sum: u32,
}

impl Part {
    /// Creates the manifest entry for the file of `shard`, while that file is still empty.
    pub(super) fn new(shard: u32) -> Self {
        Self { shard, ..Self::default() }
    }
}

impl Manifest {
    /// Builds the manifest of a backup with these files, including its checksum.
    pub(super) fn new(info: BackupInfo, parts: impl Iterator<Item = Part>) -> io::Result<Self> {
        let parts = parts.map(|part| (name(part.shard), part)).collect();
        Self { format: FORMAT, info, parts, sum: 0 }.with_checksum()
    }

    /// Size of all files except `backup.json`, in bytes.
    pub fn bytes(&self) -> u64 {
        self.parts.values().map(|part| part.bytes).sum()
    }

    fn with_checksum(mut self) -> io::Result<Self> {
        self.sum = 0;
        self.sum = crc32fast::hash(&serde_json::to_vec(&self)?);
        Ok(self)
    }
}

fn name(shard: u32) -> String {
    if shard == 0 { "meta".into() } else { format!("shard-{shard}") }
}

fn beside(dir: &Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(".unfinished");
    dir.with_file_name(name)
}

/// Creates an empty file that no other user can read.
fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Writes a backup. Dropping it before [`BackupWriter::finish`] deletes the files.
#[derive(Debug)]
pub struct BackupWriter {
    dir: PathBuf,
    unfinished: PathBuf,
    parts: BTreeMap<u32, (Part, crc32fast::Hasher)>,
    is_finished: bool,
}

impl BackupWriter {
    /// Starts a backup in a directory that does not exist yet.
    pub fn new(dir: &Path) -> io::Result<Self> {
        let exists = |what: &Path| {
            io::Error::new(io::ErrorKind::AlreadyExists, format!("{} exists", what.display()))
        };
        if dir.file_name().is_none() || dir.exists() {
            return Err(exists(dir));
        }
        let unfinished = beside(dir);
        if let Some(parent) = dir.parent() {
            dirs::create(parent)?;
        }
        match DirBuilder::new().mode(0o700).create(&unfinished) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                let text = format!(
                    "{} exists: another backup is being written there, or was interrupted. If it was \
                     interrupted, delete the directory",
                    unfinished.display()
                );
                return Err(io::Error::new(e.kind(), text));
            }
            made => made?,
        }
        let (dir, parts) = (dir.to_owned(), BTreeMap::new());
        Ok(Self { dir, unfinished, parts, is_finished: false })
    }

    /// Appends a part of the backup stream to its shard's file. If the part starts a new copy of the shard, the file is
    /// truncated first.
    pub fn take(&mut self, part: &BackupPart) -> io::Result<()> {
        let path = self.unfinished.join(name(part.shard));
        if part.begins {
            create(&path)?;
            self.parts.insert(part.shard, (Part::new(part.shard), crc32fast::Hasher::new()));
        }
        if part.rows.is_empty() {
            return Ok(());
        }
        let frame = BackupFrame::new(&part.rows)?.into_bytes();
        let known = self.parts.get_mut(&part.shard);
        let (known, all) = known
            .ok_or_else(|| io::Error::other("a shard's records arrived before its first part"))?;
        // There may be many shards, so no file stays open.
        OpenOptions::new().append(true).open(&path)?.write_all(&frame)?;
        known.bytes += frame.len() as u64;
        all.update(&frame);
        Ok(())
    }

    /// Bytes written so far.
    pub fn bytes(&self) -> u64 {
        self.parts.values().map(|(part, _)| part.bytes).sum()
    }

    /// Completes the backup after the last part. It is on disk once this returns.
    pub fn finish(mut self, info: BackupInfo) -> io::Result<Manifest> {
        if self.parts.len() != info.shards as usize + 1 {
            return Err(io::Error::other(format!(
                "only {} of {} shards arrived",
                self.parts.len().saturating_sub(1),
                info.shards
            )));
        }
        let parts = std::mem::take(&mut self.parts).into_values();
        let parts = parts.map(|(part, sum)| Part { sum: sum.finalize(), ..part });
        let manifest = Manifest::new(info, parts)?;
        for part in manifest.parts.keys() {
            let file = File::open(self.unfinished.join(part))?;
            file.sync_all()?;
            // Drop the kernel's cache, so that the check below reads the disk.
            #[cfg(target_os = "linux")]
            let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        }
        let mut file = create(&self.unfinished.join(MANIFEST))?;
        file.write_all(&serde_json::to_vec_pretty(&manifest)?)?;
        file.write_all(b"\n")?;
        file.sync_all()?;
        File::open(&self.unfinished)?.sync_all()?;
        BackupReader::open(&self.unfinished)
            .and_then(|written| written.check())
            .map_err(io::Error::other)?;
        fs::rename(&self.unfinished, &self.dir)?;
        self.is_finished = true;
        dirs::sync_entry(&self.dir)?;
        Ok(manifest)
    }
}

impl Drop for BackupWriter {
    fn drop(&mut self) {
        if !self.is_finished {
            // If files remain, their directory's name shows that the backup is unfinished.
            let _ = fs::remove_dir_all(&self.unfinished);
        }
    }
}

/// Reads a backup.
#[derive(Debug)]
pub struct BackupReader {
    dir: PathBuf,
    /// Description of the backup.
    pub manifest: Manifest,
    /// Set if the backup is a single file rather than a directory.
    file: Option<OneFile>,
}

impl BackupReader {
    /// Opens a backup: a directory, or a single file saved by the web UI. A directory's data files are not read until
    /// [`BackupReader::read`].
    pub fn open(dir: &Path) -> Result<Self, BackupError> {
        if dir.is_file() {
            let (file, manifest) = OneFile::open(dir)?;
            return Ok(Self { dir: dir.to_owned(), manifest, file: Some(file) });
        }
        /// The only field that the manifests of all formats share.
        #[derive(Deserialize)]
        struct ManifestFormat {
            format: u32,
        }
        let damaged = |reason: String| BackupError::Part {
            dir: dir.to_owned(),
            part: MANIFEST.into(),
            reason,
        };
        let text = match fs::read(dir.join(MANIFEST)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                return Err(BackupError::None { dir: dir.to_owned() });
            }
            text => text.map_err(|e| damaged(e.to_string()))?,
        };
        // An editor may have changed the encoding.
        let text =
            everspan_types::text::read(&text).map_err(|e| damaged(e.to_string()))?.into_bytes();
        let ManifestFormat { format: found } =
            serde_json::from_slice(&text).map_err(|e| damaged(e.to_string()))?;
        if found != FORMAT {
            return Err(BackupError::Format { dir: dir.to_owned(), found });
        }
        let manifest: Manifest =
            serde_json::from_slice(&text).map_err(|e| damaged(e.to_string()))?;
        let summed = manifest.clone().with_checksum().map_err(|e| damaged(e.to_string()))?;
        if summed != manifest {
            return Err(damaged("its checksum is wrong".into()));
        }
        // A checksum does not prevent wrong file names or missing shards.
        let Manifest { info, parts, .. } = &manifest;
        let is_one = |(found, part): (&String, &Part)| {
            part.shard <= info.shards && *found == name(part.shard)
        };
        if parts.len() != info.shards as usize + 1 || !parts.iter().all(is_one) {
            return Err(damaged(format!("its files do not match its {} shards", info.shards)));
        }
        Ok(Self { dir: dir.to_owned(), manifest, file: None })
    }

    /// Passes all parts to `take`, with their size on disk. Shards are interleaved, so that a restore fills them in
    /// parallel, and each shard's parts are in order. Some parts may be passed before damage is found. `take` returns
    /// false to stop.
    pub fn read(&self, mut take: impl FnMut(BackupPart, u64) -> bool) -> Result<(), BackupError> {
        if let Some(file) = &self.file {
            return file.read(&self.dir, take);
        }
        let damaged = |name: &str, e: io::Error| BackupError::Part {
            dir: self.dir.clone(),
            part: name.into(),
            reason: e.to_string(),
        };
        let (mut unread, mut open) = (self.manifest.parts.iter(), VecDeque::new());
        loop {
            for (name, part) in unread.by_ref().take(OPEN_FILES_MAX - open.len()) {
                let file = PartFile::open(&self.dir.join(name), part);
                open.push_back((name, file.map_err(|e| damaged(name, e))?));
            }
            let Some((name, mut file)) = open.pop_front() else { return Ok(()) };
            if let Some((part, length)) = file.next_part().map_err(|e| damaged(name, e))? {
                if !take(part, length) {
                    return Ok(());
                }
                open.push_back((name, file));
            }
        }
    }

    /// Reads the whole backup to check it for damage.
    pub fn check(&self) -> Result<(), BackupError> {
        if self.file.is_some() {
            // It was read when it was opened.
            return Ok(());
        }
        self.read(|_, _| true)
    }
}

/// An open shard file, with its read position and running checksum.
struct PartFile<'a> {
    part: &'a Part,
    file: BufReader<File>,
    sum: crc32fast::Hasher,
    at: u64,
}

impl<'a> PartFile<'a> {
    fn open(path: &Path, part: &'a Part) -> io::Result<Self> {
        let file = File::open(path)?;
        let found = file.metadata()?.len();
        if found != part.bytes {
            return Err(io::Error::other(format!(
                "it has {found} bytes instead of {}",
                part.bytes
            )));
        }
        Ok(Self { part, file: BufReader::new(file), sum: crc32fast::Hasher::new(), at: 0 })
    }

    /// Reads the next batch of rows from the shard file. Returns it with its size on disk, or `None` at the end of the
    /// file.
    fn next_part(&mut self) -> io::Result<Option<(BackupPart, u64)>> {
        let Some(frame) = BackupFrame::read(&mut self.file, self.at)? else {
            if self.sum.clone().finalize() != self.part.sum {
                return Err(io::Error::other("wrong checksum of the whole file"));
            }
            return Ok(None);
        };
        let rows = Bytes::from(frame.content()?);
        let frame = frame.into_bytes();
        self.sum.update(&frame);
        let length = frame.len() as u64;
        self.at += length;
        Ok(Some((BackupPart { shard: self.part.shard, rows, ..BackupPart::default() }, length)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn part(shard: u32, begins: bool, rows: &'static [u8]) -> BackupPart {
        BackupPart { shard, begins, rows: rows.into(), ..BackupPart::default() }
    }

    fn info() -> BackupInfo {
        BackupInfo { id: "an ID".into(), founded_shards: 2, shards: 2, ..BackupInfo::default() }
    }

    fn write(dir: &Path) -> Manifest {
        let mut writer = BackupWriter::new(dir).unwrap();
        writer.take(&part(1, true, b"of a copy that broke off")).unwrap();
        for (shard, rows) in [(2, b"second"), (1, b"first "), (0, b"all of")] {
            writer.take(&part(shard, true, rows)).unwrap();
        }
        writer.take(&part(1, false, b"and more")).unwrap();
        writer.finish(info()).unwrap()
    }

    fn all(reader: &BackupReader) -> Vec<(u32, Bytes)> {
        let mut all = Vec::new();
        reader
            .read(|part, _| {
                all.push((part.shard, part.rows));
                true
            })
            .unwrap();
        all
    }

    #[test]
    fn backup_directory_round_trips() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("a/b");
        let manifest = write(&dir);
        let reader = BackupReader::open(&dir).unwrap();
        assert_eq!(reader.manifest, manifest);
        let expected: [(u32, &[u8]); 4] =
            [(0, b"all of"), (1, b"first "), (2, b"second"), (1, b"and more")];
        assert_eq!(all(&reader), expected.map(|(shard, rows)| (shard, Bytes::from(rows))));
        assert!(BackupWriter::new(&dir).unwrap_err().to_string().contains("exists"));
    }

    #[test]
    fn unfinished_backup_is_unreadable_and_leaves_no_files() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("b");
        let mut writer = BackupWriter::new(&dir).unwrap();
        writer.take(&part(1, true, b"rows")).unwrap();
        assert!(BackupWriter::new(&dir).unwrap_err().to_string().contains("b.unfinished exists"));
        assert!(writer.finish(info()).unwrap_err().to_string().contains("0 of 2 shards arrived"));
        assert!(matches!(BackupReader::open(&dir), Err(BackupError::None { .. })));
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[test]
    fn backup_with_wrong_or_missing_shard_files_is_rejected() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("b");
        let whole = write(&dir);
        let opens = |change: &dyn Fn(&mut Manifest)| {
            let mut other = whole.clone();
            change(&mut other);
            let text = serde_json::to_vec(&other.with_checksum().unwrap()).unwrap();
            fs::write(dir.join(MANIFEST), text).unwrap();
            BackupReader::open(&dir).is_ok()
        };
        let rename = |manifest: &mut Manifest, to: &str| {
            let part = manifest.parts.remove("shard-2").unwrap();
            manifest.parts.insert(to.into(), part);
        };
        assert!(opens(&|_| ()));
        assert!(!opens(&|manifest| rename(manifest, "../b/shard-2")));
        assert!(!opens(&|manifest| rename(manifest, "/etc/passwd")));
        assert!(!opens(&|manifest| manifest.parts.retain(|name, _| name != "shard-2")));
        assert!(!opens(&|manifest| manifest.info.shards = 3));
        assert!(!opens(&|manifest| manifest.info.shards = u32::MAX));
    }

    #[test]
    fn damaged_backup_file_is_detected_and_named_in_error() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("b");
        write(&dir);
        for name in ["backup.json", "meta", "shard-1", "shard-2"] {
            let path = dir.join(name);
            let whole = fs::read(&path).unwrap();
            let damage = || match BackupReader::open(&dir).and_then(|reader| reader.check()) {
                Ok(()) => String::new(),
                Err(damage) => damage.to_string(),
            };
            for at in 0..whole.len() {
                let mut other = whole.clone();
                other[at] ^= 1;
                fs::write(&path, &other).unwrap();
                let found = damage();
                let is_reported = found.contains(name) || found.contains("has format");
                // One whitespace character may replace another.
                let is_same = name == "backup.json" && found.is_empty();
                assert!(is_reported || is_same, "{name} at {at}: {found:?}");
            }
            fs::write(&path, &whole[..whole.len() - 3]).unwrap();
            assert!(damage().contains(name));
            fs::remove_file(&path).unwrap();
            assert!(damage().contains(name));
            fs::write(&path, &whole).unwrap();
            assert_eq!(damage(), "");
        }
    }
}
