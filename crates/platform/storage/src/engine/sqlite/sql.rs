//! The tables and the SQL statements.
//!
//! `rows` has the keys in order, and the values that fit into its pages. `large` has the larger values, which
//! fill its pages better. `sums` has the CRC-32 of the key in its upper half, and the CRC-32 of key and value
//! in its lower half.

use bytes::Bytes;
use rusqlite::{
    CachedStatement, Connection, ErrorCode, OptionalExtension, Result, TransactionBehavior,
    fallible_streaming_iterator::FallibleStreamingIterator,
    params,
    types::{Type, ValueRef},
};

use super::{
    key_ranges::Lost,
    stored_row::{StoredRow, StoredValue},
};
use crate::Ops;

/// Schema of a new database.
pub(super) const TABLES: &str = "
    CREATE TABLE rows (k BLOB PRIMARY KEY, sums INTEGER NOT NULL, v BLOB, large INTEGER)
        WITHOUT ROWID;
    CREATE TABLE large (id INTEGER PRIMARY KEY, v BLOB NOT NULL);
    CREATE TABLE lost (first BLOB NOT NULL, until BLOB NOT NULL);
";

/// Largest key and value, in bytes together, that stay in a page of `rows`. SQLite would put part of a longer
/// row into a page of its own.
const INLINE: usize = 1900;

pub(super) const UP: &str = "SELECT k, sums, v, large FROM rows WHERE k >= ?1 ORDER BY k";
pub(super) const DOWN: &str = "SELECT k, sums, v, large FROM rows WHERE k < ?1 ORDER BY k DESC";
/// Writes a small value with a single search. It changes nothing if the row has a large value.
const PUT_SMALL: &str = "INSERT INTO rows VALUES (?1, ?2, ?3, NULL)
    ON CONFLICT DO UPDATE SET sums = ?2, v = ?3 WHERE large IS NULL";

/// Both checksums of a row.
pub(super) fn sums(key: &[u8], value: &[u8]) -> i64 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    let of_key = hasher.clone().finalize();
    hasher.update(value);
    i64::from_be_bytes((u64::from(of_key) << 32 | u64::from(hasher.finalize())).to_be_bytes())
}

/// The checksum of key and value. It still identifies a row whose key is damaged.
pub(super) fn row_sum(sums: i64) -> i64 {
    sums & 0xffff_ffff
}

/// The row at a cursor. Its key has the right checksum.
pub(super) struct Row<'a> {
    row: &'a rusqlite::Row<'a>,
    key: &'a [u8],
    sums: i64,
}

impl<'a> Row<'a> {
    /// Returns `None` if the key is damaged.
    pub(super) fn new(row: &'a rusqlite::Row<'a>) -> Option<Self> {
        let (Ok(ValueRef::Blob(key)), Ok(sums)) = (row.get_ref(0), row.get::<_, i64>(1)) else {
            return None;
        };
        (sums >> 32 == self::sums(key, &[]) >> 32).then_some(Self { row, key, sums })
    }

    pub(super) fn key(&self) -> &'a [u8] {
        self.key
    }

    /// Both checksums.
    pub(super) fn sums(&self) -> i64 {
        self.sums
    }

    /// The row without its large value, or `None` if it is damaged.
    pub(super) fn stored(&self) -> Option<StoredRow> {
        let value = self.row.get_ref(2).ok()?.as_blob_or_null().ok()?;
        let large: Option<i64> = self.row.get(3).ok()?;
        // With both, a write would delete another row's large value.
        stored(self.key, self.sums, value, large).filter(|_| value.is_none() || large.is_none())
    }

    /// The value, or `None` if it is damaged.
    pub(super) fn read(&self, db: &Connection) -> Result<Option<Bytes>> {
        match (self.row.get_ref(2), self.row.get_ref(3)) {
            (Ok(ValueRef::Blob(value)), _) => Ok(checked(self.key, self.sums, value)),
            (_, Ok(ValueRef::Integer(id))) => read_large(db, self.key, self.sums, id),
            _ => Ok(None),
        }
    }

    /// Like [`Row::read`], but damage is an error that [`walk`] understands.
    pub(super) fn value(&self, db: &Connection) -> Result<Bytes> {
        self.read(db)?.ok_or_else(damage)
    }
}

/// The row with these columns, unless they show damage.
pub(super) fn stored(
    key: &[u8],
    sums: i64,
    value: Option<&[u8]>,
    large: Option<i64>,
) -> Option<StoredRow> {
    let value = match (value, large) {
        (Some(value), _) => StoredValue::Inline(checked(key, sums, value)?),
        (None, Some(id)) => StoredValue::Large { sums, id },
        (None, None) => checked(key, sums, &[]).map(|_| StoredValue::Damaged)?,
    };
    Some(StoredRow { key: Bytes::copy_from_slice(key), value })
}

/// The value, if it matches the checksums of its row.
pub(super) fn checked(key: &[u8], expected: i64, value: &[u8]) -> Option<Bytes> {
    (sums(key, value) == expected).then(|| Bytes::copy_from_slice(value))
}

/// A value of the table `large`, or `None` if it is damaged.
pub(super) fn read_large(db: &Connection, key: &[u8], sums: i64, id: i64) -> Result<Option<Bytes>> {
    let mut found = db.prepare_cached("SELECT v FROM large WHERE id = ?1")?;
    let check = |value: &[u8]| checked(key, sums, value);
    let mut read = || {
        let value = found.query_row([id], |row| Ok(row.get_ref(0)?.as_blob().map(check)));
        Ok(value.optional()?.and_then(|value| value.ok().flatten()))
    };
    // SQLite can report a failed read of the disk as damage, which a repair would make permanent.
    // A second read distinguishes the two.
    match read() {
        Ok(Some(value)) => Ok(Some(value)),
        Ok(None) | Err(_) => read(),
    }
}

/// An error that ends [`walk`] like a damaged row.
pub(super) fn damage() -> rusqlite::Error {
    rusqlite::Error::InvalidColumnType(2, String::new(), Type::Blob)
}

/// True if a page is malformed, or the disk cannot read it.
pub(super) fn is_damage(error: &rusqlite::Error) -> bool {
    error.sqlite_error().is_some_and(|e| {
        e.code == ErrorCode::DatabaseCorrupt
            || e.extended_code.get() == rusqlite::ffi::SQLITE_IOERR_CORRUPTFS
    })
}

pub(super) fn or_if_damaged<T>(read: Result<T>, substitute: T) -> Result<T> {
    match read {
        Err(e) if is_damage(&e) => Ok(substitute),
        read => read,
    }
}

/// The format version of the tables; 0 before they exist.
pub(super) fn format(db: &Connection) -> Result<i64> {
    db.query_row("PRAGMA user_version", [], |row| row.get(0))
}

pub(super) fn set_format(db: &Connection, format: i64) -> Result<()> {
    db.pragma_update(None, "user_version", format)
}

pub(super) fn has_table(db: &Connection, name: &str) -> Result<bool> {
    db.prepare_cached("SELECT 1 FROM sqlite_schema WHERE name = ?1")?.exists([name])
}

pub(super) fn root_page(db: &Connection, table: &str) -> Result<usize> {
    let query = "SELECT rootpage FROM sqlite_schema WHERE name = ?1";
    db.query_row(query, [table], |row| row.get(0)).map(|page: u32| page as usize)
}

/// Result of a search for a key.
pub(super) enum RowLookup {
    Row(Bytes),
    Nothing,
    /// The row with this key is damaged. It is the wanted row, or may hide it.
    Damage(Bytes),
}

pub(super) fn get(db: &Connection, key: &[u8]) -> Result<RowLookup> {
    let mut next = db.prepare_cached(UP)?;
    let mut rows = next.query([key])?;
    if let Some(found) = rows.next()? {
        match Row::new(found) {
            None => return Ok(RowLookup::Damage(key_of(found))),
            Some(row) if row.key() == key => {
                let value = row.read(db)?;
                return Ok(value
                    .map_or_else(|| RowLookup::Damage(row.key().to_vec().into()), RowLookup::Row));
            }
            Some(_) => {}
        }
    }
    Ok(beside(db, DOWN, key)?.map_or(RowLookup::Nothing, RowLookup::Damage))
}

/// The key of the next row from `at` in that direction, if it is damaged.
pub(super) fn beside(db: &Connection, way: &str, at: &[u8]) -> Result<Option<Bytes>> {
    let mut next = db.prepare_cached(way)?;
    let mut rows = next.query([at])?;
    Ok(rows.next()?.filter(|row| Row::new(row).is_none()).map(key_of))
}

fn key_of(row: &rusqlite::Row<'_>) -> Bytes {
    let key = row.get_ref(0).ok().and_then(|key| key.as_blob().ok());
    Bytes::copy_from_slice(key.unwrap_or_default())
}

/// Passes rows with `start <= key < end` to `visit` until it has enough. Returns the key of the damaged row
/// where the walk ended, if there was one.
pub(super) fn walk(
    db: &Connection,
    start: &[u8],
    end: &[u8],
    reverse: bool,
    mut visit: impl FnMut(&Row<'_>) -> Result<bool>,
) -> Result<Option<Bytes>> {
    let (way, from, back) = if reverse { (DOWN, end, UP) } else { (UP, start, DOWN) };
    let mut next = db.prepare_cached(way)?;
    let mut rows = next.query([from])?;
    rows.advance()?;
    // While a cursor is at a row, the other statement shares its transaction. Each transaction locks a file twice.
    if let Some(key) = beside(db, back, from)? {
        return Ok(Some(key));
    }
    while let Some(found) = rows.get() {
        let Some(row) = Row::new(found) else {
            return Ok(Some(key_of(found)));
        };
        if row.key() < start || row.key() >= end {
            break;
        }
        match visit(&row) {
            Ok(true) => {}
            Ok(false) => break,
            Err(rusqlite::Error::InvalidColumnType(..)) => return Ok(Some(key_of(found))),
            Err(e) => return Err(e),
        }
        rows.advance()?;
    }
    Ok(None)
}

/// True if a value is stored beside its key.
pub(super) fn is_inline(key: &[u8], value: &[u8]) -> bool {
    key.len() + value.len() <= INLINE
}

/// Applies changes within a transaction.
pub(super) fn write(db: &Connection, ops: Ops<'_>) -> Result<()> {
    let mut writer = RowWriter::new(db)?;
    ops.iter().try_for_each(|(key, value)| writer.write(key, value.as_ref()).map(drop))
}

/// The statements that change a row.
pub(super) struct RowWriter<'a> {
    put_small: CachedStatement<'a>,
    find: CachedStatement<'a>,
    remove: CachedStatement<'a>,
    remove_large: CachedStatement<'a>,
    put: CachedStatement<'a>,
    put_large: CachedStatement<'a>,
}

impl<'a> RowWriter<'a> {
    pub(super) fn new(db: &'a Connection) -> Result<Self> {
        Ok(Self {
            put_small: db.prepare_cached(PUT_SMALL)?,
            find: db.prepare_cached("SELECT large FROM rows WHERE k = ?1")?,
            remove: db.prepare_cached("DELETE FROM rows WHERE k = ?1")?,
            remove_large: db.prepare_cached("DELETE FROM large WHERE id = ?1")?,
            put: db.prepare_cached("INSERT OR REPLACE INTO rows VALUES (?1, ?2, ?3, ?4)")?,
            put_large: db.prepare_cached("INSERT INTO large (v) VALUES (?1)")?,
        })
    }

    /// Puts or deletes a row, and returns the stored value.
    pub(super) fn write(
        &mut self,
        key: &[u8],
        value: Option<&Bytes>,
    ) -> Result<Option<StoredValue>> {
        if let Some(value) = value.filter(|value| is_inline(key, value))
            && self.put_small.execute(params![key, sums(key, value), &value[..]])? > 0
        {
            return Ok(Some(StoredValue::Inline(value.clone())));
        }
        let old: Option<Option<i64>> = self.find.query_row([key], |row| row.get(0)).optional()?;
        if let Some(Some(id)) = old {
            self.remove_large.execute([id])?;
        }
        match value {
            Some(value) if is_inline(key, value) => {
                self.put.execute(params![key, sums(key, value), &value[..], None::<i64>])?;
                Ok(Some(StoredValue::Inline(value.clone())))
            }
            Some(value) => {
                let (sums, id) = (sums(key, value), self.put_large.insert([&value[..]])?);
                self.put.execute(params![key, sums, None::<&[u8]>, id])?;
                Ok(Some(StoredValue::Large { sums, id }))
            }
            None if old.is_some() => self.remove.execute([key]).map(|_| None),
            None => Ok(None),
        }
    }
}

/// Removes this many free pages from the file.
pub(super) fn give_back(db: &Connection, pages: i64) -> Result<()> {
    let mut vacuum = db.prepare(&format!("PRAGMA incremental_vacuum({pages})"))?;
    let mut steps = vacuum.query([])?;
    // Each step frees one page.
    while steps.next()?.is_some() {}
    Ok(())
}

/// Writes a row whose value is known to be damaged.
pub(super) fn write_damaged(db: &Connection, key: &[u8]) -> Result<()> {
    let mut put = db.prepare_cached("INSERT OR REPLACE INTO rows VALUES (?1, ?2, NULL, NULL)")?;
    put.execute(params![key, sums(key, &[])]).map(drop)
}

/// Reads the key ranges that may lack rows.
pub(super) fn lost(db: &Connection) -> Result<Lost> {
    let mut all = db.prepare("SELECT first, until FROM lost")?;
    let blob = |row: &rusqlite::Row<'_>, at| -> Result<Bytes> {
        Ok(Bytes::copy_from_slice(row.get_ref(at)?.as_blob()?))
    };
    let ranges = all.query_map([], |row| Ok((blob(row, 0)?, blob(row, 1)?)))?;
    Ok(Lost::new(ranges.collect::<Result<_>>()?))
}

/// True if there are such ranges. A number in the database's first page records that.
pub(super) fn has_lost(db: &Connection) -> Result<bool> {
    db.query_row("PRAGMA application_id", [], |row| row.get(0)).map(|count: i64| count > 0)
}

/// Stores the key ranges that may lack rows.
pub(super) fn set_lost(db: &mut Connection, lost: &Lost) -> Result<()> {
    let tx = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
    tx.execute("DELETE FROM lost", [])?;
    for (first, until) in lost.ranges() {
        tx.execute("INSERT INTO lost VALUES (?1, ?2)", [&first[..], &until[..]])?;
    }
    tx.pragma_update(None, "application_id", i64::from(!lost.ranges().is_empty()))?;
    tx.commit()
}
