//! Reads a single-file backup, as the web UI saves it. [`everspan_admin_api::backup_file`] defines the format.

use std::{collections::BTreeMap, fs::File, io::BufReader, path::Path};

use everspan_admin_api::{BackupInfo, BackupPart, backup_file::BackupParts};

use super::{BackupError, Manifest, Part};

/// For each shard, the offset in a single-file backup at which the shard's last copy begins. Its earlier parts belong
/// to copies that were aborted and restarted.
#[derive(Debug, Default)]
pub(super) struct OneFile(BTreeMap<u32, u64>);

fn damage_error(path: &Path, reason: impl ToString) -> BackupError {
    let reason = reason.to_string();
    BackupError::Damaged { dir: path.to_owned(), reason }
}

fn begin(path: &Path) -> Result<BackupParts<BufReader<File>>, BackupError> {
    let opened = File::open(path).and_then(|file| BackupParts::begin(BufReader::new(file)));
    opened
        .map_err(|e| damage_error(path, e))?
        .ok_or_else(|| BackupError::NoFile { path: path.to_owned() })
}

impl OneFile {
    /// Reads the whole file to verify it, and builds its manifest.
    pub(super) fn open(path: &Path) -> Result<(Self, Manifest), BackupError> {
        let mut file = begin(path)?;
        let (mut begins, mut shards) = (BTreeMap::new(), BTreeMap::<u32, Part>::new());
        let mut info: Option<BackupInfo> = None;
        let mut at = file.at();
        while let Some(part) = file.next_part().map_err(|e| damage_error(path, e))? {
            if info.is_some() {
                return Err(damage_error(path, "there is unexpected data after its end"));
            }
            if part.begins {
                begins.insert(part.shard, at);
                shards.insert(part.shard, Part::new(part.shard));
            }
            info = part.info;
            let length = file.at() - at;
            at = file.at();
            if info.is_none() {
                let known = shards.get_mut(&part.shard);
                known
                    .ok_or_else(|| damage_error(path, "the first part of a shard is missing"))?
                    .bytes += length;
            }
        }
        let info = info.ok_or_else(|| {
            damage_error(
                path,
                "it ends too early, because the download was interrupted. Save it again",
            )
        })?;
        let is_whole = shards.len() == info.shards as usize + 1
            && shards.last_key_value().is_some_and(|(last, _)| *last == info.shards);
        if !is_whole {
            return Err(damage_error(
                path,
                format!("it does not have all of {} shards", info.shards),
            ));
        }
        let manifest =
            Manifest::new(info, shards.into_values()).map_err(|e| damage_error(path, e))?;
        Ok((Self(begins), manifest))
    }

    /// Passes all parts to `take`, with their size in the file, until `take` returns false.
    pub(super) fn read(
        &self,
        path: &Path,
        mut take: impl FnMut(BackupPart, u64) -> bool,
    ) -> Result<(), BackupError> {
        let mut file = begin(path)?;
        let mut at = file.at();
        while let Some(part) = file.next_part().map_err(|e| damage_error(path, e))? {
            let from = std::mem::replace(&mut at, file.at());
            let is_valid = self.0.get(&part.shard).is_some_and(|begins| from >= *begins);
            if part.info.is_some() || !is_valid || part.rows.is_empty() {
                continue;
            }
            let BackupPart { shard, rows, .. } = part;
            if !take(BackupPart { shard, rows, ..BackupPart::default() }, at - from) {
                return Ok(());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use everspan_admin_api::backup_file::{BEGIN, frame};

    use super::*;
    use crate::BackupReader;

    fn part(shard: u32, begins: bool, rows: &'static [u8]) -> BackupPart {
        BackupPart { shard, begins, rows: rows.into(), ..BackupPart::default() }
    }

    fn save(dir: &Path, parts: &[BackupPart], shards: u32) -> std::path::PathBuf {
        let info = BackupInfo { id: "an ID".into(), shards, ..BackupInfo::default() };
        let last = BackupPart { info: Some(info), ..BackupPart::default() };
        let frames = parts.iter().chain([&last]).flat_map(|part| frame(part).unwrap());
        let path = dir.join("everspan.backup");
        std::fs::write(&path, BEGIN.iter().copied().chain(frames).collect::<Vec<u8>>()).unwrap();
        path
    }

    #[test]
    fn single_file_backup_uses_only_last_copy_of_each_shard() {
        let dir = tempfile::tempdir().unwrap();
        let parts = [
            part(1, true, b"of a copy that broke off"),
            part(2, true, b""),
            part(1, true, b""),
            part(1, false, b"first "),
            part(2, false, b"second"),
            part(1, false, b"and more"),
            part(0, true, b"all of"),
        ];
        let reader = BackupReader::open(&save(dir.path(), &parts, 2)).unwrap();
        reader.check().unwrap();
        let mut found = Vec::new();
        let mut bytes = 0;
        reader
            .read(|part, length| {
                found.push((part.shard, part.rows));
                bytes += length;
                true
            })
            .unwrap();
        let expected = [(1, "first "), (2, "second"), (1, "and more"), (0, "all of")];
        assert_eq!(found, expected.map(|(shard, rows)| (shard, bytes::Bytes::from(rows))));
        assert!(reader.manifest.info.shards == 2 && bytes <= reader.manifest.bytes());
    }

    #[test]
    fn truncated_single_file_backup_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = save(dir.path(), &[part(1, true, b"rows"), part(0, true, b"all")], 1);
        assert!(BackupReader::open(&path).is_ok());
        let whole = std::fs::read(&path).unwrap();
        for end in 0..whole.len() {
            std::fs::write(&path, &whole[..end]).unwrap();
            assert!(BackupReader::open(&path).is_err(), "until {end}");
        }
        let path = save(dir.path(), &[part(1, true, b"rows"), part(0, true, b"all")], 2);
        let error = BackupReader::open(&path).map(drop).unwrap_err().to_string();
        assert!(error.contains("does not have all of 2 shards"), "{error}");
    }
}
