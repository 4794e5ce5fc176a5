//! Reads Parquet files in parts.
//!
//! The key-value metadata of each file lists its row groups, with their ranges of keys and a checksum of each column
//! chunk. The catalogue has the location and the checksum of that list. So a reader parses nothing unverified, and
//! needs none of Parquet's own metadata.
//!
//! The metadata key is `everspan.footer`. Row groups have up to 2,048 rows, sorted by close time and run ID. Checksums
//! are CRC-32, so they detect damage but not forgery.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use parquet::{
    basic::{Compression, LogicalType, Repetition, TimeUnit, Type as Physical, ZstdLevel},
    column::reader::ColumnReaderImpl,
    data_type::{ByteArray, ByteArrayType, DataType, DoubleType, Int64Type},
    errors::{ParquetError, Result as ParquetResult},
    file::{metadata::ColumnChunkMetaData, serialized_reader::SerializedPageReader},
    schema::types::{ColumnDescriptor, Type},
};
use serde::{Deserialize, Serialize};

use crate::{
    catalogue::TableFile,
    columns::{Column, ColumnKind},
    deletions::{DeletedRuns, DeletionMark},
    error::{Result, damage_error, verify},
    order::{MicrosRange, RunKey},
    table::{Cell, ColumnSet, Row, Table},
};

/// Most rows of a row group.
pub(crate) const GROUP_ROWS_MAX: usize = 2048;
const PART: &str = "a Parquet file";

/// The row groups of a file, in the order of their keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Footer {
    pub(crate) table: Table,
    /// The names of the file's columns. A file of another release may have more or fewer.
    pub(crate) columns: Vec<String>,
    pub(crate) groups: Vec<RowGroup>,
}

/// Consecutive rows of a file. The steps of one run may continue in the next group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RowGroup {
    pub rows: usize,
    pub first: RunKey,
    pub last: RunKey,
    /// The start times of its runs. Empty unless the table is `workflows`.
    pub starts: MicrosRange,
    /// About the memory of all its rows, in bytes.
    pub memory: usize,
    pub(crate) chunks: Vec<ColumnChunk>,
}

impl RowGroup {
    /// The close times of its runs.
    #[must_use]
    pub fn closes(&self) -> MicrosRange {
        MicrosRange { first: self.first.close_micros, last: self.last.close_micros }
    }
}

/// The first byte of a column's values in a row group, the byte after them, and their CRC-32.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ColumnChunk(pub(crate) u64, pub(crate) u64, pub(crate) u32);

impl Footer {
    /// Reads the bytes of [`TableFile::footer_range`].
    ///
    /// # Errors
    /// If they are damaged.
    pub fn decode(file: &TableFile, bytes: impl AsRef<[u8]>) -> Result<Footer> {
        verify(PART, bytes.as_ref(), file.footer_checksum)?;
        let footer: Footer =
            serde_json::from_slice(bytes.as_ref()).map_err(|e| damage_error(PART, e))?;
        let fits = |group: &RowGroup| {
            group.rows <= GROUP_ROWS_MAX
                && group.chunks.len() == footer.columns.len()
                && group.chunks.iter().all(|chunk| chunk.0 <= chunk.1 && chunk.1 <= file.bytes)
        };
        if footer.table != file.table || !footer.groups.iter().all(fits) {
            return Err(damage_error(PART, "its footer does not match the catalogue"));
        }
        Ok(footer)
    }

    /// The row groups.
    #[must_use]
    pub fn groups(&self) -> &[RowGroup] {
        &self.groups
    }

    /// The bytes of the file that hold these columns of a group, and the table's key.
    #[must_use]
    pub fn range(&self, group: usize, columns: ColumnSet) -> Range<u64> {
        let chunks = || self.chunks(group, columns).map(|(_, chunk)| chunk);
        chunks().map(|c| c.0).min().unwrap_or(0)..chunks().map(|c| c.1).max().unwrap_or(0)
    }

    /// The rows of a group, from the bytes of its [`range`](Self::range).
    ///
    /// # Errors
    /// If the bytes are damaged.
    pub fn decode_group(&self, group: usize, columns: ColumnSet, bytes: Bytes) -> Result<Vec<Row>> {
        let range = self.range(group, columns);
        if bytes.len() as u64 != range.end - range.start {
            return Err(damage_error(PART, "wrong length"));
        }
        let count = self.groups.get(group).map_or(0, |group| group.rows);
        let mut rows = vec![self.table.empty_row(); count];
        for (position, ColumnChunk(start, end, checksum)) in self.chunks(group, columns) {
            let chunk = slice(&bytes, start - range.start..end - range.start)?;
            verify(PART, &chunk, checksum)?;
            let column = &self.table.columns()[position];
            let cells = rows.iter_mut().map(|row| &mut row[position]).collect();
            decode_column(column, chunk, cells).map_err(|e| damage_error(PART, e))?;
        }
        Ok(rows)
    }

    /// The chunks of these columns, with their positions in a row.
    fn chunks(
        &self,
        group: usize,
        columns: ColumnSet,
    ) -> impl Iterator<Item = (usize, ColumnChunk)> {
        let columns = columns.with_key(self.table);
        let chunks = self.groups.get(group).into_iter().flat_map(|group| &group.chunks);
        let placed = |(name, chunk): (&String, &ColumnChunk)| {
            self.table.position(name).map(|position| (position, *chunk))
        };
        self.columns.iter().zip(chunks).filter_map(placed).filter(move |(at, _)| columns.has(*at))
    }
}

/// All rows of a whole file.
///
/// # Errors
/// If the file is damaged.
pub fn decode_table(file: &TableFile, whole: &Bytes) -> Result<Vec<Row>> {
    let footer = Footer::decode(file, slice(whole, file.footer_range())?)?;
    let mut rows = Vec::new();
    for group in 0..footer.groups.len() {
        let bytes = slice(whole, footer.range(group, ColumnSet::ALL))?;
        rows.append(&mut footer.decode_group(group, ColumnSet::ALL, bytes)?);
    }
    Ok(rows)
}

/// The catalogue's entry for a whole file, from the file alone.
///
/// # Errors
/// If the file is damaged.
pub fn recover_table_file(table: Table, number: u64, whole: &Bytes) -> Result<TableFile> {
    const START: &[u8] = br#"{"table":"#;
    let start = whole.windows(START.len()).rposition(|window| window == START);
    let start = start.ok_or_else(|| damage_error(PART, "it has no footer"))?;
    let mut values = serde_json::Deserializer::from_slice(&whole[start..]);
    let json = <&serde_json::value::RawValue>::deserialize(&mut values)
        .map_err(|e| damage_error(PART, e))?
        .get();
    let mut file = TableFile {
        table,
        number,
        rows: 0,
        bytes: whole.len() as u64,
        closes: MicrosRange::EMPTY,
        starts: MicrosRange::EMPTY,
        footer_offset: start as u64,
        footer_bytes: json.len() as u64,
        footer_checksum: crc32fast::hash(json.as_bytes()),
        deleted: DeletedRuns::default(),
    };
    let footer = Footer::decode(&file, json)?;
    for (at, group) in footer.groups.iter().enumerate() {
        let rows = footer.decode_group(
            at,
            ColumnSet::ALL,
            slice(whole, footer.range(at, ColumnSet::ALL))?,
        )?;
        // No checksum covers the footer any more.
        if [rows.first(), rows.last()].map(|row| table.key(row?))
            != [Some(group.first), Some(group.last)]
        {
            return Err(damage_error(PART, "its footer does not match its rows"));
        }
        file.rows += rows.len() as u64;
        (file.closes, file.starts) =
            (file.closes.union(group.closes()), file.starts.union(group.starts));
        let marks = rows
            .iter()
            .filter(|_| table == Table::Workflows)
            .filter_map(|row| DeletionMark::of(row));
        file.deleted = marks.map(DeletedRuns::from).fold(file.deleted, DeletedRuns::union);
    }
    Ok(file)
}

fn slice(bytes: &Bytes, range: Range<u64>) -> Result<Bytes> {
    let ends = usize::try_from(range.start).ok().zip(usize::try_from(range.end).ok());
    let part = ends.and_then(|(start, end)| bytes.get(start..end));
    part.map(|part| bytes.slice_ref(part)).ok_or_else(|| damage_error(PART, "it is too short"))
}

/// A column's type in the Parquet schema.
pub(crate) fn parquet_type(column: &Column) -> ParquetResult<Arc<Type>> {
    let (physical, logical) = match column.kind {
        ColumnKind::Text => (Physical::BYTE_ARRAY, Some(LogicalType::String)),
        ColumnKind::Json => (Physical::BYTE_ARRAY, Some(LogicalType::Json)),
        ColumnKind::Bytes => (Physical::BYTE_ARRAY, None),
        ColumnKind::Int => (Physical::INT64, None),
        ColumnKind::Time => (Physical::INT64, Some(LogicalType::timestamp(true, TimeUnit::MICROS))),
        ColumnKind::Double => (Physical::DOUBLE, None),
    };
    let builder = Type::primitive_type_builder(column.name, physical);
    builder.with_repetition(Repetition::OPTIONAL).with_logical_type(logical).build().map(Arc::new)
}

fn decode_column(column: &Column, chunk: Bytes, cells: Vec<&mut Cell>) -> ParquetResult<()> {
    let text = |raw: ByteArray| raw.as_utf8().map(|text| Cell::Text(text.to_owned()));
    // A copy, so that one row does not keep a whole page in memory.
    let bytes = |raw: ByteArray| Ok(Cell::Bytes(Bytes::copy_from_slice(raw.data())));
    match column.kind {
        ColumnKind::Text | ColumnKind::Json => fill::<ByteArrayType>(column, chunk, cells, &text),
        ColumnKind::Bytes => fill::<ByteArrayType>(column, chunk, cells, &bytes),
        ColumnKind::Int => fill::<Int64Type>(column, chunk, cells, &|n| Ok(Cell::Int(n))),
        ColumnKind::Time => fill::<Int64Type>(column, chunk, cells, &|n| Ok(Cell::Time(n))),
        ColumnKind::Double => fill::<DoubleType>(column, chunk, cells, &|n| Ok(Cell::Double(n))),
    }
}

fn fill<T: DataType>(
    column: &Column,
    chunk: Bytes,
    cells: Vec<&mut Cell>,
    convert: &dyn Fn(T::T) -> ParquetResult<Cell>,
) -> ParquetResult<()> {
    let rows = cells.len();
    let descriptor =
        Arc::new(ColumnDescriptor::new(parquet_type(column)?, 1, 0, column.name.into()));
    let metadata = ColumnChunkMetaData::builder(descriptor.clone())
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        .set_data_page_offset(0)
        .set_total_compressed_size(i64::try_from(chunk.len())?)
        .build()?;
    let pages = SerializedPageReader::new(Arc::new(chunk), &metadata, rows, None)?;
    let (mut levels, mut values) = (Vec::with_capacity(rows), Vec::with_capacity(rows));
    let mut reader = ColumnReaderImpl::<T>::new(descriptor, Box::new(pages));
    reader.read_records(rows, Some(&mut levels), None, &mut values)?;
    if levels.len() != rows {
        return Err(ParquetError::General("a column has missing rows".into()));
    }
    let present = cells.into_iter().zip(levels).filter(|(_, level)| *level == 1);
    for ((cell, _), value) in present.zip(values) {
        *cell = convert(value)?;
    }
    Ok(())
}
