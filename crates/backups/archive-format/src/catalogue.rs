//! The catalogue: which objects belong to an archive. The writer stores a root last, and that commits them.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    deletions::{DayExpiry, DeletedRuns, ErasuresFile},
    error::{FormatError, Result, damage_error, verify},
    index::IndexFile,
    order::{Day, MicrosRange},
    table::Table,
};

/// The newest version of the format. A root without settings has version 1.
pub const VERSION: u32 = 2;

/// The state of an archive at one commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// Rises with each commit.
    pub number: u64,
    /// The cluster that writes the archive. Empty between two owners.
    pub owner: String,
    /// No committed file has this number or a higher one.
    pub next_file: u64,
    /// The days with runs, earliest first.
    pub days: Vec<DayEntry>,
    pub index: Vec<IndexFile>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<StoredSettings>,
    /// The expiries whose grace period is not over, earliest day first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expiries: Vec<DayExpiry>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub erasures: Vec<ErasuresFile>,
    /// The time of the last take-over. A run that started before may close a second time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub take_over_micros: Option<i64>,
    /// The numbers of roots that take-overs have skipped. A former owner may have used them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Range<u64>>,
    /// A recent object in a separate store of histories. A store without it has gone back to an older state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_histories: Option<(Day, u64)>,
}

/// The settings that must outlive a restore of the cluster, or the cluster itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSettings {
    /// The namespace's name.
    pub namespace: String,
    /// Its ID. That differs from the folder's name once another namespace has attached the archive.
    pub namespace_id: String,
    pub retention_seconds: Option<u64>,
    /// The root that set the retention.
    pub retention_root: u64,
    /// When the namespace was deleted.
    pub delete_micros: Option<i64>,
}

impl StoredSettings {
    /// How long runs stay after their close. None is for ever.
    #[must_use]
    pub fn retention(&self) -> Option<Duration> {
        self.retention_seconds.map(Duration::from_secs)
    }
}

#[derive(Deserialize)]
struct Version {
    version: u32,
}

#[derive(Deserialize)]
struct CheckedRoot<'a> {
    checksum: u32,
    #[serde(borrow)]
    root: &'a RawValue,
}

impl Root {
    /// The root as it is stored: JSON, with the version and a checksum.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let root = to_json(self);
        let checksum = crc32fast::hash(root.as_bytes());
        let version = if self.settings.is_some() { VERSION } else { 1 };
        format!(r#"{{"version":{version},"checksum":{checksum},"root":{root}}}"#).into()
    }

    /// Reads a stored root.
    ///
    /// # Errors
    /// If it is damaged, or from a later release.
    pub fn decode(bytes: &[u8]) -> Result<Root> {
        const PART: &str = "the root file";
        let invalid = |e| damage_error(PART, e);
        match serde_json::from_slice(bytes).map_err(invalid)? {
            Version { version: 1..=VERSION } => {}
            Version { version: 0 } => return Err(damage_error(PART, "version 0")),
            Version { version } => return Err(FormatError::NewerVersion(version)),
        }
        let checked: CheckedRoot<'_> = serde_json::from_slice(bytes).map_err(invalid)?;
        verify(PART, checked.root.get().as_bytes(), checked.checksum)?;
        serde_json::from_str(checked.root.get()).map_err(invalid)
    }

    /// The days that have not expired, earliest first.
    #[must_use]
    pub fn unexpired_days(&self) -> &[DayEntry] {
        let first = self.expiries.last().map(|expiry| expiry.before);
        &self.days[self.days.partition_point(|entry| Some(entry.day) < first)..]
    }

    /// The entry of a day. None if the day has no runs.
    #[must_use]
    pub fn day(&self, day: Day) -> Option<&DayEntry> {
        self.days.get(self.days.binary_search_by_key(&day, |entry| entry.day).ok()?)
    }

    /// Adds the entry of a day, or replaces it.
    pub fn set_day(&mut self, entry: DayEntry) {
        match self.days.binary_search_by_key(&entry.day, |known| known.day) {
            Ok(position) => self.days[position] = entry,
            Err(position) => self.days.insert(position, entry),
        }
    }
}

/// What the root records about a day.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DayEntry {
    pub day: Day,
    /// The number of the day's catalogue.
    pub number: u64,
    pub runs: u64,
    /// The size of the day's files and histories.
    pub bytes: u64,
    /// The start times of its runs.
    pub starts: MicrosRange,
    /// The CRC-32 of the day's catalogue.
    pub checksum: u32,
    /// Those of its runs that are in their grace period.
    #[serde(default, skip_serializing_if = "DeletedRuns::is_empty")]
    pub deleted: DeletedRuns,
}

/// The objects of the runs that closed on one day.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DayCatalogue {
    pub files: Vec<TableFile>,
    pub histories: Vec<HistoriesObject>,
}

impl DayCatalogue {
    /// The catalogue as it is stored under this number, and its entry for the root.
    #[must_use]
    pub fn encode(&self, day: Day, number: u64) -> (Bytes, DayEntry) {
        let json = to_json(self);
        let sizes = self.files.iter().map(|file| file.bytes);
        let workflows = || self.files_of(Table::Workflows);
        let entry = DayEntry {
            day,
            number,
            runs: workflows().map(|file| file.rows).sum(),
            bytes: sizes.chain(self.histories.iter().map(|object| object.bytes)).sum(),
            starts: workflows().fold(MicrosRange::EMPTY, |all, file| all.union(file.starts)),
            checksum: crc32fast::hash(json.as_bytes()),
            deleted: workflows().fold(DeletedRuns::default(), |all, file| all.union(file.deleted)),
        };
        (json.into(), entry)
    }

    /// Reads a stored catalogue.
    ///
    /// # Errors
    /// If it is damaged.
    pub fn decode(entry: &DayEntry, bytes: &[u8]) -> Result<DayCatalogue> {
        const PART: &str = "the catalogue of a day";
        verify(PART, bytes, entry.checksum)?;
        serde_json::from_slice(bytes).map_err(|e| damage_error(PART, e))
    }

    /// The files of one table.
    pub fn files_of(&self, table: Table) -> impl Iterator<Item = &TableFile> {
        self.files.iter().filter(move |file| file.table == table)
    }
}

/// What a day's catalogue records about a Parquet file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableFile {
    pub table: Table,
    pub number: u64,
    pub rows: u64,
    pub bytes: u64,
    /// The close times of its runs.
    pub closes: MicrosRange,
    /// The start times of its runs. Empty unless the table is `workflows`.
    pub starts: MicrosRange,
    /// The first byte of the file's [`Footer`](crate::Footer).
    pub footer_offset: u64,
    pub footer_bytes: u64,
    pub footer_checksum: u32,
    /// Those of its runs that are in their grace period.
    #[serde(default, skip_serializing_if = "DeletedRuns::is_empty")]
    pub deleted: DeletedRuns,
}

impl TableFile {
    /// The bytes from which the file's [`Footer`](crate::Footer) is decoded.
    #[must_use]
    pub fn footer_range(&self) -> Range<u64> {
        self.footer_offset..self.footer_offset.saturating_add(self.footer_bytes)
    }
}

/// What a day's catalogue records about an object of histories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoriesObject {
    pub number: u64,
    pub runs: u64,
    pub bytes: u64,
    /// The close times of its runs.
    pub closes: MicrosRange,
}

/// Serializing cannot fail: these types have no maps.
pub(crate) fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}
