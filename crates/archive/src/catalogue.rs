//! The catalogue: which objects belong to an archive. The writer stores a root last, and that commits them.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    error::{FormatError, Result, damaged, verify},
    index::IndexFile,
    order::{Day, MicrosRange},
    table::Table,
};

/// The version of the format that this release writes.
pub const VERSION: u32 = 1;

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
        format!(r#"{{"version":{VERSION},"checksum":{checksum},"root":{root}}}"#).into()
    }

    /// Reads a stored root.
    ///
    /// # Errors
    /// If it is damaged, or from a later release.
    pub fn decode(bytes: &[u8]) -> Result<Root> {
        const PART: &str = "the root";
        let invalid = |e| damaged(PART, e);
        match serde_json::from_slice(bytes).map_err(invalid)? {
            Version { version: VERSION } => {}
            Version { version: 0 } => return Err(damaged(PART, "version 0")),
            Version { version } => return Err(FormatError::NewerVersion(version)),
        }
        let checked: CheckedRoot<'_> = serde_json::from_slice(bytes).map_err(invalid)?;
        verify(PART, checked.root.get().as_bytes(), checked.checksum)?;
        serde_json::from_str(checked.root.get()).map_err(invalid)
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
        serde_json::from_slice(bytes).map_err(|e| damaged(PART, e))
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
